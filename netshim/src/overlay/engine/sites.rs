//! Packets to and from other sites: their route within the flock, and their translation on a link.

use std::net::IpAddr;

use compact::BTreeMap;
use rand::Rng;

use super::{Engine, Ports};
use crate::addr::Range4;
use crate::counters::{Count, DropReason};
use crate::forwarding::{End, Verdict, icmp};
use crate::keys::PublicKey;
use crate::service;
use crate::session::{Lane, PeerId, SealError};
use crate::sites::{self, LOCAL};
use crate::wire::{self, DATA_HEADER_LEN, DATA_OVERHEAD, Inner, Meta, Part, Side, TAG_LEN};

/// The state of an engine that serves the links to other sites. Its peers are their gateways, and
/// its host is the node's own engine. On a link, both addresses are aliases of site 0.
pub(in super::super) struct Border {
    pub(in super::super) range4: Range4,
    /// Each peer's key and site number.
    pub(in super::super) peers: BTreeMap<PeerId, (PublicKey, u8)>,
    /// The peer that gets the packets for a site.
    pub(in super::super) next_hops: BTreeMap<u8, PeerId>,
}

impl Border {
    /// Translates a packet for the link, and returns its peer.
    pub(super) fn export(&self, inner: &mut Inner, packet: &mut [u8], open: bool) -> Option<End> {
        let (from, to) = service::places(inner)?;
        let peer = *self.next_hops.get(&sites::site_of(to.0)?)?;
        let on_link = |(ip, port)| (sites::alias(LOCAL, ip), port);
        let translated = wire::readdress(packet, inner, Side::Source, on_link(from), open)
            && wire::readdress(packet, inner, Side::Destination, on_link(to), open);
        translated.then_some(End::Peer(peer))
    }

    /// Translates a packet from a link. The session decides the source's site, not the sender.
    pub(super) fn import(
        &self,
        peer: PeerId,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Option<End> {
        let (from, to) = service::places(inner)?;
        let from = (sites::alias(self.peers.get(&peer)?.1, from.0), from.1);
        let to = (sites::unalias(self.range4, to.0)?, to.1);
        let translated = wire::readdress(packet, inner, Side::Source, from, open)
            && wire::readdress(packet, inner, Side::Destination, to, open);
        translated.then_some(End::Host)
    }
}

impl<R: Rng> Engine<R> {
    /// Routes a packet with an alias at either end; `None` for all others.
    pub(super) fn route_across_sites(
        &mut self,
        now_us: u64,
        from: End,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Option<Verdict> {
        let arrives =
            from == End::Gateway || matches!(from, End::Peer(_)) && sites::is_alias(inner.source);
        if self.sites.is_none() || !(arrives || sites::is_alias(inner.destination)) {
            return None;
        }
        Some(match arrives {
            true => self.route_from_site(now_us, from, inner, packet, open),
            false => self.route_to_site(now_us, from, inner, packet),
        })
    }

    fn route_to_site(&mut self, now_us: u64, from: End, inner: &Inner, packet: &[u8]) -> Verdict {
        if let Err(why) = self.path.check_source(from, inner.source) {
            return Verdict::Drop(why);
        }
        // The sender's node has applied the filter, and has chosen this gateway.
        if matches!(from, End::Peer(_)) {
            return Verdict::Forward(End::Gateway);
        }
        let (Some(table), Some(flow)) = (&self.sites, service::places(inner)) else {
            return Verdict::Refuse(DropReason::NoPeer, icmp::Reason::NoRoute);
        };
        if !table.passes(now_us, (inner, packet), &mut self.flows) {
            return Verdict::Refuse(DropReason::Policy, icmp::Reason::Prohibited);
        }
        let routes = &self.path.routes;
        let end = table.gateway(flow).map(IpAddr::V4).and_then(|gateway| {
            let is_here = routes.gateway(gateway) == Some(gateway);
            if is_here { Some(End::Gateway) } else { routes.peer_of(gateway).map(End::Peer) }
        });
        end.map_or(Verdict::Refuse(DropReason::NoPeer, icmp::Reason::NoRoute), Verdict::Forward)
    }

    /// Denied packets get no ICMP error, so another site cannot scan for pods.
    fn route_from_site(
        &mut self,
        now_us: u64,
        from: End,
        inner: &mut Inner,
        packet: &mut [u8],
        open: bool,
    ) -> Verdict {
        if let Some(peer) = self.path.routes.peer_of(inner.destination) {
            return match from {
                End::Gateway => Verdict::Forward(End::Peer(peer)),
                _ => Verdict::Drop(DropReason::NotMine),
            };
        }
        let flows = &mut self.flows;
        if !self.sites.as_ref().is_some_and(|it| it.passes(now_us, (inner, packet), flows)) {
            return Verdict::Drop(DropReason::Policy);
        }
        // The node itself gets only replies to its own connections.
        let end = self.answer(now_us, inner, packet, open);
        let end = end.or_else(|| self.path.pods.find(inner.destination).map(End::Pod));
        end.map_or(Verdict::Drop(DropReason::NoPod), Verdict::Forward)
    }

    /// Sends a control message on a link. Without a session it is dropped and a handshake begins:
    /// queued messages would be stale by the time they arrive.
    pub(in super::super) fn send_message(
        &mut self,
        now_us: u64,
        to: PublicKey,
        message: &[u8],
        ports: &mut impl Ports,
    ) {
        let mut peers = self.border.iter().flat_map(|border| &border.peers);
        let Some((&peer, _)) = peers.find(|(_, (key, _))| *key == to) else { return };
        let meta = Meta { part: Part::Message, ..Meta::WHOLE }.emit();
        let mut datagram = [&[0; DATA_HEADER_LEN][..], &meta, message, &[0; TAG_LEN]].concat();
        let sessions = &mut self.peers.shared.lock().sessions;
        match (sessions.seal(now_us, peer, &mut datagram), sessions.endpoint(peer)) {
            (Ok(()), Some(endpoint)) => {
                ports.send((Lane::MAIN, endpoint), &datagram, datagram.len());
                self.counters.add(Count::UdpTxBytes, (message.len() + DATA_OVERHEAD) as u64);
            }
            (Err(SealError::NoSession), _) => sessions.connect(now_us, peer),
            _ => {}
        }
    }

    pub(super) fn message_received(&mut self, peer: PeerId, message: &[u8]) {
        if let Some(border) = &self.border
            && let Some((key, _)) = border.peers.get(&peer)
        {
            self.messages.push((*key, message.to_vec()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use rand::SeedableRng as _;
    use rand::rngs::Xoshiro256PlusPlus;

    use super::super::fuzz::Wires;
    use super::*;
    use crate::addr::OVERLAY4;
    use crate::forwarding::{OwnPrefixes, Path, PodId, Pods, Routes};
    use crate::ipam::PodAddr;
    use crate::keys::{Psk, SecretKey};
    use crate::service::Place;
    use crate::session::{Identity, Sessions};
    use crate::sites::{Access, Table, alias};

    const NODE: Ipv4Addr = Ipv4Addr::new(100, 64, 1, 1);
    const OPEN: Ipv4Addr = Ipv4Addr::new(100, 64, 1, 2);
    const CLOSED: Ipv4Addr = Ipv4Addr::new(100, 64, 1, 3);

    /// A gateway with two pods. `OPEN` serves port 80 to site 1.
    fn gateway() -> Engine<Xoshiro256PlusPlus> {
        let own = OwnPrefixes {
            range4: OVERLAY4,
            machine: [10, 0, 0, 1].into(),
            prefix4: OVERLAY4.node(1),
            prefix6: "fd00:1:2::/96".parse().unwrap(),
            overlay6: "fd00:1:2::/48".parse().unwrap(),
            egress: true,
        };
        let mut pods = Pods::default();
        for ip4 in [OPEN, CLOSED] {
            let ip6 = std::net::Ipv6Addr::new(0xfd00, 1, 2, 0, 0, 0, 0, ip4.octets()[3].into());
            pods.insert(PodAddr { ip4, ip6 }).unwrap();
        }
        let path =
            Path { routes: Routes::new(own, &[]).into(), pods, host: true, names: true, mtu: 1400 };
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let (key, psk) = (SecretKey::from_bytes([1; 32]), Psk::from_bytes([2; 32]));
        let sessions = Sessions::new(Identity { key, psk, boot: 1, aes: true }, 0, &mut rng);
        let mut engine = Engine::alone(path, sessions, Default::default(), rng);
        let access = Access { from: [(1, vec![vec![80]])].into(), ..Access::default() };
        let table = Table {
            gateways: [(1, vec![NODE]), (2, vec![NODE])].into(),
            access: [(OPEN, Arc::new(access))].into(),
            ..Table::default()
        };
        engine.change(&mut Wires::default(), |tables| tables.set_sites(Some(table)));
        engine
    }

    fn udp(from: Place, to: Place) -> Vec<u8> {
        let header = [0x45, 0, 0, 28, 0, 7, 0x40, 0, 64, wire::PROTOCOL_UDP, 0, 0];
        let (source, destination) = (from.1.to_be_bytes(), to.1.to_be_bytes());
        [&header[..], &from.0.octets(), &to.0.octets(), &source, &destination, &[0, 8, 0, 0]]
            .concat()
    }

    #[test]
    fn another_site_reaches_only_what_is_exported_to_it() {
        let mut engine = gateway();
        let mut send = |end, from, to| {
            let mut wires = Wires::default();
            engine.tun_packet(0, end, false, &mut udp(from, to), &mut wires);
            wires.written.iter().map(|(to, ..)| *to).collect::<Vec<_>>()
        };
        let (client, pod) = ((alias(1, CLOSED), 5000), End::Pod(PodId(2)));
        assert_eq!(send(End::Gateway, client, (OPEN, 80)), [pod]);
        assert_eq!(send(pod, (OPEN, 80), client), [End::Gateway]);
        for (from, to) in [
            (client, (OPEN, 81)),
            (client, (CLOSED, 80)),
            (client, (NODE, 53)),
            (client, (NODE, 7402)),
            (client, (Ipv4Addr::new(192, 0, 2, 1), 80)),
            (client, (alias(2, OPEN), 80)),
            ((alias(2, CLOSED), 5000), (OPEN, 80)),
            ((CLOSED, 5000), (OPEN, 80)),
        ] {
            assert_eq!(send(End::Gateway, from, to), [], "{from:?} to {to:?}");
        }
        assert_eq!(send(End::Pod(PodId(3)), client, (OPEN, 80)), [], "a pod poses as a site");
        assert_eq!(send(End::Host, client, (OPEN, 80)), [], "the host's network does");
    }

    #[test]
    fn the_session_decides_the_site_of_a_source() {
        let peers = [(PeerId(0), (PublicKey([0; 32]), 7))].into();
        let border = Border { range4: OVERLAY4, peers, next_hops: BTreeMap::new() };
        for claimed in [alias(LOCAL, CLOSED), alias(1, CLOSED), CLOSED] {
            let mut packet = udp((claimed, 5000), (alias(LOCAL, OPEN), 80));
            let mut inner = Inner::parse(&packet).unwrap();
            assert_eq!(border.import(PeerId(0), &mut inner, &mut packet, false), Some(End::Host));
            let seen = service::places(&Inner::parse(&packet).unwrap());
            assert_eq!(seen, Some(((alias(7, CLOSED), 5000), (OPEN, 80))));
        }
    }
}
