//! The connection table for services, indexed by both directions.
//!
//! A replica sees its client's real address and port, whichever node the client entered through. So
//! two connections from one client port, through two nodes or to two services, can look the same to
//! one replica. kube-proxy avoids that by masquerading on the entry node, which hides the client's
//! address. Here the later connection gets another source port, as in Calico's eBPF data plane.
//! Only the node that holds both connections needs to know about the clash.

use std::hash::{BuildHasher as _, RandomState};
use std::net::Ipv4Addr;

use hashbrown::HashTable;

use super::{FLOWS_MAX, Outward, Place, persist};
use crate::forwarding::End;
use crate::wire::PROTOCOL_TCP;

/// The limit on external connections that entered through other nodes, so that a malicious peer
/// cannot fill the table.
const ARRIVED_MAX: usize = FLOWS_MAX / 2;
/// The replica's kernel keeps a closed connection this long (TIME_WAIT), and would confuse an
/// identical new one with it.
pub(super) const ENDED_US: u64 = 60_000_000;
/// The same once the table is half full; it is still long enough that late packets get no reset.
const ENDED_CROWDED_US: u64 = 5_000_000;
/// The timeout for unanswered connections, and the one for UDP flows.
const UNANSWERED_US: u64 = 30_000_000;
const DATAGRAMS_US: u64 = 180_000_000;
/// A connection that is idle for this long may be evicted.
pub(super) const IDLE_US: u64 = 300_000_000;
/// The entries swept per insertion, so that expiry keeps up with new connections.
const SWEEP: usize = 4;
/// The source ports tried for a clashing connection. If all are taken, the older connection is
/// dropped.
const PORTS_TRIED_MAX: usize = 128;

/// Both sides have ended the connection.
pub(super) const ENDED: u8 = 3;

/// The protocol, the entry node's gateway (none for this node), the source and the destination,
/// packed into one number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key(u128);

impl Key {
    pub(super) fn new(protocol: u8, from: Place, to: Place) -> Self {
        let place = |(ip, port): Place| u128::from(ip.to_bits()) << 16 | u128::from(port);
        Self(u128::from(protocol) << 96 | place(from) << 48 | place(to))
    }

    /// Node prefixes have 24 bits.
    pub(super) fn by(self, gateway: Ipv4Addr) -> Self {
        Self(self.0 | u128::from(gateway.to_bits() >> 8) << 104)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The client is local, or entered through this node.
    Client { end: End, front: Place },
    /// The replica is local, and an external client entered through the peer with this gateway.
    Replica { gateway: Ipv4Addr },
}

impl Kind {
    /// The source that the replica sees: the client's own address, unless that is also the
    /// replica's.
    pub(super) fn seen(&self, client: Place, backend: Place, port: u16) -> Place {
        match self {
            Self::Client { front, .. } if client.0 == backend.0 => (front.0, port),
            _ => (client.0, port),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Flow {
    pub(super) kind: Kind,
    pub(super) protocol: u8,
    pub(super) client: Place,
    /// The source that the replica sees.
    pub(super) seen: Place,
    pub(super) backend: Place,
    pub(super) answered: bool,
    /// The latest data came from the client.
    pub(super) awaits_data: bool,
    /// Bit 0: the client has ended; bit 1: the replica has.
    pub(super) ended: u8,
    /// The time of an unanswered connection's last SYN.
    pub(super) tried_us: u64,
    pub(super) last_us: u64,
    /// The sequence number that the client expects next.
    pub(super) sequence: u32,
}

impl Flow {
    pub(super) fn way(&self) -> Outward {
        Outward::To(self.backend, (self.seen != self.client).then_some(self.seen))
    }

    /// Its keys for the client's and the replica's direction.
    pub(super) fn keys(&self) -> (Key, Key) {
        let out = match self.kind {
            Kind::Client { front, .. } => Key::new(self.protocol, self.client, front),
            Kind::Replica { gateway } => {
                Key::new(self.protocol, self.client, self.backend).by(gateway)
            }
        };
        (out, Key::new(self.protocol, self.backend, self.seen))
    }

    fn is_over(&self, now_us: u64, crowded: bool) -> bool {
        let idle_us = now_us.saturating_sub(self.last_us);
        match (self.protocol, self.answered) {
            (PROTOCOL_TCP, _) if self.ended == ENDED => {
                idle_us > if crowded { ENDED_CROWDED_US } else { ENDED_US }
            }
            (_, false) => idle_us > UNANSWERED_US,
            (PROTOCOL_TCP, true) => false,
            (_, true) => idle_us > DATAGRAMS_US,
        }
    }
}

/// At most [`FLOWS_MAX`] connections, with those that are not yet persisted.
#[derive(Debug, Default)]
pub(super) struct Flows {
    slots: Vec<Option<Flow>>,
    free: Vec<u32>,
    /// Positions in `slots`, by either key. A map with the keys in it would be six times as large.
    out: HashTable<u32>,
    back: HashTable<u32>,
    hasher: RandomState,
    /// Where the next sweep starts.
    hand: usize,
    arrived: usize,
    /// Where the next search for a free port starts.
    port: u16,
    /// The entries that differ from the file; `None` without a file.
    changed: Option<Vec<u32>>,
    /// The file has another build's format.
    headless: bool,
}

impl Flows {
    pub(super) fn len(&self) -> usize {
        self.back.len()
    }

    /// The number of slots, including free ones.
    pub(super) fn places(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn get(&self, at: u32) -> Option<&Flow> {
        self.slots.get(at as usize)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, at: u32) -> Option<&mut Flow> {
        self.slots.get_mut(at as usize)?.as_mut()
    }

    /// The connection that a client's packet belongs to.
    pub(super) fn of_client(&self, key: Key) -> Option<u32> {
        self.find(&self.out, key, |keys| keys.0)
    }

    /// The connection that a replica's packet belongs to.
    pub(super) fn of_replica(&self, key: Key) -> Option<u32> {
        self.find(&self.back, key, |keys| keys.1)
    }

    fn find(
        &self,
        index: &HashTable<u32>,
        key: Key,
        side: impl Fn((Key, Key)) -> Key,
    ) -> Option<u32> {
        let is_it = |at: &u32| self.get(*at).is_some_and(|flow| side(flow.keys()) == key);
        index.find(self.hasher.hash_one(key), is_it).copied()
    }

    /// Restores the connections of an earlier agent and starts tracking changes. Returns `true` if
    /// the file has another format and must be rewritten.
    pub(super) fn restore(&mut self, now_us: u64, file: &[u8]) -> bool {
        let (mut places, head) = (0, persist::head());
        for record in persist::records(file).take(FLOWS_MAX) {
            places += 1;
            if let Some(flow) = Flow::parse(record, now_us) {
                self.insert(now_us, flow);
            }
        }
        self.headless = !file.starts_with(&head);
        // At most FLOWS_MAX.
        self.changed = Some((0..places.max(self.slots.len()) as u32).collect());
        self.headless
    }

    /// Calls `write` with the file offset and bytes of each changed entry.
    pub(super) fn changes(&mut self, mut write: impl FnMut(u64, &[u8])) {
        let Some(changed) = &mut self.changed else { return };
        if std::mem::take(&mut self.headless) {
            write(0, &persist::head());
        }
        for at in changed.drain(..) {
            let flow = self.slots.get(at as usize).and_then(Option::as_ref);
            write(persist::place(at), &Flow::record(flow));
        }
    }

    /// Marks an entry as differing from the file.
    pub(super) fn note(&mut self, at: u32) {
        if let Some(changed) = &mut self.changed {
            changed.push(at);
        }
    }

    /// Notes which sides a connection's packet has ended.
    pub(super) fn end(&mut self, at: u32, sides: u8) {
        let Some(flow) = self.get_mut(at) else { return };
        let before = flow.ended;
        flow.ended |= sides;
        if before != flow.ended && flow.ended == ENDED {
            self.note(at);
        }
    }

    /// Inserts a connection, replacing any with the same client key. Returns it as the replica will
    /// see it, or `None` if the table is full.
    pub(super) fn insert(&mut self, now_us: u64, mut flow: Flow) -> Option<Flow> {
        self.sweep(now_us, SWEEP);
        let arrives = matches!(flow.kind, Kind::Replica { .. });
        if arrives && self.arrived >= ARRIVED_MAX {
            self.sweep(now_us, FLOWS_MAX);
            if self.arrived >= ARRIVED_MAX {
                return None;
            }
        }
        if self.free.is_empty() && self.slots.len() >= FLOWS_MAX {
            self.sweep(now_us, FLOWS_MAX);
            if self.free.is_empty() && !self.evict(now_us) {
                return None;
            }
        }
        if let Some(before) = self.of_client(flow.keys().0) {
            self.remove(before);
        }
        if let Some(like) = self.of_replica(flow.keys().1) {
            let crowded = self.is_crowded();
            let over = self.get(like).is_none_or(|like| like.is_over(now_us, crowded));
            if over || !self.translate(&mut flow) {
                self.remove(like);
            }
        }
        let at = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            // At most FLOWS_MAX.
            (self.slots.len() - 1) as u32
        });
        if let Some(slot) = self.slots.get_mut(at as usize) {
            *slot = Some(flow);
        }
        self.arrived += usize::from(arrives);
        let keys = |at: &u32| self.slots[*at as usize].map_or(flow.keys(), |flow| flow.keys());
        let (out, back) = flow.keys();
        let hash = |key: Key| self.hasher.hash_one(key);
        self.out.insert_unique(hash(out), at, |at| hash(keys(at).0));
        self.back.insert_unique(hash(back), at, |at| hash(keys(at).1));
        self.note(at);
        Some(flow)
    }

    /// Picks a source port that makes the connection unique at its replica. Returns `false` if
    /// there is none.
    fn translate(&mut self, flow: &mut Flow) -> bool {
        // Some servers trust privileged source ports (rresvport(3)), so the port keeps its class.
        // The ranges are those of Linux's NAT.
        let (first, count) = match flow.client.1 {
            0..512 => (1, 511),
            512..1_024 => (600, 424),
            _ => (1_024, 64_512),
        };
        let own = flow.seen.1;
        for _ in 0..PORTS_TRIED_MAX {
            // An odd step visits every number, and the golden ratio spreads consecutive ones.
            self.port = self.port.wrapping_add(40_503);
            flow.seen.1 = first + self.port % count;
            if self.of_replica(flow.keys().1).is_none() {
                return true;
            }
        }
        flow.seen.1 = own;
        false
    }

    pub(super) fn remove(&mut self, at: u32) {
        let Some(flow) = self.slots.get_mut(at as usize).and_then(Option::take) else { return };
        let (out, back) = flow.keys();
        for (index, key) in [(&mut self.out, out), (&mut self.back, back)] {
            if let Ok(entry) = index.find_entry(self.hasher.hash_one(key), |other| *other == at) {
                entry.remove();
            }
        }
        self.arrived -= usize::from(matches!(flow.kind, Kind::Replica { .. }));
        self.free.push(at);
        self.note(at);
    }

    fn is_crowded(&self) -> bool {
        self.len() > FLOWS_MAX / 2 || self.arrived > ARRIVED_MAX / 2
    }

    /// Removes the expired ones among the next `count` entries.
    fn sweep(&mut self, now_us: u64, count: usize) {
        let crowded = self.is_crowded();
        for _ in 0..count.min(self.slots.len()) {
            self.hand = (self.hand + 1) % self.slots.len();
            let over = self.slots.get(self.hand).and_then(Option::as_ref);
            if over.is_some_and(|flow| flow.is_over(now_us, crowded)) {
                // Below FLOWS_MAX.
                self.remove(self.hand as u32);
            }
        }
    }

    /// Evicts the longest idle connection if it has been idle long enough. Its client is reset at
    /// its next packet.
    fn evict(&mut self, now_us: u64) -> bool {
        let flows = (0..).zip(&self.slots);
        let oldest = flows.filter_map(|(at, flow)| Some((flow.as_ref()?.last_us, at))).min();
        match oldest {
            Some((last_us, at)) if now_us >= last_us + IDLE_US => {
                self.remove(at);
                true
            }
            _ => false,
        }
    }

    /// Checks that both indexes contain exactly the stored connections.
    pub(super) fn check(&self) {
        assert!(self.slots.len() <= FLOWS_MAX);
        let kept = self.slots.iter().flatten().count();
        assert_eq!((kept, kept), (self.back.len(), self.out.len()));
        assert_eq!(kept + self.free.len(), self.slots.len());
        for (at, flow) in (0..).zip(&self.slots) {
            let Some((out, back)) = flow.map(|flow| flow.keys()) else { continue };
            assert_eq!((self.of_client(out), self.of_replica(back)), (Some(at), Some(at)));
        }
    }
}
