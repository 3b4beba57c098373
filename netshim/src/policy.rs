//! Network policy. It is checked for each packet that opens a flow, on the sender's node and again
//! on the receiver's.
//!
//! TCP is checked by its SYN and a ping by its request; later packets are useless without them. UDP
//! has no handshake, so a reply passes as long as the original sender is still allowed. An app
//! without rules may talk to any other, and replicas of one app can always reach each other.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use compact::BTreeSet;
use serde::{Deserialize, Serialize};

use crate::addr::Prefix4;
use crate::shared_values::SharedValues;
use crate::wire::{Inner, PROTOCOL_ICMP, PROTOCOL_ICMPV6, PROTOCOL_TCP};

const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// The apps and addresses that one rule allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowList {
    pub apps: BTreeSet<u32>,
    /// Addresses outside of the flock.
    pub ranges: Vec<Prefix4>,
    /// Further entries that apply only to the given ports of the receiver.
    pub on_ports: Vec<(Vec<u16>, AllowList)>,
}

impl AllowList {
    /// Whether the list allows a party on this port, or on any port if none is given.
    fn names(&self, party: Party, number: Option<u32>, port: Option<u16>) -> bool {
        let named = match (party, number) {
            (Party::Outside(ip), _) => self.ranges.iter().any(|range| range.contains(ip)),
            (Party::OutsideIpv6, _) => self.ranges.iter().any(|range| range.is_empty()),
            (_, Some(number)) => self.apps.contains(&number),
            (_, None) => false,
        };
        let open = |ports: &[u16]| port.is_none_or(|port| ports.contains(&port));
        named
            || self
                .on_ports
                .iter()
                .any(|(ports, more)| open(ports) && more.names(party, number, port))
    }
}

/// The ingress and egress rules of one app. `None` allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sides {
    /// The allowed sources.
    pub from: Option<Arc<AllowList>>,
    /// The allowed destinations.
    pub to: Option<Arc<AllowList>>,
}

/// [`Rules::apps`] on its way to the overlay process.
#[derive(Serialize, Deserialize)]
pub(crate) struct AllSides(SharedValues<AllowList>, Vec<[Option<usize>; 2]>);

impl AllSides {
    pub(crate) fn of(apps: &[Sides]) -> Self {
        let mut lists = SharedValues::new();
        let sides = apps.iter().map(|app| [&app.from, &app.to].map(|it| lists.add(it.as_ref())));
        let sides = sides.collect();
        Self(lists, sides)
    }

    pub(crate) fn into_apps(self) -> Arc<Vec<Sides>> {
        let sides = |[from, to]: [_; 2]| Sides { from: self.0.get(from), to: self.0.get(to) };
        Arc::new(self.1.iter().copied().map(sides).collect())
    }
}

/// The rules of the flock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// The number of the app that a pod's address belongs to.
    pub pods: HashMap<Ipv4Addr, u32>,
    /// By number. Empty where no app has rules.
    #[serde(skip)]
    pub apps: Arc<Vec<Sides>>,
    /// Ports outside the flock that no pod may use, whatever its rules say. NFS servers trust the
    /// node's address, which pods' packets get too.
    pub closed_ports: Vec<u16>,
    /// Set if pods may use IPv6 outside the flock, except for these addresses of its machines.
    pub ipv6_egress: Option<BTreeSet<Ipv6Addr>>,
    /// The local pods that may connect to their node's servers.
    pub host_clients: Vec<Ipv4Addr>,
    /// The local pods that may connect to their node's API, each with the address of that.
    pub api_clients: Vec<(IpAddr, SocketAddr)>,
    /// The port of the API, if other nodes may connect to it at the gateway address.
    pub overlay_api_port: Option<u16>,
    /// Where an ingress listens, of the addresses of machines that pods otherwise may not reach.
    pub ingress: Arc<BTreeSet<(IpAddr, u16)>>,
}

/// Why a packet is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyDenial {
    /// The sender's egress rule denies it.
    Sender,
    /// The receiver's ingress rule denies it.
    Receiver,
    /// One side is a pod that this node does not know yet, so a retry may pass.
    Unknown,
}

/// The owner of an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Party {
    /// A pod, by its IPv4 address.
    Pod(Ipv4Addr),
    /// Outside of the flock.
    Outside(Ipv4Addr),
    /// The same by IPv6. Only `0.0.0.0/0` selects it.
    OutsideIpv6,
    /// An unassigned address in the cluster's range.
    Nobody,
}

impl Rules {
    /// Whether `from` may open a flow to `to` on this port, or on any port if none is given.
    ///
    /// # Errors
    /// The side that denies it.
    pub fn judge(&self, from: Party, to: Party, port: Option<u16>) -> Result<(), PolicyDenial> {
        let number = |party| match party {
            Party::Pod(ip) => self.pods.get(&ip).copied(),
            _ => None,
        };
        let (sender, receiver) = (number(from), number(to));
        if sender.is_some() && sender == receiver {
            return Ok(());
        }
        let sides = |number: Option<u32>| self.apps.get(usize::try_from(number?).ok()?);
        let names = |side: &AllowList, party, number: Option<u32>, why| match (party, number) {
            _ if side.names(party, number, port) => Ok(()),
            (Party::Outside(_) | Party::OutsideIpv6, _) | (_, Some(_)) => Err(why),
            (_, None) => Err(PolicyDenial::Unknown),
        };
        if let Some(side) = sides(sender).and_then(|app| app.to.as_ref()) {
            names(side, to, receiver, PolicyDenial::Sender)?;
        }
        match sides(receiver).and_then(|app| app.from.as_ref()) {
            Some(side) => names(side, from, sender, PolicyDenial::Receiver),
            None => Ok(()),
        }
    }
}

/// Whether the rules let the replies to an allowed packet pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replies {
    Allowed,
    /// Only an entry in the connection table admits them.
    NeedEntry,
}

/// Whether no packet of this protocol can be told to open a flow.
pub(crate) fn is_datagram(inner: &Inner) -> bool {
    !matches!(inner.protocol, PROTOCOL_TCP | PROTOCOL_ICMP | PROTOCOL_ICMPV6)
}

/// The rules, as packets are checked against them.
#[derive(Debug, Default, Clone)]
pub(crate) struct Policy {
    rules: Arc<Rules>,
}

impl Policy {
    /// Replaces the rules, and returns the pods that are no longer in them.
    pub(crate) fn set(&mut self, rules: Rules) -> Vec<Ipv4Addr> {
        let old = std::mem::replace(&mut self.rules, Arc::new(rules));
        old.pods.keys().filter(|ip| !self.rules.pods.contains_key(ip)).copied().collect()
    }

    pub(crate) fn rules(&self) -> &Rules {
        &self.rules
    }

    pub(crate) fn is_host_client(&self, pod: IpAddr) -> bool {
        self.rules.host_clients.iter().any(|client| *client == pod)
    }

    pub(crate) fn is_overlay_api(&self, port: u16) -> bool {
        self.rules.overlay_api_port == Some(port)
    }

    pub(crate) fn is_for_api(&self, inner: &Inner) -> bool {
        let is_open = |(_, port)| {
            let flow = (inner.source, SocketAddr::new(inner.destination, port));
            self.rules.api_clients.contains(&flow)
        };
        inner.protocol == PROTOCOL_TCP && inner.ports.is_some_and(is_open)
    }

    pub(crate) fn is_for_ingress(&self, inner: &Inner) -> bool {
        let is_open = |(_, port)| self.rules.ingress.contains(&(inner.destination, port));
        inner.protocol == PROTOCOL_TCP && inner.ports.is_some_and(is_open)
    }

    /// Whether no app has rules.
    pub(crate) fn is_open(&self) -> bool {
        self.rules.apps.is_empty()
    }

    /// Whether pods may send to this address outside the flock.
    pub(crate) fn allows_egress(&self, to: IpAddr) -> bool {
        let IpAddr::V6(to) = to else { return true };
        self.rules.ipv6_egress.as_ref().is_some_and(|machines| !machines.contains(&to))
    }

    /// Whether a packet that leaves the pod network opens a flow to a closed port.
    pub(crate) fn is_closed(&self, inner: &Inner, packet: &[u8]) -> bool {
        let is_closed = |(_, port): (u16, u16)| self.rules.closed_ports.contains(&port);
        let flags = || packet.get(inner.header_len + 13).copied().unwrap_or(SYN);
        inner.ports.is_some_and(is_closed)
            && (inner.protocol != PROTOCOL_TCP || flags() & (SYN | ACK) == SYN)
    }

    /// Checks a packet. `party` maps an address to its owner.
    ///
    /// # Errors
    /// The reason to drop the packet.
    pub(crate) fn check(
        &self,
        inner: &Inner,
        packet: &[u8],
        party: impl Fn(IpAddr) -> Party,
    ) -> Result<Replies, PolicyDenial> {
        let byte = |at: usize| packet.get(inner.header_len + at).copied().unwrap_or_default();
        let begins = match inner.protocol {
            PROTOCOL_TCP => byte(13) & (SYN | ACK) == SYN,
            PROTOCOL_ICMP => byte(0) == 8,
            PROTOCOL_ICMPV6 => byte(0) == 128,
            _ => true,
        };
        if !begins {
            return Ok(Replies::Allowed);
        }
        // A ping or a fragmented IPv6 datagram shows no port, so it passes if any port is allowed.
        let (source, destination) = inner.ports.unzip();
        let (sender, receiver) = (party(inner.source), party(inner.destination));
        self.rules.judge(sender, receiver, destination)?;
        let needs_entry = is_datagram(inner) && self.rules.judge(receiver, sender, source).is_err();
        Ok(if needs_entry { Replies::NeedEntry } else { Replies::Allowed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::PROTOCOL_UDP;

    const WEB: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 2);
    const DB: Ipv4Addr = Ipv4Addr::new(10, 1, 1, 2);
    const OTHER: Ipv4Addr = Ipv4Addr::new(10, 1, 2, 2);
    const NEW: Ipv4Addr = Ipv4Addr::new(10, 1, 3, 2);
    const WORLD: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);

    /// The database accepts only the web app, which may reach 192.0.2.0/24 and the database.
    fn rules() -> Rules {
        let range = Prefix4::new(Ipv4Addr::new(192, 0, 2, 0), 24).unwrap();
        let named = |app, ranges| AllowList { apps: [app].into(), ranges, on_ports: vec![] }.into();
        let db = Sides { from: Some(named(0, vec![])), to: None };
        let web = Sides { from: None, to: Some(named(1, vec![range])) };
        let apps = vec![web, db, Sides::default()].into();
        Rules { pods: [(WEB, 0), (DB, 1), (OTHER, 2)].into(), apps, ..Rules::default() }
    }

    fn party(addr: IpAddr) -> Party {
        match addr {
            IpAddr::V4(ip) if ip.octets()[0] == 10 => Party::Pod(ip),
            IpAddr::V4(ip) => Party::Outside(ip),
            IpAddr::V6(_) => Party::Nobody,
        }
    }

    fn judge(from: Ipv4Addr, to: Ipv4Addr) -> Result<(), PolicyDenial> {
        rules().judge(party(from.into()), party(to.into()), Some(80))
    }

    #[test]
    fn an_entry_may_be_for_some_ports() {
        let mut rules = rules();
        let others = AllowList { apps: [2].into(), ..AllowList::default() };
        let apps = Arc::make_mut(&mut rules.apps);
        let from = Arc::make_mut(apps[1].from.as_mut().unwrap());
        from.on_ports = vec![(vec![5432, 5433], others)];
        let judge = |from: Ipv4Addr, port| rules.judge(party(from.into()), party(DB.into()), port);
        assert_eq!(judge(OTHER, Some(5433)), Ok(()));
        assert_eq!(judge(OTHER, Some(80)), Err(PolicyDenial::Receiver));
        assert_eq!(judge(OTHER, None), Ok(()), "a ping");
        assert_eq!(judge(WEB, Some(80)), Ok(()), "on all");
        assert_eq!(judge(WORLD, Some(5433)), Err(PolicyDenial::Receiver));
    }

    #[test]
    fn both_ingress_and_egress_rules_apply() {
        assert_eq!(judge(WEB, DB), Ok(()));
        assert_eq!(judge(WEB, WORLD), Ok(()));
        assert_eq!(judge(OTHER, WEB), Ok(()), "no rule of either");
        assert_eq!(judge(OTHER, DB), Err(PolicyDenial::Receiver));
        assert_eq!(judge(WORLD, DB), Err(PolicyDenial::Receiver));
        assert_eq!(judge(WEB, OTHER), Err(PolicyDenial::Sender));
        assert_eq!(judge(WEB, Ipv4Addr::new(192, 0, 3, 1)), Err(PolicyDenial::Sender));
        assert_eq!(judge(NEW, DB), Err(PolicyDenial::Unknown));
        assert_eq!(judge(DB, DB), Ok(()), "replicas of one app");
    }

    fn packet(protocol: u8, from: (Ipv4Addr, u16), to: (Ipv4Addr, u16), flags: u8) -> Vec<u8> {
        let mut bytes = vec![0; 40];
        bytes[0] = 0x45;
        bytes[3] = 40;
        (bytes[8], bytes[9]) = (64, protocol);
        bytes[12..16].copy_from_slice(&from.0.octets());
        bytes[16..20].copy_from_slice(&to.0.octets());
        bytes[20..22].copy_from_slice(&from.1.to_be_bytes());
        bytes[22..24].copy_from_slice(&to.1.to_be_bytes());
        bytes[33] = flags;
        bytes
    }

    #[test]
    fn only_packets_that_may_open_a_flow_are_judged() {
        let mut policy = Policy::default();
        assert!(policy.is_open());
        policy.set(rules());
        let check = |protocol, from, to, flags| {
            let bytes = packet(protocol, from, to, flags);
            policy.check(&Inner::parse(&bytes).unwrap(), &bytes, party)
        };
        let (web, other, db) = ((WEB, 4000), (OTHER, 4000), (DB, 53));
        assert_eq!(check(PROTOCOL_TCP, other, db, SYN), Err(PolicyDenial::Receiver));
        assert_eq!(check(PROTOCOL_TCP, web, db, SYN), Ok(Replies::Allowed));
        assert_eq!(check(PROTOCOL_TCP, db, web, SYN | ACK), Ok(Replies::Allowed));
        assert_eq!(check(PROTOCOL_UDP, web, other, 0), Err(PolicyDenial::Sender));
        assert_eq!(check(PROTOCOL_UDP, other, web, 0), Ok(Replies::NeedEntry));
        assert_eq!(check(PROTOCOL_UDP, web, db, 0), Ok(Replies::Allowed));
    }
}
