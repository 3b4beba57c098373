//! Finds selectors that parse but can never match, and suggests what was meant.

use std::net::Ipv4Addr;

use compact::BTreeMap;

use super::name;
use crate::spec::expr::Op;
use crate::spec::fields::{At, Cx};
use crate::spec::{Expr, PeerSelector};

/// Top-level domains that mark a bare word as a host name. A label such as `com.example.team`
/// starts with one instead.
const DOMAINS: [&str; 34] = [
    "com",
    "org",
    "net",
    "edu",
    "gov",
    "io",
    "dev",
    "app",
    "cloud",
    "info",
    "biz",
    "ai",
    "co",
    "eu",
    "de",
    "uk",
    "fr",
    "nl",
    "ch",
    "at",
    "it",
    "es",
    "pl",
    "se",
    "us",
    "local",
    "internal",
    "lan",
    "intranet",
    "localdomain",
    "arpa",
    "example",
    "test",
    "invalid",
];
const ALL: [&str; 7] = ["all", "any", "anyone", "anybody", "everyone", "everybody", "everything"];
const NONE: [&str; 3] = ["none", "nobody", "nothing"];

/// A message, and the entry to write instead.
type Finding = (String, String);

/// Checks an entry of [allow] or of `apps` in [service]; `own` are the labels of the spec itself.
pub(super) fn apps(
    cx: &mut Cx<'_>,
    at: &At<String>,
    selector: &PeerSelector,
    own: &BTreeMap<String, String>,
) {
    let finding = match selector {
        PeerSelector::On(peer, _) => return apps(cx, at, peer, own),
        PeerSelector::Range(address, 32) if address.is_unspecified() => Some((
            "`0.0.0.0` without a prefix length matches no client or server".to_owned(),
            "write 0.0.0.0/0 for all addresses outside the flock".to_owned(),
        )),
        PeerSelector::Range(..) => None,
        PeerSelector::Apps(all) => all.iter().find_map(|expr| match expr.op {
            Op::Has if own.contains_key(&expr.key) => None,
            Op::Has => word(&expr.key).or_else(|| app_of_namespace(&expr.key)),
            Op::Eq | Op::In if matches!(&*expr.key, "app" | "namespace") => {
                expr.values.iter().find_map(|value| identity(&expr.key, value))
            }
            _ => None,
        }),
    };
    if let Some((message, help)) = finding {
        cx.refuse(at.span.clone(), message, help);
    }
}

/// Checks a condition on the labels of nodes.
pub(super) fn nodes(cx: &mut Cx<'_>, at: &At<String>, expr: &Expr) {
    if expr.op != Op::Has {
        return;
    }
    let key = &expr.key;
    let finding = if ALL.contains(&&**key) {
        Some("leave the entry out to select all nodes".to_owned())
    } else if key.parse::<Ipv4Addr>().is_ok() {
        Some("select nodes by label, not by address: `node == n1`".to_owned())
    } else {
        is_host(key).then(|| format!("select a node by name with `node == {key}`"))
    };
    if let Some(help) = finding {
        cx.refuse(
            at.span.clone(),
            format!("`{key}` would select only nodes that have a label named `{key}`"),
            help,
        );
    }
}

/// Recognises a bare word that cannot have been meant as an app's label.
fn word(key: &str) -> Option<Finding> {
    let label = format!("`{key}` would select only apps that have a label named `{key}`");
    if ALL.contains(&key) {
        let help = "leave the list out to allow all traffic; `namespace` selects every app, and \
                    0.0.0.0/0 every address outside the flock";
        return Some((label, help.to_owned()));
    }
    if NONE.contains(&key) {
        return Some((label, "write an empty list, [], to allow nothing".to_owned()));
    }
    if let Some((first, last)) = key.split_once('-')
        && let (Ok(first), Ok(last)) = (first.parse(), last.parse())
    {
        let ranges = ranges(first, last).join("\", \"");
        return Some((
            format!("`{key}` is not a valid range of addresses"),
            format!("write \"{ranges}\""),
        ));
    }
    if key.chars().all(|c| c.is_ascii_digit() || "./-".contains(c)) {
        let message = format!("`{key}` is neither an IPv4 address nor a CIDR range");
        return Some((
            message,
            "write an address like 192.0.2.7 or a range like 192.0.2.0/24".to_owned(),
        ));
    }
    is_host(key).then(|| {
        let message =
            format!("`{key}` is a host name; selectors accept only apps and IP addresses");
        (
            message,
            "write the host's address, such as 192.0.2.7, or `app == web` for an app".to_owned(),
        )
    })
}

fn is_host(key: &str) -> bool {
    let end = |part: Option<(&str, &str)>, last: bool| {
        part.is_some_and(|(a, b)| DOMAINS.contains(if last { &b } else { &a }))
    };
    let label = key.contains('/') || end(key.split_once('.'), false);
    key == "localhost" || !label && end(key.rsplit_once('.'), true)
}

/// Recognises `shop/web`. The prefix of a real label is a domain: `example.com/tier`.
fn app_of_namespace(key: &str) -> Option<Finding> {
    let (namespace, app) = key.split_once('/').filter(|(n, a)| name(n) && name(a))?;
    let message = format!("`{key}` would select only apps that have a label named `{key}`");
    Some((message, format!("select that app with `app == {app} and namespace == {namespace}`")))
}

/// Recognises a value that is not a valid app or namespace name.
fn identity(key: &str, value: &str) -> Option<Finding> {
    if name(value) {
        return None;
    }
    let help = match value.split_once('/') {
        Some((namespace, app)) if name(namespace) && name(app) => {
            format!("write `app == {app} and namespace == {namespace}`")
        }
        _ if value == "*" => format!("write `{key}` without a value to match every {key}"),
        _ if value
            .split_once(':')
            .is_some_and(|(app, port)| name(app) && port.parse::<u16>().is_ok()) =>
        {
            format!("write ports after `on`: `{key} == {}`", value.replacen(':', " on ", 1))
        }
        _ if name(&value.to_lowercase()) => format!("write `{key} == {}`", value.to_lowercase()),
        _ => "use only a-z, 0-9 and - in app and namespace names".to_owned(),
    };
    Some((format!("`{value}` is not a valid {key} name"), help))
}

/// The fewest ranges that hold all addresses from the first to the last.
fn ranges(first: Ipv4Addr, last: Ipv4Addr) -> Vec<String> {
    let (mut at, last) = (u64::from(u32::from(first)), u64::from(u32::from(last)));
    let mut list = Vec::new();
    while at <= last {
        let room = (last - at + 1).ilog2();
        // Trailing zeros bound the size of a range; 0.0.0.0 can start one of any size.
        let bits = at.trailing_zeros().min(room).min(32);
        // In range: `at` is no more than `last`.
        list.push(format!("{}/{}", Ipv4Addr::from(at as u32), 32 - bits));
        at += 1 << bits;
    }
    list
}
