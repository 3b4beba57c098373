//! The connection table in shards, so that workers rarely meet.
//!
//! A flow's shard follows from its client's port, which both directions carry. The kernel mostly
//! gives a packet to the worker with that shard's number, but can only guess which port it is. So
//! each shard has a lock. It is held for a lookup, never for a packet's IO or encryption.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Services, SilentPeers};
use crate::connections::{self, Connections};
use crate::lock::LockTimer;
use crate::status::CountersRef;

/// Keeps a shard's entries for the next process.
pub(crate) trait Journal: Send {
    /// Writes what has changed.
    fn update(&mut self, connections: &mut Connections);
}

struct State {
    services: Services,
    journal: Option<Box<dyn Journal>>,
}

/// Two shards share no cache line.
#[repr(align(128))]
struct Shard(Mutex<State>);

pub(crate) struct Shards {
    shards: Box<[Shard]>,
    /// A bit for each shard with translated flows. From bit 16 the same for direct ones, and from
    /// bit 32 for hairpins.
    kinds: AtomicU64,
    pub(crate) silent: Arc<SilentPeers>,
}

impl Shards {
    /// Makes a shard for each of the counters, whose number is a power of two up to 16.
    pub(crate) fn new(capacity: u32, counters: Vec<CountersRef>) -> Self {
        let (silent, count) = (Arc::<SilentPeers>::default(), counters.len() as u32);
        let shard = |(turn, counters)| {
            let mut connections = Connections::new(capacity / count, counters);
            connections.share_file(count);
            let services = Services { silent: silent.clone(), turn, ..Services::new(connections) };
            Shard(Mutex::new(State { services, journal: None }))
        };
        let shards = counters.into_iter().enumerate().map(shard).collect();
        Self { shards, kinds: AtomicU64::new(0), silent }
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.len()
    }

    /// Whether any connection is translated. Otherwise packets skip the lookup.
    pub(crate) fn has_translated(&self) -> bool {
        self.kinds.load(Relaxed) & 0xffff != 0
    }

    pub(crate) fn has_direct(&self) -> bool {
        self.kinds.load(Relaxed) >> 16 & 0xffff != 0
    }

    pub(crate) fn has_hairpins(&self) -> bool {
        self.kinds.load(Relaxed) >> 32 != 0
    }
}

/// One thread's access to the shards.
pub(crate) struct ShardAccess {
    pub(crate) shards: Arc<Shards>,
    /// When a shard that this thread has changed needs upkeep. So no thread has to wake another.
    pub(crate) due_us: Option<u64>,
    /// A bit for each of those shards.
    pub(crate) watched: u16,
    pub(crate) timer: LockTimer,
}

impl ShardAccess {
    pub(crate) fn new(shards: Arc<Shards>) -> Self {
        Self { shards, due_us: None, watched: 0, timer: LockTimer::default() }
    }

    /// The shard of the flows whose client has this port.
    pub(crate) fn of(&mut self, client_port: u16) -> ShardGuard<'_> {
        self.lock(connections::shard_of(client_port, self.shards.len()))
    }

    pub(crate) fn lock(&mut self, number: usize) -> ShardGuard<'_> {
        let Self { shards, due_us, watched, timer } = self;
        #[expect(clippy::indexing_slicing, reason = "there is at least one shard")]
        let state = timer.lock(&shards.shards[number & (shards.len() - 1)].0);
        ShardGuard { state, bit: 1 << number, kinds: &shards.kinds, due_us, watched, timer }
    }

    pub(crate) fn for_each(&mut self, mut change: impl FnMut(&mut Services)) {
        (0..self.shards.len()).for_each(|number| change(&mut self.lock(number)));
    }

    /// Restores the entries of an earlier process. `journal` gets a shard's number, and the most
    /// bytes that it can need.
    pub(crate) fn restore(
        &mut self,
        now_us: u64,
        file: &[u8],
        journal: &mut dyn FnMut(usize, usize) -> Option<Box<dyn Journal>>,
    ) {
        for (number, part) in connections::split(file, self.shards.len()).iter().enumerate() {
            let mut shard = self.lock(number);
            shard.restore(now_us, 0, part);
            shard.state.journal = journal(number, shard.connections.file_bytes_max());
        }
    }
}

pub(crate) struct ShardGuard<'a> {
    state: MutexGuard<'a, State>,
    bit: u64,
    kinds: &'a AtomicU64,
    due_us: &'a mut Option<u64>,
    watched: &'a mut u16,
    timer: &'a mut LockTimer,
}

impl ShardGuard<'_> {
    /// Makes this thread come back when the shard needs upkeep.
    pub(crate) fn watch(&mut self) {
        let due_us = self.needs_cleanup().then_some(0).or(self.connections.next_deadline());
        *self.watched |= due_us.map_or(0, |_| self.bit as u16);
        *self.due_us = due_us.into_iter().chain(*self.due_us).min();
    }

    fn publish(&mut self) {
        self.watch();
        let State { services: Services { connections, .. }, journal } = &mut *self.state;
        match journal {
            Some(journal) => journal.update(connections),
            None => _ = connections.changes(|_, _| {}),
        }
        connections.report();
        let own = u64::from(connections.has_translated())
            | u64::from(connections.has_direct()) << 16
            | u64::from(connections.has_hairpins()) << 32;
        let changed = (self.kinds.load(Relaxed) ^ (own * self.bit)) & (0x1_0001_0001 * self.bit);
        if changed != 0 {
            self.kinds.fetch_xor(changed, Relaxed);
        }
    }
}

impl Drop for ShardGuard<'_> {
    fn drop(&mut self) {
        if self.connections.take_changed() {
            self.publish();
        }
        self.timer.end();
    }
}

impl Deref for ShardGuard<'_> {
    type Target = Services;

    fn deref(&self) -> &Services {
        &self.state.services
    }
}

impl DerefMut for ShardGuard<'_> {
    fn deref_mut(&mut self) -> &mut Services {
        &mut self.state.services
    }
}
