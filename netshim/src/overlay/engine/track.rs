//! The engine's use of the connection table, apart from services: flows that are not translated,
//! expiry, and keepalive probes.

use std::net::{IpAddr, Ipv4Addr};

use rand::Rng;

use super::{Engine, Ports};
use crate::connections::{DirectPacket, Flow, Kind, Segment};
use crate::forwarding::{End, reset};
use crate::policy::Party;
use crate::wire::{Inner, Meta, VnetHdr};

impl<R: Rng> Engine<R> {
    /// The address that stands for one of either family in the table and in reports. Two outside
    /// IPv6 hosts may get the same, but the host's firewall admits only their own replies.
    pub(super) fn short_address(&self, address: IpAddr) -> Ipv4Addr {
        match (address, self.path.party(address)) {
            (IpAddr::V4(ip), _) | (_, Party::Pod(ip)) => ip,
            (IpAddr::V6(ip), _) => {
                let bits = ip.to_bits();
                let mixed = ((bits >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ bits as u64;
                // In 0.0.0.0/8, which no packet has.
                Ipv4Addr::from_bits((mixed.wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) as u32)
            }
        }
    }

    pub(super) fn direct_packet(&self, inner: &Inner, packet: &[u8]) -> DirectPacket {
        let (source, destination) = inner.ports.unwrap_or_default();
        DirectPacket {
            protocol: inner.protocol,
            from: (self.short_address(inner.source), source),
            to: (self.short_address(inner.destination), destination),
            is_ipv6: !inner.is_ipv4(),
            is_from_pod: self.path.routes.in_overlay(inner.source),
            segment: Segment::of(inner, packet),
        }
    }

    /// Does a bounded part of the table's upkeep.
    pub(super) fn maintain_connections(&mut self, now_us: u64, ports: &mut impl Ports) {
        self.flows.due_us = None;
        let watched = std::mem::take(&mut self.flows.watched);
        for number in (0..self.flows.shards.len()).filter(|number| watched >> number & 1 != 0) {
            let mut shard = self.flows.lock(number);
            let (resets, probes) = (shard.clean_up(now_us), shard.connections.expire(now_us));
            shard.watch();
            drop(shard);
            for client in resets {
                let bytes = reset::segment((client.from, client.to), client.sequence, None);
                self.local(client.client, VnetHdr::default(), &bytes, ports);
            }
            probes.iter().for_each(|flow| self.send_keepalive(now_us, flow, ports));
        }
    }

    /// Asks one end of a connection whether it still has it. The answer passes the table like any
    /// other packet.
    fn send_keepalive(&mut self, now_us: u64, flow: &Flow, ports: &mut impl Ports) {
        let (to, way) = match flow.kind {
            Kind::Client { end: end @ End::Pod(_), front } => (Some(end), (front, flow.client)),
            _ => (self.path.end_of(flow.backend.0), (flow.seen(), flow.backend)),
        };
        // Only a segment outside the window gets an answer, and the window's place is uncertain.
        let bytes = reset::keepalive(way, flow.sequence.wrapping_sub(u32::from(flow.probes) << 29));
        match to {
            Some(End::Peer(peer)) => {
                self.send_to(peer, Meta::WHOLE, bytes.len(), ports, |out| {
                    (out.len() == bytes.len()).then(|| out.copy_from_slice(&bytes))
                });
            }
            Some(to @ End::Pod(_)) => self.local(to, VnetHdr::default(), &bytes, ports),
            // Its pod or node may not be known yet.
            None if self.path.routes.in_overlay(flow.backend.0.into()) => {}
            _ => self.flows.of(flow.client.1).connections.assume_established(now_us, flow),
        }
    }
}
