//! One node's records, with their bucket hashes and quotas.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};

use crate::config::Limits;
use crate::map::packed::Codec;
use crate::map::record::{Record, Rev};
use crate::map::table::Table;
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

#[derive(Debug)]
pub(crate) struct Store {
    records: Table,
    buckets: [u64; MAP_BUCKETS],
    root: u64,
    writers: BTreeMap<Arc<str>, Usage>,
    all: Usage,
    /// The time and key hash of each tombstone that is removed by its age alone.
    tombstones: BTreeSet<(u64, u64)>,
    /// The same for [`Limits::held_tombstones`].
    held: BTreeSet<(u64, u64)>,
    /// Older tombstones are no longer replicated, and are removed a little later. The two steps
    /// keep nodes with skewed clocks from passing them back and forth.
    floor_ms: u64,
    limits: Limits,
    /// Counts the stored versions.
    merged: u64,
}

/// The hash of a key, which orders version lists.
pub(crate) fn key_hash(key: &str) -> u64 {
    hash64(&[b"key", key.as_bytes()])
}

impl Store {
    pub(crate) fn new(limits: Limits, codec: Option<&'static dyn Codec>) -> Store {
        Store {
            records: Table::new(codec),
            buckets: [0; MAP_BUCKETS],
            root: 0,
            writers: BTreeMap::new(),
            all: Usage::default(),
            tombstones: BTreeSet::new(),
            held: BTreeSet::new(),
            floor_ms: 0,
            limits,
            merged: 0,
        }
    }

    pub(crate) fn tombstone_ms(&self) -> u64 {
        self.limits.tombstone_ms
    }

    pub(crate) fn get(&self, key: &str) -> Option<Cow<'_, Record>> {
        self.records.get(key)
    }

    pub(crate) fn by_hash(&self, key: u64) -> Option<Cow<'_, Record>> {
        self.records.by_hash(key)
    }

    /// Cheaper than [`Store::by_hash`], which may have to unpack the record.
    pub(crate) fn version(&self, key: u64) -> Option<Rev> {
        self.records.version(key)
    }

    /// Whether this exact record or a newer one is stored, so that the view need not be decoded.
    pub(crate) fn holds(&self, hash: u64, view: &RecordView<'_>) -> bool {
        self.records.holds(hash, view)
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// The records under a prefix, in key order, from the key `first` on.
    pub(crate) fn range<'a>(
        &'a self,
        prefix: &'a str,
        first: &str,
    ) -> impl Iterator<Item = Cow<'a, Record>> + use<'a> {
        self.records.range(prefix, first)
    }

    /// A copy of all records, which another thread can unpack.
    pub(crate) fn snapshot(&self) -> impl Iterator<Item = Record> + Send + use<> {
        self.records.clone().into_records()
    }

    /// Records and bytes that the quotas count.
    #[cfg(test)]
    pub(crate) fn usage(&self) -> (usize, usize) {
        assert_eq!(self.writers.values().map(|u| u.records).sum::<usize>(), self.all.records);
        assert_eq!(self.writers.values().map(|u| u.bytes).sum::<usize>(), self.all.bytes);
        (self.all.records, self.all.bytes)
    }

    pub(crate) fn merged(&self) -> u64 {
        self.merged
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
        let theirs = theirs.as_chunks::<4>().0.iter().map(|c| u32::from_le_bytes(*c));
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
        let versions = self.records.versions(first).take_while(move |(key, ..)| *key <= last);
        versions.filter_map(|(key, Rev { rev, hash }, tombstone)| {
            let is_replicated = tombstone.is_none_or(|record| self.is_replicated(&record));
            is_replicated.then_some(Item { key, number: rev, hash })
        })
    }

    fn is_replicated(&self, record: &Record) -> bool {
        !record.is_tombstone()
            || record.at_ms >= self.floor_ms
            || self.limits.has_permanent_tombstone(&record.key)
    }

    /// Whether a deletion of this key reaches a member however long that is away.
    pub(crate) fn outlasts_absence(&self, key: &str) -> bool {
        self.limits.has_permanent_tombstone(key) || self.limits.has_held_tombstone(key)
    }

    /// The expired tombstone that deletes a peer's version. [`Store::list`] omits it.
    pub(crate) fn expired_deletion_of(&self, theirs: &Item) -> Option<Item> {
        let Rev { rev, hash } = self.version(theirs.key).filter(|ours| ours.rev > theirs.number)?;
        let ours = self.by_hash(theirs.key)?;
        (!self.is_replicated(&ours)).then_some(Item { key: theirs.key, number: rev, hash })
    }

    /// Whether only one node may write this key.
    pub(crate) fn has_single_writer(&self, key: &str) -> bool {
        self.limits.has_single_writer(key)
    }

    /// Whether a record would be stored, quota permitting. Called before the costly signature
    /// check.
    pub(crate) fn is_newer(&self, hash: u64, record: &Record) -> bool {
        match self.version(hash) {
            Some(old) if old.rev != record.rev => old.rev < record.rev,
            Some(_) => self.by_hash(hash).is_some_and(|old| old.order(record) == Ordering::Less),
            None => self.is_replicated(record),
        }
    }

    /// Key hashes of a writer's records and tombstones.
    pub(crate) fn written_by(&self, writer: &str) -> Vec<u64> {
        if !self.writers.contains_key(writer) {
            return Vec::new();
        }
        self.records.written_by(writer).collect()
    }

    /// Whether this version should be pulled.
    pub(crate) fn lacks(&self, item: &Item) -> bool {
        match self.version(item.key) {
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
        let old = self.by_hash(hash).map(Cow::into_owned);
        match &old {
            Some(old) if old.key != record.key => return MergeOutcome::Refused,
            Some(old) if old.order(&record) != Ordering::Less => return MergeOutcome::Known,
            // An expired tombstone for a key that we do not have.
            None if !self.is_replicated(&record) => return MergeOutcome::Known,
            _ => {}
        }
        if !self.has_room(old.as_ref(), &record) {
            return MergeOutcome::Refused;
        }
        if let Some((writer, _)) = self.writers.get_key_value(&record.writer) {
            record.writer = writer.clone();
        }
        if let Some(old) = &old {
            self.discount(hash, old);
        }
        self.count(hash, &record);
        self.records.put(hash, &record);
        self.merged += 1;
        MergeOutcome::New(old)
    }

    /// Whether the quotas allow the write. Live records and tombstones have separate quotas, so
    /// deletions never block new records. The replaced version does not count.
    fn has_room(&self, old: Option<&Record>, new: &Record) -> bool {
        let usage = self.writers.get(&new.writer).copied().unwrap_or_default();
        let same_writer = old.is_some_and(|old| old.writer == new.writer);
        if new.is_tombstone() {
            let replaces = same_writer && old.is_some_and(Record::is_tombstone);
            return self.outlasts_absence(&new.key)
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

    /// Removes a record without leaving a tombstone.
    pub(crate) fn remove(&mut self, hash: u64) -> Option<Record> {
        let record = self.records.remove(hash)?;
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
            let is_held = self.limits.has_held_tombstone(&record.key);
            let by_age = if is_held { &mut self.held } else { &mut self.tombstones };
            by_age.insert((record.at_ms, hash));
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
            self.held.remove(&(record.at_ms, hash));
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
        let crossed = [&self.tombstones, &self.held].map(|set| set.range((low, 0)..(high, 0)));
        let crossed: Vec<u64> = crossed.into_iter().flatten().map(|(_, hash)| *hash).collect();
        // At the lower floor the crossed tombstones are replicated, so this toggles them in the
        // bucket hashes.
        self.floor_ms = low;
        for hash in crossed {
            if let Some(record) = self.by_hash(hash).map(Cow::into_owned) {
                self.toggle_hash(hash, &record);
            }
        }
        self.floor_ms = floor_ms;
        let gone = self.tombstones.range(..(self.removal_ms(floor_ms), 0));
        self.remove_all(gone.map(|(_, hash)| *hash).collect())
    }

    /// Removes the expired held tombstones that were written before `complete_ms`, the time up to
    /// which every member has all deletions. Returns their keys.
    pub(crate) fn release_held(&mut self, complete_ms: u64) -> Vec<Arc<str>> {
        let gone = self.held.range(..(self.removal_ms(complete_ms.min(self.floor_ms)), 0));
        self.remove_all(gone.map(|(_, hash)| *hash).collect())
    }

    /// A somewhat earlier time, which allows for skewed clocks.
    fn removal_ms(&self, ms: u64) -> u64 {
        ms.saturating_sub(self.limits.tombstone_ms / 8)
    }

    fn remove_all(&mut self, hashes: Vec<u64>) -> Vec<Arc<str>> {
        hashes.into_iter().filter_map(|hash| self.remove(hash)).map(|r| r.key).collect()
    }
}
