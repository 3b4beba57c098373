//! The table's storage: entries without gaps, indexed by the keys of both directions. Both parts
//! grow and shrink in small steps, so that no packet waits for a copy of the whole table.

use std::hash::{BuildHasher as _, RandomState};

use hashbrown::HashTable;

use super::flow::{Direction, Flow, Key};

/// The entries in one allocation.
const CHUNK: usize = 1_024;
/// The keys in one hash table when the table is full, and so the most that are rehashed at once.
const PART_KEYS: usize = 16_384;
const DIRECTIONS: [Direction; 2] = [Direction::Request, Direction::Reply];

/// The end of a list.
pub(super) const NONE: u32 = u32::MAX;

#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) flow: Flow,
    /// The number of its owner's share.
    pub(super) share: u32,
    /// Its neighbours in that share's queue for its state.
    pub(super) older: u32,
    pub(super) newer: u32,
}

const _: () = assert!(size_of::<Entry>() == 56);

#[derive(Debug, Default)]
struct Chunks(Vec<Vec<Entry>>);

impl Chunks {
    fn get(&self, at: u32) -> Option<&Entry> {
        self.0.get(at as usize / CHUNK)?.get(at as usize % CHUNK)
    }

    fn push(&mut self, len: u32, entry: Entry) {
        if self.0.len() <= len as usize / CHUNK {
            self.0.push(Vec::new());
        }
        if let Some(chunk) = self.0.get_mut(len as usize / CHUNK) {
            chunk.push(entry);
        }
    }

    fn key(&self, at: u32, direction: Direction) -> Option<Key> {
        self.get(at)?.flow.key(direction)
    }
}

#[derive(Debug)]
pub(super) struct Entries {
    chunks: Chunks,
    len: u32,
    /// Positions; two tables for each part, one for each direction. A map with the keys in it would
    /// be six times as large.
    index: Vec<HashTable<u32>>,
    parts: usize,
    hasher: RandomState,
}

impl Entries {
    pub(super) fn new(capacity: usize) -> Self {
        let parts = (capacity / PART_KEYS).next_power_of_two();
        let (chunks, hasher) = Default::default();
        Self { chunks, len: 0, index: Vec::new(), parts, hasher }
    }

    pub(super) fn len(&self) -> u32 {
        self.len
    }

    pub(super) fn get(&self, at: u32) -> Option<&Entry> {
        self.chunks.get(at)
    }

    /// The flow's keys must stay as they are.
    pub(super) fn get_mut(&mut self, at: u32) -> Option<&mut Entry> {
        self.chunks.0.get_mut(at as usize / CHUNK)?.get_mut(at as usize % CHUNK)
    }

    /// A key's hash, and the number of its hash table. hashbrown uses the lowest and the highest
    /// bits.
    fn locate(&self, direction: Direction, key: Key) -> (u64, usize) {
        let hash = self.hasher.hash_one(key);
        let part = (hash >> 32) as usize & (self.parts - 1);
        (hash, 2 * part + usize::from(direction == Direction::Reply))
    }

    pub(super) fn find(&self, direction: Direction, key: Key) -> Option<u32> {
        let (hash, table) = self.locate(direction, key);
        self.index
            .get(table)?
            .find(hash, |at| self.chunks.key(*at, direction) == Some(key))
            .copied()
    }

    /// Appends an entry whose keys are not in use.
    pub(super) fn push(&mut self, entry: Entry) -> u32 {
        let at = self.len;
        self.chunks.push(at, entry);
        self.len += 1;
        self.index.resize_with(2 * self.parts, HashTable::new);
        for direction in DIRECTIONS {
            let Some(key) = entry.flow.key(direction) else { continue };
            let (hash, table) = self.locate(direction, key);
            let rehash =
                |at: &u32| self.chunks.key(*at, direction).map_or(0, |it| self.hasher.hash_one(it));
            if let Some(table) = self.index.get_mut(table) {
                table.insert_unique(hash, at, rehash);
            }
        }
        at
    }

    /// Removes an entry. The last one takes its position.
    pub(super) fn swap_remove(&mut self, at: u32) {
        let Some(last) = self.len.checked_sub(1).filter(|last| at <= *last) else { return };
        self.reindex(at, None);
        if at != last {
            self.reindex(last, Some(at));
        }
        let moved = self.chunks.0.get_mut(last as usize / CHUNK).and_then(Vec::pop);
        if let Some((hole, moved)) = self.get_mut(at).zip(moved) {
            *hole = moved;
        }
        self.len = last;
        // An empty chunk is kept, for a table whose size wavers at a boundary.
        self.chunks.0.truncate(last as usize / CHUNK + 2);
    }

    /// Moves an entry to a position that no key points to: a former one, or the one after the last.
    /// The latter is dropped again when its entry moves on.
    pub(super) fn relocate(&mut self, from: u32, to: u32) {
        let Some(entry) = self.get(from).copied() else { return };
        self.reindex(from, Some(to));
        match self.get_mut(to) {
            Some(hole) => *hole = entry,
            None => self.chunks.push(to, entry),
        }
        if from == self.len {
            self.chunks.0.get_mut(from as usize / CHUNK).and_then(Vec::pop);
        }
    }

    /// Points an entry's keys to another position, or to none.
    fn reindex(&mut self, at: u32, to: Option<u32>) {
        for direction in DIRECTIONS {
            let Some(key) = self.chunks.key(at, direction) else { continue };
            let (hash, table) = self.locate(direction, key);
            let Some(table) = self.index.get_mut(table) else { continue };
            let Ok(mut found) = table.find_entry(hash, |other| *other == at) else { continue };
            match to {
                Some(to) => *found.get_mut() = to,
                None => drop(found.remove()),
            }
            if to.is_none() && table.capacity() > 8 * table.len() + 16 {
                let rehash = |at: &u32| {
                    self.chunks.key(*at, direction).map_or(0, |it| self.hasher.hash_one(it))
                };
                table.shrink_to(2 * table.len(), rehash);
            }
        }
    }

    /// Checks that the index contains exactly the entries.
    pub(super) fn check(&self) {
        let mut keys = 0;
        for (at, direction) in (0..self.len).flat_map(|at| DIRECTIONS.map(|it| (at, it))) {
            let Some(key) = self.chunks.key(at, direction) else { continue };
            assert_eq!(self.find(direction, key), Some(at));
            keys += 1;
        }
        assert_eq!(keys, self.index.iter().map(HashTable::len).sum::<usize>());
        assert_eq!(self.len as usize, self.chunks.0.iter().map(Vec::len).sum::<usize>());
    }

    /// The heap that is in use.
    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let entries = self.chunks.0.iter().map(|chunk| chunk.capacity() * size_of::<Entry>());
        let tables = self.index.iter().map(|it| it.allocation_size() + size_of_val(it));
        entries.chain(tables).sum()
    }
}
