//! Packets that come from outside or from peers. They share one TUN and one socket, so each is
//! assigned to a tenant before it is routed.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;

use rand::Rng;

use super::recent::RecentSet;
use super::{Engine, Ports};
use crate::connections::{Direction, Key, SYN, Segment, State};
use crate::counters::{Count, DropReason};
use crate::overlay::fair_queue::Tenant;
use crate::service;
use crate::session::{DatagramContent, PeerId};
use crate::wire::{DATA_HEADER_LEN, Inner, Kind, META_LEN, Meta, Part, TAG_LEN};

/// The bits of a lane's number that come from a hash.
const LANE_BITS: u32 = 5;
/// The lanes for packets that may have forged sources, after all others. They are few, so that a
/// flood gets few of its tenant's turns.
const UNPROVEN_LANES: u8 = 4;
/// A client repeats its first packet after a second (RFC 6298).
const REPEAT_US: u64 = 2_000_000;
/// How long an address that has had a connection goes first.
const PROVEN_US: u64 = 60_000_000;

/// What tells real clients from a flood with forged sources, while packets have to wait.
pub(super) struct Clients {
    /// It keys all hashes, so that a sender cannot aim at another's lane.
    key: u64,
    /// The flows whose first packet has come lately.
    attempts: RecentSet,
    /// The addresses that have had a connection lately.
    proven: RecentSet,
}

impl Clients {
    pub(super) fn new(key: u64, queue_bytes: usize) -> Self {
        let attempts = RecentSet::new(queue_bytes / 8, REPEAT_US);
        Self { key, attempts, proven: RecentSet::new(queue_bytes / 64, PROVEN_US) }
    }

    fn hash(&self, address: Ipv4Addr, rest: u32) -> u64 {
        let key = [self.key as u32, (self.key >> 32) as u32];
        service::weight((address.to_bits() ^ key[0]).into(), (rest ^ key[1]).into())
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.attempts.next_deadline().into_iter().chain(self.proven.next_deadline()).min()
    }

    pub(super) fn expire(&mut self, now_us: u64) {
        self.attempts.expire(now_us);
        self.proven.expire(now_us);
    }
}

/// Consecutive decrypted datagrams of one peer for one lane.
#[derive(Debug, Clone)]
pub(in super::super) struct Run {
    pub(in super::super) peer: PeerId,
    pub(in super::super) lane: (Tenant, u8),
    /// Their place in the receive buffer.
    pub(in super::super) range: Range<usize>,
}

impl<R: Rng> Engine<R> {
    /// A packet's tenant and lane. All packets of a flow get the same.
    pub(in super::super) fn classify(&self, packet: &[u8]) -> (Tenant, u8) {
        let Some(inner) = Inner::parse(packet) else {
            return (Tenant::Address(Ipv4Addr::UNSPECIFIED), 0);
        };
        let ends = [inner.destination, inner.source].map(|it| self.short_address(it));
        let (source, destination) = inner.ports.unwrap_or_default();
        // The other end can have any address and port.
        let ([own, other], port) = match self.path.routes.in_overlay(inner.destination) {
            true => (ends, destination),
            false => ([ends[1], ends[0]], source),
        };
        let tenant = match self.is_gateway(inner.source) {
            true => Tenant::FromNode(own),
            false => Tenant::Address(own),
        };
        let hash = self.clients.hash(other, u32::from(port) << 8 | u32::from(inner.protocol));
        (tenant, (hash >> (64 - LANE_BITS)) as u8)
    }

    /// The lane for a packet that has to wait and may belong to a flood with forged sources, which
    /// would fill all of its tenant's lanes. That is any packet of an outside client until it has
    /// had an answer, and that answer, unless the client has had a connection lately or tries
    /// again.
    pub(in super::super) fn unproven_lane(
        &mut self,
        now_us: u64,
        lane: u8,
        (peer, packet): (Option<PeerId>, &[u8]),
    ) -> Option<u8> {
        let (inner, routes) = (Inner::parse(packet)?, &self.path.routes);
        let (from, to) = service::places(&inner)?;
        let key = Key::new(inner.protocol, from, to);
        let (direction, key, client) = match peer.and_then(|peer| routes.gateway_of(peer)) {
            Some(_) if routes.is_outside(inner.destination) => (Direction::Reply, key, to),
            _ if !routes.is_outside(inner.source) => return None,
            Some(gateway) => (Direction::Request, key.by(gateway), from),
            None if routes.is_service(inner.destination) => (Direction::Request, key, from),
            // The host's firewall has found it to be a reply.
            None => return None,
        };
        let address = self.clients.hash(client.0, 0);
        let flow = self.flows.of(client.1).connections.find(direction, key).map(|(_, flow)| flow);
        if flow.is_some_and(|flow| matches!(flow.state, State::Established | State::HalfClosed)) {
            self.clients.proven.insert(now_us, address);
        }
        let is_syn = Segment::of(&inner, packet).is_some_and(|segment| segment.flags & SYN != 0);
        if flow.is_some_and(|flow| flow.answered && !is_syn)
            || self.clients.proven.contains(address)
        {
            return None;
        }
        let attempt =
            |direction| self.clients.hash(client.0, u32::from(client.1) << 2 | direction as u32);
        let (own, reply) = (attempt(direction), attempt(Direction::Reply));
        let is_repeated = self.clients.attempts.contains(own);
        // The answer to a second try is not held back either.
        self.clients.attempts.insert(now_us, if is_repeated { reply } else { own });
        (!is_repeated).then_some((1 << LANE_BITS) + lane % UNPROVEN_LANES)
    }

    /// Decrypts the result of one receive call, datagrams of `segment` bytes from one sender, and
    /// appends those for [`Engine::deliver_run`] to `runs`.
    pub(in super::super) fn open_datagrams(
        &mut self,
        now_us: u64,
        from: SocketAddr,
        (buffer, segment): (&mut [u8], usize),
        runs: &mut Vec<Run>,
        ports: &mut impl Ports,
    ) {
        self.now_us = now_us;
        self.counters.add(Count::UdpRxBytes, buffer.len() as u64);
        self.counters.add(Count::UdpRxDatagrams, buffer.len().div_ceil(segment) as u64);
        let mut next_segment = None;
        for (at, datagram) in (0..).step_by(segment).zip(buffer.chunks_mut(segment)) {
            let out = &mut self.outputs;
            let content = match Kind::of(datagram) {
                Some(Kind::Data) => self.peers.open(now_us, from, datagram, out),
                Some(_) => {
                    let sessions = &mut self.peers.shared.lock().sessions;
                    sessions.handle(now_us, from, datagram, &mut self.rng, out)
                }
                None => Err(DropReason::OuterMalformed),
            };
            let (peer, meta, inner) = match content {
                Ok(DatagramContent::Packet { peer, meta, inner }) => (peer, meta, inner),
                Ok(DatagramContent::Empty | DatagramContent::Handshake) => continue,
                Err(why) => {
                    self.counters.dropped(why);
                    continue;
                }
            };
            if matches!(meta.part, Part::Probe | Part::Answer | Part::Message) {
                self.control(now_us, peer, meta, datagram, ports);
                continue;
            }
            let range = at..at + datagram.len();
            let last = runs.last_mut().filter(|run| run.peer == peer && run.range.end == at);
            let is_segment = matches!(meta.part, Part::Tcp | Part::Udp);
            let lane = match &last {
                Some(run) if next_segment == Some(meta) => run.lane,
                _ if is_segment || meta.part == Part::Whole => {
                    self.classify(datagram.get(inner).unwrap_or_default())
                }
                // Only the first piece of a packet has its addresses.
                _ => self.classify(&[]),
            };
            next_segment = is_segment.then(|| Meta { index: meta.index.wrapping_add(1), ..meta });
            match last.filter(|run| run.lane == lane) {
                Some(run) => run.range.end = range.end,
                None => runs.push(Run { peer, lane, range }),
            }
        }
        self.act(ports);
    }

    /// Routes the datagrams of a [`Run`].
    pub(in super::super) fn deliver_run(
        &mut self,
        now_us: u64,
        peer: PeerId,
        (buffer, segment): (&mut [u8], usize),
        ports: &mut impl Ports,
    ) {
        self.now_us = now_us;
        let mut followed = None;
        for at in (0..buffer.len()).step_by(segment) {
            let end = (at + segment).min(buffer.len());
            let range = at + DATA_HEADER_LEN + META_LEN..end.saturating_sub(TAG_LEN);
            let meta = buffer.get(at + DATA_HEADER_LEN..).and_then(<[u8]>::first_chunk);
            let Some(meta) = meta.copied().and_then(Meta::parse) else { continue };
            let packet = buffer.get(range.clone()).unwrap_or_default();
            if let Some(sequence) = self.coalescer.follow(peer, meta, packet, range.start) {
                followed = self.following.map(|flow| (flow, sequence));
                continue;
            }
            self.advance(followed.take());
            if matches!(meta.part, Part::Whole | Part::Tcp | Part::Udp) {
                self.peer_packet(now_us, peer, meta, range, buffer, ports);
            } else if let Some(mut packet) =
                self.control(now_us, peer, meta, buffer.get(at..end).unwrap_or_default(), ports)
            {
                // Coalescing works on one buffer at a time.
                self.finish_coalesced(buffer, ports);
                let meta = Meta { part: Part::Whole, frame: 0, index: 0, ..meta };
                self.peer_packet(now_us, peer, meta, 0..packet.len(), &mut packet, ports);
                self.finish_coalesced(&packet, ports);
            }
        }
        self.advance(followed);
        self.finish_coalesced(buffer, ports);
    }

    /// Tells a service's flow of the segments that have followed its last routed one.
    fn advance(&mut self, followed: Option<((u16, Key), u32)>) {
        if let Some(((port, key), sequence)) = followed {
            self.flows.of(port).advance(key, sequence);
        }
    }
}
