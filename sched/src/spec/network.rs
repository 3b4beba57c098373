//! Published ports, service backends and network policy.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use super::expr::Op;
use super::fields::Origin;
use super::{Expr, ValueError};

mod route;
mod web;

pub use route::{ForwardAuth, IpRange, PathMatch, RouteOptions, Scheme, ip_range};
pub(super) use web::HOSTS_MAX;
pub use web::{Tls, Web};

/// Entries of `[[publish]]` of one app; each may be a range.
pub const PUBLISH_MAX: usize = 128;
/// Published ports of one app; enough for a TURN server.
pub(super) const PUBLISHED_PORTS_MAX: usize = 16_384;

/// One `[[publish]]` entry: a range of node ports, or host names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// The first public port; 443 for host names.
    pub port: u16,
    /// The last public port; equal to `port` for a single one.
    pub end_port: u16,
    /// The replicas' port for `port`; the rest of a range follows.
    pub to: u16,
    pub tcp: bool,
    /// All must hold on the labels of a node that publishes it.
    pub nodes: Vec<Expr>,
    /// The only node address that publishes it; `None` for all.
    pub address: Option<Ipv4Addr>,
    /// `address` is from the pool. There the port hides those of all addresses, and the ingress.
    #[serde(default)]
    pub pool: bool,
    /// Set for host names: requests then pass the ingress, and no port is forwarded.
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

    /// Whether the two conflict on one node.
    #[must_use]
    pub fn clashes(&self, other: &Self) -> bool {
        if (self.pool || other.pool) && self.address != other.address {
            return false;
        }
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

/// `[lan]`: a link of the pod on a network of its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lan {
    /// The name under which nodes grant the interface.
    pub interface: String,
    /// The pod's address and the length of its subnet.
    pub address: (Ipv4Addr, u8),
    pub gateway: Option<Ipv4Addr>,
    /// `None` is derived from the address.
    pub mac: Option<[u8; 6]>,
    pub is_ipvlan: bool,
}

/// `[service]`: the backends of an app's address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serve {
    /// The replicas of these apps.
    pub apps: Vec<PeerSelector>,
    /// Addresses outside of the flock, each with a port if it differs from the client's.
    pub external: Vec<(Ipv4Addr, Option<u16>)>,
    /// Only replicas whose `primary` probe passes.
    pub primary: bool,
    pub near: bool,
    /// A client stays with its replica.
    pub sticky: bool,
    /// Further DNS names within the namespace, in lower case.
    #[serde(default)]
    pub aliases: Box<[String]>,
    /// The ports that pods connect to, each with the replicas' port behind it.
    #[serde(default)]
    pub ports: Box<[(u16, u16)]>,
    /// The app's names resolve to its replicas instead of its address.
    #[serde(default)]
    pub headless: bool,
    /// Replicas count as backends whether or not they are ready.
    #[serde(default)]
    pub unready: bool,
    /// Only the replica with this number is a backend.
    #[serde(default)]
    pub replica: Option<u32>,
}

impl Serve {
    /// Whether the app only names other backends and runs no pods.
    #[must_use]
    pub fn is_for_others(&self) -> bool {
        !self.apps.is_empty() || !self.external.is_empty()
    }
}

/// `[allow]`: an app's network policy. A missing list falls back to the namespace's, else allows
/// all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allow {
    /// Allowed clients.
    pub from: Option<Vec<PeerSelector>>,
    /// Allowed destinations.
    pub to: Option<Vec<PeerSelector>>,
}

/// Selects apps or addresses, in [`Allow`], [`Serve`] and affinities.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerSelector {
    /// Apps whose labels satisfy all conditions; in the own namespace unless a condition names one.
    Apps(Vec<Expr>),
    /// Addresses outside of the flock: network address and prefix length.
    Range(Ipv4Addr, u8),
    /// Another selector, limited to these ports.
    On(Box<PeerSelector>, Vec<u16>),
}

impl Allow {
    /// The config object with a namespace's default policy.
    pub const DEFAULTS: &str = "network";

    /// Parses a namespace's stored policy: `from` and `to`, as in `[allow]`.
    ///
    /// # Errors
    /// All errors.
    pub fn read(text: &str) -> Result<Self, Vec<super::Diagnostic>> {
        super::parse::rules(text, "network", Origin::Submission)
    }

    /// Parses a new policy of a namespace, and refuses selectors that can never match.
    ///
    /// # Errors
    /// All errors.
    pub fn parse(text: &str) -> Result<Self, Vec<super::Diagnostic>> {
        super::parse::rules(text, "network", Origin::File)
    }
}

/// The label by which a rule names a site.
pub const SITE_LABEL: &str = "site";

impl PeerSelector {
    /// Its conditions on apps, and its ports; no ports means all.
    #[must_use]
    pub fn conditions(&self) -> (&[Expr], &[u16]) {
        match self {
            Self::Apps(all) => (all, &[]),
            Self::On(peer, ports) => (peer.conditions().0, ports),
            Self::Range(..) => (&[], &[]),
        }
    }

    /// The sites that it names with `==` or `in`. No other operator opens an app to a site, so
    /// joining one never widens a rule such as `site != test`.
    pub fn named_sites(&self) -> impl Iterator<Item = &str> {
        let naming = |expr: &&Expr| expr.key == SITE_LABEL && matches!(expr.op, Op::Eq | Op::In);
        self.conditions().0.iter().filter(naming).flat_map(|expr| &expr.values).map(String::as_str)
    }

    /// The namespaces whose apps it can select; `None` if its conditions do not list them.
    #[must_use]
    pub fn namespaces<'a>(&'a self, home: &'a str) -> Option<Vec<&'a str>> {
        let mut named = self.conditions().0.iter().filter(|it| it.key == "namespace").peekable();
        if named.peek().is_none() {
            return Some(vec![home]);
        }
        let listed = named.find(|expr| matches!(expr.op, Op::Eq | Op::In))?;
        Some(listed.values.iter().map(String::as_str).collect())
    }

    /// Reads `app == web`, `tier == front and namespace == shop` or `192.0.2.0/24`; each may end
    /// with ` on 80,443`.
    ///
    /// # Errors
    /// The text is not valid.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        if let Some((peer, ports)) = text.rsplit_once(" on ") {
            let port = |port: &str| port.trim().parse().ok().filter(|port| *port != 0);
            let ports: Option<Vec<u16>> = ports.split(',').map(port).collect();
            let ports = ports.ok_or_else(|| ValueError::PortList(text.to_owned()))?;
            return Self::one(peer).map(|peer| Self::On(Box::new(peer), ports));
        }
        Self::one(text)
    }

    fn one(text: &str) -> Result<Self, ValueError> {
        let (address, len) = text.split_once('/').unwrap_or((text, "32"));
        if let Ok(address) = address.trim().parse::<Ipv4Addr>() {
            let len: u8 = len
                .trim()
                .parse()
                .ok()
                .filter(|len| *len <= 32)
                .ok_or_else(|| ValueError::Cidr(text.to_owned()))?;
            return Ok(Self::Range(address, len));
        }
        text.split(" and ").map(Expr::parse).collect::<Result<_, _>>().map(Self::Apps)
    }

    /// The addresses outside the flock that it selects on a port. `0.0.0.0/0` includes IPv6.
    #[must_use]
    pub fn ranges_on(&self, port: u16) -> Vec<IpRange> {
        match self {
            Self::Range(ip, 0) => vec![((*ip).into(), 0), (Ipv6Addr::UNSPECIFIED.into(), 0)],
            Self::Range(ip, len) => vec![((*ip).into(), *len)],
            Self::On(peer, ports) if ports.contains(&port) => peer.ranges_on(port),
            Self::On(..) | Self::Apps(_) => Vec::new(),
        }
    }

    /// Whether it selects an app with these labels, which include `app` and `namespace`. `home` is
    /// the namespace of the selector's owner.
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
            Self::On(peer, ports) => {
                let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
                write!(f, "{peer} on {}", ports.join(","))
            }
        }
    }
}
