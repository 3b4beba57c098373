//! The queue for the link to other nodes.
//!
//! The kernel sees only a few flows to each peer, so it cannot share a full link between pods.
//! As with byte queue limits, it therefore gets only as much as keeps the link busy. The rest waits
//! here, where tenants take turns. Packets that do not leave the node never come here.

use std::net::SocketAddr;

use limits::Limit;
use rand::Rng;

use super::{Engine, Output, Ports, SendResult};
use crate::counters::{Count, DropReason};
use crate::overlay::fair_queue::FairQueue;
use crate::session::{Lane, PeerId, SealError};
use crate::wire::{DATA_HEADER_LEN, TAG_LEN};

const QUANTUM_BYTES: u32 = 16_384;
/// The bounds of what the kernel may hold. The socket's buffer is no larger.
const WINDOW_BYTES_MIN: usize = 128 << 10;
const WINDOW_BYTES_MAX: usize = 16 << 20;
/// The window is halved after this long without the link running dry.
const SHRINK_AFTER_US: u64 = 1_000_000;
/// About what the kernel adds to the size of a send, in its account of the socket's memory.
const SEND_OVERHEAD_BYTES: usize = 768;
/// How often the socket is looked at while packets wait.
const POLL_US: u64 = 1_000;
/// A tenant's backlog is dropped once it has waited this long, so that TCP slows down.
const WAIT_US_MAX: u64 = 100_000;
/// Packets for a machine that does not answer ARP stay in the socket for three seconds, though the
/// link is free. The window does not apply for this long after a sign of that.
const UNPACED_US: u64 = 4_000_000;
/// One such sign: nothing has left the socket for this long.
const STALL_US: u64 = 250_000;

/// Sealed datagrams of one send call.
struct Datagrams {
    peer: PeerId,
    to: (Lane, SocketAddr),
    bytes: Vec<u8>,
    segment: usize,
    since_us: u64,
}

impl Datagrams {
    fn count(&self) -> u64 {
        self.bytes.len().div_ceil(self.segment) as u64
    }
}

pub(super) struct Uplink {
    queue: FairQueue<Datagrams>,
    window: usize,
    /// What may be sent before the socket is looked at again.
    room: usize,
    resized_us: u64,
    /// What the socket held after the last look, and when it last held less than before.
    unsent: usize,
    progress_us: u64,
    polled_us: u64,
    unpaced_until_us: u64,
}

impl Uplink {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            queue: FairQueue::new(QUANTUM_BYTES, bytes_max),
            window: WINDOW_BYTES_MIN,
            room: WINDOW_BYTES_MIN,
            resized_us: 0,
            unsent: 0,
            progress_us: 0,
            polled_us: 0,
            unpaced_until_us: 0,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        (!self.queue.is_idle()).then_some(self.polled_us + POLL_US)
    }

    pub(super) fn bytes(&self) -> usize {
        self.queue.bytes()
    }

    /// Adapts the window to what the socket holds now.
    fn measure(&mut self, now_us: u64, unsent: usize) {
        let is_backlogged = self.queue.bytes() > 0;
        if unsent < self.unsent || !is_backlogged {
            self.progress_us = now_us;
        } else if now_us >= self.progress_us + STALL_US {
            self.unpaced_until_us = now_us + UNPACED_US;
        }
        if is_backlogged && unsent <= self.window / 4 {
            (self.window, self.resized_us) = ((self.window * 2).min(WINDOW_BYTES_MAX), now_us);
        } else if now_us >= self.resized_us + SHRINK_AFTER_US {
            (self.window, self.resized_us) = ((self.window / 2).max(WINDOW_BYTES_MIN), now_us);
        }
        let is_paced = now_us >= self.unpaced_until_us;
        self.room = if is_paced { self.window.saturating_sub(unsent) } else { self.window };
        (self.unsent, self.polled_us) = (unsent, now_us);
    }
}

impl<R: Rng> Engine<R> {
    /// Sends the batch, or queues it as the current tenant's. Returns `false` if it was empty.
    pub(in super::super) fn flush(&mut self, ports: &mut impl Ports) -> bool {
        let Some((peer, lane)) = self.batch.to else { return false };
        let (len, segment, now_us) = (self.batch.len, self.batch.segment, self.now_us);
        self.batch.clear();
        let lane = self.usable_lane(peer, lane, ports);
        let bytes = self.batch.buffer.get_mut(..len).unwrap_or_default();
        let sealed = self.peers.get(now_us, peer).and_then(|view| {
            let (session, endpoint) = view.session.as_ref()?;
            let endpoint =
                session.seal((lane, self.lanes.workers), bytes, segment).map(|()| *endpoint)?;
            view.note_sent(now_us);
            Some(((lane, endpoint), view.is_silent))
        });
        let Some((to, is_silent)) = sealed else {
            self.hold(peer, (len, segment), ports);
            return true;
        };
        if is_silent {
            self.uplink.unpaced_until_us = now_us + UNPACED_US;
        }
        if self.uplink.queue.is_idle() && self.uplink.room == 0 {
            self.uplink.measure(now_us, ports.unsent_bytes());
        }
        let bytes = self.batch.buffer.get(..len).unwrap_or_default();
        let is_free = self.uplink.queue.is_idle() && self.uplink.room > 0;
        let result = if is_free { ports.send(to, bytes, segment) } else { SendResult::Full };
        if result != SendResult::Full {
            self.count_sent(peer, len, segment, result);
        } else {
            let waiting = Datagrams { peer, to, bytes: bytes.to_vec(), segment, since_us: now_us };
            let (tenant, size) = (self.tenant, len + size_of::<Datagrams>());
            let (counters, path) = (&self.counters, &self.path);
            self.uplink.queue.push((tenant, 0), (waiting, size), |tenant, lost| {
                counters.dropped_many(DropReason::QueueFull, lost.count());
                counters.refuse(Limit::SendQueue, tenant.owner(path));
            });
            self.drain_uplink(ports);
        }
        true
    }

    /// Keeps the batch's datagrams until a session is up, unless another worker has just made one.
    fn hold(&mut self, peer: PeerId, (len, segment): (usize, usize), ports: &mut impl Ports) {
        let key = self.peers.key(peer);
        let mut peers = self.peers.shared.lock();
        let to = peers.sessions.endpoint(peer).filter(|_| peers.sessions.key(peer) == key);
        for datagram in self.batch.buffer.get_mut(..len).unwrap_or_default().chunks_mut(segment) {
            match to.map(|to| (to, peers.sessions.seal(self.now_us, peer, datagram))) {
                Some((to, Ok(()))) => {
                    self.outputs.push(Output::Send { to, bytes: datagram.into() })
                }
                Some((_, Err(SealError::NoSession))) => {
                    let plain = datagram.get(DATA_HEADER_LEN..datagram.len() - TAG_LEN);
                    let lost = peers.sessions.hold(peer, plain.unwrap_or_default());
                    self.counters.dropped_many(DropReason::PendingFull, lost);
                }
                _ => self.counters.dropped(DropReason::NoPeer),
            }
        }
        drop(peers);
        self.act(ports);
    }

    /// Sends what the link has room for. A tenant that has been quiet need not wait for room.
    pub(in super::super) fn drain_uplink(&mut self, ports: &mut impl Ports) {
        if self.uplink.queue.is_idle() {
            return;
        }
        self.uplink.measure(self.now_us, ports.unsent_bytes());
        while let Some((tenant, _, is_new)) = self.uplink.queue.next_turn() {
            let is_congested = self.uplink.room == 0;
            if is_congested && !is_new {
                return;
            }
            let Some(next) = self.uplink.queue.peek(tenant) else {
                self.uplink.queue.rest(is_congested);
                continue;
            };
            let (peer, to, segment) = (next.peer, next.to, next.segment);
            let is_late = self.now_us >= next.since_us + WAIT_US_MAX;
            let count = next.count();
            if is_late && self.uplink.queue.has_backlog(tenant) {
                self.counters.dropped_many(DropReason::QueueFull, count);
                self.counters.refuse(Limit::SendQueue, tenant.owner(&self.path));
            } else {
                let result = ports.send(to, &next.bytes, segment);
                let len = next.bytes.len();
                if !self.count_sent(peer, len, segment, result) {
                    return;
                }
                self.uplink.queue.charge(tenant, len as u64);
            }
            self.uplink.queue.pop(tenant);
        }
    }

    /// Returns `false` if the socket was full.
    fn count_sent(&mut self, peer: PeerId, len: usize, segment: usize, result: SendResult) -> bool {
        let count = len.div_ceil(segment) as u64;
        match result {
            SendResult::Ok => {
                self.counters.add(Count::UdpTxCalls, 1);
                self.counters.add(Count::UdpTxDatagrams, count);
                self.counters.add(Count::UdpTxBytes, len as u64);
                self.uplink.room = self.uplink.room.saturating_sub(len + SEND_OVERHEAD_BYTES);
                self.uplink.unsent += len;
            }
            SendResult::Full => return false,
            SendResult::TooBig => {
                self.counters.dropped_many(DropReason::UnderlayMtu, count);
                self.refused(peer, segment);
            }
            SendResult::Failed => self.counters.dropped_many(DropReason::SendFailed, count),
        }
        true
    }
}
