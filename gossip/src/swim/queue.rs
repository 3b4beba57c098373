//! The broadcast queue: updates with the fewest transmits go first.

use compact::{BTreeMap, Sort as _};

use crate::member::Nid;
use crate::swim::table::{Entry, Table};

/// Stale items are swept when they outnumber the valid ones by this many.
const STALE_MAX: usize = 64;

/// Capacity that each level keeps once the queue is empty.
const ROOM_MAX: usize = 64;

/// Only member ids are queued. The update is read from the table when a packet is sent, so it is
/// never stale. The table bounds the queue.
///
/// A member's entry holds the stamp of its queue item, and an item with another stamp is stale.
/// Superseding an update is therefore free, which matters because it is most of a node's work
/// during churn among a thousand members.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// Items by transmit count. Each level is a stack, so the newest goes first.
    levels: Vec<Vec<Item>>,
    /// Stamps of queued members without a table entry, that is, forgotten ones.
    unlisted: BTreeMap<Nid, u64>,
    stamp: u64,
    len: usize,
    /// Number of items, including stale ones.
    items: usize,
    taken: Vec<(usize, Item)>,
    /// Empty between calls and kept for its allocation, like `taken`.
    known: Vec<Item>,
}

#[derive(Debug, Clone, Copy)]
struct Item {
    stamp: u64,
    nid: Nid,
    /// The index of its table entry when it was queued.
    entry: u32,
}

/// The outcome of offering an update to a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PackOutcome {
    Sent,
    Skipped,
    /// The packet has no room for this or any later update.
    Full,
}

impl Queue {
    /// Queues an update about a member, with top priority.
    pub(crate) fn push(&mut self, nid: Nid, table: &mut Table) {
        self.stamp += 1;
        let listed = table.touch(nid);
        let known = self.unlisted.remove(&nid).is_some()
            || listed.as_ref().is_some_and(|e| e.queue_stamp != 0);
        match listed {
            Some(entry) => (entry.queue_stamp, entry.duplicates) = (self.stamp, 0),
            None => {
                self.unlisted.insert(nid, self.stamp);
            }
        }
        self.len += usize::from(!known);
        if self.levels.is_empty() {
            self.levels.push(Vec::new());
        }
        if let Some(first) = self.levels.first_mut() {
            first.push(Item { stamp: self.stamp, nid, entry: table.last() });
            self.items += 1;
        }
        if self.items > 2 * self.len + STALE_MAX {
            self.sweep(table);
        }
    }

    /// Accounts for a member that was removed from the table and may have been queued.
    pub(crate) fn unlist(&mut self, entry: &Entry) {
        self.len -= usize::from(entry.queue_stamp != 0);
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Counts a duplicate from a peer, which saves one transmit.
    pub(crate) fn count_duplicate(nid: Nid, table: &mut Table) {
        if let Some(entry) = table.touch(nid).filter(|e| e.queue_stamp != 0) {
            entry.duplicates = entry.duplicates.saturating_add(1);
        }
    }

    /// Offers members and their transmit counts to `write` in priority order until the packet is
    /// full, and returns how many were sent. An update is dropped after `limit` transmits; received
    /// duplicates count for up to half of them.
    pub(crate) fn send(
        &mut self,
        table: &mut Table,
        limit: usize,
        mut write: impl FnMut(Nid, usize, &Table) -> PackOutcome,
    ) -> usize {
        let mut taken = std::mem::take(&mut self.taken);
        let mut known = std::mem::take(&mut self.known);
        let mut full = false;
        for (transmits, level) in self.levels.iter_mut().enumerate() {
            // A packet has one recipient, so at most one member is skipped.
            let mut skipped = None;
            while let Some(item) = level.last().copied().filter(|_| !full) {
                if stamp_of(&self.unlisted, table, item) != item.stamp {
                    self.items -= 1;
                    level.pop();
                    continue;
                }
                // This lookup hits the table's cache. Duplicates are not counted for forgotten
                // members.
                let duplicates = table.get(item.nid).map_or(0, |e| usize::from(e.duplicates));
                if transmits * 2 >= limit && transmits + duplicates >= limit {
                    level.pop();
                    known.push(item);
                    continue;
                }
                let outcome = write(item.nid, transmits, table);
                match outcome {
                    PackOutcome::Full => full = true,
                    PackOutcome::Sent => {
                        level.pop();
                        taken.push((transmits, item));
                    }
                    PackOutcome::Skipped => {
                        level.pop();
                        assert!(
                            skipped.replace(item).is_none(),
                            "internal error: more than one queued gossip update was skipped"
                        );
                    }
                }
            }
            level.extend(skipped);
            if full {
                break;
            }
        }
        let sent = taken.len();
        self.demote(&taken, limit, table);
        taken.clear();
        self.taken = taken;
        known.drain(..).for_each(|item| self.drop_item(item, table));
        self.known = known;
        if self.items > 2 * self.len + STALE_MAX {
            self.sweep(table);
        }
        if self.len == 0 {
            // Churn among a thousand members briefly needs 24 kB per level.
            self.levels.iter_mut().for_each(|level| level.shrink_to(ROOM_MAX));
            self.taken.shrink_to(ROOM_MAX);
            self.known.shrink_to(ROOM_MAX);
        }
        sent
    }

    /// Moves sent items to the next level. `taken` is in send order.
    fn demote(&mut self, taken: &[(usize, Item)], limit: usize, table: &mut Table) {
        for group in taken.chunk_by(|a, b| a.0 == b.0) {
            let Some(transmits) = group.first().map(|(transmits, _)| transmits + 1) else {
                continue;
            };
            if transmits >= limit {
                for (_, item) in group {
                    self.drop_item(*item, table);
                }
                continue;
            }
            if self.levels.len() <= transmits {
                self.levels.resize_with(transmits + 1, Vec::new);
            }
            let Some(level) = self.levels.get_mut(transmits) else { continue };
            let last = level.last().map_or(0, |item| item.stamp);
            let oldest = group.last().map_or(0, |(_, item)| item.stamp);
            level.extend(group.iter().rev().map(|(_, item)| *item));
            if oldest < last {
                // The level is two sorted runs, so this is a single merge.
                level.stable_sort_by_key(|item| item.stamp);
            }
        }
    }

    fn drop_item(&mut self, item: Item, table: &mut Table) {
        // Primes the table's lookup cache.
        table.get_at(item.entry, item.nid);
        match table.touch(item.nid).filter(|e| e.queue_stamp != 0) {
            Some(entry) => entry.queue_stamp = 0,
            None => {
                self.unlisted.remove(&item.nid);
            }
        }
        self.items -= 1;
        self.len -= 1;
    }

    fn sweep(&mut self, table: &Table) {
        for level in &mut self.levels {
            level.retain(|p| stamp_of(&self.unlisted, table, *p) == p.stamp);
        }
        self.items = self.levels.iter().map(Vec::len).sum();
    }
}

/// The stamp of a member's valid queue item; 0 if it is not queued.
fn stamp_of(unlisted: &BTreeMap<Nid, u64>, table: &Table, item: Item) -> u64 {
    let listed = table.get_at(item.entry, item.nid).map_or(0, |e| e.queue_stamp);
    if listed == 0 { unlisted.get(&item.nid).copied().unwrap_or(0) } else { listed }
}

#[cfg(test)]
mod tests {
    use compact::BTreeMap;
    use std::net::SocketAddr;

    use proptest::prelude::*;

    use super::*;
    use crate::member::{Member, State};

    fn member(name: &str) -> Member {
        let addr = SocketAddr::from(([10, 0, 0, 1], 7400));
        let state = State::Alive;
        Member { name: name.into(), addr, generation: 1, incarnation: 0, state, rtt_us: 0 }
    }

    /// A naive model, ordered by transmit count and then newest first.
    #[derive(Default)]
    struct Model {
        items: BTreeMap<Nid, (usize, u64)>,
        duplicates: BTreeMap<Nid, usize>,
        stamp: u64,
    }

    impl Model {
        fn push(&mut self, nid: Nid) {
            self.stamp += 1;
            self.items.insert(nid, (0, u64::MAX - self.stamp));
            self.duplicates.remove(&nid);
        }

        fn send(&mut self, room: usize, limit: usize, not: Nid) -> Vec<Nid> {
            let mut line: Vec<((usize, u64), Nid)> =
                self.items.iter().map(|(nid, item)| (*item, *nid)).collect();
            line.sort();
            let mut sent = Vec::new();
            for ((transmits, _), nid) in line {
                let duplicates = self.duplicates.get(&nid).copied().unwrap_or(0);
                if transmits * 2 >= limit && transmits + duplicates >= limit {
                    self.items.remove(&nid);
                } else if nid != not {
                    if sent.len() == room {
                        break;
                    }
                    sent.push(nid);
                }
            }
            for nid in &sent {
                let Some(item) = self.items.get_mut(nid) else { continue };
                item.0 += 1;
                if item.0 >= limit {
                    self.items.remove(nid);
                }
            }
            sent
        }
    }

    #[test]
    fn capacity_is_released_after_churn() {
        let mut table = Table::new(member("me"));
        let mut queue = Queue::default();
        (1..2000).for_each(|n| queue.push(Nid(n), &mut table));
        while !queue.is_empty() {
            queue.send(&mut table, 3, |_, _, _| PackOutcome::Sent);
        }
        let room = queue.levels.iter().map(Vec::capacity).max();
        assert!(room.is_some_and(|room| room <= 2 * ROOM_MAX), "{room:?}");
        assert!(queue.taken.capacity() <= 2 * ROOM_MAX && queue.known.capacity() <= 2 * ROOM_MAX);
    }

    #[derive(Debug, Clone)]
    enum Op {
        Push(u64),
        Duplicate(u64),
        Send(usize, usize, u64),
        Remove(u64),
        Insert(u64),
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            (1..12u64).prop_map(Op::Push),
            (1..12u64).prop_map(Op::Duplicate),
            (0..6usize, 1..6usize, 0..12u64)
                .prop_map(|(room, limit, not)| Op::Send(room, limit, not)),
            (1..12u64).prop_map(Op::Remove),
            (1..12u64).prop_map(Op::Insert),
        ]
    }

    proptest! {
        #[test]
        fn queue_matches_its_model(ops in proptest::collection::vec(op(), 0..400)) {
            let mut table = Table::new(member("me"));
            let (mut queue, mut model) = (Queue::default(), Model::default());
            for op in ops {
                match op {
                    Op::Push(n) => {
                        queue.push(Nid(n), &mut table);
                        model.push(Nid(n));
                    }
                    Op::Duplicate(n) => {
                        Queue::count_duplicate(Nid(n), &mut table);
                        if table.get(Nid(n)).is_some() && model.items.contains_key(&Nid(n)) {
                            *model.duplicates.entry(Nid(n)).or_default() += 1;
                        }
                    }
                    Op::Insert(n) => {
                        if table.get(Nid(n)).is_none() {
                            table.insert(Nid(n), member("other"), false, 0);
                        }
                        // The core broadcasts every new member.
                        queue.push(Nid(n), &mut table);
                        model.push(Nid(n));
                    }
                    Op::Remove(n) => {
                        if let Some(entry) = table.remove(Nid(n)) {
                            queue.unlist(&entry);
                            queue.push(Nid(n), &mut table);
                            model.push(Nid(n));
                        }
                    }
                    Op::Send(room, limit, not) => {
                        let mut sent = Vec::new();
                        let count = queue.send(&mut table, limit, |nid, _, _| {
                            if nid == Nid(not) {
                                return PackOutcome::Skipped;
                            }
                            if sent.len() == room {
                                return PackOutcome::Full;
                            }
                            sent.push(nid);
                            PackOutcome::Sent
                        });
                        prop_assert_eq!(count, sent.len());
                        prop_assert_eq!(sent, model.send(room, limit, Nid(not)));
                    }
                }
                prop_assert_eq!(queue.is_empty(), model.items.is_empty());
                prop_assert_eq!(queue.len, model.items.len());
                prop_assert!(queue.items <= 2 * queue.len + STALE_MAX + 1);
            }
        }
    }
}
