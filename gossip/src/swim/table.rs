//! The member list, with its bucket hashes and random peer selection.

mod entry;
mod partners;

pub(crate) use entry::{Entry, Suspicion};

use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Range;

use rand::Rng;

use crate::member::{Member, Nid, State};
use crate::message::MEMBER_BUCKETS;
use entry::NOT_LIVE;

/// Linear steps from the interpolated position. Hashes need only a few; more suggest crafted ids.
const STEPS_MAX: usize = 32;
/// Adjacent slots of the name index in which a name may be stored.
const NAME_SLOTS: usize = 4;

/// All members, this node included.
///
/// Ids are hashes, so interpolation finds an id's position almost exactly. A lookup reads one or
/// two cache lines of a compact list, and then the entry. This matters in a simulation of a
/// thousand tables of a thousand members, where a tree of members costs a fifth of the run time.
#[derive(Debug)]
pub(crate) struct Table {
    /// Sorted ids, each with its index into `entries`.
    order: Vec<(Nid, u32)>,
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
    /// A lossy index from a name's quick hash to (hash tag, entry index). Collisions overwrite
    /// older slots, so each hit is checked.
    names: Vec<(u32, u32)>,
    /// Index of the last entry found, because lookups usually repeat.
    last: Cell<u32>,
    me: Nid,
    /// Live members except this node, for O(1) random picks.
    live: Vec<Nid>,
    /// How many members are suspected.
    suspects: usize,
    buckets: [u64; MEMBER_BUCKETS],
    all: u64,
}

impl Table {
    pub(crate) fn new(me: Member) -> Table {
        let nid = Nid::of(&me.name);
        let mut table = Table {
            order: Vec::new(),
            entries: Vec::new(),
            free: Vec::new(),
            names: Vec::new(),
            last: Cell::new(0),
            me: nid,
            live: Vec::new(),
            suspects: 0,
            buckets: [0; MEMBER_BUCKETS],
            all: 0,
        };
        table.insert(nid, me, false, 0);
        table
    }

    pub(crate) fn my_nid(&self) -> Nid {
        self.me
    }

    pub(crate) fn me(&self) -> &Member {
        &self.get(self.me).expect("internal error: this node is not in its member list").member
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Live members except this node.
    pub(crate) fn live(&self) -> &[Nid] {
        &self.live
    }

    pub(crate) fn suspects(&self) -> usize {
        self.suspects
    }

    fn suspect_count(&self, nid: Nid) -> usize {
        self.get(nid).map_or(0, |entry| usize::from(entry.member.state == State::Suspect))
    }

    pub(crate) fn get(&self, nid: Nid) -> Option<&Entry> {
        self.entry(self.index(nid)?)
    }

    /// The member's index into `entries`.
    fn index(&self, nid: Nid) -> Option<u32> {
        let last = self.last.get();
        if self.entry(last).is_some_and(|e| e.nid == nid) {
            return Some(last);
        }
        let index = self.order.get(self.find(nid).ok()?)?.1;
        self.last.set(index);
        Some(index)
    }

    /// Index of the last entry found.
    pub(crate) fn last(&self) -> u32 {
        self.last.get()
    }

    /// As [`Table::get`], trying a previously seen index first.
    pub(crate) fn get_at(&self, index: u32, nid: Nid) -> Option<&Entry> {
        self.last.set(index);
        self.get(nid)
    }

    /// A cached [`Nid::of`], which would otherwise dominate the cost of a duplicate update.
    pub(crate) fn nid_of(&self, name: &str) -> Nid {
        self.named(name).map_or_else(|| Nid::of(name), |entry| entry.nid)
    }

    /// Looks a name up in the lossy index.
    fn named(&self, name: &str) -> Option<&Entry> {
        let hash = quick_hash(name);
        let (index, entry) = self.name_slots(hash).find_map(|at| {
            let (tag, index) = *self.names.get(at)?;
            let entry = self.entry(index).filter(|_| tag == tag_of(hash))?;
            entry.is_named(name).then_some((index, entry))
        })?;
        self.last.set(index);
        Some(entry)
    }

    /// The index slots for a name with this hash.
    fn name_slots(&self, hash: u64) -> impl Iterator<Item = usize> + use<> {
        let mask = self.names.len().wrapping_sub(1);
        (0..NAME_SLOTS).map(move |step| (hash as usize).wrapping_add(step) & mask)
    }

    fn note_name(&mut self, index: u32) {
        if self.entries.len() * 2 > self.names.len() {
            // Grow to a power of two of at least twice the number of names.
            let len = (self.entries.len() * 2).next_power_of_two();
            self.names = vec![(0, u32::MAX); len];
            (0..self.entries.len() as u32).for_each(|index| self.set_name(index));
        }
        self.set_name(index);
    }

    fn set_name(&mut self, index: u32) {
        let Some(hash) = self.entry(index).map(|e| quick_hash(e.name())) else { return };
        let stale = |at: &usize| {
            let other = self.names.get(*at).map_or(u32::MAX, |(_, other)| *other);
            other == index || self.entry(other).is_none()
        };
        let free = self.name_slots(hash).find(stale).or(self.name_slots(hash).next());
        if let Some(slot) = free.and_then(|at| self.names.get_mut(at)) {
            *slot = (tag_of(hash), index);
        }
    }

    fn entry(&self, index: u32) -> Option<&Entry> {
        self.entries.get(index as usize)?.as_ref()
    }

    fn get_mut(&mut self, nid: Nid) -> Option<&mut Entry> {
        let index = self.index(nid)?;
        self.entries.get_mut(index as usize)?.as_mut()
    }

    /// The position of an id in `order`, or its insertion point: interpolation, then linear steps.
    fn find(&self, nid: Nid) -> Result<usize, usize> {
        let count = self.order.len();
        let guess = (u128::from(nid.0) * count as u128) >> 64;
        let mut at = (guess as usize).min(count);
        for _ in 0..STEPS_MAX {
            let before = at.checked_sub(1).and_then(|before| self.order.get(before));
            if before.is_some_and(|(other, _)| *other >= nid) {
                at -= 1;
                continue;
            }
            match self.order.get(at) {
                Some((other, _)) if *other < nid => at += 1,
                Some((other, _)) if *other == nid => return Ok(at),
                _ => return Err(at),
            }
        }
        // The ids are not uniformly distributed.
        self.order.binary_search_by_key(&nid, |(nid, _)| *nid)
    }

    /// The entries in a range of `order`.
    fn between(&self, positions: Range<usize>) -> impl Iterator<Item = (Nid, &Entry)> {
        let order = self.order.get(positions).unwrap_or_default();
        order.iter().filter_map(|(nid, index)| {
            self.last.set(*index);
            Some((*nid, self.entry(*index)?))
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Nid, &Entry)> {
        self.between(0..self.order.len())
    }

    /// All members except this node.
    pub(crate) fn others(&self) -> impl Iterator<Item = (Nid, &Entry)> {
        self.iter().filter(|(nid, _)| *nid != self.me)
    }

    pub(crate) fn insert(&mut self, nid: Nid, member: Member, unconfirmed: bool, now_us: u64) {
        self.suspects += usize::from(member.state == State::Suspect);
        self.suspects -= self.suspect_count(nid);
        let entry = Entry::new(nid, member, unconfirmed, now_us);
        match self.find(nid) {
            // Callers check for duplicates; if there is one anyway, it is replaced.
            Ok(_) => {
                self.toggle(nid);
                if let Some(known) = self.get_mut(nid) {
                    let (live_at, queue_stamp) = (known.live_at, known.queue_stamp);
                    *known = entry;
                    (known.live_at, known.queue_stamp) = (live_at, queue_stamp);
                }
            }
            Err(at) => {
                let index = self.free.pop().unwrap_or(self.entries.len() as u32);
                match self.entries.get_mut(index as usize) {
                    Some(slot) => *slot = Some(entry),
                    None => self.entries.push(Some(entry)),
                }
                self.order.insert(at, (nid, index));
                self.note_name(index);
            }
        }
        self.toggle(nid);
        self.relist(nid);
    }

    /// Changes an entry and updates the bucket hashes and the live list.
    pub(crate) fn update<R>(
        &mut self,
        nid: Nid,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> Option<R> {
        let entry = self.get_mut(nid)?;
        let (before, was_suspect) = (entry.contribution(nid), entry.member.state == State::Suspect);
        let result = change(entry);
        let (after, is_live) = (entry.contribution(nid), entry.member.state.is_live());
        let (listed, is_suspect) =
            (entry.live_at != NOT_LIVE, entry.member.state == State::Suspect);
        self.suspects = self.suspects + usize::from(is_suspect) - usize::from(was_suspect);
        if before != after {
            self.flip(nid, before ^ after);
        }
        if listed != (is_live && nid != self.me) {
            self.relist(nid);
        }
        Some(result)
    }

    /// Mutable access for fields that the bucket hashes do not cover.
    pub(crate) fn touch(&mut self, nid: Nid) -> Option<&mut Entry> {
        self.get_mut(nid)
    }

    pub(crate) fn remove(&mut self, nid: Nid) -> Option<Entry> {
        assert!(nid != self.me, "internal error: a node cannot remove itself from its member list");
        self.suspects -= self.suspect_count(nid);
        self.unlist(nid);
        self.toggle(nid);
        let at = self.find(nid).ok()?;
        let (_, index) = self.order.remove(at);
        self.free.push(index);
        self.entries.get_mut(index as usize)?.take()
    }

    /// The hash of the whole member list.
    pub(crate) fn view(&self) -> u32 {
        (self.all ^ self.all >> 32) as u32
    }

    pub(crate) fn digest(&self) -> [u32; MEMBER_BUCKETS] {
        self.buckets.map(|b| (b ^ b >> 32) as u32)
    }

    /// Bits of the buckets in which a peer's digest differs.
    pub(crate) fn differing(&self, theirs: &[u32; MEMBER_BUCKETS]) -> u64 {
        let pairs = self.digest().into_iter().zip(theirs).enumerate();
        pairs.fold(0, |bits, (i, (a, b))| if a == *b { bits } else { bits | 1 << i })
    }

    pub(crate) fn in_bucket(&self, bucket: usize) -> impl Iterator<Item = (Nid, &Entry)> {
        const SHIFT: u32 = 64 - MEMBER_BUCKETS.trailing_zeros();
        let first = (bucket as u64) << SHIFT;
        let last = first | ((1 << SHIFT) - 1);
        let from = self.find(Nid(first)).unwrap_or_else(|at| at);
        let to = self.find(Nid(last)).map_or_else(|at| at, |at| at + 1);
        self.between(from..to)
    }

    /// The next live member after this node in id order. Members that already failed our probe are
    /// skipped, so several adjacent failures are detected as fast as one.
    pub(crate) fn successor(&self) -> Option<Nid> {
        let live = |(nid, e): (Nid, &Entry)| {
            let missed = e.suspicion.as_ref().is_some_and(|s| s.verified);
            (e.live_at != NOT_LIVE && !missed).then_some(nid)
        };
        let me = self.find(self.me).unwrap_or_else(|at| at);
        self.between(me + 1..self.order.len()).chain(self.between(0..me)).find_map(live)
    }

    /// Up to `want` different live members, none of them in `not`.
    pub(crate) fn pick(&self, want: usize, not: &[Nid], rng: &mut dyn Rng) -> Vec<Nid> {
        let mut picked = Vec::with_capacity(want);
        let count = self.live.len();
        if count <= want + not.len() + 2 {
            picked.extend(self.live.iter().filter(|n| !not.contains(n)));
            shuffle(&mut picked, rng);
            picked.truncate(want);
            return picked;
        }
        // Few collisions: there are more live members than picks and exclusions together.
        for _ in 0..want * 8 {
            if picked.len() == want {
                break;
            }
            if let Some(nid) = self.live.get(below(rng, count))
                && !not.contains(nid)
                && !picked.contains(nid)
            {
                picked.push(*nid);
            }
        }
        picked
    }

    pub(crate) fn has_live_addr(&self, addr: SocketAddr) -> bool {
        self.iter().any(|(_, e)| e.member.state.is_live() && e.member.addr == addr)
    }

    fn toggle(&mut self, nid: Nid) {
        if let Some(contribution) = self.get(nid).map(|entry| entry.contribution(nid)) {
            self.flip(nid, contribution);
        }
    }

    fn flip(&mut self, nid: Nid, bits: u64) {
        let bucket = (nid.0 >> (64 - MEMBER_BUCKETS.trailing_zeros())) as usize;
        if let Some(hash) = self.buckets.get_mut(bucket) {
            *hash ^= bits;
            self.all ^= bits;
        }
    }

    fn relist(&mut self, nid: Nid) {
        let (me, end) = (self.me, self.live.len() as u32);
        let Some(entry) = self.get_mut(nid) else { return };
        let live = entry.member.state.is_live() && nid != me;
        if live && entry.live_at == NOT_LIVE {
            entry.live_at = end;
            self.live.push(nid);
        } else if !live {
            self.unlist(nid);
        }
    }

    fn unlist(&mut self, nid: Nid) {
        let Some(entry) = self.get_mut(nid) else { return };
        let at = std::mem::replace(&mut entry.live_at, NOT_LIVE);
        if at == NOT_LIVE {
            return;
        }
        self.live.swap_remove(at as usize);
        if let Some(moved) = self.live.get(at as usize).copied()
            && let Some(entry) = self.get_mut(moved)
        {
            entry.live_at = at;
        }
    }
}

/// FNV-1a. Hits are checked, so crafted collisions only fall back to [`Nid::of`].
fn quick_hash(name: &str) -> u64 {
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    hash ^ hash >> 32
}

fn tag_of(hash: u64) -> u32 {
    (hash >> 32) as u32
}

/// Uniform below `bound` (which is at least 1), by multiply and shift.
pub(crate) fn below(rng: &mut dyn Rng, bound: usize) -> usize {
    ((u128::from(rng.next_u64()) * bound as u128) >> 64) as usize
}

pub(crate) fn shuffle<T>(items: &mut [T], rng: &mut dyn Rng) {
    for last in (1..items.len()).rev() {
        items.swap(last, below(rng, last + 1));
    }
}

#[cfg(test)]
mod tests {
    use compact::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::member::State;

    pub(super) fn member(name: &str) -> Member {
        let addr = SocketAddr::from(([10, 0, 0, 1], 7400));
        let state = State::Alive;
        Member { name: name.into(), addr, generation: 1, incarnation: 0, state, rtt_us: 0 }
    }

    proptest! {
        #[test]
        fn a_name_has_one_id(names in proptest::collection::vec("[a-d]{1,3}", 1..80), gone in proptest::collection::vec(0usize..80, 0..40)) {
            let mut table = Table::new(member("me"));
            for name in &names {
                let nid = Nid::of(name);
                if table.get(nid).is_none() {
                    table.insert(nid, member(name), false, 0);
                }
                prop_assert_eq!(table.nid_of(name), nid);
            }
            for at in gone {
                table.remove(Nid::of(&names[at % names.len()]));
            }
            for name in names.iter().map(String::as_str).chain(["me", "nobody", ""]) {
                prop_assert_eq!(table.nid_of(name), Nid::of(name));
            }
        }

        /// Covers crafted ids as well as hashes.
        #[test]
        fn a_table_is_an_ordered_set(ids in proptest::collection::vec(prop_oneof![any::<u64>(), 0u64..40, u64::MAX - 40..u64::MAX], 1..200), gone in proptest::collection::vec(0usize..200, 0..50)) {
            let mut table = Table::new(member("me"));
            let mut model = BTreeSet::from([table.my_nid()]);
            for id in &ids {
                if model.insert(Nid(*id)) {
                    table.insert(Nid(*id), member("other"), false, 0);
                }
            }
            for at in gone {
                let nid = Nid(ids[at % ids.len()]);
                prop_assert_eq!(table.remove(nid).is_some(), model.remove(&nid));
            }
            prop_assert_eq!(table.len(), model.len());
            prop_assert_eq!(table.iter().map(|(nid, _)| nid).collect::<Vec<_>>(), model.iter().copied().collect::<Vec<_>>());
            for id in &ids {
                prop_assert_eq!(table.get(Nid(*id)).is_some(), model.contains(&Nid(*id)));
            }
            prop_assert_eq!(table.live().len(), model.len() - 1);
            let in_buckets: usize = (0..MEMBER_BUCKETS).map(|bucket| table.in_bucket(bucket).count()).sum();
            prop_assert_eq!(in_buckets, model.len());
            let me = table.my_nid();
            let next = model.range(Nid(me.0.saturating_add(1))..).chain(&model).find(|nid| **nid != me).copied();
            prop_assert_eq!(table.successor(), next);
        }
    }
}
