//! Shares a worker's time between tenants. It does no IO itself, and reads through
//! [`Inputs`].
//!
//! A pod's TUN is a queue of its own, so it is read only in the pod's turn. The host's TUN and the
//! socket hold everybody's packets in one line. They are emptied first, which is cheap. A quiet
//! tenant's packets are routed on the spot, and a busy one's wait here for its turn.

use std::collections::VecDeque;
use std::net::SocketAddr;

use limits::Limit;
use rand::Rng;

use super::contention::Contention;
use super::engine::{Engine, Ports, Run};
use super::fair_queue::{FairQueue, Tenant};
use crate::counters::DropReason;
use crate::forwarding::End;
use crate::keys::PublicKey;
use crate::session::PeerId;
use crate::wire::{DATA_HEADER_LEN, Inner, META_LEN, PROTOCOL_TCP, TAG_LEN, VNET_HDR_LEN};

/// The time that a tenant gets in one turn, about that of three large packets.
const QUANTUM_NS: u32 = 100_000;
/// Without contention, turns are this many times as long.
const UNCONTENDED_FACTOR: u64 = 16;
/// The time that a shared input gets in one round.
const INTAKE_NS: u64 = 200_000;
/// What arrives for a pod is charged this many times its cost. The pod's own turns then suffice for
/// the replies, which would otherwise overflow its TUN, whoever they are for.
const ARRIVAL_WEIGHT: u64 = 2;
/// A header and the largest IP packet, or the largest UDP payload.
const BUFFER_BYTES: usize = 66_000;
/// A smaller packet is copied when it has to wait. A larger one keeps the buffer that it came in.
const COPY_BYTES_MAX: usize = BUFFER_BYTES / 2;
/// The first packet of an unknown client waits no longer, so that those of a flood do not delay the
/// ones that pass.
const UNPROVEN_WAIT_US: u64 = 50_000;
/// Spare buffers are freed once nothing has waited for this long.
const SPARE_US: u64 = 1_000_000;

/// What packets are read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    Tun(End),
    Socket,
}

/// Where the bytes of one read have come from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    /// One packet, and whether a vnet header precedes it.
    Tun { from: End, has_header: bool },
    /// Datagrams of `segment` bytes each, which is not 0.
    Socket { from: SocketAddr, segment: usize },
}

/// A worker's inputs.
pub(super) trait Inputs {
    fn now_ns(&self) -> u64;
    /// Returns the length of what it has read. After `None`, the input is not read until it is
    /// [ready](Turns::ready) again.
    fn read(&mut self, input: Input, buffer: &mut [u8]) -> Option<(usize, Origin)>;
}

#[derive(Debug, Clone, Copy)]
enum Sender {
    Tun {
        from: End,
        has_header: bool,
    },
    /// The key tells whether the peer still has that number.
    Peer {
        id: PeerId,
        key: PublicKey,
        segment: usize,
    },
}

impl Sender {
    /// The peer, and the first IP packet in what it has sent.
    fn first_packet(self, bytes: &[u8]) -> (Option<PeerId>, &[u8]) {
        let (peer, range) = match self {
            Self::Tun { has_header, .. } => {
                (None, usize::from(has_header) * VNET_HDR_LEN..bytes.len())
            }
            Self::Peer { id, segment, .. } => {
                let end = segment.min(bytes.len()).saturating_sub(TAG_LEN);
                (Some(id), DATA_HEADER_LEN + META_LEN..end)
            }
        };
        (peer, bytes.get(range).unwrap_or_default())
    }
}

/// A packet, or a run of datagrams, that waits for its tenant's turn.
struct Arrival {
    sender: Sender,
    buffer: Vec<u8>,
    len: usize,
    /// It is dropped after this time.
    until_us: u64,
}

pub(super) struct Turns {
    queue: FairQueue<Arrival>,
    /// The shared inputs that may hold packets.
    shared: VecDeque<Input>,
    buffer: Vec<u8>,
    spare: Vec<Vec<u8>>,
    /// When a spare buffer was last needed.
    spare_used_us: u64,
    runs: Vec<Run>,
    contention: Contention,
}

impl Turns {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            queue: FairQueue::new(QUANTUM_NS, bytes_max),
            shared: VecDeque::new(),
            buffer: vec![0; BUFFER_BYTES],
            spare: Vec::new(),
            spare_used_us: 0,
            runs: Vec::new(),
            contention: Contention::default(),
        }
    }

    /// Notes that an input may hold packets.
    pub(super) fn ready(&mut self, input: Input) {
        match input {
            Input::Tun(end @ (End::Pod(_) | End::Names)) => _ = self.queue.wake(Tenant::Tun(end)),
            _ if self.shared.contains(&input) => {}
            _ => self.shared.push_back(input),
        }
    }

    /// When the next round is due, unless an input gets ready before.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        match self.queue.is_idle() && self.shared.is_empty() {
            true => (!self.spare.is_empty()).then_some(self.spare_used_us + SPARE_US),
            false => Some(0),
        }
    }

    /// Whether packets have been read that are not routed yet.
    pub(super) fn has_arrivals(&self) -> bool {
        self.queue.bytes() > 0
    }

    pub(super) fn is_contended(&self, now_us: u64) -> bool {
        self.contention.is_contended(now_us)
    }

    /// What the time from `start_ns` to `now_ns` counts for.
    fn cost(&self, start_ns: u64, now_ns: u64) -> u64 {
        let spent_ns = now_ns - start_ns;
        if self.is_contended(now_ns / 1_000) { spent_ns } else { spent_ns / UNCONTENDED_FACTOR }
    }

    /// Works for a few quanta at most. The caller then looks for inputs that have got ready.
    /// Returns the time after the last packet.
    pub(super) fn round<R: Rng>(
        &mut self,
        mut now_ns: u64,
        engine: &mut Engine<R>,
        io: &mut (impl Ports + Inputs),
    ) -> u64 {
        for _ in 0..self.shared.len() {
            let Some(input) = self.shared.pop_front() else { break };
            if !self.take_in(input, &mut now_ns, engine, io) {
                self.shared.push_back(input);
            }
        }
        let round_ns = now_ns;
        while self.cost(round_ns, now_ns) < QUANTUM_NS.into()
            && let Some((tenant, credit_ns, _)) = self.queue.next_turn()
        {
            let weight = if matches!(tenant, Tenant::Tun(_)) { 1 } else { ARRIVAL_WEIGHT };
            let (start_ns, mut is_empty) = (now_ns, false);
            while !is_empty && self.cost(start_ns, now_ns) * weight < credit_ns {
                is_empty = !self.serve(tenant, now_ns / 1_000, engine, io);
                now_ns = if is_empty { now_ns } else { io.now_ns() };
            }
            if engine.flush(io) {
                now_ns = io.now_ns();
            }
            self.queue.charge(tenant, self.cost(start_ns, now_ns) * weight);
            if is_empty {
                self.queue.rest(false);
            }
        }
        engine.flush(io);
        engine.counters.limit(Limit::ReceiveQueue).set_used(self.queue.bytes() as u64);
        if now_ns / 1_000 >= self.spare_used_us + SPARE_US {
            self.spare = Vec::new();
        }
        now_ns
    }

    /// Routes a tenant's next packet. Returns `false` if it has none.
    fn serve<R: Rng>(
        &mut self,
        tenant: Tenant,
        now_us: u64,
        engine: &mut Engine<R>,
        io: &mut (impl Ports + Inputs),
    ) -> bool {
        if let Tenant::Tun(end) = tenant {
            let read = io.read(Input::Tun(end), &mut self.buffer);
            let Some((len, Origin::Tun { from, has_header })) = read else { return false };
            self.contention.note(now_us, tenant);
            let bytes = self.buffer.get_mut(..len).unwrap_or_default();
            route(engine, now_us, (tenant, Sender::Tun { from, has_header }), bytes, io);
            return true;
        }
        let Some(mut arrival) = self.queue.pop(tenant) else { return false };
        if now_us > arrival.until_us {
            count_lost(engine, tenant, &arrival);
        } else {
            let bytes = arrival.buffer.get_mut(..arrival.len).unwrap_or_default();
            route(engine, now_us, (tenant, arrival.sender), bytes, io);
        }
        recycle(&mut self.spare, arrival);
        true
    }

    /// Reads from a shared input. Returns `true` if that is empty.
    fn take_in<R: Rng>(
        &mut self,
        input: Input,
        now_ns: &mut u64,
        engine: &mut Engine<R>,
        io: &mut (impl Ports + Inputs),
    ) -> bool {
        let start_ns = *now_ns;
        while self.cost(start_ns, *now_ns) < INTAKE_NS {
            let Some((len, origin)) = io.read(input, &mut self.buffer) else { return true };
            let bytes = self.buffer.get_mut(..len).unwrap_or_default();
            match origin {
                Origin::Tun { from, has_header } => {
                    let sender = Sender::Tun { from, has_header };
                    let lane = engine.classify(sender.first_packet(bytes).1);
                    self.accept(lane, sender, (0..len, true), now_ns, engine, io);
                }
                Origin::Socket { from, segment } => {
                    let mut runs = std::mem::take(&mut self.runs);
                    engine.open_datagrams(*now_ns / 1_000, from, (bytes, segment), &mut runs, io);
                    let is_all = runs.len() == 1;
                    if runs.is_empty() {
                        *now_ns = io.now_ns();
                    }
                    for Run { peer: id, lane, range } in runs.drain(..) {
                        let Some(key) = engine.peer_key(id) else { continue };
                        let sender = Sender::Peer { id, key, segment };
                        self.accept(lane, sender, (range, is_all), now_ns, engine, io);
                    }
                    self.runs = runs;
                }
            }
        }
        false
    }

    /// Routes or queues a part of the buffer, and charges its tenant the time since `now_ns`. If
    /// that `is_all` that is needed of the buffer, it may be replaced.
    fn accept<R: Rng>(
        &mut self,
        (tenant, lane): (Tenant, u8),
        sender: Sender,
        (range, is_all): (std::ops::Range<usize>, bool),
        now_ns: &mut u64,
        engine: &mut Engine<R>,
        io: &mut (impl Ports + Inputs),
    ) {
        let (len, now_us) = (range.len(), *now_ns / 1_000);
        let keeps_buffer = is_all && range.start == 0 && len > COPY_BYTES_MAX;
        self.contention.note(now_us, tenant);
        let inner =
            Inner::parse(sender.first_packet(self.buffer.get(range.clone()).unwrap_or_default()).1);
        let ports = inner.filter(|it| it.protocol == PROTOCOL_TCP).and_then(|it| it.ports);
        let is_alone = self.contention.is_lone_stream(now_us, ports, len > COPY_BYTES_MAX);
        // What has been queued before goes first.
        while is_alone && self.queue.bytes() > 0 && self.serve(tenant, now_us, engine, io) {}
        let bytes = self.buffer.get_mut(range).unwrap_or_default();
        if self.queue.wake(tenant) || is_alone {
            route(engine, now_us, (tenant, sender), bytes, io);
            let start_ns = std::mem::replace(now_ns, io.now_ns());
            return self.queue.charge(tenant, self.cost(start_ns, *now_ns) * ARRIVAL_WEIGHT);
        }
        let unproven = engine.unproven_lane(now_us, lane, sender.first_packet(bytes));
        let until_us = unproven.map_or(u64::MAX, |_| now_us + UNPROVEN_WAIT_US);
        let buffer = if keeps_buffer {
            self.spare_used_us = now_us;
            let next = self.spare.pop().unwrap_or_else(|| vec![0; BUFFER_BYTES]);
            std::mem::replace(&mut self.buffer, next)
        } else {
            bytes.to_vec()
        };
        let size = buffer.len() + 2 * size_of::<Arrival>();
        let arrival = Arrival { sender, buffer, len, until_us };
        self.queue.push((tenant, unproven.unwrap_or(lane)), (arrival, size), |tenant, lost| {
            count_lost(engine, tenant, &lost);
            recycle(&mut self.spare, lost);
        });
        *now_ns = io.now_ns();
    }
}

fn route<R: Rng>(
    engine: &mut Engine<R>,
    now_us: u64,
    (tenant, sender): (Tenant, Sender),
    bytes: &mut [u8],
    ports: &mut impl Ports,
) {
    engine.serve(tenant, ports);
    match sender {
        Sender::Tun { from, has_header } => {
            engine.tun_packet(now_us, from, has_header, bytes, ports)
        }
        Sender::Peer { id, key, segment } if engine.peer_key(id) == Some(key) => {
            engine.deliver_run(now_us, id, (bytes, segment), ports);
        }
        Sender::Peer { .. } => engine.counters.dropped(DropReason::UnknownSession),
    }
}

fn count_lost<R>(engine: &Engine<R>, tenant: Tenant, lost: &Arrival) {
    let count = match lost.sender {
        Sender::Tun { .. } => 1,
        Sender::Peer { segment, .. } => lost.len.div_ceil(segment),
    };
    engine.counters.dropped_many(DropReason::QueueFull, count as u64);
    engine.counters.refuse(Limit::ReceiveQueue, tenant.owner(&engine.path));
}

fn recycle(spare: &mut Vec<Vec<u8>>, arrival: Arrival) {
    if arrival.buffer.len() == BUFFER_BYTES {
        spare.push(arrival.buffer);
    }
}

#[cfg(test)]
mod tests;
