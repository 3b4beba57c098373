//! Routes inner packets: a pure function of the sender, the addresses and the tables.
//!
//! ```text
//!   pod ──own source?──┐                        ┌─▶ pod of this node
//!   host ─own source?──┼─▶ destination, TTL ────┼─▶ host
//!   peer ─in its prefix?┘   (peer: only mine)    └─▶ peer
//!   otherwise: dropped and counted, with an ICMP error if the sender may know why
//! ```
//!
//! Invariants: a source address is checked twice, against the pod where the packet enters and
//! against the peer's prefix where it arrives. A packet from a peer is never sent to a peer. Tables
//! are replaced as a whole, never edited while a packet is in flight.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use serde::{Deserialize, Serialize};

use crate::addr::{Prefix4, Prefix6, Range4};
use crate::counters::DropReason;
use crate::ipam::PodAddr;
use crate::policy::Party;
use crate::session::PeerId;
use crate::wire::{self, Inner};

pub(crate) mod icmp;
pub(crate) mod reset;

/// The host number of the node itself in its prefixes.
const GATEWAY: u32 = 1;
/// The port of the node's DNS server, at the gateway address.
pub(crate) const NAMES_PORT: u16 = 53;
/// The DNS server's second address, the same as in Docker.
pub(crate) const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// A pod's number on this node: the last byte of its addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PodId(pub(crate) u8);

/// Where a packet comes from or goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum End {
    /// A pod of this node.
    Pod(PodId),
    /// This node, through `mesh0`.
    Host,
    /// This node's name server, in a network namespace of its own.
    Names,
    /// This node's links to other sites.
    Gateway,
    Peer(PeerId),
}

/// What to do with a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Forward it. The TTL is decremented first, unless a peer has already done that.
    Forward(End),
    /// Drop and count it.
    Drop(DropReason),
    /// Drop and count it, and send an ICMP error.
    Refuse(DropReason, icmp::Reason),
}

/// Addresses of this node and of its peers. Built once for each change.
#[derive(Debug, Clone)]
pub(crate) struct Routes {
    range4: Range4,
    prefix4: Option<Prefix4>,
    prefix6: Prefix6,
    overlay6: Prefix6,
    egress: bool,
    /// The peer of each IPv4 node prefix.
    by_index: Vec<Option<PeerId>>,
    /// By peer: the gateway's address in its IPv4 node prefix.
    gateways: Vec<Option<Ipv4Addr>>,
    /// The peer of each IPv6 node prefix (/96), sorted by its first address.
    by_prefix6: Vec<(u128, PeerId)>,
    machines: BTreeSet<IpAddr>,
}

/// The prefixes of one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerPrefixes {
    pub(crate) id: PeerId,
    /// A /24 of the flock's range.
    pub(crate) prefix4: Option<Prefix4>,
    /// A /96 of the flock's prefix.
    pub(crate) prefix6: Prefix6,
    /// Its host address, which pods may not reach.
    pub(crate) machine: IpAddr,
}

/// This node's part of [`Routes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnPrefixes {
    /// The flock's IPv4 range.
    pub(crate) range4: Range4,
    /// A /24 of it, once claimed.
    pub(crate) prefix4: Option<Prefix4>,
    /// This machine's own address.
    pub(crate) machine: IpAddr,
    /// A /96 of `overlay6`.
    pub(crate) prefix6: Prefix6,
    /// The flock's /48.
    pub(crate) overlay6: Prefix6,
    /// Whether pods may send outside the overlay, through the host. For IPv6, the policy has
    /// a switch too.
    pub(crate) egress: bool,
}

impl Routes {
    /// Builds the tables. Prefixes that are no node prefixes, or are ours or an earlier peer's, are
    /// left out.
    pub(crate) fn new(own: OwnPrefixes, peers: &[PeerPrefixes]) -> Self {
        let index_of = |prefix: Option<Prefix4>| own.range4.index_of(prefix?);
        let my_index = index_of(own.prefix4);
        let (mut by_index, mut gateways) = (Vec::new(), Vec::new());
        let mut by_prefix6 = BTreeMap::new();
        for peer in peers {
            if let Some(index) = index_of(peer.prefix4)
                && Some(index) != my_index
            {
                if by_index.is_empty() {
                    by_index = vec![None; usize::from(own.range4.nodes())];
                }
                if let Some(slot @ None) = by_index.get_mut(usize::from(index)) {
                    *slot = Some(peer.id);
                    let at = usize::from(peer.id.0);
                    gateways.resize(gateways.len().max(at + 1), None);
                    if let Some(gateway) = gateways.get_mut(at) {
                        *gateway = own.range4.node(index).map(|prefix| prefix.gateway());
                    }
                }
            }
            if is_node_prefix6(peer.prefix6, own.overlay6) && peer.prefix6 != own.prefix6 {
                by_prefix6.entry(peer.prefix6.network().to_bits()).or_insert(peer.id);
            }
        }
        Self {
            range4: own.range4,
            prefix4: own.prefix4,
            prefix6: own.prefix6,
            overlay6: own.overlay6,
            egress: own.egress,
            by_index,
            gateways,
            by_prefix6: by_prefix6.into_iter().collect(),
            machines: peers.iter().map(|peer| peer.machine).chain([own.machine]).collect(),
        }
    }

    /// This node's address of the family of `like`.
    pub(crate) fn gateway(&self, like: IpAddr) -> Option<IpAddr> {
        match like {
            IpAddr::V4(_) => Some(self.prefix4?.gateway().into()),
            IpAddr::V6(_) => Some(self.prefix6.gateway().into()),
        }
    }

    /// Whether an address is in the cluster's range, for any node or service.
    pub(crate) fn in_overlay(&self, addr: IpAddr) -> bool {
        match addr {
            IpAddr::V4(a) => self.range4.contains(a),
            IpAddr::V6(a) => self.overlay6.contains(a),
        }
    }

    /// A peer's gateway address.
    pub(crate) fn gateway_of(&self, peer: PeerId) -> Option<Ipv4Addr> {
        *self.gateways.get(usize::from(peer.0))?
    }

    pub(crate) fn range4(&self) -> Range4 {
        self.range4
    }

    /// Whether an address is that of a service.
    pub(crate) fn is_service(&self, addr: IpAddr) -> bool {
        matches!(addr, IpAddr::V4(a) if self.range4.services().contains(a))
    }

    /// Whether an address is that of one of the flock's machines.
    pub(crate) fn is_machine(&self, addr: IpAddr) -> bool {
        self.machines.contains(&addr)
    }

    /// Whether a peer may deliver packets from this external address, as it does for clients of a
    /// published port.
    pub(crate) fn is_outside(&self, addr: IpAddr) -> bool {
        self.egress && addr.is_ipv4() && !self.in_overlay(addr) && !wire::is_martian(addr)
    }

    pub(crate) fn is_mine(&self, addr: IpAddr) -> bool {
        match addr {
            IpAddr::V4(a) => self.prefix4.is_some_and(|p| p.contains(a)),
            IpAddr::V6(a) => self.prefix6.contains(a),
        }
    }

    /// The peer whose prefix holds an address.
    pub(crate) fn peer_of(&self, addr: IpAddr) -> Option<PeerId> {
        match addr {
            IpAddr::V4(a) => *self.by_index.get(usize::from(self.range4.index(a)?))?,
            IpAddr::V6(a) => {
                let prefix = a.to_bits() & !0xffff_ffff;
                let at = self.by_prefix6.binary_search_by_key(&prefix, |(p, _)| *p).ok()?;
                Some(self.by_prefix6.get(at)?.1)
            }
        }
    }
}

/// Whether `prefix` is a node's in this flock.
pub(crate) fn is_node_prefix6(prefix: Prefix6, overlay6: Prefix6) -> bool {
    prefix.len() == 96 && overlay6.contains(prefix.network())
}

/// The pods of this node.
#[derive(Debug, Clone)]
pub(crate) struct Pods {
    by_host: Vec<Option<PodAddr>>,
    /// The pods that must not run twice.
    pub(crate) exclusive: BTreeSet<PodId>,
}

impl Default for Pods {
    fn default() -> Self {
        Self { by_host: vec![None; 256], exclusive: BTreeSet::new() }
    }
}

impl Pods {
    /// The number that a pod with these addresses has; `None` if the two do not belong together.
    pub(crate) fn id(addr: PodAddr) -> Option<PodId> {
        let host = addr.ip4.octets()[3];
        let fits = addr.ip6.octets()[15] == host && u32::from(host) > GATEWAY && host != 255;
        fits.then_some(PodId(host))
    }

    /// Adds a pod, in place of one with the same number.
    pub(crate) fn insert(&mut self, addr: PodAddr) -> Option<PodId> {
        let id = Self::id(addr)?;
        *self.by_host.get_mut(usize::from(id.0))? = Some(addr);
        Some(id)
    }

    /// Removes the pod with this address.
    pub(crate) fn remove(&mut self, addr: IpAddr) -> Option<PodId> {
        let id = self.find(addr)?;
        *self.by_host.get_mut(usize::from(id.0))? = None;
        self.exclusive.remove(&id);
        Some(id)
    }

    /// The pod with this address.
    pub(crate) fn find(&self, addr: IpAddr) -> Option<PodId> {
        let host = match addr {
            IpAddr::V4(a) => a.octets()[3],
            IpAddr::V6(a) => a.octets()[15],
        };
        let pod = self.get(PodId(host))?;
        let same = match addr {
            IpAddr::V4(a) => pod.ip4 == a,
            IpAddr::V6(a) => pod.ip6 == a,
        };
        same.then_some(PodId(host))
    }

    pub(crate) fn get(&self, id: PodId) -> Option<PodAddr> {
        *self.by_host.get(usize::from(id.0))?
    }
}

/// The state that routing decisions depend on.
#[derive(Debug, Clone)]
pub(crate) struct Path {
    /// Prefixes of this node and its peers.
    pub(crate) routes: Arc<Routes>,
    /// Pods of this node.
    pub(crate) pods: Pods,
    /// Whether there is a host interface.
    pub(crate) host: bool,
    /// Whether there is a name server.
    pub(crate) names: bool,
    /// Largest packet, in bytes.
    pub(crate) mtu: u16,
}

impl Path {
    /// Routes a packet of `len` bytes. `large` means that it may exceed the MTU, because it can be
    /// segmented or fragmented.
    pub(crate) fn decide(&self, from: End, inner: &Inner, len: usize, large: bool) -> Verdict {
        if let Err(why) = self.check_source(from, inner.source) {
            return Verdict::Drop(why);
        }
        // The pod has one special route for this address.
        if matches!(from, End::Pod(_)) && self.names && inner.destination == RESOLVER {
            return self.pass(from, End::Names, inner, len, large);
        }
        if wire::is_martian(inner.destination) {
            return Verdict::Drop(DropReason::Martian);
        }
        let to = match self.destination(from, inner) {
            Ok(to) => to,
            Err(verdict) => return verdict,
        };
        self.pass(from, to, inner, len, large)
    }

    /// Locates an address: a local pod, a peer, or an external host reached through this machine.
    pub(crate) fn end_of(&self, ip: Ipv4Addr) -> Option<End> {
        if self.host && self.routes.is_outside(ip.into()) && !self.routes.is_machine(ip.into()) {
            return Some(End::Host);
        }
        if self.routes.is_mine(ip.into()) {
            return self.pods.find(ip.into()).map(End::Pod);
        }
        self.routes.peer_of(ip.into()).map(End::Peer)
    }

    /// The owner of an address, for network policy. Both addresses of a pod end in the same byte.
    pub(crate) fn party(&self, addr: IpAddr) -> Party {
        match addr {
            IpAddr::V4(ip) if self.routes.in_overlay(addr) => Party::Pod(ip),
            IpAddr::V4(ip) => Party::Outside(ip),
            IpAddr::V6(_) if !self.routes.in_overlay(addr) => Party::OutsideIpv6,
            IpAddr::V6(ip) => {
                let gateway = if self.routes.is_mine(addr) {
                    self.routes.prefix4.map(|prefix| prefix.gateway())
                } else {
                    self.routes.peer_of(addr).and_then(|peer| self.routes.gateway_of(peer))
                };
                let last = u32::from(ip.octets()[15]);
                let pod = |gateway: Ipv4Addr| Ipv4Addr::from_bits(gateway.to_bits() & !0xff | last);
                gateway.map_or(Party::Nobody, |gateway| Party::Pod(pod(gateway)))
            }
        }
    }

    /// The final checks on a packet whose destination is known.
    pub(crate) fn pass(
        &self,
        from: End,
        to: End,
        inner: &Inner,
        len: usize,
        large: bool,
    ) -> Verdict {
        if matches!(from, End::Peer(_)) {
            return Verdict::Forward(to);
        }
        if inner.ttl <= 1 {
            return Verdict::Refuse(DropReason::TtlExceeded, icmp::Reason::TimeExceeded);
        }
        if !large && len > usize::from(self.mtu) {
            return Verdict::Refuse(DropReason::TooBig, icmp::Reason::TooBig { mtu: self.mtu });
        }
        Verdict::Forward(to)
    }

    /// Checks that the sender owns the packet's source address.
    ///
    /// # Errors
    /// The reason to drop the packet.
    pub(crate) fn check_source(&self, from: End, source: IpAddr) -> Result<(), DropReason> {
        let own = match from {
            End::Pod(id) => self.pods.get(id).is_some_and(|pod| match source {
                IpAddr::V4(a) => pod.ip4 == a,
                IpAddr::V6(a) => pod.ip6 == a,
            }),
            End::Host => {
                self.routes.gateway(source) == Some(source)
                    || (self.routes.egress
                        && !self.routes.in_overlay(source)
                        && !wire::is_martian(source))
            }
            End::Names => source == RESOLVER || self.routes.gateway(source) == Some(source),
            // Its packets have aliases as sources, and take a route of their own.
            End::Gateway => false,
            End::Peer(id) => {
                return if self.routes.peer_of(source) == Some(id) {
                    Ok(())
                } else {
                    Err(DropReason::PeerSource)
                };
            }
        };
        match own {
            true => Ok(()),
            // Neighbour discovery and the like, which the kernel tries on any interface.
            false if wire::is_martian(source) => Err(DropReason::Martian),
            false => Err(DropReason::SpoofedSource),
        }
    }

    fn destination(&self, from: End, inner: &Inner) -> Result<End, Verdict> {
        let from_peer = matches!(from, End::Peer(_));
        let to = inner.destination;
        if from == End::Names {
            // The DNS server only replies to pods; its upstream queries use the host's namespace.
            return self.pods.find(to).map(End::Pod).ok_or(Verdict::Drop(DropReason::NoPod));
        }
        if self.routes.is_mine(to) {
            if self.routes.gateway(to) == Some(to) {
                let asks = inner.ports.is_some_and(|(_, port)| port == NAMES_PORT);
                return match (from, self.host) {
                    (End::Pod(_), _) if asks && self.names => Ok(End::Names),
                    (End::Host, _) => Err(Verdict::Drop(DropReason::NotMine)),
                    (_, true) => Ok(End::Host),
                    (_, false) => Err(Verdict::Refuse(DropReason::NoPod, icmp::Reason::NoHost)),
                };
            }
            return match self.pods.find(to) {
                Some(pod) => Ok(End::Pod(pod)),
                None => Err(Verdict::Refuse(DropReason::NoPod, icmp::Reason::NoHost)),
            };
        }
        if from_peer {
            return Err(Verdict::Drop(DropReason::NotMine));
        }
        if self.routes.in_overlay(to) {
            return match self.routes.peer_of(to) {
                Some(peer) => Ok(End::Peer(peer)),
                None => Err(Verdict::Refuse(DropReason::NoPeer, icmp::Reason::NoRoute)),
            };
        }
        match from {
            End::Pod(_) if self.routes.is_machine(to) => {
                Err(Verdict::Refuse(DropReason::Machine, icmp::Reason::Prohibited))
            }
            End::Pod(_) if self.routes.egress && self.host => Ok(End::Host),
            End::Pod(_) => Err(Verdict::Refuse(DropReason::NoEgress, icmp::Reason::Prohibited)),
            _ => Err(Verdict::Drop(DropReason::NoEgress)),
        }
    }
}

#[cfg(test)]
mod tests;
