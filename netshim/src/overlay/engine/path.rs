//! Fits packets to the path MTU of their peer. Pods keep their own MTU, whatever lies between the
//! nodes:
//!
//! - The MSS of new TCP connections is clamped, and large TCP packets are segmented to the path's
//!   size. Both keep full speed, also for a connection that predates the smaller MTU.
//! - Packets that are still too large are split into pieces. ICMP would not work: a pod ignores
//!   IPv6 sizes below 1,280, which the link layer must carry (RFC 8200, 5); QUIC gives up below
//!   1,248 (RFC 9000, 14); and a connected UDP socket gets EMSGSIZE for a datagram that is already
//!   lost.
//! - A peer on an earlier build cannot reassemble pieces. Senders to it get ICMP once this
//!   machine's kernel has rejected a packet.
//! - Releases up to 0.5 drop packets above the default MTU, so senders of those get ICMP too.

use rand::Rng;

use super::pieces::PIECES_MAX;
use super::{Engine, Ports, SendResult};
use crate::counters::{Count, DropReason};
use crate::forwarding::End;
use crate::fragments;
use crate::gso::LargePacket;
use crate::mss;
use crate::overlay::{MTU_DEFAULT, MTU_MAX};
use crate::pmtu::SAFE_BYTES;
use crate::session::{Lane, PeerId, Release};
use crate::wire::{self, DATA_HEADER_LEN, DATA_OVERHEAD, DataHeader, Inner, Meta, Part, VnetHdr};

const UDP_CHECKSUM_OFFSET: usize = 6;

/// How a packet gets to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    /// In one datagram, or one for each segment.
    Whole,
    /// In pieces of this size.
    Pieces(usize),
    /// Not at all; the path carries only this size.
    TooBig(u16),
}

impl<R: Rng> Engine<R> {
    /// Compares a packet with the path MTU, and resegments a large TCP packet to fit.
    pub(super) fn fit(
        &mut self,
        now_us: u64,
        peer: PeerId,
        len: usize,
        large: &mut Option<LargePacket>,
    ) -> Fit {
        // TCP sends packets of exactly this size on the narrowest path, so they too must trigger
        // probing for a larger MTU.
        if len < SAFE_BYTES - DATA_OVERHEAD {
            return Fit::Whole;
        }
        let limit = if self.has_default_mtu(peer) { MTU_DEFAULT.into() } else { usize::MAX };
        let room = self.peers.room(now_us, peer).unwrap_or(SAFE_BYTES);
        let room = room.saturating_sub(DATA_OVERHEAD).min(limit);
        let len = match large {
            Some(large) => {
                *large = large.cut(room);
                large.largest()
            }
            None => len,
        };
        let Some(view) = self.peers.get(now_us, peer).filter(|_| len > room) else {
            return Fit::Whole;
        };
        if len > limit {
            Fit::TooBig(MTU_DEFAULT)
        } else if view.takes_pieces {
            Fit::Pieces(room)
        } else if view.narrow.is_some() {
            // Below 64 KiB, as `len` is.
            Fit::TooBig(room as u16)
        } else {
            Fit::Whole
        }
    }

    /// Whether a peer accepts no jumbo frames.
    pub(super) fn has_default_mtu(&mut self, peer: PeerId) -> bool {
        self.path.mtu > MTU_DEFAULT
            && (self.peers.get(self.now_us, peer).and_then(|view| view.session.as_ref()))
                .is_some_and(|(session, _)| session.release() == Release::WithoutLanes)
    }

    /// Clamps the MSS of a new connection in either direction.
    pub(super) fn clamp(&mut self, peer: PeerId, inner: &Inner, packet: &mut [u8], open: bool) {
        if let Some(size) = self.peers.get(self.now_us, peer).and_then(|view| view.narrow) {
            mss::clamp(packet, inner, size - DATA_OVERHEAD, open);
        }
    }

    /// The local kernel has rejected a datagram of this length.
    pub(super) fn refused(&mut self, peer: PeerId, len: usize) {
        self.peers.invalidate(peer);
        let paths = &mut self.peers.shared.lock().paths;
        paths.refused(self.now_us, peer, len);
        self.has_news |= paths.take_changed();
    }

    /// Sends a packet in equal pieces of at most `room` bytes.
    pub(super) fn in_pieces(
        &mut self,
        peer: PeerId,
        partial_checksum: bool,
        packet: &[u8],
        room: usize,
        ports: &mut impl Ports,
    ) {
        let count = packet.len().div_ceil(room.max(1));
        if count > PIECES_MAX {
            return self.counters.dropped(DropReason::TooBig);
        }
        // The pieces need consecutive counters, which only one batch is sure to get.
        let size = packet.len().div_ceil(count.max(1)).max(1);
        if !self.batch.takes(count, size + DATA_OVERHEAD) {
            self.flush(ports);
        }
        for (index, piece) in (0..).zip(packet.chunks(size)) {
            // At most PIECES_MAX.
            let meta = Meta { part: Part::Piece, partial_checksum, frame: count as u8, index };
            self.send_to(peer, meta, piece.len(), ports, |out| {
                (out.len() == piece.len()).then(|| out.copy_from_slice(piece))
            });
        }
    }

    /// Adds a fragment, and returns the packet that it completes.
    pub(super) fn reassemble(
        &mut self,
        from: End,
        inner: &Inner,
        packet: &[u8],
    ) -> Option<(Inner, Vec<u8>)> {
        let whole = self.reassembly.push(self.now_us, from, (inner, packet), &self.counters)?;
        Some((Inner::parse(&whole)?, whole))
    }

    /// Forwards the host's batch of UDP datagrams singly, because each exceeds the pods' MTU.
    pub(super) fn one_by_one(
        &mut self,
        large: &LargePacket,
        header_len: usize,
        packet: &[u8],
        ports: &mut impl Ports,
    ) {
        for index in 0..large.count() {
            let mut single = vec![0; large.segment_len(index)];
            let is_whole = large.write(packet, index, &mut single).is_some()
                && wire::finish_checksum(&mut single, header_len, UDP_CHECKSUM_OFFSET);
            let Some(inner) = Inner::parse(&single).filter(|_| is_whole) else {
                return self.counters.dropped(DropReason::BadOffload);
            };
            let header = VnetHdr::default();
            self.route_from_tun(self.now_us, End::Host, header, inner, &mut single, ports);
        }
    }

    /// Sends an IPv4 packet above the pods' MTU as IP fragments, which peers of all builds accept.
    pub(super) fn in_fragments(
        &mut self,
        now_us: u64,
        peer: PeerId,
        header: &VnetHdr,
        inner: &Inner,
        packet: &mut [u8],
        ports: &mut impl Ports,
    ) {
        let (start, offset) = (header.checksum_start.into(), header.checksum_offset.into());
        if header.needs_checksum && !wire::finish_checksum(packet, start, offset) {
            return self.counters.dropped(DropReason::BadOffload);
        }
        let mtu = if self.has_default_mtu(peer) { MTU_DEFAULT } else { self.path.mtu };
        let mtu = match self.fit(now_us, peer, mtu.into(), &mut None) {
            Fit::Whole => mtu.into(),
            Fit::Pieces(room) => room,
            Fit::TooBig(room) => room.into(),
        };
        // The sender's id may be 0 in all its packets, or collide after address translation.
        self.fragment_id = self.fragment_id.wrapping_add(1);
        for fragment in fragments::split(inner, packet, mtu, self.fragment_id) {
            self.send_to(peer, Meta::WHOLE, fragment.len(), ports, |out| {
                (out.len() == fragment.len()).then(|| out.copy_from_slice(&fragment))
            });
        }
    }

    /// Handles an authenticated probe, probe reply, message or piece. Returns the packet that a
    /// piece completes.
    pub(super) fn control(
        &mut self,
        now_us: u64,
        peer: PeerId,
        meta: Meta,
        datagram: &[u8],
        ports: &mut impl Ports,
    ) -> Option<Vec<u8>> {
        match meta.part {
            Part::Whole | Part::Tcp | Part::Udp => {}
            Part::Probe => {
                // A datagram has less than 64 KiB.
                let answer = Meta { part: Part::Answer, index: datagram.len() as u16, ..meta };
                self.send_alone(now_us, peer, answer, DATA_OVERHEAD, ports);
            }
            Part::Answer if meta.frame != 0 => self.lane_answered(peer, Lane(meta.frame)),
            Part::Answer => {
                self.peers.invalidate(peer);
                self.peers.shared.lock().paths.answered(now_us, peer, usize::from(meta.index));
            }
            Part::Message => {
                let start = DATA_HEADER_LEN + crate::wire::META_LEN;
                let end = datagram.len().checked_sub(crate::wire::TAG_LEN)?;
                self.message_received(peer, datagram.get(start..end)?);
            }
            Part::Piece => {
                let header = DataHeader::parse(datagram)?;
                let piece = datagram.get(DATA_HEADER_LEN + crate::wire::META_LEN..)?;
                let piece = piece.get(..piece.len().checked_sub(crate::wire::TAG_LEN)?)?;
                match self.pieces.push(peer, header, meta, piece, MTU_MAX.into()) {
                    Ok(packet) => return packet,
                    Err(why) => self.counters.dropped(why),
                }
            }
        }
        None
    }

    /// Sends the probes that are due.
    pub(super) fn probe(&mut self, now_us: u64, ports: &mut impl Ports) {
        let (mut peers, mut probes) = (self.peers.shared.lock(), Vec::new());
        let due = Vec::from_iter(peers.paths.due(now_us));
        peers.paths.timer(now_us, &mut probes);
        self.has_news |= peers.paths.take_changed();
        drop(peers);
        due.into_iter().for_each(|peer| self.peers.invalidate(peer));
        let mut waits = None;
        for (peer, size) in probes.into_iter().filter(|(_, size)| *size >= DATA_OVERHEAD) {
            if waits == Some(peer) {
                continue;
            }
            let meta = Meta { part: Part::Probe, ..Meta::WHOLE };
            match self.send_alone(now_us, peer, meta, size, ports) {
                Some(SendResult::Full) => {
                    waits = Some(peer);
                    self.peers.shared.lock().paths.delayed(now_us, peer);
                }
                Some(SendResult::TooBig) => self.refused(peer, size),
                // A failed send counts as a lost probe.
                Some(SendResult::Ok | SendResult::Failed) | None => {}
            }
        }
    }

    /// Sends a datagram of `len` bytes outside any batch, which would be lost together with an
    /// oversized probe. Returns `None` without a session.
    fn send_alone(
        &mut self,
        now_us: u64,
        peer: PeerId,
        meta: Meta,
        len: usize,
        ports: &mut impl Ports,
    ) -> Option<SendResult> {
        let mut datagram = std::mem::take(&mut self.flat);
        datagram.clear();
        datagram.resize(DATA_HEADER_LEN, 0);
        datagram.extend_from_slice(&meta.emit());
        datagram.resize(len, 0);
        let mut peers = self.peers.shared.lock();
        let to = peers.sessions.endpoint(peer);
        let sealed = peers.sessions.seal(now_us, peer, &mut datagram).ok().and(to);
        drop(peers);
        let sent = sealed.map(|to| ports.send((Lane::MAIN, to), &datagram, len));
        if sent == Some(SendResult::Ok) {
            self.counters.add(Count::UdpTxCalls, 1);
            self.counters.add(Count::UdpTxDatagrams, 1);
            self.counters.add(Count::UdpTxBytes, len as u64);
        }
        self.flat = datagram;
        sent
    }
}
