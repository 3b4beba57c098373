//! Queues that take turns by deficit round robin, with new ones first, as in fq_codel (RFC 8290).
//! The caller says what a turn has cost. There is no IO here.
//!
//! Each tenant's queue has lanes, which its packets take in turn. When the queues are full, the
//! longest lane of the largest tenant loses its oldest packet.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::net::Ipv4Addr;

use crate::forwarding::{End, Path};
use crate::gauges::Owner;

/// The packets in one lane. One more displaces the oldest.
const LANE_PACKETS_MAX: usize = 4_096;
/// A tenant's debt is cut to this many quanta, because a cost in time may include a preemption.
const DEBT_QUANTA_MAX: i64 = 8;

/// Who gets a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Tenant {
    /// What a pod or the name server sends.
    Tun(End),
    /// What arrives for a pod or a service from outside or from other nodes, or for an outside
    /// client from a pod.
    Address(Ipv4Addr),
    /// What this node's own programs, such as the ingress, send to a pod or a service.
    FromNode(Ipv4Addr),
}

impl Tenant {
    /// Whom reports name for it.
    pub(super) fn owner(self, path: &Path) -> Option<Owner> {
        match self {
            Self::Tun(End::Pod(id)) => path.pods.get(id).map(|pod| Owner::Pod(pod.ip4)),
            Self::Tun(_) => None,
            Self::Address(ip) | Self::FromNode(ip) => Some(Owner::Port((ip, 0))),
        }
    }
}

/// Each packet looks its tenant up a few times. Few tenants are active at once, so the hash need
/// not resist collisions, and without a random key the order of equals is the same in every run.
#[derive(Default)]
struct TenantHasher(u64);

impl Hasher for TenantHasher {
    fn write(&mut self, bytes: &[u8]) {
        let word = bytes.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Debug)]
struct Lane<T> {
    number: u8,
    /// Each with its size.
    packets: VecDeque<(T, usize)>,
    bytes: usize,
}

#[derive(Debug)]
struct Queue<T> {
    /// None is empty. The first has the next packet.
    lanes: VecDeque<Lane<T>>,
    bytes: usize,
    deficit: i64,
}

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// The tenants in either list.
    queues: HashMap<Tenant, Queue<T>, BuildHasherDefault<TenantHasher>>,
    /// Tenants that have not used up their first quantum, and all others.
    new: VecDeque<Tenant>,
    old: VecDeque<Tenant>,
    quantum: i64,
    bytes: usize,
    bytes_max: usize,
}

impl<T> FairQueue<T> {
    pub(super) fn new(quantum: u32, bytes_max: usize) -> Self {
        let (queues, new, old) = Default::default();
        Self { queues, new, old, quantum: quantum.into(), bytes: 0, bytes_max }
    }

    /// Whether no tenant waits for a turn.
    pub(super) fn is_idle(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn queue(&mut self, tenant: Tenant) -> &mut Queue<T> {
        self.queues.entry(tenant).or_insert_with(|| {
            self.new.push_back(tenant);
            Queue { lanes: VecDeque::new(), bytes: 0, deficit: self.quantum }
        })
    }

    /// Gives a tenant turns until it [rests](FairQueue::rest). Returns whether a packet of it may
    /// skip the queue: none waits, and the tenant has not used up its quantum.
    pub(super) fn wake(&mut self, tenant: Tenant) -> bool {
        let queue = self.queue(tenant);
        queue.lanes.is_empty() && queue.deficit > 0
    }

    /// Adds a packet, and calls `dropped` for each one that it displaces.
    pub(super) fn push(
        &mut self,
        (tenant, number): (Tenant, u8),
        (packet, bytes): (T, usize),
        mut dropped: impl FnMut(Tenant, T),
    ) {
        self.bytes += bytes;
        let queue = self.queue(tenant);
        queue.bytes += bytes;
        let at = queue.lanes.iter().position(|lane| lane.number == number).unwrap_or_else(|| {
            queue.lanes.push_back(Lane { number, packets: VecDeque::new(), bytes: 0 });
            queue.lanes.len() - 1
        });
        let Some(lane) = queue.lanes.get_mut(at) else { return };
        lane.bytes += bytes;
        lane.packets.push_back((packet, bytes));
        if lane.packets.len() > LANE_PACKETS_MAX
            && let Some(oldest) = self.take(tenant, at)
        {
            dropped(tenant, oldest);
        }
        while self.bytes > self.bytes_max {
            let Some((&tenant, queue)) = self.queues.iter().max_by_key(|(_, it)| it.bytes) else {
                return;
            };
            let longest = queue.lanes.iter().enumerate().max_by_key(|(_, lane)| lane.bytes);
            // One search frees the room of a large packet, so that searches are rare in a flood.
            let (at, lanes) = (longest.map_or(0, |(at, _)| at), queue.lanes.len());
            let enough = self.bytes_max - self.bytes_max / 128;
            while self.bytes > enough
                && self.queues.get(&tenant).is_some_and(|queue| queue.lanes.len() == lanes)
            {
                let Some(oldest) = self.take(tenant, at) else { return };
                dropped(tenant, oldest);
            }
        }
    }

    /// Takes the oldest packet of a tenant's lane.
    fn take(&mut self, tenant: Tenant, at: usize) -> Option<T> {
        let queue = self.queues.get_mut(&tenant)?;
        let lane = queue.lanes.get_mut(at)?;
        let (packet, bytes) = lane.packets.pop_front()?;
        lane.bytes -= bytes;
        if lane.packets.is_empty() {
            queue.lanes.remove(at);
        }
        queue.bytes -= bytes;
        self.bytes -= bytes;
        Some(packet)
    }

    /// The tenant whose turn it is, what it may spend, and whether it is new.
    pub(super) fn next_turn(&mut self) -> Option<(Tenant, u64, bool)> {
        loop {
            let is_new = !self.new.is_empty();
            let list = if is_new { &mut self.new } else { &mut self.old };
            let tenant = *list.front()?;
            let queue = self.queues.get_mut(&tenant)?;
            if queue.deficit > 0 {
                return Some((tenant, queue.deficit.unsigned_abs(), is_new));
            }
            queue.deficit += self.quantum;
            list.pop_front();
            self.old.push_back(tenant);
        }
    }

    /// The packet that [`FairQueue::pop`] would take.
    pub(super) fn peek(&self, tenant: Tenant) -> Option<&T> {
        Some(&self.queues.get(&tenant)?.lanes.front()?.packets.front()?.0)
    }

    /// Whether more than a quantum of bytes waits behind a tenant's next packet.
    pub(super) fn has_backlog(&self, tenant: Tenant) -> bool {
        let behind = |queue: &Queue<T>| Some(queue.bytes - queue.lanes.front()?.packets.front()?.1);
        self.queues.get(&tenant).and_then(behind).is_some_and(|bytes| bytes as i64 > self.quantum)
    }

    pub(super) fn pop(&mut self, tenant: Tenant) -> Option<T> {
        let lanes = &mut self.queues.get_mut(&tenant)?.lanes;
        lanes.rotate_left(lanes.len().min(1));
        let last = lanes.len().checked_sub(1)?;
        self.take(tenant, last)
    }

    pub(super) fn charge(&mut self, tenant: Tenant, cost: u64) {
        if let Some(queue) = self.queues.get_mut(&tenant) {
            let left = queue.deficit.saturating_sub_unsigned(cost);
            queue.deficit = left.max(-DEBT_QUANTA_MAX * self.quantum);
        }
    }

    /// Ends the turn of a tenant that has nothing left. While others wait, or `is_congested`, a new
    /// one first passes through the old list, so that it cannot be new again at once.
    pub(super) fn rest(&mut self, is_congested: bool) {
        match self.new.pop_front() {
            Some(tenant) if is_congested || !self.old.is_empty() => self.old.push_back(tenant),
            tenant => {
                let tenant = tenant.or_else(|| self.old.pop_front());
                tenant.and_then(|tenant| self.queues.remove(&tenant));
            }
        }
    }
}
