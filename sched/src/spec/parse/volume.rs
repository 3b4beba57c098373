//! `[[volume]]`.

use super::{
    DAY_MS, VOLUME_MAX, VOLUME_MIN, duration, name, path, refuse_command_line, required, size,
    strings,
};
use crate::spec::fields::{Cx, Table};
use crate::spec::{Copies, VOLUMES_MAX, ValueError, Volume, VolumeKind, keys, template};

/// The bound of `retain` and `every`.
const YEAR_MS: u64 = 365 * DAY_MS;
/// The default of `keep`.
const KEEP: u32 = 3;
const KEEP_MAX: u32 = 100;
const EVERY_MIN_MS: u64 = 10_000;

pub(super) fn volumes(cx: &mut Cx<'_>, top: &Table<'_, '_>) -> Vec<Volume> {
    let tables = top.tables(cx, "volume", &keys::VOLUME).unwrap_or_default();
    if let Some(extra) = tables.get(VOLUMES_MAX) {
        cx.error(extra.span.clone(), format!("a pod has at most {VOLUMES_MAX} volumes"));
    }
    let mut list: Vec<Volume> = Vec::new();
    for table in &tables {
        let Some(volume) = volume(cx, table) else { continue };
        if list.iter().any(|v| v.name == volume.name) {
            let span = table.get("name").map_or(table.span.clone(), toml::Spanned::span);
            cx.error(span, format!("two volumes are named `{}`", volume.name));
            continue;
        }
        list.push(volume);
    }
    list
}

/// Returns the volume even if it has errors, so that its mounts are not also reported as unknown.
fn volume(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Volume> {
    let named = required(cx, table, "name");
    let kinds =
        [("empty", VolumeKind::Empty), ("local", VolumeKind::Local), ("host", VolumeKind::Host)];
    let kind = table.word(cx, "kind", &kinds, &["replicated"]).unwrap_or_default();
    let of = [
        ("path", VolumeKind::Host, "host"),
        ("class", VolumeKind::Local, "local"),
        ("retain", VolumeKind::Local, "local"),
        ("copy", VolumeKind::Local, "local"),
        ("fill", VolumeKind::Local, "local"),
    ];
    for (key, _, word) in of.into_iter().filter(|(_, of, _)| *of != kind) {
        if let Some(value) = table.get(key) {
            let message = format!("`{key}` is for a volume with `kind = \"{word}\"`");
            cx.error(value.span(), message);
        }
    }
    let size_bytes = if kind == VolumeKind::Host {
        if let Some(value) = table.get("size") {
            cx.error(
                value.span(),
                "a `host` volume cannot have `size`: only the host's disk limits it",
            );
        }
        let _ = required(cx, table, "path");
        0
    } else {
        if table.get("size").is_none() && table.get("kind").is_none() {
            // Other tools keep a volume's files by default. A silent default that loses them would
            // be noticed too late.
            let message = "[[volume]] has neither `kind` nor `size`";
            let help = "add kind = \"local\" to keep the files on the node's disk, or kind = \
                        \"empty\" to hold them in memory until the pod ends";
            cx.error_help(table.span.clone(), message, help);
        }
        size(cx, table, "size", VOLUME_MIN..=VOLUME_MAX).unwrap_or(0)
    };
    let path = table.read(cx, "path", path);
    let class = table.read(cx, "class", |text| match name(text) {
        true => Ok(text.to_owned()),
        false => Err(ValueError::DiskClass(text.to_owned())),
    });
    let retain_ms = duration(cx, table, "retain", 0, YEAR_MS);
    let copy = table.table(cx, "copy", &keys::COPY).and_then(|copy| copies(cx, &copy));
    let named = named?;
    if !name(&named.value) {
        cx.error(
            named.span,
            format!("`{}` is not a valid volume name: use a-z, 0-9 and -", named.value),
        );
        return None;
    }
    let name = named.value;
    let fill = table.boolean(cx, "fill").unwrap_or(true);
    Some(Volume { name, kind, size_bytes, path, class, retain_ms, copy, fill })
}

fn copies(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Copies> {
    if table.get("every").is_none() {
        let help = "copy = { every = \"24h\" }";
        cx.error_help(table.span.clone(), "`every` is missing in `copy`", help);
    }
    let every_ms = duration(cx, table, "every", EVERY_MIN_MS, YEAR_MS);
    let to = table.read(cx, "to", |text| match text.starts_with('/') {
        true => path(text),
        false if name(text) => Ok(text.to_owned()),
        false => Err(ValueError::CopyTarget(text.to_owned())),
    });
    let run = strings(cx, table, "run").unwrap_or_default();
    refuse_command_line(cx, table, "run", &run);
    if run.iter().any(|word| template::fill(word, |_| Some(String::new())) != *word)
        && let Some(value) = table.get("run")
    {
        let message = "`{{ }}` is replaced in `command`, `args`, `env` and probes, not in `run`";
        let help = "use a shell to read the container's environment variables: run = [\"sh\", \
                    \"-c\", \"dump $QUELEA_POD_IP\"]";
        cx.refuse(value.span(), message, help);
    }
    let keep = table.number(cx, "keep", 1, KEEP_MAX).unwrap_or(KEEP);
    Some(Copies { every_ms: every_ms?, to, run, keep })
}

#[cfg(test)]
mod tests {
    use super::VolumeKind;
    use crate::spec::{Diagnostic, Spec};

    fn read(volume: &str) -> Result<Spec, Vec<Diagnostic>> {
        let text = format!(
            "app = \"db\"\n[[volume]]\nname = \"data\"\n{volume}\n[[container]]\nname = \"c\"\nimage = \"db\"\n\
             mounts = [{{ volume = \"data\", path = \"/data\" }}]"
        );
        Spec::parse(&text, "db.toml")
    }

    #[test]
    fn volume_needs_no_size() {
        let local = read("kind = \"local\"").unwrap();
        assert_eq!((local.volumes[0].bound(), local.volume_bytes()), (None, 0));
        assert!(
            local.volumes[0].fill
                && !read("kind = \"local\"\nfill = false").unwrap().volumes[0].fill
        );
        assert_eq!(read("kind = \"empty\"").unwrap().volumes[0].kind, VolumeKind::Empty);
        // Stored specs rely on `size` alone meaning `empty`.
        assert_eq!(read("size = \"1Gi\"").unwrap().volumes[0].kind, VolumeKind::Empty);
    }

    #[test]
    fn volume_error_is_reported_once() {
        for (volume, message) in [
            ("", "neither `kind` nor `size`"),
            ("kind = \"local\"\nsize = 5", "expects a size in quotes"),
            ("kind = \"host\"", "`path` is missing"),
        ] {
            let mistakes = read(volume).unwrap_err();
            assert_eq!(mistakes.len(), 1, "{volume}: {mistakes:?}");
            assert!(mistakes[0].to_string().contains(message), "{}", mistakes[0]);
        }
    }
}
