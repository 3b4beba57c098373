//! Entries of `[allow]`, and arithmetic on their address ranges.

use std::fmt;
use std::net::Ipv4Addr;

use compact::BTreeSet;

use crate::Flock;
use crate::note::{Notes, Weight};
use crate::write::{Document, Table, Toml};
use crate::yaml::At;

/// App names in one entry, which keeps it below the length limit of a string.
const NAMES_MAX: usize = 40;

/// A range of IPv4 addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cidr {
    first: u32,
    len: u32,
}

impl Cidr {
    pub(crate) const ALL: Self = Self { first: 0, len: 0 };

    /// `None` for any other text, such as an IPv6 range.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (address, len) = text.trim().split_once('/').unwrap_or((text.trim(), "32"));
        let len = len.parse().ok().filter(|len| *len <= 32)?;
        Some(Self { first: address.parse::<Ipv4Addr>().ok()?.to_bits() & mask(len), len })
    }

    fn contains(self, other: Self) -> bool {
        self.len <= other.len && other.first & mask(self.len) == self.first
    }

    pub(crate) fn intersection(self, other: Self) -> Option<Self> {
        self.contains(other).then_some(other).or(other.contains(self).then_some(self))
    }

    /// The fewest ranges that cover this one except for the holes.
    pub(crate) fn without(self, holes: &[Self]) -> Vec<Self> {
        let holes: Vec<Self> = holes.iter().filter_map(|hole| self.intersection(*hole)).collect();
        if holes.is_empty() {
            return vec![self];
        }
        if holes.contains(&self) {
            return Vec::new();
        }
        let (len, bit) = (self.len + 1, 1 << (31 - self.len));
        let halves = [self.first, self.first | bit].map(|first| Self { first, len });
        halves.iter().flat_map(|half| half.without(&holes)).collect()
    }
}

fn mask(len: u32) -> u32 {
    u32::MAX.checked_shl(32 - len).unwrap_or(0)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    /// A selector, such as `app == web`.
    Apps(String),
    /// Addresses outside the flock.
    Range(Cidr),
}

impl Peer {
    /// Every app of the flock, and every address outside it.
    pub(crate) fn everyone() -> Vec<Self> {
        vec![Self::Apps("namespace".into()), Self::Range(Cidr::ALL)]
    }

    /// Apps by name; `namespace` is `None` for that of the spec.
    pub(crate) fn named(names: &[String], namespace: Option<&str>) -> Vec<Self> {
        let suffix = namespace.map(|name| format!(" and namespace == {name}")).unwrap_or_default();
        let selector = |names: &[String]| match names {
            [name] => format!("app == {name}{suffix}"),
            _ => format!("app in [{}]{suffix}", names.join(", ")),
        };
        names.chunks(NAMES_MAX).map(selector).map(Self::Apps).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) peer: Peer,
    /// Empty for all ports.
    pub(crate) ports: BTreeSet<u16>,
}

impl From<Peer> for Rule {
    fn from(peer: Peer) -> Self {
        Self { peer, ports: BTreeSet::new() }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.peer {
            Peer::Apps(selector) => write!(f, "{selector}")?,
            Peer::Range(Cidr { first, len }) => write!(f, "{}/{len}", Ipv4Addr::from_bits(*first))?,
        }
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        if ports.is_empty() { Ok(()) } else { write!(f, " on {}", ports.join(",")) }
    }
}

/// Sets `from` or `to`.
pub(crate) fn set(document: &mut Document, side: &str, rules: &[Rule]) {
    let mut known = BTreeSet::new();
    let entries = rules.iter().map(Rule::to_string).filter(|entry| known.insert(entry.clone()));
    document.table("allow").set(side, entries.collect::<Vec<_>>());
}

/// The first of the pod's ports that a `[[publish]]` entry forwards to.
pub(crate) fn target(publish: &Table) -> Option<u16> {
    match publish.get("to").or_else(|| publish.get("port"))? {
        Toml::Number(port) => u16::try_from(*port).ok(),
        _ => None,
    }
}

/// Notes that an app gets rules: before all other notes if it is deployed and has none.
pub(crate) fn note(
    notes: &mut Notes,
    flock: &Flock,
    (namespace, app): (&str, &str),
    key: &str,
    at: &At,
    text: &str,
) {
    let deployed = flock.specs.iter().find(|spec| spec.namespace == namespace && spec.app == app);
    let is_open = deployed.is_some_and(|spec| spec.allow.from.is_none() && spec.allow.to.is_none());
    notes.add(if is_open { Weight::Restriction } else { Weight::Differs }, key, app, at, text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_split_a_range() {
        let without = |range: &str, holes: &[&str]| {
            let holes: Vec<Cidr> = holes.iter().filter_map(|hole| Cidr::parse(hole)).collect();
            let parts = Cidr::parse(range).unwrap().without(&holes).into_iter();
            parts.map(|part| Rule::from(Peer::Range(part)).to_string()).collect::<Vec<_>>()
        };
        assert_eq!(without("0.0.0.0/0", &["64.0.0.0/2", "::/0"]), ["0.0.0.0/2", "128.0.0.0/1"]);
        assert_eq!(without("10.0.0.3/30", &["10.0.0.1"]), ["10.0.0.0/32", "10.0.0.2/31"]);
        assert!(without("10.0.0.0/8", &["0.0.0.0/0"]).is_empty());
    }
}
