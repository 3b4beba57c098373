//! `ports`: `127.0.0.1:8000-8010:80-90/udp` and its long form.

pub(crate) mod free;

use self::free::FreePorts;
use crate::load::Project;
use crate::note::Notes;
use crate::write::Table;
use crate::yaml::{At, Key, Node, Value};
use crate::{Error, Flock};

/// Expands the short form of each entry. Ranges stay ranges.
pub(crate) fn canonical(list: &mut Node) -> Result<(), Error> {
    let Value::List(items) = &mut list.value else { return Ok(()) };
    for item in items {
        let Some(text) = item.scalar() else { continue };
        let at = item.at.clone();
        let parts = split(&text).ok_or_else(|| {
            let error = Error::at(&at, format!("`{text}` is not a valid port"));
            error.help("ports are written 8080:80, 127.0.0.1:8080:80, 8000-8010:80-90 or 53:53/udp")
        })?;
        *item = long(&at, &parts);
    }
    Ok(())
}

struct Parts<'a> {
    address: &'a str,
    published: &'a str,
    target: &'a str,
    protocol: &'a str,
}

fn long(at: &At, parts: &Parts<'_>) -> Node {
    let entries = [
        ("target", parts.target),
        ("published", parts.published),
        ("host_ip", parts.address),
        ("protocol", parts.protocol),
    ];
    let entries = entries.into_iter().filter(|(_, text)| !text.is_empty());
    let node = |(key, text): (&str, &str)| {
        (Key { name: key.to_owned(), at: at.clone() }, Node::text(at, text))
    };
    Node::new(at, Value::Map(entries.map(node).collect()))
}

fn split(text: &str) -> Option<Parts<'_>> {
    let (rest, protocol) = text.rsplit_once('/').unwrap_or((text, "tcp"));
    let (before, target) = rest.rsplit_once(':').unwrap_or(("", rest));
    let (address, published) = before.rsplit_once(':').unwrap_or(("", before));
    let address = address.trim_start_matches('[').trim_end_matches(']');
    let length = |text| range(text).map(|(first, last)| last - first);
    let (inner, outer) = (length(target)?, length(published));
    let fine = published.is_empty() || outer.is_some_and(|it| it == inner || it == 0 || inner == 0);
    fine.then_some(Parts { address, published, target, protocol })
}

/// The ports that neither the flock nor a fixed entry of the project has.
pub(crate) fn unused<'a>(flock: &'a Flock, project: &'a Project) -> FreePorts<'a> {
    let mut free = FreePorts::new(flock, &project.budget);
    for item in project.services().iter().flat_map(|(_, service)| service.items_at("ports")) {
        if let Some(port) = item.text_at("published").and_then(|port| port.parse().ok()) {
            free.taken.insert((port, item.text_at("protocol").as_deref() != Some("udp")));
        }
    }
    free
}

/// Limits a `[[publish]]` entry to one address of the nodes.
pub(crate) fn bind(entry: &mut Table, address: &str, of: &str, at: &At, notes: &mut Notes) {
    match address {
        "" | "0.0.0.0" | "::" => {}
        "::1" | "localhost" => entry.set("address", "127.0.0.1"),
        _ if address.contains(':') => {
            let note = format!(
                "cannot publish on the IPv6 address {address}; the port would be open on all IPv4 \
                 addresses"
            );
            notes.change("ports", "ports", of, at, note);
        }
        _ => entry.set("address", address),
    }
}

/// `80` or `80-90`.
pub(crate) fn range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    port(first).zip(port(last)).filter(|(first, last)| first <= last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_ports_have_all_parts() {
        let parts =
            |text| split(text).map(|p| [p.address, p.published, p.target, p.protocol].join(" "));
        for (text, expected) in [
            ("22:22", " 22 22 tcp"),
            ("127.0.0.1:8000:80", "127.0.0.1 8000 80 tcp"),
            ("3000-3002:3000-3002", " 3000-3002 3000-3002 tcp"),
            ("8080", "  8080 tcp"),
            ("6060:6060/udp", " 6060 6060 udp"),
            ("[::1]:70:70", "::1 70 70 tcp"),
            ("127.0.0.1::90", "127.0.0.1  90 tcp"),
        ] {
            assert_eq!(parts(text).as_deref(), Some(expected), "{text}");
        }
        for text in ["", "x", "80:", "0:80", "90-80", "70000:80", "9000-9010:80-85"] {
            assert!(parts(text).is_none(), "{text}");
        }
    }
}
