//! The spanning tree along which a large flock pushes records during a burst of changes.
//!
//! Pushing to random peers delivers each record three times. The tree delivers it once, in full
//! datagrams, and its leaves send nothing. Every node derives it from its own list of live members,
//! so it takes no messages. Adverts to random peers bridge a neighbour that is dead, is silent on
//! purpose, or has another list.

use crate::member::Nid;
use crate::swim::table::Table;

const CHILDREN: usize = 6;
/// Up to this size, the duplicates cost too little to matter.
const SMALL_FLOCK: usize = 16;
/// Records that arrive at longer intervals never make a burst.
const RECORD_US: u64 = 200_000;
/// A burst begins when this many records more than that have arrived.
const BURST_RECORDS: u64 = 8;
/// It ends at most this long after the last record.
const LINGER_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct Tree {
    /// A leaky bucket, as the time at which it is empty.
    empty_us: u64,
    /// The hash of the member list from which `neighbours` was derived.
    view: Option<u32>,
    neighbours: Vec<Nid>,
    /// It has children, and they have none.
    pub(super) feeds_leaves: bool,
}

impl Tree {
    pub(super) fn count_record(&mut self, now_us: u64) {
        let full_us = now_us + BURST_RECORDS * RECORD_US + LINGER_US;
        self.empty_us = (self.empty_us.max(now_us) + RECORD_US).min(full_us);
    }

    pub(super) fn is_in_use(&self, now_us: u64, table: &Table) -> bool {
        table.live().len() >= SMALL_FLOCK && self.empty_us > now_us + BURST_RECORDS * RECORD_US
    }

    /// This node's parent and children, in a heap of the live members by id.
    pub(super) fn neighbours(&mut self, table: &Table) -> &[Nid] {
        if self.view.replace(table.view()) != Some(table.view()) {
            let live = table.iter().filter(|(_, entry)| entry.member.state.is_live());
            let live = Vec::from_iter(live.map(|(nid, _)| nid));
            let own = live.partition_point(|nid| *nid < table.my_nid());
            let parent = own.checked_sub(1).and_then(|before| live.get(before / CHILDREN));
            let first_child = |of: usize| of * CHILDREN + 1;
            let children = live.iter().skip(first_child(own)).take(CHILDREN);
            self.feeds_leaves = children.len() > 0 && first_child(first_child(own)) >= live.len();
            self.neighbours = parent.into_iter().chain(children).copied().collect();
        }
        &self.neighbours
    }
}
