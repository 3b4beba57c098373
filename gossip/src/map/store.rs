//! One node's records, with their bucket hashes and quotas.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::config::Limits;
use crate::map::record::Record;
use crate::message::{Item, MAP_BUCKETS, RecordView};
use crate::wire::{hash64, mix};

const BUCKET_SHIFT: u32 = 64 - MAP_BUCKETS.trailing_zeros();

/// The outcome of [`Store::merge`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MergeOutcome {
    /// This version or a newer one is already stored.
    Known,
    /// The record was stored, replacing this version.
    New(Option<Record>),
    /// The writer or the map is over quota.
    Refused,
}

/// Quota usage of one writer or of the whole map.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    records: usize,
    bytes: usize,
    tombstones: usize,
}

impl Usage {
    fn is_none(&self) -> bool {
        self.records == 0 && self.tombstones == 0
    }

    fn add(&mut self, record: &Record) {
        if record.is_tombstone() {
            self.tombstones += 1;
        } else {
            self.records += 1;
            self.bytes += record.size_bytes();
        }
    }

    fn take(&mut self, record: &Record) {
        if record.is_tombstone() {
            self.tombstones -= 1;
        } else {
            self.records -= 1;
            self.bytes -= record.size_bytes();
        }
    }
}

/// Records, indexed by key hash and by key.
#[derive(Debug)]
pub(crate) struct Store {
    records: BTreeMap<u64, Record>,
    keys: BTreeMap<Arc<str>, u64>,
    buckets: [u64; MAP_BUCKETS],
    root: u64,
    writers: BTreeMap<Arc<str>, Usage>,
    all: Usage,
    tombstones: BTreeSet<(u64, u64)>,
    /// Older tombstones are no longer replicated, and are removed a little later. The two steps
    /// keep nodes with skewed clocks from passing them back and forth.
    floor_ms: u64,
    limits: Limits,
    /// The change log: key hash by cursor, with `cursors` as its inverse. Each key appears once.
    changes: BTreeMap<u64, u64>,
    cursors: BTreeMap<u64, u64>,
    cursor: u64,
}

/// The hash of a key, which orders version lists.
pub(crate) fn key_hash(key: &str) -> u64 {
    hash64(&[b"key", key.as_bytes()])
}

impl Store {
    pub(crate) fn new(limits: Limits) -> Store {
        Store {
            records: BTreeMap::new(),
            keys: BTreeMap::new(),
            buckets: [0; MAP_BUCKETS],
            root: 0,
            writers: BTreeMap::new(),
            all: Usage::default(),
            tombstones: BTreeSet::new(),
            floor_ms: 0,
            limits,
            changes: BTreeMap::new(),
            cursors: BTreeMap::new(),
            cursor: 0,
        }
    }

    pub(crate) fn tombstone_ms(&self) -> u64 {
        self.limits.tombstone_ms
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Record> {
        self.by_hash(*self.keys.get(key)?)
    }

    pub(crate) fn by_hash(&self, key: u64) -> Option<&Record> {
        self.records.get(&key)
    }

    /// Whether this exact record or a newer one is stored, so that the view need not be decoded.
    pub(crate) fn holds(&self, hash: u64, view: &RecordView<'_>) -> bool {
        self.by_hash(hash).is_some_and(|ours| {
            let same = || {
                (ours.rev, ours.at_ms, ours.prev) == (view.rev, view.at_ms, view.prev)
                    && *ours.key == *view.key
                    && *ours.writer == *view.writer
                    && ours.body.as_deref() == view.body
            };
            ours.rev > view.rev || same()
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn range<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Record> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        self.keys
            .range::<str, _>(from)
            .take_while(move |(key, _)| key.starts_with(prefix))
            .filter_map(|(_, hash)| self.records.get(hash))
    }

    /// Records and bytes that the quotas count.
    #[cfg(test)]
    pub(crate) fn usage(&self) -> (usize, usize) {
        assert_eq!(self.writers.values().map(|u| u.records).sum::<usize>(), self.all.records);
        assert_eq!(self.writers.values().map(|u| u.bytes).sum::<usize>(), self.all.bytes);
        (self.all.records, self.all.bytes)
    }

    pub(crate) fn cursor(&self) -> u64 {
        self.cursor
    }

    pub(crate) fn changes<'a>(
        &'a self,
        prefix: &'a str,
        after: u64,
    ) -> impl Iterator<Item = (u64, &'a Record)> {
        let later = self.changes.range((Bound::Excluded(after), Bound::Unbounded));
        later
            .filter_map(|(at, hash)| Some((*at, self.by_hash(*hash)?)))
            .filter(move |(_, record)| record.key.starts_with(prefix))
    }

    pub(crate) fn root(&self) -> u64 {
        self.root
    }

    pub(crate) fn digest(&self) -> [u32; MAP_BUCKETS] {
        self.buckets.map(|b| (b ^ b >> 32) as u32)
    }

    /// Key-hash ranges in which a peer's digest differs. Adjacent buckets are merged.
    pub(crate) fn differing(&self, theirs: &[u8; 4 * MAP_BUCKETS]) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        let ours = self.digest();
        let theirs =
            theirs.chunks_exact(4).map(|c| c.iter().rev().fold(0, |n, b| n << 8 | u32::from(*b)));
        for (bucket, (a, b)) in ours.into_iter().zip(theirs).enumerate() {
            if a == b {
                continue;
            }
            let first = (bucket as u64) << BUCKET_SHIFT;
            let last = first | ((1 << BUCKET_SHIFT) - 1);
            match ranges.last_mut() {
                Some(range) if range.1.checked_add(1) == Some(first) => range.1 = last,
                _ => ranges.push((first, last)),
            }
        }
        ranges
    }

    /// Versions between two key hashes, in order.
    pub(crate) fn list(&self, first: u64, last: u64) -> impl Iterator<Item = Item> {
        let last = last.max(first);
        self.records.range(first..=last).filter_map(|(hash, record)| {
            let part = self.is_replicated(record);
            part.then_some(Item { key: *hash, number: record.rev, hash: record.hash })
        })
    }

    fn is_replicated(&self, record: &Record) -> bool {
        !record.is_tombstone()
            || record.at_ms >= self.floor_ms
            || self.limits.has_permanent_tombstone(&record.key)
    }

    /// Whether tombstones of this key never expire.
    pub(crate) fn has_permanent_tombstone(&self, key: &str) -> bool {
        self.limits.has_permanent_tombstone(key)
    }

    /// Whether a record would be stored, quota permitting. Called before the costly signature
    /// check.
    pub(crate) fn is_newer(&self, hash: u64, record: &Record) -> bool {
        match self.by_hash(hash) {
            Some(old) => old.key == record.key && old.order(record) == Ordering::Less,
            None => self.is_replicated(record),
        }
    }

    /// Key hashes of a writer's records and tombstones.
    pub(crate) fn written_by(&self, writer: &str) -> Vec<u64> {
        if !self.writers.contains_key(writer) {
            return Vec::new();
        }
        let theirs = self.records.iter().filter(|(_, record)| &*record.writer == writer);
        theirs.map(|(hash, _)| *hash).collect()
    }

    /// Whether this version should be pulled.
    pub(crate) fn lacks(&self, item: &Item) -> bool {
        match self.by_hash(item.key) {
            None => true,
            Some(ours) => {
                item.number > ours.rev || (item.number == ours.rev && item.hash != ours.hash)
            }
        }
    }

    /// Keeps the newer of the stored and the given version.
    pub(crate) fn merge(&mut self, record: Record) -> MergeOutcome {
        self.merge_at(key_hash(&record.key), record)
    }

    /// As [`Store::merge`], with a precomputed key hash.
    pub(crate) fn merge_at(&mut self, hash: u64, mut record: Record) -> MergeOutcome {
        let old = self.by_hash(hash);
        match old {
            Some(old) if old.key != record.key => return MergeOutcome::Refused,
            Some(old) if old.order(&record) != Ordering::Less => return MergeOutcome::Known,
            // An expired tombstone for a key that we do not have.
            None if !self.is_replicated(&record) => return MergeOutcome::Known,
            _ => {}
        }
        if !self.has_room(old, &record) {
            return MergeOutcome::Refused;
        }
        if let Some((writer, _)) = self.writers.get_key_value(&record.writer) {
            record.writer = writer.clone();
        }
        let Some(held) = self.records.get_mut(&hash) else {
            self.insert(hash, record);
            return MergeOutcome::New(None);
        };
        // Share the allocation that the key index holds.
        record.key = held.key.clone();
        let old = std::mem::replace(held, record.clone());
        self.discount(hash, &old);
        self.count(hash, &record);
        self.cursor += 1;
        self.changes.insert(self.cursor, hash);
        if let Some(before) = self.cursors.insert(hash, self.cursor) {
            self.changes.remove(&before);
        }
        MergeOutcome::New(Some(old))
    }

    /// Whether the quotas allow the write. Live records and tombstones have separate quotas, so
    /// deletions never block new records. The replaced version does not count.
    fn has_room(&self, old: Option<&Record>, new: &Record) -> bool {
        let usage = self.writers.get(&new.writer).copied().unwrap_or_default();
        let same_writer = old.is_some_and(|old| old.writer == new.writer);
        if new.is_tombstone() {
            let replaces = same_writer && old.is_some_and(Record::is_tombstone);
            return self.limits.has_permanent_tombstone(&new.key)
                || replaces
                || usage.tombstones < self.limits.writer_tombstones;
        }
        let old = old.filter(|old| !old.is_tombstone());
        let fits = |usage: Usage, same: bool, records: usize, bytes: usize| {
            let (gone, gone_bytes) = match old {
                Some(old) if same => (1, old.size_bytes()),
                _ => (0, 0),
            };
            usage.records + 1 - gone <= records
                && usage.bytes + new.size_bytes() - gone_bytes <= bytes
        };
        fits(usage, same_writer, self.limits.writer_records, self.limits.writer_bytes)
            && fits(self.all, true, self.limits.records, self.limits.bytes)
    }

    fn insert(&mut self, hash: u64, record: Record) {
        self.count(hash, &record);
        self.cursor += 1;
        self.changes.insert(self.cursor, hash);
        self.cursors.insert(hash, self.cursor);
        self.keys.insert(record.key.clone(), hash);
        self.records.insert(hash, record);
    }

    /// Removes a record without leaving a tombstone.
    pub(crate) fn remove(&mut self, hash: u64) -> Option<Record> {
        let record = self.records.remove(&hash)?;
        self.keys.remove(&record.key);
        if let Some(at) = self.cursors.remove(&hash) {
            self.changes.remove(&at);
        }
        self.discount(hash, &record);
        Some(record)
    }

    /// Adds a record to the bucket hashes and quotas.
    fn count(&mut self, hash: u64, record: &Record) {
        self.toggle_hash(hash, record);
        self.all.add(record);
        match self.writers.get_mut(&record.writer) {
            Some(usage) => usage.add(record),
            None => self.writers.entry(record.writer.clone()).or_default().add(record),
        }
        if record.is_tombstone() && !self.limits.has_permanent_tombstone(&record.key) {
            self.tombstones.insert((record.at_ms, hash));
        }
    }

    /// Subtracts a record from the bucket hashes and quotas.
    fn discount(&mut self, hash: u64, record: &Record) {
        self.toggle_hash(hash, record);
        self.all.take(record);
        if let Some(usage) = self.writers.get_mut(&record.writer) {
            usage.take(record);
            if usage.is_none() {
                self.writers.remove(&record.writer);
            }
        }
        if record.is_tombstone() {
            self.tombstones.remove(&(record.at_ms, hash));
        }
    }

    fn toggle_hash(&mut self, hash: u64, record: &Record) {
        if self.is_replicated(record)
            && let Some(bucket) = self.buckets.get_mut((hash >> BUCKET_SHIFT) as usize)
        {
            let part = mix(hash, record.hash);
            *bucket ^= part;
            self.root ^= part;
        }
    }

    /// Moves the tombstone floor to `wall_ms` and returns the keys of removed tombstones. The floor
    /// can move backwards: a clock that was briefly years ahead must not make this node ignore all
    /// later deletions.
    pub(crate) fn expire(&mut self, wall_ms: u64) -> Vec<Arc<str>> {
        let floor_ms = wall_ms.saturating_sub(self.limits.tombstone_ms);
        let (low, high) = (floor_ms.min(self.floor_ms), floor_ms.max(self.floor_ms));
        let crossed: Vec<u64> =
            self.tombstones.range((low, 0)..(high, 0)).map(|(_, hash)| *hash).collect();
        // At the lower floor the crossed tombstones are replicated, so this toggles them in the
        // bucket hashes.
        self.floor_ms = low;
        for hash in crossed {
            if let Some(record) = self.by_hash(hash).cloned() {
                self.toggle_hash(hash, &record);
            }
        }
        self.floor_ms = floor_ms;
        let gone_ms = floor_ms.saturating_sub(self.limits.tombstone_ms / 8);
        let gone: Vec<(u64, u64)> = self.tombstones.range(..(gone_ms, 0)).copied().collect();
        gone.into_iter().filter_map(|(_, hash)| self.remove(hash)).map(|r| r.key).collect()
    }
}
