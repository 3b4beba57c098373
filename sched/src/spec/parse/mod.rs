//! TOML to [`Spec`].

mod container;
mod devices;
mod hook;
mod host_access;
mod limits;
mod named_volume;
mod names;
mod network;
mod place;
mod probe;
mod scale;
mod security;
mod selector_lint;
mod syntax;
mod values;
pub use security::{is_cap_without_effect, is_capability};
pub use syntax::explained;
pub(super) use {devices::is_cdi_kind, security::is_host_capability};
mod job;
#[cfg(test)]
mod tests;
mod volume;

use compact::BTreeMap;
use toml::Spanned;
use toml::de::DeTable;

use super::bounds::Bounds;
use super::defaults::LEVEL;
use super::diag::Diagnostic;
use super::fields::{At, Cx, Origin, Table};
use super::{Allow, Kind, REPLICAS_MAX, Spec, ValueError, keys, shape, template, units};

/// Bytes of a path.
const STRING_MAX: usize = 4096;
const VOLUME_MIN: u64 = 4096;
const VOLUME_MAX: u64 = 1 << 46;
/// The highest ID that a pod's user namespace maps.
const GROUP_MAX: u32 = 65_535;
const DAY_MS: u64 = 86_400_000;
/// The default of `drain`.
const DRAIN_MS: u64 = 5_000;

/// Parses a spec with the defaults of `level`, and reports all errors at once.
pub(super) fn parse(
    text: &str,
    file: &str,
    origin: Origin,
    level: u32,
) -> Result<Spec, Vec<Diagnostic>> {
    let mut cx = Cx::new(file, text, origin, level);
    let text_max = Bounds::of(level).text_bytes;
    if text.len() > text_max {
        let message = format!(
            "the spec has {} bytes; at most {text_max} are allowed{}: move large content into a \
             config object (`quelea config set`) or the image",
            text.len(),
            Bounds::hint(level)
        );
        cx.error(0..0, message);
        return Err(cx.finish());
    }
    let (root, errors) = DeTable::parse_recoverable(text);
    if !errors.is_empty() {
        if let Some((what, help)) = keys::foreign(text) {
            cx.error_help(0..0, what, help);
            return Err(cx.finish());
        }
        // Only syntax errors are reported: errors that follow from them would be noise.
        syntax::report(&mut cx, &errors);
        return Err(cx.finish());
    }
    let spec = document(&mut cx, root.get_ref());
    let errors = cx.finish();
    match spec {
        Some(spec) if errors.is_empty() => Ok(spec),
        _ => Err(errors),
    }
}

/// Parses a namespace's default policy: `from` and `to`, as in `[allow]`.
pub(super) fn rules(text: &str, file: &str, origin: Origin) -> Result<Allow, Vec<Diagnostic>> {
    let mut cx = Cx::new(file, text, origin, LEVEL);
    let (root, errors) = DeTable::parse_recoverable(text);
    if !errors.is_empty() {
        syntax::report(&mut cx, &errors);
        return Err(cx.finish());
    }
    let table = Table::new(&mut cx, &keys::ALLOW, 0..0, root.get_ref());
    let allow = network::sides(&mut cx, &table, &BTreeMap::new());
    let errors = cx.finish();
    if errors.is_empty() { Ok(allow) } else { Err(errors) }
}

fn document(cx: &mut Cx<'_>, root: &DeTable<'_>) -> Option<Spec> {
    cx.top = root.keys().map(|key| key.get_ref().to_string()).collect();
    let top = Table::new(cx, &keys::SPEC, 0..0, root);
    let name = app_name(cx, &top);
    let kind = kind(cx, &top);
    let replicas = job::replicas(cx, &top, kind);
    let parallelism = top.number(cx, "parallelism", 1, REPLICAS_MAX);
    let schedule = job::schedule(cx, &top, kind).map(Box::new);
    let before = job::before(cx, &top, kind);
    let labels = top.map(cx, "labels", |cx, key, value| {
        let own = name.as_ref().filter(|_| matches!(key, "app" | "namespace"));
        let own = own.map(|(namespace, app)| if key == "app" { app } else { namespace });
        if own.is_some_and(|own| value.get_ref().as_str() != Some(own)) {
            let message = format!(
                "the label `{key}` is set automatically from the app's name and cannot be changed"
            );
            let help = "use another label name: labels = { tier = \"front\" }";
            cx.refuse(value.span(), message, help);
        }
        let text = value.get_ref().as_str();
        if !label(key) || !text.is_some_and(label) {
            cx.error(
                value.span(),
                format!("label `{key}` expects a string of letters, digits, `-_./`"),
            );
        }
        text.map(str::to_owned)
    });
    let limits = [("preferred", false), ("required", true)];
    let limits_required = top.word(cx, "limits", &limits, &[]).unwrap_or(false);
    let share_pid = top.boolean(cx, "share_pid").unwrap_or(false);
    let sysctls = top.map(cx, "sysctls", security::sysctl);
    let hosts = top.map(cx, "hosts", network::host);
    let hostname = names::host_name(cx, &top, "hostname");
    let domainname = names::host_name(cx, &top, "domainname");
    let drain_ms = duration(cx, &top, "drain", 0, DAY_MS).unwrap_or(DRAIN_MS);
    let publish = network::publish(cx, &top);
    let allow = network::allow(cx, &top, !publish.is_empty(), &labels);
    let is_named = name.is_some();
    let (namespace, app) = name.unwrap_or_default();
    let volumes = volume::volumes(cx, &top, &namespace, kind);
    let fs_group = top.number(cx, "fs_group", 0, GROUP_MAX);
    let (serve, for_others) = network::serve(cx, &top, kind);
    let containers =
        if for_others { Vec::new() } else { container::containers(cx, &top, kind, &volumes) };
    let has_primary_probe = containers.iter().any(|c| c.primary.is_some());
    if serve.primary && !for_others && !has_primary_probe {
        let span = top.get("service").map_or(0..0, Spanned::span);
        let help = "add a probe such as primary = { http = \":8008/primary\" }";
        cx.error_help(span, "`role = \"primary\"` needs a container with a probe `primary`", help);
    }
    let replicas = if for_others { 0 } else { replicas };
    let place = place::place(cx, &top, kind);
    let update = place::update(cx, &top, &place);
    let disruption = place::disruption(cx, &top, kind);
    let partition = place::partition(cx, &top, kind);
    let mut spec = Spec {
        namespace,
        app,
        kind,
        replicas,
        labels,
        containers: containers.into(),
        place,
        update,
        ordered: place::ordered(cx, &top, kind),
        strict_names: top.boolean(cx, "strict_names").unwrap_or(false),
        disruption,
        partition,
        volumes,
        limits_required,
        share_pid,
        host_access: Box::default(),
        fs_group,
        sysctls,
        hosts,
        hostname,
        domainname,
        drain_ms,
        publish,
        serve,
        allow,
        parallelism,
        schedule,
        before,
        scale: None,
        lan: None,
        files: Default::default(),
        restarted_ms: 0,
        version: 0,
    };
    devices::check_pod(cx, &top, &spec);
    if !for_others {
        scale::read(cx, &top, &mut spec);
        network::lan::read(cx, &top, &mut spec);
        host_access::read(cx, &top, &mut spec);
        named_volume::limit_surge(cx, &top, &mut spec);
        named_volume::check_placement(cx, &top, &spec);
    }
    is_named.then_some(spec)
}

fn kind(cx: &mut Cx<'_>, top: &Table<'_, '_>) -> Kind {
    if let Some(value) = top.get("kind").filter(|v| v.get_ref().as_str() == Some("singleton")) {
        let help = "use a service with `replicas = 1`, and `duplicates = false` in [partition]";
        cx.error_help(value.span(), "there is no kind `singleton`", help);
        return Kind::Service;
    }
    let kinds = [Kind::Service, Kind::Daemon, Kind::Job, Kind::Cron].map(|k| (k.as_str(), k));
    top.word(cx, "kind", &kinds, &[]).unwrap_or_default()
}

/// A size in quotes, within bounds.
fn size(
    cx: &mut Cx<'_>,
    table: &Table<'_, '_>,
    key: &str,
    bounds: std::ops::RangeInclusive<u64>,
) -> Option<u64> {
    if let Some(value) = table.get(key)
        && let Some(n) = super::fields::integer(value.get_ref())
    {
        // A bare number is a count of bytes.
        if let Some(bytes) = u64::try_from(n).ok().filter(|n| bounds.contains(n)) {
            return Some(bytes);
        }
        let help = match n {
            ..=0 => format!("leave `{key}` out for no limit"),
            _ => format!("with a unit: {key} = \"{n}Mi\""),
        };
        let message = format!("`{key}` in {} expects a size in quotes", table.name);
        cx.error_help(value.span(), message, help);
        return None;
    }
    let bytes = table.read(cx, key, |text| match text.trim() {
        // How Docker, systemd and the kernel spell "no limit".
        "0" | "-1" | "unlimited" | "infinity" | "max" | "none" => {
            Err(ValueError::UnlimitedSize(text.to_owned()))
        }
        text => units::size(text),
    })?;
    if !bounds.contains(&bytes) {
        let span = table.get(key).map_or(table.span.clone(), Spanned::span);
        let (min, max) = (units::show_size(*bounds.start()), units::show_size(*bounds.end()));
        let message = format!("`{key}` in {} must be between {min} and {max}", table.name);
        cx.error(span, message);
        return None;
    }
    Some(bytes)
}

/// A path inside a container: absolute, without dots.
fn path(text: &str) -> Result<String, ValueError> {
    let dots = text.split('/').any(|part| part == "." || part == "..");
    let fine = text.starts_with('/') && text.len() <= STRING_MAX && !text.contains('\0');
    if fine && !dots && !text.trim_matches('/').is_empty() {
        return Ok(text.to_owned());
    }
    Err(ValueError::Path(text.to_owned()))
}

fn app_name(cx: &mut Cx<'_>, top: &Table<'_, '_>) -> Option<(String, String)> {
    if top.get("app").is_none() {
        cx.error_help(0..0, "`app` is missing", "name the app: app = \"shop/web\"");
        return None;
    }
    let At { value, span } = top.string(cx, "app")?;
    let (namespace, app) = value.split_once('/').unwrap_or(("default", &value));
    if !name(namespace) || !name(app) {
        let help = "use 1 to 63 characters of a-z, 0-9 and - for the namespace and for the name; \
                    neither can start or end with -";
        cx.error_help(
            span,
            format!("`{value}` is not a valid app name; write `web` or `shop/web`"),
            help,
        );
        return None;
    }
    Some((namespace.to_owned(), app.to_owned()))
}

fn required(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Option<At<String>> {
    if table.get(key).is_none() {
        cx.error(table.span.clone(), format!("`{key}` is missing in {}", table.name));
        return None;
    }
    table.string(cx, key)
}

fn strings(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Option<Vec<String>> {
    let list = table.strings(cx, key)?;
    for item in &list {
        plain(cx, key, item);
    }
    Some(list.into_iter().map(|at| at.value).collect())
}

/// Arguments, in which `{{ pod.ip }}` and the like are replaced.
fn arguments(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Option<Vec<String>> {
    let list = table.strings(cx, key)?;
    for item in &list {
        plain(cx, key, item);
        if let Err(error) = template::check_argument(&item.value) {
            let message = format!("invalid placeholder in `{key}` in {}", table.name);
            cx.refuse(item.span.clone(), message, error.to_string());
        }
    }
    Some(list.into_iter().map(|at| at.value).collect())
}

/// A program and its arguments.
fn argv(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Option<Vec<String>> {
    let argv = arguments(cx, table, key)?;
    refuse_command_line(cx, table, key, &argv);
    Some(argv)
}

/// Refuses a whole command line in the place of the program.
fn refuse_command_line(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str, argv: &[String]) {
    let span = table.get(key).map_or(table.span.clone(), Spanned::span);
    let (program, rest) =
        argv.split_first().map_or(("", &[][..]), |(first, rest)| (&**first, rest));
    // A path may contain blanks, but options, addresses and further paths indicate arguments.
    let mut words = program.split_whitespace();
    let line = words.next().is_some_and(|first| !first.starts_with('/'))
        || words.clone().any(|word| word.contains(['-', '/', ':', '\'', '"', '$']));
    if words.next().is_some() && line {
        let help = format!("{key} = {}", shape::command_line(key, program, rest));
        let message = format!(
            "`{key}` in {}: `{program}` looks like a whole command line; list the program and \
             each argument separately",
            table.name
        );
        cx.refuse(span, message, help);
    }
}

/// Checks that a string can be an argument or a path: bounded, and without NUL.
fn plain(cx: &mut Cx<'_>, key: &str, at: &At<String>) -> bool {
    let (max, hint) = (Bounds::of(cx.level).string_bytes, Bounds::hint(cx.level));
    let fine = at.value.len() <= max && !at.value.contains('\0');
    if !fine {
        let message =
            format!("a value of `{key}` must have at most {max} bytes and no NUL character{hint}");
        cx.error(at.span.clone(), message);
    }
    fine
}

fn duration(
    cx: &mut Cx<'_>,
    table: &Table<'_, '_>,
    key: &str,
    min_ms: u64,
    max_ms: u64,
) -> Option<u64> {
    table.read_number(cx, key, |text| {
        let ms = units::duration_ms(text)?;
        if (min_ms..=max_ms).contains(&ms) {
            return Ok(ms);
        }
        Err(ValueError::DurationRange { min_ms, max_ms })
    })
}

fn name(text: &str) -> bool {
    let fine = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let ends = !text.starts_with('-') && !text.ends_with('-');
    !text.is_empty() && text.len() <= 63 && text.chars().all(fine) && ends
}

fn label(text: &str) -> bool {
    let fine = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/');
    !text.is_empty() && text.len() <= 63 && text.chars().all(fine)
}
