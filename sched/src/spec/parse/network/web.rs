//! `[[publish]]` with `host`.

use super::route;
use crate::spec::ValueError;
use crate::spec::fields::{At, Cx, Table};
use crate::spec::network::{HOSTS_MAX, Tls, Web};

/// Keys that need `host`.
const HOST_KEYS: [&str; 5] = ["path", "tls", "redirect", "client_ca", "max_body"];
/// Keys that exclude `host`.
const PORT_KEYS: [&str; 4] = ["port", "end_port", "protocol", "address"];
const PATH_BYTES_MAX: usize = 1024;

/// `None`: the entry has no `host`.
pub(super) fn web(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Web> {
    let Some(value) = table.get("host") else {
        for key in HOST_KEYS.into_iter().chain(route::KEYS) {
            if let Some(value) = table.get(key) {
                let help = "add host = \"shop.example.com\"";
                cx.error_help(
                    value.span(),
                    format!("`{key}` needs `host` in the same [[publish]] entry"),
                    help,
                );
            }
        }
        return None;
    };
    for key in PORT_KEYS {
        if let Some(value) = table.get(key) {
            let help = "use `to` for the port that the containers listen on";
            let message = format!(
                "`{key}` cannot be combined with `host`: host names are always served on ports \
                 443 and 80"
            );
            cx.error_help(value.span(), message, help);
        }
    }
    if table.get("to").is_none() && table.get("redirect_to").is_none() {
        let help = "add the port that the containers listen on: to = 8080";
        cx.error_help(
            table.span.clone(),
            "`to` is missing in a [[publish]] entry with `host`",
            help,
        );
    }
    let names = match value.get_ref().as_str() {
        Some(name) => vec![At { value: name.to_owned(), span: value.span() }],
        None => table.strings(cx, "host").unwrap_or_default(),
    };
    if names.is_empty() || names.len() > HOSTS_MAX {
        cx.error(value.span(), format!("`host` expects 1 to {HOSTS_MAX} names"));
    }
    let mut hosts = Vec::new();
    for at in names {
        match host(&at.value) {
            Ok(name) if hosts.contains(&name) => {
                cx.error(at.span, format!("host `{name}` is listed twice"));
            }
            Ok(name) => hosts.push(name),
            Err(InvalidHost { help }) => {
                cx.error_help(at.span, format!("`{}` is not a valid host name", at.value), help);
            }
        }
    }
    let path = table.read(cx, "path", path).unwrap_or_else(|| "/".into());
    let tls = tls(cx, table);
    let redirect = table.boolean(cx, "redirect");
    if tls == Tls::None
        && redirect == Some(true)
        && let Some(value) = table.get("redirect")
    {
        cx.error(value.span(), "`redirect = true` needs HTTPS, but `tls` is \"none\"");
    }
    let client_ca = table.read(cx, "client_ca", |text| match text.strip_prefix("config:") {
        _ if tls == Tls::None => Err(ValueError::ClientCaWithoutTls),
        Some(name) if is_secret_name(name) => Ok(name.to_owned()),
        _ => Err(ValueError::ClientCa),
    });
    let body_bytes_max = table.read(cx, "max_body", crate::spec::units::size);
    let redirect = redirect.unwrap_or(tls != Tls::None);
    let options = Box::new(route::options(cx, table));
    Some(Web { hosts, path, tls, redirect, client_ca, body_bytes_max, options })
}

fn tls(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Tls {
    const HELP: &str = "use `acme` (Let's Encrypt or another ACME CA), `internal` (the flock's \
                        own CA), `secret:NAME` (your own certificate) or `none` (HTTP only)";
    let Some(at) = table.string(cx, "tls") else { return Tls::Auto };
    match at.value.split_once(':') {
        Some(("secret", name)) if is_secret_name(name) => Tls::Secret(name.to_owned()),
        None if at.value == "internal" => Tls::Internal,
        None if at.value == "acme" => Tls::Acme,
        None if at.value == "none" => Tls::None,
        _ => {
            cx.error_help(at.span, format!("`tls` cannot be `{}`", at.value), HELP);
            Tls::None
        }
    }
}

/// Whether a secret or config object may have this name.
pub(super) fn is_secret_name(name: &str) -> bool {
    let known = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !name.is_empty() && name.len() <= 63 && name.chars().all(known)
}

/// A text that is not a host name.
struct InvalidHost {
    /// What to write instead.
    help: String,
}

/// Returns the host name in lower case.
fn host(text: &str) -> Result<String, InvalidHost> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let refused = |help: &str| Err(InvalidHost { help: help.to_owned() });
    if let Some((_, rest)) = name.split_once("://") {
        let name = rest.split(['/', ':']).next().unwrap_or_default();
        return refused(&format!("write the name without a scheme: host = {name:?}"));
    }
    if let Some((name, _)) = name.split_once('/') {
        return refused(&format!("put the path in `path`: host = {name:?}, path = \"/...\""));
    }
    if name.parse::<std::net::IpAddr>().is_ok() || name.starts_with('[') {
        return refused("to publish on an IP address, use `port` instead of `host`: port = 80");
    }
    if let Some((name, _)) = name.split_once(':') {
        return refused(&format!("leave the port out: host = {name:?}"));
    }
    if !name.is_ascii() {
        return refused("write an international name in Punycode: xn--...");
    }
    let rest = name.strip_prefix("*.").unwrap_or(&name);
    if rest.contains('*') {
        return refused("`*` is allowed only as the first label: *.example.com");
    }
    if rest != name && !rest.contains('.') {
        return refused(
            "browsers reject wildcard certificates for a top-level domain; list each host",
        );
    }
    let label = |label: &str| {
        let known = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
        (1..=63).contains(&label.len())
            && label.chars().all(known)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if rest.len() > 253 || !rest.split('.').all(label) {
        return refused("write a host name like `shop.example.com`");
    }
    Ok(name)
}

/// Parses a path prefix and drops a trailing slash.
pub(super) fn path(text: &str) -> Result<String, ValueError> {
    let known = |c: char| c.is_ascii_graphic() && !"?#%\\*".contains(c);
    let parts =
        text.strip_prefix('/').ok_or_else(|| ValueError::RelativePrefix(text.to_owned()))?;
    let parts = parts.strip_suffix('/').unwrap_or(parts);
    let plain = |part: &str| !matches!(part, "" | "." | "..");
    if text.len() > PATH_BYTES_MAX || !text.chars().all(known) {
        return Err(ValueError::PrefixCharacters);
    }
    if !parts.is_empty() && !parts.split('/').all(plain) {
        return Err(ValueError::PrefixSegment);
    }
    Ok(format!("/{parts}"))
}
