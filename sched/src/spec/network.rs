//! How the world reaches an app.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::Expr;
use super::fields::Origin;

mod web;

pub(super) use web::HOSTS_MAX;
pub use web::{Tls, Web};

/// Entries of `[[publish]]` of one app; each may be a range.
pub const PUBLISH_MAX: usize = 16;
/// Published ports of one app: as many as a TURN server takes.
pub(super) const PUBLISHED_PORTS_MAX: usize = 16_384;

/// Ports of nodes that lead to the app, or host names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// The port that the world asks, 1..65535, the first of a range. Of host names 443.
    pub port: u16,
    /// The last; the same where it is one.
    pub end_port: u16,
    /// Where the first leads; the others follow.
    pub to: u16,
    pub tcp: bool,
    /// All must hold on the labels of a node that publishes it.
    pub nodes: Vec<Expr>,
    /// The one address of those nodes that has it; all of them where there is none.
    pub address: Option<Ipv4Addr>,
    /// Requests for these names come through an ingress: no packet is led to the app by its port.
    #[serde(default)]
    pub web: Option<Web>,
}

impl Publish {
    /// `80/tcp`, `20000-20999/udp`, `shop.example.com`.
    #[must_use]
    pub fn name(&self) -> String {
        if let Some(web) = &self.web {
            return web.to_string();
        }
        let protocol = if self.tcp { "tcp" } else { "udp" };
        match self.end_port {
            end if end == self.port => format!("{end}/{protocol}"),
            end => format!("{}-{end}/{protocol}", self.port),
        }
    }

    /// Each port, and the replicas' port that it leads to.
    pub fn ports(&self) -> impl Iterator<Item = (u16, u16)> + use<> {
        (self.port..=self.end_port).zip(self.to..=u16::MAX)
    }

    /// Whether the two cannot be on one node.
    #[must_use]
    pub fn clashes(&self, other: &Self) -> bool {
        let has = |publish: &Self, web: &Web| {
            let range = publish.port..=publish.end_port;
            publish.tcp && web.ports().iter().any(|port| range.contains(port))
        };
        match (&self.web, &other.web) {
            (Some(one), Some(other)) => return one.clashes(other),
            (Some(web), None) => return has(other, web),
            (None, Some(web)) => return has(self, web),
            (None, None) => {}
        }
        let apart = matches!((self.address, other.address), (Some(a), Some(b)) if a != b);
        let meet = self.port <= other.end_port && other.port <= self.end_port;
        self.tcp == other.tcp && meet && !apart
    }
}

/// Who answers at an app's own address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serve {
    /// The replicas of these apps.
    pub apps: Vec<PeerSelector>,
    /// Addresses outside of the flock, and their port if it is not the one that is asked.
    pub external: Vec<(Ipv4Addr, Option<u16>)>,
    /// Only those that say that they are the primary.
    pub primary: bool,
    pub near: bool,
    /// A client stays with its replica.
    pub sticky: bool,
}

impl Serve {
    /// The app is an address for others, and runs nothing.
    #[must_use]
    pub fn is_for_others(&self) -> bool {
        !self.apps.is_empty() || !self.external.is_empty()
    }
}

/// Whom an app's pods speak with. A side without a list: everybody, unless the namespace has one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allow {
    /// Who may begin to speak with them.
    pub from: Option<Vec<PeerSelector>>,
    /// With whom they may begin to.
    pub to: Option<Vec<PeerSelector>>,
}

/// Whom an entry of [`Allow`] names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerSelector {
    /// Apps whose labels satisfy all; those of the namespace, unless one asks for another.
    Apps(Vec<Expr>),
    /// Addresses outside of the flock: the first, and how many bits are fixed.
    Range(Ipv4Addr, u8),
    /// One of the two, on these ports alone.
    On(Box<PeerSelector>, Vec<u16>),
}

impl Allow {
    /// The config object of a namespace whose rules hold for its apps that have none.
    pub const DEFAULTS: &str = "network";

    /// Reads the rules of a namespace that hold already: `from` and `to`, as `[allow]` has them.
    ///
    /// # Errors
    /// Every mistake.
    pub fn read(text: &str) -> Result<Self, Vec<super::Diagnostic>> {
        super::parse::rules(text, "network", Origin::Submission)
    }

    /// Reads new rules of a namespace. What can match nobody is a mistake.
    ///
    /// # Errors
    /// Every mistake.
    pub fn parse(text: &str) -> Result<Self, Vec<super::Diagnostic>> {
        super::parse::rules(text, "network", Origin::File)
    }
}

impl PeerSelector {
    /// Reads `app == web`, `tier == front and namespace == shop` or `192.0.2.0/24`; each may end with ` on 80,443`.
    ///
    /// # Errors
    /// What is wrong with it, for people.
    pub fn parse(text: &str) -> Result<Self, String> {
        if let Some((who, ports)) = text.rsplit_once(" on ") {
            let port = |port: &str| port.trim().parse().ok().filter(|port| *port != 0);
            let ports: Option<Vec<u16>> = ports.split(',').map(port).collect();
            let ports = ports.ok_or_else(|| {
                format!("`{text}` names no ports: `app == db on 5432,5433` names two")
            })?;
            return Self::one(who).map(|who| Self::On(Box::new(who), ports));
        }
        Self::one(text)
    }

    fn one(text: &str) -> Result<Self, String> {
        let (address, len) = text.split_once('/').unwrap_or((text, "32"));
        if let Ok(address) = address.trim().parse::<Ipv4Addr>() {
            let len: u8 =
                len.trim().parse().ok().filter(|len| *len <= 32).ok_or_else(|| {
                    format!("`{text}` is no range of addresses: 192.0.2.0/24 is one")
                })?;
            return Ok(Self::Range(address, len));
        }
        text.split(" and ").map(Expr::parse).collect::<Result<_, _>>().map(Self::Apps)
    }

    /// Whether it names an app with these labels, among them `app` and `namespace`; `home` is the namespace of who says it.
    #[must_use]
    pub fn admits(&self, home: &str, labels: &BTreeMap<String, String>) -> bool {
        self.selects(home, |key| labels.get(key).map(String::as_str))
    }

    /// As [`admits`](Self::admits), with the app's labels behind a lookup.
    pub(super) fn selects<'a>(&self, home: &str, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        let conditions = match self {
            Self::Apps(conditions) => conditions,
            Self::On(peer, _) => return peer.selects(home, label),
            Self::Range(..) => return false,
        };
        let names_namespace = conditions.iter().any(|expr| expr.key == "namespace");
        (names_namespace || label("namespace") == Some(home))
            && conditions.iter().all(|expr| expr.accepts(label(&expr.key)))
    }
}

impl fmt::Display for PeerSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Range(address, len) => write!(f, "{address}/{len}"),
            Self::Apps(all) => {
                let all: Vec<String> = all.iter().map(ToString::to_string).collect();
                write!(f, "`{}`", all.join(" and "))
            }
            Self::On(who, ports) => {
                let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
                write!(f, "{who} on {}", ports.join(","))
            }
        }
    }
}
