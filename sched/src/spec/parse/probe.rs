//! Probes: `ready`, `live`, `start` and `primary`.

use toml::Spanned;

use super::{DAY_MS, argv, duration};
use crate::spec::fields::{Cx, Table};
use crate::spec::{Check, Container, Probe, Role, ValueError, keys};

/// Longest name of a gRPC service; a pod's shim takes no more.
const SERVICE_BYTES_MAX: usize = 256;
const HEADER_BYTES_MAX: usize = 2048;
const CHECKS: [&str; 5] = ["http", "https", "tcp", "grpc", "exec"];

/// Parses the probe under `key`.
pub(super) fn probe(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &'static str) -> Option<Probe> {
    let section = match key {
        "ready" => &keys::READY,
        "live" => &keys::LIVE,
        "primary" => &keys::PRIMARY,
        _ => &keys::START,
    };
    let name = section.name;
    let probe = table.table(cx, key, section)?;
    let found: Vec<&str> = CHECKS.into_iter().filter(|c| probe.get(c).is_some()).collect();
    if found.len() != 1 {
        let message = format!(
            "{name} expects one of `http = \":80/path\"`, `tcp = \":80\"`, `grpc = \":80\"` or \
             `exec = [\"/check\"]`"
        );
        cx.error(probe.span.clone(), message);
    }
    let check = found.first().and_then(|kind| check(cx, &probe, kind));
    let default = |ready: u32, start: u32| if key == "start" { start } else { ready };
    let every_ms = duration(cx, &probe, "every", 100, DAY_MS);
    // `primary` runs more often, because a failover waits for it.
    let every_ms = every_ms.unwrap_or(if key == "ready" || key == "live" { 2_000 } else { 1_000 });
    let timeout_ms = duration(cx, &probe, "timeout", 10, 600_000).unwrap_or(1_000);
    let fail = probe.number(cx, "fail", 1, 1000).unwrap_or_else(|| default(3, 60));
    let pass = probe.number(cx, "pass", 1, 1000).unwrap_or(1);
    let start_grace_ms = duration(cx, &probe, "start_grace", 0, DAY_MS).unwrap_or(0);
    if key != "ready"
        && pass != 1
        && let Some(value) = probe.get("pass")
    {
        let message = format!(
            "the probe {name} cannot have `pass`: only a readiness probe has a success threshold"
        );
        cx.error(value.span(), message);
    }
    Some(Probe { check: check?, every_ms, timeout_ms, fail, pass, start_grace_ms })
}

/// Parses the check under the key `kind`.
pub(super) fn check(cx: &mut Cx<'_>, table: &Table<'_, '_>, kind: &str) -> Option<Check> {
    let check = match kind {
        "exec" => exec(cx, table),
        _ => table.read(cx, kind, |text| network(kind, text)),
    };
    Some(with_headers(cx, table, check?))
}

/// Adds `headers` and TLS to an HTTP check. A plain one keeps the form that older nodes hash.
fn with_headers(cx: &mut Cx<'_>, probe: &Table<'_, '_>, check: Check) -> Check {
    let headers = probe.map(cx, "headers", |cx, name, value| {
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_graphic() && c != ':');
        let is_line =
            |text: &&str| text.len() <= HEADER_BYTES_MAX && !text.contains(char::is_control);
        let text = value.get_ref().as_str().filter(is_line).filter(|_| is_name);
        if text.is_none() {
            let message = format!(
                "the header `{name}` needs a name without spaces, and one line of at most \
                 {HEADER_BYTES_MAX} bytes in quotes"
            );
            cx.error(value.span(), message);
        }
        text.map(str::to_owned)
    });
    let tls = probe.get("https").is_some();
    match check {
        Check::Http { port, path } if tls || !headers.is_empty() => {
            Check::Request { port, path, tls, headers }
        }
        check => {
            if !headers.is_empty() {
                cx.error(
                    probe.span.clone(),
                    format!("`headers` in {} needs `http` or `https`", probe.name),
                );
            }
            check
        }
    }
}

fn exec(cx: &mut Cx<'_>, probe: &Table<'_, '_>) -> Option<Check> {
    let argv = argv(cx, probe, "exec")?;
    // A Compose `test` starts with one of these words.
    if let Some(word @ ("CMD" | "CMD-SHELL" | "NONE")) = argv.first().map(String::as_str) {
        let help = match (word, &argv[1..]) {
            ("NONE", _) | (_, []) => "to disable the probe, remove it".to_owned(),
            ("CMD", rest) => format!("exec = {rest:?}"),
            (_, rest) => format!("exec = [\"sh\", \"-c\", {:?}]", rest.join(" ")),
        };
        let span = probe.get("exec").map_or(probe.span.clone(), Spanned::span);
        let message = format!(
            "`exec` in {}: `{word}` is a Compose healthcheck keyword, not a program",
            probe.name
        );
        cx.refuse(span, message, help);
    }
    if argv.first().is_none_or(String::is_empty) {
        let span = probe.get("exec").map_or(probe.span.clone(), Spanned::span);
        cx.error(
            span,
            format!("`exec` in {} is empty; write exec = [\"/check\", \"-q\"]", probe.name),
        );
        return None;
    }
    Some(Check::Exec { argv })
}

pub(super) fn network(kind: &str, text: &str) -> Result<Check, ValueError> {
    if !text.starts_with(':')
        && let Some(suggestion) = suggestion(text)
    {
        return Err(ValueError::ProbeHost { text: text.to_owned(), suggestion });
    }
    let (port, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    let clean = rest.len() <= 1024 && rest.chars().all(|c| c.is_ascii_graphic());
    if !clean {
        return Err(ValueError::ProbePath);
    }
    match kind {
        "http" | "https" => {
            let path = if rest.is_empty() { "/" } else { rest };
            Ok(Check::Http { port: self::port(port)?, path: path.to_owned() })
        }
        "grpc" => {
            let service = rest.strip_prefix('/').unwrap_or(rest).to_owned();
            if service.len() > SERVICE_BYTES_MAX {
                return Err(ValueError::GrpcService { max: SERVICE_BYTES_MAX });
            }
            Ok(Check::Grpc { port: self::port(port)?, service })
        }
        _ => Ok(Check::Tcp { port: self::port(text)? }),
    }
}

fn port(text: &str) -> Result<u16, ValueError> {
    let port = text.strip_prefix(':').and_then(|p| p.parse().ok()).filter(|p| *p > 0);
    port.ok_or_else(|| ValueError::Port(text.to_owned()))
}

/// Turns a bare port, an address or a URL into the `:PORT/PATH` that was probably meant.
fn suggestion(text: &str) -> Option<String> {
    let bare = text.split_once("://").map_or(text, |(_, rest)| rest);
    let (host, path) = bare.split_at(bare.find('/').unwrap_or(bare.len()));
    let port = host.rsplit_once(':').map_or(host, |(_, port)| port);
    let port: Option<u16> = port.parse().ok().filter(|port| *port > 0);
    match port {
        Some(port) => Some(format!(":{port}{path}")),
        None if text.starts_with("https://") => Some(format!(":443{path}")),
        None if host.is_empty() || text.contains("://") => Some(format!(":80{path}")),
        None => None,
    }
}

/// Refuses probes and hooks on an init container, which only runs to completion.
pub(super) fn fits_role(cx: &mut Cx<'_>, table: &Table<'_, '_>, container: &Container) {
    if container.role != Role::Init {
        return;
    }
    for key in ["ready", "live", "start", "primary", "post_start", "pre_stop"] {
        if let Some(value) = table.get(key) {
            let what = if key.contains('_') { "hook" } else { "probe" };
            cx.error(
                value.span(),
                format!(
                    "an init container cannot have a `{key}` {what}: it only runs to completion"
                ),
            );
        }
    }
}
