//! The firewall check: which test packets to send, and what their fate means. No IO.
//!
//! `quelea` runs `quelead probe` on each machine, and exchanges a line of JSON with it for each
//! [`Request`] and [`Reply`]. Both are always of one build. The probers record packets on both
//! sides of their firewalls, which shows where one was dropped, whatever program has the rules.

mod advice;
mod verdict;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;

pub use advice::Firewall;
use serde::{Deserialize, Serialize};
pub use verdict::{findings, not_tried};

/// The first argument of `quelead` that selects the prober.
pub const ROLE: &str = "probe";
/// The prober's first line. A login shell may print others before it.
pub const GREETING: &str = "--- quelea";
pub const REPLICA_PORTS: RangeInclusive<u16> = 7500..=7755;
/// The port that a host without published ports publishes for the test.
pub const TRIAL_PORT: u16 = 7499;
/// The ports of a node, each with whether it is TCP, and its purpose.
const PORTS: [(bool, RangeInclusive<u16>, &str); 5] = [
    (false, 7400..=7401, "gossip and the pod network"),
    (true, 80..=80, "the ingress"),
    (true, 443..=443, "the ingress"),
    (true, 7402..=7402, "the API"),
    (true, REPLICA_PORTS, "replicated volumes"),
];
/// A host is tried from at most so many others. The findings name them.
const SENDERS_MAX: usize = 8;
/// Further published ports of a host are not tried.
const PUBLISHED_MAX: usize = 64;

/// Whether it is TCP, and where the packets go.
pub type Target = (bool, SocketAddr);

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Starts recording. The reply has `published` and `reserved`.
    Start,
    /// The reply has an outcome for each target.
    Send(Vec<Target>),
    /// The same from a client on a temporary link. The unspecified address stands for the host.
    SendFromLink(Vec<Target>),
    /// Publishes [`TRIAL_PORT`] and connects to it from such a client. A host that is no node yet
    /// gets a stand-in for a pod; a second outcome is that of its connection to the client.
    Publish,
    /// The reply has what was `seen` of these source ports, which are in ascending order.
    Finish(Vec<u16>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Reply {
    pub error: Option<String>,
    /// TCP ports: the host's address if it is only one, the port, and the port in the pod network.
    pub published: Vec<(Option<Ipv4Addr>, u16, u16)>,
    /// The ports of replicated volumes, which the node opens only to their other copy.
    pub reserved: Vec<u16>,
    pub outcomes: Vec<Outcome>,
    pub seen: Trace,
}

/// What a client has noticed.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub source_port: u16,
    /// Whether a TCP connection was accepted or refused; `None` without either.
    pub is_accepted: Option<bool>,
}

/// The source and destination ports of the packets that a host has seen, in ascending order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Trace {
    /// On a link, before the firewall.
    pub arrived: Vec<(u16, u16)>,
    /// Behind the firewall.
    pub delivered: Vec<(u16, u16)>,
    /// On a link, after the firewall.
    pub left: Vec<(u16, u16)>,
}

/// A machine whose prober runs.
#[derive(Debug, Default)]
pub struct Host {
    pub name: String,
    /// The address at which other nodes reach it.
    pub address: Option<IpAddr>,
    /// Whether it advertises an address that NAT leads there.
    pub is_translated: bool,
    pub firewalls: Vec<Firewall>,
    /// Its reply to [`Request::Start`], and later what it has seen.
    pub state: Reply,
}

impl Host {
    /// Whether test packets from here should arrive at `other` unchanged. Across NAT, only the
    /// running agents know which addresses work.
    fn is_peer_of(&self, other: &Self) -> bool {
        let is_routed = !self.is_translated && !other.is_translated;
        match self.address.zip(other.address) {
            Some((IpAddr::V4(a), IpAddr::V4(b))) => {
                let is_close = a.octets()[..2] == b.octets()[..2];
                a != b && a.is_private() == b.is_private() && (is_routed || is_close)
            }
            Some((a, b)) => a != b && a.is_ipv6() && b.is_ipv6(),
            None => false,
        }
    }
}

/// The way of a packet through a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// To a program of the host.
    Input,
    /// To this port in the pod network.
    Published(u16),
    /// Into the pod network, where nothing answers.
    Unanswered,
    /// From a pod to the outside.
    Egress,
}

/// One test.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Indices of hosts; without a sender, the client is on a temporary link of the receiver.
    pub sender: Option<usize>,
    pub receiver: usize,
    pub path: Path,
    pub target: Target,
    pub outcome: Outcome,
}

/// The tests of the hosts' ports, still without outcomes.
#[must_use]
pub fn attempts(hosts: &[Host]) -> Vec<Attempt> {
    let mut all = Vec::new();
    for (receiver, host) in hosts.iter().enumerate() {
        let others = (1..hosts.len()).map(|step| (receiver + step) % hosts.len());
        let others = others.filter(|other| hosts[*other].is_peer_of(host));
        let peers = Vec::from_iter(others.take(SENDERS_MAX));
        let ipv4 = host.address.filter(IpAddr::is_ipv4);
        let mut add = |path, tcp, port| {
            let mut push = |sender, ip| {
                let (target, outcome) = ((tcp, SocketAddr::new(ip, port)), Outcome::default());
                all.push(Attempt { sender, receiver, path, target, outcome });
            };
            // Ports are published by IPv4.
            match if path == Path::Input { host.address } else { ipv4 } {
                Some(ip) if !peers.is_empty() => peers.iter().for_each(|it| push(Some(*it), ip)),
                _ => push(None, ipv4.unwrap_or(Ipv4Addr::UNSPECIFIED.into())),
            }
        };
        let published = host.state.published.iter();
        let published = published.filter(|(at, ..)| at.is_none() || at.map(IpAddr::V4) == ipv4);
        for (tcp, ports, _) in PORTS {
            let is_taken = |port: &u16| {
                host.state.reserved.contains(port) || published.clone().any(|it| it.1 == *port)
            };
            ports.filter(|port| !(tcp && is_taken(port))).for_each(|it| add(Path::Input, tcp, it));
        }
        for (_, port, to) in published.take(PUBLISHED_MAX) {
            add(Path::Published(*to), true, *port);
        }
    }
    all
}

/// The tests that a host has made for [`Request::Publish`].
#[must_use]
pub fn trial(receiver: usize, outcomes: &[Outcome]) -> Vec<Attempt> {
    let inbound = if outcomes.len() > 1 { Path::Published(TRIAL_PORT) } else { Path::Unanswered };
    let target = (true, SocketAddr::from((Ipv4Addr::UNSPECIFIED, TRIAL_PORT)));
    let attempt = |(path, &outcome)| Attempt { sender: None, receiver, path, target, outcome };
    [inbound, Path::Egress].into_iter().zip(outcomes).map(attempt).collect()
}

#[cfg(test)]
mod tests;
