//! Packets to services and back: other addresses on the way.

use std::net::IpAddr;

use rand::Rng;

use super::{Engine, Ports};
use crate::counters::DropReason;
use crate::forwarding::{End, icmp, reset};
use crate::service::{self, Outward, Place, Table};
use crate::session::PeerId;
use crate::wire::{self, Inner, PROTOCOL_ICMP, PROTOCOL_TCP, Side, VnetHdr};

/// What is known of a packet's way before the routes are asked.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Way {
    /// Where it goes, whatever the routes say.
    pub(super) to: Option<End>,
    /// Source and destination as the sender had written them, where they are others now.
    sent: Option<(Place, Place)>,
}

impl Way {
    /// Gives a packet back what its sender had written: errors quote it, and the sender has to know its connection by them (RFC 5508, 4).
    pub(super) fn restore(&self, packet: &mut [u8], inner: &mut Inner, open: bool) {
        if let Some((source, destination)) = self.sent {
            wire::readdress(packet, inner, Side::Source, source, open);
            wire::readdress(packet, inner, Side::Destination, destination, open);
        }
    }
}

impl<R: Rng> Engine<R> {
    /// Replaces the services. Clients whose replicas are gone are told so.
    pub(in super::super) fn set_services(&mut self, table: Table, ports: &mut impl Ports) {
        for told in self.services.set(table) {
            let bytes = reset::segment((told.from, told.to), told.sequence, None);
            self.local(told.client, VnetHdr::default(), &bytes, ports);
        }
    }

    /// A packet of a pod or of the host. `None`: it was dealt with.
    pub(super) fn outward(
        &mut self,
        now_us: u64,
        from: End,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
        ports: &mut impl Ports,
    ) -> Option<Way> {
        let routes = &self.path.routes;
        let is_pod = matches!(from, End::Pod(_));
        let to_machine = is_pod && routes.is_machine(inner.destination);
        let asks = to_machine || routes.is_service(inner.destination);
        // The host brings answers of those outside of the flock that have a name in it.
        let answers = (is_pod || from == End::Host) && self.services.in_use();
        // Whoever decides says what is wrong with a source.
        if !(asks || answers) || self.path.check_source(from, inner.source).is_err() {
            return Some(Way::default());
        }
        let sent = service::places(inner);
        if answers {
            if let Some(end) = self.answer(now_us, inner, packet, open) {
                return Some(Way { to: Some(end), sent });
            }
            let back = if is_pod { self.services.to_outside(now_us, inner, packet) } else { None };
            if let Some((gateway, client)) = back
                && let Some(peer) = self.path.routes.peer_of(gateway.into())
            {
                readdress(packet, inner, Side::Destination, client, open);
                return Some(Way { to: Some(End::Peer(peer)), sent });
            }
        }
        if !asks {
            self.services.direct(inner, packet);
            return Some(Way::default());
        }
        let (IpAddr::V4(ip), Some((_, port))) = (inner.destination, inner.ports) else {
            return self.without_ports(now_us, from, inner, packet, ports);
        };
        let service = self.services.asked(inner.protocol, (ip, port), to_machine);
        // A connection of before goes on, whoever is known to serve now.
        let Some(service) = service.or((!to_machine).then_some((ip, port))) else {
            return Some(Way::default());
        };
        let path = &self.path;
        let end_of = |ip| path.end_of(ip);
        match self.services.outward(now_us, from, (inner, packet), service, end_of) {
            Outward::To(backend, source) => {
                wire::readdress(packet, inner, Side::Destination, backend, open);
                // A client that is its own replica has another address there: no route knows that.
                let own = sent.is_some_and(|(client, _)| client.0 == backend.0);
                if let Some(source) = source {
                    readdress(packet, inner, Side::Source, source, open);
                }
                Some(Way { to: own.then_some(from), sent })
            }
            Outward::Refused | Outward::Unknown => {
                self.refuse_service(now_us, from, inner, packet, ports);
                None
            }
            Outward::Early => {
                self.counters.dropped(DropReason::NoBackend);
                None
            }
            Outward::Full => {
                self.counters.dropped(DropReason::FlowsFull);
                None
            }
        }
    }

    /// If a packet answers a client here, it gets the addresses that the client knows.
    fn answer(
        &mut self,
        now_us: u64,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Option<End> {
        let answer = self.services.inward(now_us, inner, packet)?;
        self.following = Some(answer.flow);
        wire::readdress(packet, inner, Side::Source, answer.from, open);
        readdress(packet, inner, Side::Destination, answer.to, open);
        Some(answer.end)
    }

    /// A packet of a peer: an answer to a client here, or one of a client outside that came by it. `None`: as the routes say.
    pub(super) fn inbound(
        &mut self,
        now_us: u64,
        peer: PeerId,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Option<End> {
        self.services.heard(peer);
        if self.path.routes.is_outside(inner.source) {
            let IpAddr::V4(ip) = inner.destination else { return None };
            let pod = self.path.end_of(ip).filter(|end| matches!(end, End::Pod(_)))?;
            let gateway = self.path.routes.gateway_of(peer)?;
            let client = self.services.from_outside(now_us, gateway, inner, packet)?;
            readdress(packet, inner, Side::Source, client, open);
            return Some(pod);
        }
        if !self.services.in_use() || self.path.routes.peer_of(inner.source) != Some(peer) {
            return None;
        }
        self.answer(now_us, inner, packet, open)
    }

    /// People ping names: a service that exists answers. Other packets without ports have nobody to go to.
    fn without_ports(
        &mut self,
        now_us: u64,
        from: End,
        inner: &Inner,
        packet: &mut [u8],
        ports: &mut impl Ports,
    ) -> Option<Way> {
        let known = matches!(inner.destination, IpAddr::V4(ip) if self.services.has(ip));
        let echo = inner.protocol == PROTOCOL_ICMP
            && !inner.fragment
            && packet.get(inner.header_len) == Some(&8);
        if !self.path.routes.is_service(inner.destination) {
            return Some(Way::default());
        }
        if !known || !echo {
            self.refuse_service(now_us, from, inner, packet, ports);
            return None;
        }
        let (Some(header), at) = (packet.get(12..20), inner.header_len) else { return None };
        let swapped = [header.get(4..)?, header.get(..4)?].concat();
        packet.get_mut(12..20)?.copy_from_slice(&swapped);
        let message = packet.get_mut(at..)?;
        *message.first_mut()? = 0;
        message.get_mut(2..4)?.fill(0);
        let sum = !wire::fold(wire::sum_words(0, message));
        message.get_mut(2..4)?.copy_from_slice(&sum.to_be_bytes());
        self.local(from, VnetHdr::default(), packet, ports);
        None
    }

    fn refuse_service(
        &mut self,
        now_us: u64,
        from: End,
        inner: &Inner,
        packet: &[u8],
        ports: &mut impl Ports,
    ) {
        self.counters.dropped(DropReason::NoBackend);
        if inner.protocol != PROTOCOL_TCP {
            return self.refuse(now_us, from, icmp::Reason::NoPort, inner, packet, ports);
        }
        if let Some(bytes) = reset::answer(inner, packet) {
            self.local(from, VnetHdr::default(), &bytes, ports);
        }
    }
}

/// Most packets keep the client's place: then there is nothing to write.
fn readdress(packet: &mut [u8], inner: &mut Inner, side: Side, place: Place, open: bool) {
    let now = service::places(inner).map(|(source, destination)| match side {
        Side::Source => source,
        Side::Destination => destination,
    });
    if now != Some(place) {
        wire::readdress(packet, inner, side, place, open);
    }
}
