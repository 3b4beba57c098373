//! An ordered map with the interface of the standard library's, and a fraction of its machine code
//! for each pair of types (ADR 041).
//!
//! It is a B+ tree of height two: a sorted list of sorted leaves. A lookup is two binary searches.
//! An insertion shifts a part of one leaf, and of the list of leaves if that leaf is full.

mod entry;
mod iter;
#[cfg(test)]
mod tests;
mod traits;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::mem;
use std::ops::{Bound, RangeBounds};

pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use iter::{IntoIter, IntoKeys, IntoValues, Iter, IterMut, Keys, Range, Values, ValuesMut};

/// A leaf with this many entries is split before it takes another.
const LEAF_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// See [`std::collections::BTreeMap`] for the methods.
#[derive(Clone)]
pub struct BTreeMap<K, V> {
    /// No leaf is empty.
    leaves: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The place of an entry, or the end of a leaf.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    leaf: usize,
    index: usize,
}

/// Adds the first leaf, or splits a full one. Returns the new place for the entry.
///
/// This and [`shrink_leaf`] neither take nor drop an entry, so their code depends only on its size,
/// and the linker merges most copies.
#[inline(never)]
fn add_leaf<T>(leaves: &mut Vec<Vec<T>>, at: Position) -> Position {
    // Keys that arrive in order leave full leaves behind.
    let kept = if at.index == LEAF_MAX { LEAF_MAX } else { LEAF_MAX / 2 };
    let (number, new) = match leaves.get_mut(at.leaf) {
        Some(leaf) => (at.leaf + 1, leaf.split_off(kept)),
        // Many maps have one entry.
        None => (0, Vec::with_capacity(1)),
    };
    leaves.insert(number, new);
    if at.index < kept { at } else { Position { leaf: at.leaf + 1, index: at.index - kept } }
}

/// Halves the capacity of a leaf, or removes it if it is empty.
#[inline(never)]
fn shrink_leaf<T>(leaves: &mut Vec<Vec<T>>, number: usize) {
    let leaf = &mut leaves[number];
    leaf.shrink_to(if leaf.is_empty() { 0 } else { leaf.capacity() / 2 });
    if leaf.is_empty() {
        #[expect(clippy::mem_forget, reason = "it owns no memory any more")]
        mem::forget(leaves.remove(number));
    }
}

impl<K, V> BTreeMap<K, V> {
    #[must_use]
    pub const fn new() -> Self {
        Self { leaves: Vec::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.leaves.first()?.first().map(|(key, value)| (key, value))
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.leaves.last()?.last().map(|(key, value)| (key, value))
    }

    pub fn first_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        (!self.is_empty()).then_some(OccupiedEntry { map: self, at: Position::default() })
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        self.first_entry().map(OccupiedEntry::remove_entry)
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        let Position { leaf, index } = self.end();
        Some(self.remove_at(Position { leaf, index: index.checked_sub(1)? }))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.take_from(Position::default(), self.len, &mut |k, v| !keep(k, v), &mut drop);
    }

    /// Removes those of the next `count` entries that `takes` selects.
    fn take_from(
        &mut self,
        mut at: Position,
        count: usize,
        takes: &mut dyn FnMut(&K, &mut V) -> bool,
        sink: &mut dyn FnMut((K, V)),
    ) {
        for _ in 0..count {
            if at.index == self.leaves[at.leaf].len() {
                at = Position { leaf: at.leaf + 1, index: 0 };
            }
            let (key, value) = self.at_mut(at);
            match takes(key, value) {
                true => sink(self.remove_at(at)),
                false => at.index += 1,
            }
        }
    }

    fn end(&self) -> Position {
        let index = self.leaves.last().map_or(0, Vec::len);
        Position { leaf: self.leaves.len().saturating_sub(1), index }
    }

    fn at(&self, at: Position) -> &(K, V) {
        &self.leaves[at.leaf][at.index]
    }

    fn at_mut(&mut self, at: Position) -> &mut (K, V) {
        &mut self.leaves[at.leaf][at.index]
    }

    /// Returns where the entry is afterwards. Not inlined, so that the linker merges the copies for
    /// entries of one size.
    #[inline(never)]
    fn insert_at(&mut self, mut at: Position, entry: (K, V)) -> Position {
        if self.leaves.get(at.leaf).is_none_or(|leaf| leaf.len() == LEAF_MAX) {
            at = add_leaf(&mut self.leaves, at);
        }
        self.leaves[at.leaf].insert(at.index, entry);
        self.len += 1;
        at
    }

    #[inline(never)]
    fn remove_at(&mut self, at: Position) -> (K, V) {
        let leaf = &mut self.leaves[at.leaf];
        let entry = leaf.remove(at.index);
        self.len -= 1;
        if leaf.len() <= leaf.capacity() / 4 {
            shrink_leaf(&mut self.leaves, at.leaf);
        }
        entry
    }

    /// Where the key is, or else where it belongs. Only a new last key belongs at a leaf's end.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let Some(last) = self.leaves.len().checked_sub(1) else { return Err(Position::default()) };
        // The standard searches have the comparison twice each. This loop has it once: it finds the
        // leaf, and then the entry in it.
        let (mut found, mut low, mut high) = (None::<usize>, 0, last);
        loop {
            if low == high {
                if let Some(leaf) = found {
                    return Err(Position { leaf, index: low });
                }
                (found, high, low) = (Some(low), self.leaves[low].len(), 0);
            }
            let middle = (low + high) / 2;
            let leaf = found.unwrap_or(middle);
            let entries = &self.leaves[leaf];
            let index = if found.is_some() { middle } else { entries.len() - 1 };
            match entries[index].0.borrow().cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(Position { leaf, index }),
                Ordering::Greater => high = middle,
            }
        }
    }

    /// The start and the end of a range, which is empty if its bounds are reversed.
    fn bounds<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> (Position, Position)
    where
        K: Borrow<Q>,
    {
        let beside = |key, is_after: bool| match self.find(key) {
            Ok(at) => Position { index: at.index + usize::from(is_after), ..at },
            Err(at) => at,
        };
        let start = match start {
            Bound::Included(key) => beside(key, false),
            Bound::Excluded(key) => beside(key, true),
            Bound::Unbounded => Position::default(),
        };
        let end = match end {
            Bound::Included(key) => beside(key, true),
            Bound::Excluded(key) => beside(key, false),
            Bound::Unbounded => self.end(),
        };
        (start, end.max(start))
    }

    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (start, end) = self.bounds(range.start_bound(), range.end_bound());
        self.between(start, end)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.at(self.find(key).ok()?);
        Some((key, value))
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(&self.at(self.find(key).ok()?).1)
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(&mut self.at_mut(self.find(key).ok()?).1)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_at(self.find(key).ok()?))
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.remove_entry(key).map(|(_, value)| value)
    }

    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        let (Ok(at) | Err(at)) = self.find(key);
        let mut leaves = self.leaves.split_off(at.leaf);
        if at.index > 0 {
            let rest = leaves[0].split_off(at.index);
            self.leaves.push(mem::replace(&mut leaves[0], rest));
            leaves.retain(|leaf| !leaf.is_empty());
        }
        let len = leaves.iter().map(Vec::len).sum();
        self.len -= len;
        Self { leaves, len }
    }
}

impl<K: Ord, V> BTreeMap<K, V> {
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        match self.find(&key) {
            Ok(at) => Entry::Occupied(OccupiedEntry { map: self, at }),
            Err(at) => Entry::Vacant(VacantEntry { map: self, at, key }),
        }
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(at) => return Some(mem::replace(&mut self.at_mut(at).1, value)),
            Err(at) => self.insert_at(at, (key, value)),
        };
        None
    }

    pub fn append(&mut self, other: &mut Self) {
        self.extend(mem::take(other));
    }

    /// Unlike the standard library's, it removes the entries at once.
    pub fn extract_if(
        &mut self,
        range: impl RangeBounds<K>,
        mut takes: impl FnMut(&K, &mut V) -> bool,
    ) -> std::vec::IntoIter<(K, V)> {
        let (start, end) = self.bounds(range.start_bound(), range.end_bound());
        let (count, mut taken) = (self.between(start, end).count(), Vec::new());
        self.take_from(start, count, &mut takes, &mut |entry| taken.push(entry));
        taken.into_iter()
    }
}
