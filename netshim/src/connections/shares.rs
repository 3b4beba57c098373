//! What each owner has in the table, and may have.
//!
//! An owner's entries are in one queue for each state, in the order of their last packets. The head
//! of a queue is therefore the next to expire, and the one to evict.

use compact::{BTreeMap, BTreeSet};
use limits::Limit;

use super::entries::{Entries, NONE};
use super::flow::{Flow, State};
use crate::gauges::Owner;

/// The ports of one address that have shares of their own. The rest have one together, so that a
/// published range does not get thousands.
const PORTS_MAX: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct Queue {
    pub(super) oldest: u32,
    newest: u32,
    pub(super) len: u32,
}

#[derive(Debug)]
pub(super) struct Share {
    pub(super) owner: Owner,
    queues: [Queue; State::ALL.len()],
    /// Its protected entries in each of [`Shares::pools`].
    protected: [u32; 2],
}

impl Share {
    pub(super) fn queue(&self, state: State) -> Queue {
        self.queues[state as usize]
    }
}

/// A table in which protected entries take room.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pool {
    pub(super) capacity: u32,
    pub(super) protected: u32,
}

impl Pool {
    /// Whether an owner with `own` protected entries may have another.
    ///
    /// Three quarters of the table are shared: an owner may take two thirds of what the others
    /// leave of them, so one alone gets half of the table. Most of the last quarter is for owners
    /// with few entries, and the rest for handshakes.
    fn admits(self, own: u32) -> bool {
        let left = (self.capacity / 4 * 3).saturating_sub(self.protected - own);
        let is_small = own < (self.capacity / 1_024).max(4);
        own < left / 3 * 2 || is_small && self.protected < self.capacity / 16 * 15
    }
}

#[derive(Debug)]
pub(super) struct Shares {
    all: Vec<Share>,
    free: Vec<u32>,
    by_owner: BTreeMap<Owner, u32>,
    /// The queues that may be evicted from, by the logarithm of their length. They rarely move.
    by_length: BTreeSet<(u32, State, u32)>,
    /// This table, and the host's conntrack table.
    pub(super) pools: [Pool; 2],
}

impl Shares {
    pub(super) fn new(capacity: u32) -> Self {
        let pools = [capacity, u32::MAX].map(|capacity| Pool { capacity, protected: 0 });
        let (all, free, by_owner, by_length) = Default::default();
        Self { all, free, by_owner, by_length, pools }
    }

    /// The share with this number. A free one has empty queues.
    pub(super) fn get(&self, share: u32) -> Option<&Share> {
        self.all.get(share as usize)
    }

    /// The owner that pays for `owner`'s entries, and its share if it has any.
    pub(super) fn find(&self, owner: Owner) -> (Owner, Option<u32>) {
        let share = self.by_owner.get(&owner).copied();
        if let (Owner::Port((ip, _)), None) = (owner, share)
            && let ports = (Owner::Port((ip, 1))..=Owner::Port((ip, u16::MAX)))
            && self.by_owner.range(ports).nth(PORTS_MAX - 1).is_some()
        {
            let rest = Owner::Port((ip, 0));
            return (rest, self.by_owner.get(&rest).copied());
        }
        (owner, share)
    }

    /// An owner's share, which is created if need be. An entry must be linked to it next.
    pub(super) fn open(&mut self, owner: Owner) -> u32 {
        let (owner, share) = self.find(owner);
        share.unwrap_or_else(|| {
            let queues = [Queue { oldest: NONE, newest: NONE, len: 0 }; _];
            let new = Share { owner, queues, protected: [0; _] };
            // There are no more shares than entries.
            let share = self.free.pop().unwrap_or(self.all.len() as u32);
            match self.all.get_mut(share as usize) {
                Some(free) => *free = new,
                None => self.all.push(new),
            }
            self.by_owner.insert(owner, share);
            share
        })
    }

    pub(super) fn close_if_empty(&mut self, share: u32) {
        let is_empty = |it: &&Share| it.queues.iter().all(|queue| queue.len == 0);
        if let Some(Share { owner, .. }) = self.all.get(share as usize).filter(is_empty) {
            self.by_owner.remove(owner);
            self.free.push(share);
        }
    }

    /// Whether a share has room to protect this flow.
    ///
    /// # Errors
    /// The table in which it has none.
    pub(super) fn admits(&self, share: Option<u32>, flow: &Flow) -> Result<(), Limit> {
        let [own, own_in_host] =
            share.and_then(|it| self.get(it)).map_or([0; _], |it| it.protected);
        match self.pools {
            [table, _] if !table.admits(own) => Err(Limit::Connections),
            [_, host] if flow.crosses_host && !host.admits(own_in_host) => Err(Limit::Conntrack),
            _ => Ok(()),
        }
    }

    /// The queues that may be evicted from, longest first, within a factor of two. Handshakes come
    /// first among equals.
    pub(super) fn longest(&self) -> impl Iterator<Item = (State, Queue)> {
        let queue = |(_, state, share): &_| Some((*state, self.get(*share)?.queue(*state)));
        self.by_length.iter().rev().filter_map(queue)
    }

    /// Appends an entry to the queue of its state.
    pub(super) fn link(&mut self, entries: &mut Entries, at: u32) {
        let Some(entry) = entries.get_mut(at) else { return };
        let Some(share) = self.get(entry.share) else { return };
        (entry.older, entry.newer) = (share.queue(entry.flow.state).newest, NONE);
        self.point_neighbours(entries, at, (at, at));
        self.count(entries, at, 1);
    }

    pub(super) fn unlink(&mut self, entries: &mut Entries, at: u32) {
        let Some(entry) = entries.get(at).copied() else { return };
        self.point_neighbours(entries, at, (entry.newer, entry.older));
        self.count(entries, at, -1);
    }

    /// Sets the links that lead to an entry from its older and from its newer neighbour.
    pub(super) fn point_neighbours(&mut self, entries: &mut Entries, at: u32, to: (u32, u32)) {
        let Some(entry) = entries.get(at).copied() else { return };
        let Some(share) = self.all.get_mut(entry.share as usize) else { return };
        let queue = &mut share.queues[entry.flow.state as usize];
        *entries.get_mut(entry.older).map_or(&mut queue.oldest, |it| &mut it.newer) = to.0;
        *entries.get_mut(entry.newer).map_or(&mut queue.newest, |it| &mut it.older) = to.1;
    }

    fn count(&mut self, entries: &Entries, at: u32, change: i32) {
        let Some(entry) = entries.get(at) else { return };
        let Some(share) = self.all.get_mut(entry.share as usize) else { return };
        let state = entry.flow.state;
        let len = &mut share.queues[state as usize].len;
        let before = len.checked_ilog2();
        *len = len.wrapping_add_signed(change);
        if state.is_protected() {
            let pools = self.pools.iter_mut().zip(&mut share.protected);
            for (pool, own) in pools.take(1 + usize::from(entry.flow.crosses_host)) {
                pool.protected = pool.protected.wrapping_add_signed(change);
                *own = own.wrapping_add_signed(change);
            }
        } else if before != len.checked_ilog2() {
            if let Some(rank) = before {
                self.by_length.remove(&(rank, state, entry.share));
            }
            self.by_length.extend(len.checked_ilog2().map(|rank| (rank, state, entry.share)));
        }
    }

    /// Checks that the queues contain exactly the entries, in order, and that the counts are right.
    pub(super) fn check(&self, entries: &Entries) {
        let (mut linked, mut protected, mut evictable) = (0, [0; 2], 0);
        for (number, share) in (0..).zip(&self.all) {
            let mut own = [0; 2];
            for state in State::ALL {
                let queue = share.queue(state);
                let (mut at, mut older, mut last_s, mut len) = (queue.oldest, NONE, 0, 0);
                while let Some(entry) = entries.get(at) {
                    assert_eq!(
                        (entry.share, entry.flow.state, entry.older),
                        (number, state, older)
                    );
                    assert!(last_s <= entry.flow.last_s);
                    own[0] += u32::from(state.is_protected());
                    own[1] += u32::from(state.is_protected() && entry.flow.crosses_host);
                    (older, at, last_s, len) = (at, entry.newer, entry.flow.last_s, len + 1);
                }
                assert_eq!((queue.newest, queue.len), (older, len));
                if len > 0 && !state.is_protected() {
                    assert!(self.by_length.contains(&(len.ilog2(), state, number)));
                    evictable += 1;
                }
                linked += len;
            }
            assert_eq!(share.protected, own);
            protected = [protected[0] + own[0], protected[1] + own[1]];
        }
        assert_eq!((linked, evictable), (entries.len(), self.by_length.len()));
        assert_eq!(protected, self.pools.map(|pool| pool.protected));
        assert_eq!(self.by_owner.len() + self.free.len(), self.all.len());
    }
}
