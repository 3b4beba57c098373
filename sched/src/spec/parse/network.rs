//! `hosts`, `[[publish]]`, `[service]` and `[allow]`.

use std::net::{IpAddr, Ipv4Addr};

use compact::BTreeMap;
use toml::Spanned;
use toml::de::DeValue;

use super::{names, selector_lint};
use crate::spec::fields::{Cx, Table};
use crate::spec::host_access::{GATEWAY_NAME, GATEWAY_PLACEHOLDER};
use crate::spec::network::PUBLISHED_PORTS_MAX;
use crate::spec::{Allow, Expr, Kind, PUBLISH_MAX, PeerSelector, Publish, Serve, ValueError, keys};

pub(super) mod lan;
mod route;
mod web;

/// `db = "10.0.0.9"` of `hosts`.
pub(super) fn host(cx: &mut Cx<'_>, name: &str, value: &Spanned<DeValue<'_>>) -> Option<IpAddr> {
    if !names::is_dns_name(name) {
        cx.error(value.span(), format!("`{name}` is not a valid host name"));
        return None;
    }
    let text = value.get_ref().as_str().unwrap_or_default();
    let address = if text == GATEWAY_NAME { Some(GATEWAY_PLACEHOLDER) } else { text.parse().ok() };
    if address.is_none() && name.parse::<IpAddr>().is_ok() {
        let help = format!("hosts = {{ {text:?} = {name:?} }}");
        cx.error_help(
            value.span(),
            "entries of `hosts` have the name first, then the address",
            help,
        );
    } else if address.is_none() {
        let message = format!("`{name}` in `hosts` expects an address: {name:?} = \"10.0.0.9\"");
        cx.error(value.span(), message);
    }
    address
}

/// Parses `address`. `None` stands for all addresses of a node.
fn published_at(text: &str) -> Result<Option<Ipv4Addr>, ValueError> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let help = match bare.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => return Ok(None),
        Ok(IpAddr::V4(ip)) => return Ok(Some(ip)),
        Ok(IpAddr::V6(ip)) if !ip.is_loopback() => {
            "leave `address` out to listen on all addresses of the nodes"
        }
        Err(_) if bare != "localhost" => "write an IPv4 address like `203.0.113.7`",
        _ => "write `127.0.0.1` to accept connections only from the node itself",
    };
    Err(ValueError::Address { text: text.to_owned(), help })
}

pub(super) fn publish(cx: &mut Cx<'_>, top: &Table<'_, '_>) -> Vec<Publish> {
    let tables = top.tables(cx, "publish", &keys::PUBLISH).unwrap_or_default();
    if let Some(extra) = tables.get(PUBLISH_MAX) {
        let message = format!("an app can have at most {PUBLISH_MAX} published ports and routes");
        cx.error_help(extra.span.clone(), message, "a range of ports counts as one");
    }
    let mut list: Vec<Publish> = Vec::new();
    for table in &tables {
        let web = web::web(cx, table);
        if table.get("port").is_none() && web.is_none() {
            cx.error(table.span.clone(), "`port` is missing in [[publish]]");
        }
        let port = match &web {
            Some(web) => web.ports().first().copied(),
            None => table.number(cx, "port", 1, 65_535),
        };
        let first = port.unwrap_or(1);
        let end_port = table.number(cx, "end_port", first, u16::MAX);
        let end_port = end_port.unwrap_or(first);
        // The target range must fit below 65,536 too.
        let last_to = u16::MAX - (end_port - first);
        let to = table.number(cx, "to", 1, last_to);
        let tcp = table.word(cx, "protocol", &[("tcp", true), ("udp", false)], &["sctp"]);
        let mut nodes = Vec::new();
        for at in table.strings(cx, "nodes").unwrap_or_default() {
            match Expr::parse(&at.value) {
                Ok(expr) => {
                    selector_lint::nodes(cx, &at, &expr);
                    nodes.push(expr);
                }
                Err(error) => cx.error(at.span, error.to_string()),
            }
        }
        let address = table.read(cx, "address", published_at).flatten();
        let pool = table.boolean(cx, "pool").unwrap_or_default();
        if pool && (address.is_none() || web.is_some()) {
            let help = "set `port`, and `address` to one of `quelea ingress set --pool`";
            cx.error_help(table.span.clone(), "`pool` needs a port and an address", help);
        }
        let Some(port) = port else { continue };
        let (to, tcp) = (to.unwrap_or(port), tcp.unwrap_or(true));
        let published = Publish { port, end_port, to, tcp, nodes, address, pool, web };
        if list.iter().any(|other| other.clashes(&published) && other.nodes == published.nodes) {
            cx.error(table.span.clone(), format!("{} is published twice", published.name()));
            continue;
        }
        list.push(published);
    }
    let ports = list.iter().filter(|publish| publish.web.is_none());
    let ports: usize = ports.map(|publish| publish.ports().count()).sum();
    if ports > PUBLISHED_PORTS_MAX {
        let span = top.get("publish").map_or(0..0, Spanned::span);
        let most = format!("an app publishes at most {PUBLISHED_PORTS_MAX} ports, not {ports}");
        cx.error(span, most);
    }
    list
}

/// Keys that are meaningless for an app without containers.
const POD_KEYS: [&str; 19] = [
    "lan",
    "hostname",
    "domainname",
    "container",
    "replicas",
    "volume",
    "place",
    "scale",
    "update",
    "disruption",
    "partition",
    "hosts",
    "drain",
    "limits",
    "share_pid",
    "sysctls",
    "allow",
    "completions",
    "parallelism",
];

/// Parses `[service]`. The flag says that the app only names other backends.
pub(super) fn serve(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> (Serve, bool) {
    let Some(table) = top.table(cx, "service", &keys::SERVICE) else {
        return (Serve::default(), false);
    };
    let mut serve = Serve {
        primary: table
            .word(cx, "role", &[("any", false), ("primary", true)], &[])
            .unwrap_or_default(),
        near: table.boolean(cx, "near").unwrap_or_default(),
        sticky: table.boolean(cx, "sticky").unwrap_or_default(),
        aliases: names::aliases(cx, &table),
        ports: names::ports(cx, &table),
        headless: table.boolean(cx, "headless").unwrap_or_default(),
        unready: table.boolean(cx, "unready").unwrap_or_default(),
        replica: table.number(cx, "replica", 0, u32::MAX),
        ..Serve::default()
    };
    let (apps, external) = (table.strings(cx, "apps"), table.strings(cx, "external"));
    let for_others = apps.is_some() || external.is_some();
    let (apps, external) = (apps.unwrap_or_default(), external.unwrap_or_default());
    if for_others && apps.is_empty() && external.is_empty() {
        cx.error(table.span.clone(), "[service] has no backends: `apps` and `external` are empty");
    }
    for at in apps {
        match PeerSelector::parse(&at.value) {
            Ok(selector @ PeerSelector::Apps(_)) => {
                selector_lint::apps(cx, &at, &selector, &BTreeMap::new());
                serve.apps.push(selector);
            }
            Ok(_) => cx.error_help(
                at.span,
                "`apps` in [service] accepts only label selectors, not addresses or ports",
                "list addresses in `external`; all ports of the selected apps are reachable",
            ),
            Err(error) => cx.error(at.span, error.to_string()),
        }
    }
    for at in external {
        let (ip, port) = at.value.split_once(':').map_or((&*at.value, None), |(a, b)| (a, Some(b)));
        let port = port.map(|port| port.parse().ok().filter(|port| *port != 0));
        match (ip.parse(), port) {
            (Ok(ip), None) => serve.external.push((ip, None)),
            (Ok(ip), Some(Some(port))) => serve.external.push((ip, Some(port))),
            _ => cx.error(
                at.span,
                format!(
                    "`{}` is not a valid IPv4 address with an optional port; write it like \
                     10.0.0.5:3306",
                    at.value
                ),
            ),
        }
    }
    if !for_others {
        return (serve, false);
    }
    if let Some(value) = top.get("kind").filter(|_| kind != Kind::Service) {
        cx.error(
            value.span(),
            "`kind` is not allowed: an app with `apps` or `external` in [service] runs no pods",
        );
    }
    for key in POD_KEYS {
        if let Some(value) = top.get(key) {
            let message = format!(
                "`{key}` is not allowed: an app with `apps` or `external` in [service] runs \
                     no pods"
            );
            cx.error_help(value.span(), message, "move the [service] table to a separate spec");
        }
    }
    if let Some(value) = top.get("publish").filter(|_| !serve.external.is_empty()) {
        cx.error(
            value.span(),
            "[[publish]] cannot be combined with `external` backends in [service]",
        );
    }
    (serve, true)
}

/// `from` and `to`.
pub(super) fn sides(
    cx: &mut Cx<'_>,
    table: &Table<'_, '_>,
    own: &BTreeMap<String, String>,
) -> Allow {
    let mut side = |key| {
        let entries = table.strings(cx, key)?;
        let mut list = Vec::new();
        for at in entries {
            match PeerSelector::parse(&at.value) {
                Ok(selector) => {
                    selector_lint::apps(cx, &at, &selector, own);
                    list.push(selector);
                }
                Err(error) => cx.error(at.span, error.to_string()),
            }
        }
        Some(list)
    };
    Allow { from: side("from"), to: side("to") }
}

/// `[allow]`.
pub(super) fn allow(
    cx: &mut Cx<'_>,
    top: &Table<'_, '_>,
    published: bool,
    own: &BTreeMap<String, String>,
) -> Allow {
    let Some(table) = top.table(cx, "allow", &keys::ALLOW) else { return Allow::default() };
    let allow = sides(cx, &table, own);
    let outside = |selector: &PeerSelector| match selector {
        PeerSelector::On(who, _) => matches!(**who, PeerSelector::Range(..)),
        who => matches!(who, PeerSelector::Range(..)),
    };
    let closed = |selector: &Vec<PeerSelector>| !selector.iter().any(outside);
    if published && allow.from.as_ref().is_some_and(closed) {
        cx.error_help(
            table.span.clone(),
            "the app publishes a port, but `from` in [allow] admits no client from outside the \
             flock",
            "add \"0.0.0.0/0\" to `from`, or the address ranges of the allowed clients",
        );
    }
    allow
}
