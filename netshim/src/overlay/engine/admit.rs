//! Whether a routed packet may pass: network policy, the host's own services, and the shares of the
//! connection table.

use std::net::IpAddr;

use rand::Rng;

use super::Engine;
use crate::connections::{ACK, SYN};
use crate::counters::DropReason;
use crate::forwarding::{End, RESOLVER, Verdict, icmp};
use crate::policy::{self, PolicyDenial, Replies};
use crate::wire::{Inner, PROTOCOL_TCP};

impl<R: Rng> Engine<R> {
    /// Checks a routed packet. One that `is_translated` has an entry in the table already.
    pub(super) fn admit(
        &mut self,
        (from, is_translated): (End, bool),
        verdict: Verdict,
        inner: &Inner,
        packet: &[u8],
    ) -> Verdict {
        let Verdict::Forward(to) = verdict else { return verdict };
        let now_us = self.now_us;
        let is_reply = |engine: &mut Self| {
            engine.flows.shards.has_direct() && {
                let packet = engine.direct_packet(inner, packet);
                engine.flows.of(packet.to.1).connections.direct_reply(now_us, &packet)
            }
        };
        let is_reply_from_host = from == End::Host && !is_translated && is_reply(self);
        if let Some(why) = self.host_denial(to, inner, packet) {
            return Verdict::Refuse(why, icmp::Reason::Prohibited);
        }
        let replies = match self.apply_policy(to, inner, packet) {
            Ok(replies) => replies,
            Err(_) if policy::is_datagram(inner) && (is_reply_from_host || is_reply(self)) => {
                return verdict;
            }
            // The pod may be too new for this node to know. Dropping silently lets the client
            // retry.
            Err(PolicyDenial::Unknown) => return Verdict::Drop(DropReason::Policy),
            Err(_) => return Verdict::Refuse(DropReason::Policy, icmp::Reason::Prohibited),
        };
        // The host's conntrack table gets an entry, which may come to take another pod's room.
        let crosses_host =
            to == End::Host && inner.ports.is_some() && !self.is_gateway(inner.destination);
        if is_translated || !crosses_host && replies == Replies::Allowed {
            return verdict;
        }
        let packet = self.direct_packet(inner, packet);
        match self.flows.of(packet.from.1).connections.direct_request(now_us, &packet, crosses_host)
        {
            Ok(()) => verdict,
            Err(_) => Verdict::Drop(DropReason::FlowsFull),
        }
    }

    pub(super) fn is_gateway(&self, address: IpAddr) -> bool {
        self.path.routes.gateway(address) == Some(address)
    }

    /// Why a packet may not go to the host or through it, whatever the apps' rules say.
    fn host_denial(&self, to: End, inner: &Inner, packet: &[u8]) -> Option<DropReason> {
        if to != End::Host || self.policy.is_for_api(inner) {
            return None;
        }
        if self.is_gateway(inner.destination) {
            if self.connects_to_host(inner, packet) {
                return Some(DropReason::Machine);
            }
        } else if !self.policy.allows_egress(inner.destination)
            && !self.policy.is_for_ingress(inner)
        {
            return Some(DropReason::NoEgress);
        }
        self.policy.is_closed(inner, packet).then_some(DropReason::Policy)
    }

    /// A pod and its own node can always reach each other.
    fn apply_policy(&self, to: End, inner: &Inner, packet: &[u8]) -> Result<Replies, PolicyDenial> {
        if self.policy.is_open()
            || to == End::Names
            || to == End::Host && self.policy.is_for_api(inner)
            || inner.source == RESOLVER
            || self.is_gateway(inner.source)
            || self.is_gateway(inner.destination)
        {
            return Ok(Replies::Allowed);
        }
        self.policy.check(inner, packet, |addr| self.path.party(addr))
    }

    /// Whether a packet opens a connection to a service of the host. The firewall rejects that too,
    /// but other programs may delete it, and restoring it takes milliseconds. Published ports are
    /// not affected, as they lead to pods.
    fn connects_to_host(&self, inner: &Inner, packet: &[u8]) -> bool {
        let flags = packet.get(inner.header_len + 13).copied().unwrap_or_default();
        let Some((_, port)) = inner.ports.filter(|_| inner.protocol == PROTOCOL_TCP) else {
            return false;
        };
        let published = match inner.destination {
            IpAddr::V4(ip) => self.services.lookup(PROTOCOL_TCP, (ip, port), true).is_some(),
            IpAddr::V6(_) => false,
        };
        let routes = &self.path.routes;
        let is_from_node = || {
            let gateway = routes.peer_of(inner.source).and_then(|peer| routes.gateway_of(peer));
            gateway.is_some_and(|gateway| gateway == inner.source)
        };
        let is_allowed = || {
            self.policy.is_host_client(inner.source)
                || (self.policy.is_overlay_api(port) && is_from_node())
        };
        flags & (SYN | ACK) == SYN && !published && !is_allowed()
    }
}
