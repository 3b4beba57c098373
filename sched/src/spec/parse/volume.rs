//! `[[volume]]`.

use std::ops::Range;

use super::{
    DAY_MS, VOLUME_MAX, VOLUME_MIN, duration, name, path, refuse_command_line, required, size,
    strings,
};
use crate::spec::bounds::REPLICATED_BYTES;
use crate::spec::fields::{Cx, Table};
use crate::spec::units::show_size;
use crate::spec::{Copies, Kind, VOLUMES_MAX, ValueError, Volume, VolumeKind, keys, template};

/// The bound of `retain` and `every`.
const YEAR_MS: u64 = 365 * DAY_MS;
/// The default of `keep`.
const KEEP: u32 = 3;
const KEEP_MAX: u32 = 100;
const EVERY_MIN_MS: u64 = 10_000;

const KINDS: [(&str, VolumeKind); 6] = [
    ("named", VolumeKind::Named),
    ("local", VolumeKind::Local),
    ("scratch", VolumeKind::Scratch),
    ("empty", VolumeKind::Empty),
    ("host", VolumeKind::Host),
    ("image", VolumeKind::Image),
];

pub(super) fn volumes(
    cx: &mut Cx<'_>,
    top: &Table<'_, '_>,
    namespace: &str,
    app_kind: Kind,
) -> Vec<Volume> {
    let tables = top.tables(cx, "volume", &keys::VOLUME).unwrap_or_default();
    if let Some(extra) = tables.get(VOLUMES_MAX) {
        cx.error(extra.span.clone(), format!("a pod has at most {VOLUMES_MAX} volumes"));
    }
    let mut list: Vec<Volume> = Vec::new();
    for table in &tables {
        let Some(volume) = volume(cx, table) else { continue };
        if list.iter().any(|v| v.name == volume.name) {
            cx.error(span(table, "name"), format!("two volumes are named `{}`", volume.name));
            continue;
        }
        if let Some(owner) = volume.owner(namespace)
            && let Some(other) = list.iter().find(|v| v.owner(namespace).as_ref() == Some(&owner))
        {
            let message =
                format!("`{}` and `{}` both refer to volume {owner}", other.name, volume.name);
            let help = format!(
                "keep one [[volume]] and mount `{}` twice; `subpath` selects a directory in it",
                other.name
            );
            cx.error_help(span(table, "source"), message, help);
        }
        check_app_kind(cx, table, volume.kind, app_kind);
        list.push(volume);
    }
    list
}

/// The position of a key's value, or else of its table.
fn span(table: &Table<'_, '_>, key: &str) -> Range<usize> {
    table.get(key).map_or(table.span.clone(), toml::Spanned::span)
}

fn check_app_kind(cx: &mut Cx<'_>, table: &Table<'_, '_>, kind: VolumeKind, app_kind: Kind) {
    let (message, help) = match (kind, app_kind) {
        // Each run would leave files of its own behind.
        (VolumeKind::Local, Kind::Job | Kind::Cron) => (
            "jobs and cron apps cannot have `local` volumes",
            "use kind = \"named\" for files that outlive a run, or kind = \"scratch\" for \
             temporary files",
        ),
        (VolumeKind::Named, Kind::Daemon) => (
            "a daemon cannot mount a `named` volume: it runs on every node, and the volume is on \
             one",
            "make the app a service, or use kind = \"host\" for a directory on each node",
        ),
        _ => return,
    };
    cx.error_help(span(table, "kind"), message, help);
}

/// For another tool's word, returns the kind that was meant, so that its keys are not reported too.
fn kind(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> VolumeKind {
    let word = table.get("kind").and_then(|value| value.get_ref().as_str()).unwrap_or_default();
    let (kind, help) = match word.to_ascii_lowercase().as_str() {
        "shared" | "persistent" | "volume" | "pvc" | "persistentvolumeclaim" => (
            VolumeKind::Named,
            "use kind = \"named\" for a volume that outlives the app and that apps can share",
        ),
        "emptydir" | "ephemeral" | "temporary" => (
            VolumeKind::Scratch,
            "use kind = \"scratch\" for temporary files on disk, or kind = \"empty\" in memory",
        ),
        "tmpfs" | "memory" => (VolumeKind::Empty, "use kind = \"empty\" for files in memory"),
        "bind" | "hostpath" => {
            (VolumeKind::Host, "use kind = \"host\" with `path` for a directory of the node")
        }
        "replicated" => (VolumeKind::Named, "use kind = \"named\" with replicas = 2"),
        _ => return table.word(cx, "kind", &KINDS, &[]).unwrap_or_default(),
    };
    cx.error_help(span(table, "kind"), format!("`kind` in [[volume]] cannot be `{word}`"), help);
    kind
}

/// Reports keys that belong to another kind of volume.
fn check_keys(cx: &mut Cx<'_>, table: &Table<'_, '_>, kind: VolumeKind) {
    let is_named = kind == VolumeKind::Named;
    let groups: [(&[&str], bool, &str); 5] = [
        (&["propagate"], kind == VolumeKind::Empty, "`kind = \"empty\"`"),
        (&["image"], kind == VolumeKind::Image, "`kind = \"image\"`"),
        (&["path", "create"], kind == VolumeKind::Host, "`kind = \"host\"`"),
        (&["source", "external", "single_node", "exclusive"], is_named, "`kind = \"named\"`"),
        (
            &["class", "retain", "copy", "fill", "replicas"],
            is_named || kind == VolumeKind::Local,
            "`kind = \"local\"` or `kind = \"named\"`",
        ),
    ];
    for (keys, _, kinds) in groups.into_iter().filter(|(_, fits, _)| !fits) {
        for key in keys.iter().filter(|key| table.get(key).is_some()) {
            let message =
                format!("`{key}` is for a volume with {kinds}; set that kind, or remove `{key}`");
            cx.error(span(table, key), message);
        }
    }
}

/// Reports settings that only the volume's creator can apply.
fn check_external(cx: &mut Cx<'_>, table: &Table<'_, '_>) {
    for key in ["size", "class", "retain", "single_node", "replicas"]
        .into_iter()
        .filter(|key| table.get(key).is_some())
    {
        let message =
            format!("`{key}` has no effect on an `external` volume: this spec does not manage it");
        let help = format!("remove `{key}` and pass it to `quelea volume create` instead");
        cx.refuse(span(table, key), message, help);
    }
}

/// Returns the volume even if it has errors, so that its mounts are not also reported as unknown.
fn volume(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Volume> {
    let named = required(cx, table, "name");
    let kind = kind(cx, table);
    check_keys(cx, table, kind);
    let size_bytes = if kind == VolumeKind::Host {
        if let Some(value) = table.get("size") {
            cx.error(
                value.span(),
                "a `host` volume cannot have `size`: only the host's disk limits it",
            );
        }
        let _ = required(cx, table, "path");
        0
    } else if kind == VolumeKind::Image {
        if let Some(value) = table.get("size") {
            cx.error(value.span(), "an `image` volume cannot have `size`: it is read-only");
        }
        0
    } else {
        if table.get("size").is_none() && table.get("kind").is_none() {
            // Other tools keep a volume's files by default. A silent default that loses them would
            // be noticed too late.
            let message = "[[volume]] has neither `kind` nor `size`";
            let help = "to keep the files, add kind = \"named\" (one volume that apps can share) \
                        or kind = \"local\" (one per replica); for files that end with the pod, \
                        add kind = \"scratch\" (on disk) or kind = \"empty\" (in memory)";
            cx.error_help(table.span.clone(), message, help);
        }
        size(cx, table, "size", VOLUME_MIN..=VOLUME_MAX).unwrap_or(0)
    };
    let path =
        table.read(cx, "path", |text| if text == "/" { Ok(text.into()) } else { path(text) });
    let class = table.read(cx, "class", |text| match name(text) {
        true => Ok(text.to_owned()),
        false => Err(ValueError::DiskClass(text.to_owned())),
    });
    let retain_ms = duration(cx, table, "retain", 0, YEAR_MS);
    let copy = table.table(cx, "copy", &keys::COPY).and_then(|copy| copies(cx, &copy));
    let source = table.read(cx, "source", source);
    let external = table.boolean(cx, "external").unwrap_or(false);
    if external && kind == VolumeKind::Named {
        check_external(cx, table);
    }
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
    let single_node = table.boolean(cx, "single_node").unwrap_or(false);
    Some(Volume {
        name,
        kind,
        size_bytes,
        path,
        class,
        retain_ms,
        copy,
        fill,
        source,
        external,
        single_node,
        replicas: replicas(cx, table, size_bytes),
        network: None,
        exclusive: table.boolean(cx, "exclusive"),
        create: table.boolean(cx, "create").unwrap_or(false),
        propagate: table.boolean(cx, "propagate").unwrap_or(false),
        image: (kind == VolumeKind::Image)
            .then(|| required(cx, table, "image"))
            .flatten()
            .map(|it| it.value),
    })
}

fn replicas(cx: &mut Cx<'_>, table: &Table<'_, '_>, size_bytes: u64) -> Option<u8> {
    let replicas = table.number(cx, "replicas", 1, 2)?;
    if replicas == 2 && table.get("size").is_none() {
        let message = "a volume with `replicas = 2` needs a `size`: each copy is a block device";
        cx.error_help(span(table, "replicas"), message, "add size = \"10Gi\"; it can grow later");
    } else if replicas == 2 && size_bytes > 0 && !REPLICATED_BYTES.contains(&size_bytes) {
        let [min, max] = [*REPLICATED_BYTES.start(), *REPLICATED_BYTES.end()].map(show_size);
        let message = format!("a volume with `replicas = 2` needs a `size` from {min} to {max}");
        cx.error(span(table, "size"), message);
    }
    Some(replicas)
}

/// `NAME` or `NAMESPACE/NAME`.
fn source(text: &str) -> Result<String, ValueError> {
    if text.splitn(2, '/').all(name) {
        Ok(text.to_owned())
    } else if text.starts_with(['/', '.', '~']) {
        Err(ValueError::SourceIsPath(text.to_owned()))
    } else {
        Err(ValueError::Source(text.to_owned()))
    }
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
        let message = "placeholders like `{{ pod.ip }}` work in `command`, `args`, `env` and \
                       probes, not in `run` of a volume's `copy`";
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
            ("kind = \"named\"\nreplicas = 2", "needs a `size`: each copy"),
            ("kind = \"local\"\nreplicas = 2\nsize = \"1Mi\"", "needs a `size` from 128Mi"),
            ("kind = \"named\"\nreplicas = 3\nsize = \"1Gi\"", "between 1 and 2"),
            ("kind = \"scratch\"\nreplicas = 1", "`replicas` is for a volume with"),
        ] {
            let mistakes = read(volume).unwrap_err();
            assert_eq!(mistakes.len(), 1, "{volume}: {mistakes:?}");
            assert!(mistakes[0].to_string().contains(message), "{}", mistakes[0]);
        }
    }
}
