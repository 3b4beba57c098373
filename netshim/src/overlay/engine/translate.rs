//! Address translation for packets to and from services.

use std::net::{IpAddr, Ipv4Addr};

use rand::Rng;

use super::{Engine, Ports};
use crate::connections::Segment;
use crate::counters::DropReason;
use crate::forwarding::{End, icmp, reset};
use crate::service::{self, Inward, Outward, Place, Reply};
use crate::session::PeerId;
use crate::sites;
use crate::wire::{self, Inner, PROTOCOL_ICMP, PROTOCOL_TCP, Side, VnetHdr};

/// The result of translation, before routing.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Route {
    /// A destination that overrides the routing table.
    pub(super) to: Option<End>,
    /// The original source and destination, if they were translated.
    sent: Option<(Place, Place)>,
}

impl Route {
    pub(super) fn to(end: End) -> Self {
        Self { to: Some(end), sent: None }
    }

    pub(super) fn is_translated(&self) -> bool {
        self.sent.is_some()
    }

    /// Undoes the translation. An ICMP error quotes the packet, and the sender must recognise its
    /// connection in it (RFC 5508, 4).
    pub(super) fn restore(&self, packet: &mut [u8], inner: &mut Inner, open: bool) {
        if let Some((source, destination)) = self.sent {
            wire::readdress(packet, inner, Side::Source, source, open);
            wire::readdress(packet, inner, Side::Destination, destination, open);
        }
    }
}

impl<R: Rng> Engine<R> {
    /// Translates a packet from a pod or the host. Returns `None` if it has been handled
    /// completely.
    pub(super) fn outward(
        &mut self,
        now_us: u64,
        from: End,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
        ports: &mut impl Ports,
    ) -> Option<Route> {
        let routes = &self.path.routes;
        let is_pod = matches!(from, End::Pod(_));
        let to_machine = is_pod && routes.is_machine(inner.destination);
        let to_service = self.is_service(inner.destination);
        let asks = to_machine || to_service;
        // Replies from the external backends of a service arrive through the host.
        let answers = (is_pod || from == End::Host) && self.flows.shards.has_translated();
        // An invalid source is reported by the routing step.
        if !(asks || answers) || self.path.check_source(from, inner.source).is_err() {
            return Some(Route::default());
        }
        let sent = service::places(inner);
        let (source_port, destination_port) = inner.ports.unwrap_or_default();
        let is_hairpin = self.flows.shards.has_hairpins();
        if answers && (is_hairpin || !self.path.routes.is_service(inner.destination)) {
            let reply = match is_pod {
                true => self.flows.of(destination_port).reply(now_us, inner, packet),
                false => {
                    self.flows.of(destination_port).inward(now_us, inner, packet).map(Reply::Local)
                }
            };
            if let Some(Reply::Local(reply)) = reply {
                let end = restore_reply(reply, inner, packet, open);
                let is_wanted = end != End::Host || !reset::answers_keepalive(inner, packet);
                return is_wanted.then_some(Route { to: Some(end), sent });
            }
            if let Some(Reply::External(gateway, client)) = reply {
                // A restarted agent does not know its peers yet. Through the host, the reply would
                // come from another address, and the client would reset the connection.
                let Some(peer) = self.path.routes.peer_of(gateway.into()) else {
                    self.counters.dropped(DropReason::NoPeer);
                    return None;
                };
                readdress(packet, inner, Side::Destination, client, open);
                return Some(Route { to: Some(End::Peer(peer)), sent });
            }
        }
        if !asks {
            if Segment::of(inner, packet).is_some_and(|segment| segment.opens()) {
                self.flows.of(source_port).direct(inner, packet);
            }
            return Some(Route::default());
        }
        let (IpAddr::V4(ip), Some((_, port))) = (inner.destination, inner.ports) else {
            let error = self.error_to_replica(from, inner, packet);
            return error.or_else(|| self.without_ports(now_us, from, inner, packet, ports));
        };
        let service = self.services.lookup(inner.protocol, (ip, port), to_machine);
        // An existing connection continues, even if the service is no longer known.
        let Some(service) = service.or((!to_machine).then_some((ip, port))) else {
            return Some(Route::default());
        };
        let (path, filter) = (&self.path, self.sites.as_deref());
        // The own site's alias of a service has its local backends only.
        let pinned = sites::site_of(service.0) == Some(sites::LOCAL);
        let local = pinned.then(|| sites::unalias(path.routes.range4(), service.0)).flatten();
        let mut service = (local.unwrap_or(service.0), service.1);
        // Published ports and the ingress name the replicas' ports.
        if is_pod && !to_machine {
            service.1 = self.services.target_port(service);
        }
        let end_of = |ip| match sites::site_of(ip) {
            Some(_) => {
                let allowed = filter?.may_connect(sent?.0.0, (ip, service.1));
                (allowed && !pinned).then_some(End::Gateway)
            }
            None => path.end_of(ip),
        };
        let way =
            self.flows.of(source_port).outward(now_us, from, (inner, packet), service, end_of);
        match way {
            Outward::To(backend, source) => {
                wire::readdress(packet, inner, Side::Destination, backend, open);
                // A client that is its own backend gets a different source address, for which there
                // is no route.
                let own = sent.is_some_and(|(client, _)| client.0 == backend.0);
                if let Some(source) = source {
                    readdress(packet, inner, Side::Source, source, open);
                }
                Some(Route { to: own.then_some(from), sent })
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

    fn has_service(&self, ip: Ipv4Addr) -> bool {
        let is_remote = self.sites.as_ref().is_some_and(|sites| sites.services.contains_key(&ip));
        is_remote || self.services.services.contains_key(&ip)
    }

    /// Whether an address is in the range of services, or the alias of one.
    fn is_service(&self, address: IpAddr) -> bool {
        let is_alias = |ip| match sites::site_of(ip) {
            Some(site) => self.sites.is_some() && (site == sites::LOCAL || self.has_service(ip)),
            None => false,
        };
        self.path.routes.is_service(address) || matches!(address, IpAddr::V4(ip) if is_alias(ip))
    }

    /// If the packet is a reply to a local client, restores the addresses that the client used.
    pub(super) fn answer(
        &mut self,
        now_us: u64,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Option<End> {
        let (_, port) = inner.ports?;
        let reply = self.flows.of(port).inward(now_us, inner, packet)?;
        self.following = Some((port, reply.key));
        Some(restore_reply(reply, inner, packet, open))
    }

    /// Translates a packet from a peer: a reply to a local client, or a packet of an external
    /// client that entered there. Returns `None` to route it normally.
    ///
    /// # Errors
    /// The reason to drop it.
    pub(super) fn inbound(
        &mut self,
        now_us: u64,
        peer: PeerId,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Result<Option<End>, DropReason> {
        self.flows.shards.silent.on_packet(peer);
        if self.path.routes.is_outside(inner.source) {
            let (Some(ends), Some(pod), Some(gateway)) = (
                service::places(inner),
                self.path.pods.find(inner.destination),
                self.path.routes.gateway_of(peer),
            ) else {
                return Ok(None);
            };
            let client =
                self.flows.of(ends.0.1).external_request(now_us, gateway, ends, (inner, packet));
            readdress(packet, inner, Side::Source, client.or(Err(DropReason::FlowsFull))?, open);
            return Ok(Some(End::Pod(pod)));
        }
        if !self.flows.shards.has_translated()
            || self.path.routes.peer_of(inner.source) != Some(peer)
        {
            return Ok(None);
        }
        match self.answer(now_us, inner, packet, open) {
            Some(End::Host) if reset::answers_keepalive(inner, packet) => {
                Err(DropReason::NoBackend)
            }
            end => Ok(end),
        }
    }

    /// Passes an ICMP error about a reply on to the replica that sent it. That is how a replica
    /// learns of a narrow hop towards its client.
    fn error_to_replica(
        &mut self,
        from: End,
        inner: &mut Inner,
        packet: &mut [u8],
    ) -> Option<Route> {
        let (protocol, quoted) = icmp::quoted_flow(inner, packet)?;
        let sent = self.flows.of(quoted.1.1).original_reply(from, protocol, quoted)?;
        let to = self.path.end_of(sent.0.0).filter(|to| *to != End::Host)?;
        // A peer accepts no router's address as a source.
        let IpAddr::V4(gateway) = self.path.routes.gateway(inner.source)? else { return None };
        icmp::requote(inner, packet, gateway, sent).map(|()| Route::to(to))
    }

    /// An existing service answers pings. Other packets without ports have no backend to go to.
    fn without_ports(
        &mut self,
        now_us: u64,
        from: End,
        inner: &Inner,
        packet: &mut [u8],
        ports: &mut impl Ports,
    ) -> Option<Route> {
        let known = matches!(inner.destination, IpAddr::V4(ip) if self.has_service(ip));
        let echo = inner.protocol == PROTOCOL_ICMP && packet.get(inner.header_len) == Some(&8);
        if !self.is_service(inner.destination) {
            return Some(Route::default());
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

/// Gives a reply the addresses that its client has used, and returns where that is.
fn restore_reply(reply: Inward, inner: &mut Inner, packet: &mut [u8], open: bool) -> End {
    wire::readdress(packet, inner, Side::Source, reply.from, open);
    readdress(packet, inner, Side::Destination, reply.to, open);
    reply.end
}

/// Most packets keep the client's address and port, and need no rewrite.
fn readdress(packet: &mut [u8], inner: &mut Inner, side: Side, place: Place, open: bool) {
    let now = service::places(inner).map(|(source, destination)| match side {
        Side::Source => source,
        Side::Destination => destination,
    });
    if now != Some(place) {
        wire::readdress(packet, inner, side, place, open);
    }
}
