//! Records in an arena, with indexes by key hash and by key. The indexes are sorted arrays of
//! handles, ten bytes a record; moving them for a new key costs less than its signature check.

use std::borrow::Cow;
use std::cmp::Ordering;

use compact::{Arena, Handle, Item};

use super::packed::{self, Codec, Packer};
use super::record::{Record, Rev};
use crate::message::RecordView;

/// Clones share most of their memory until one changes.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    /// A whole record comes with its key hash.
    entries: Arena<(u64, Record)>,
    by_hash: Vec<Handle>,
    /// The first bits of each key hash in `by_hash`. A search then reads about one entry, instead
    /// of missing the cache at every step.
    prefixes: Vec<u16>,
    by_key: Vec<Handle>,
    packer: Packer,
}

impl Table {
    pub(super) fn new(codec: Option<&'static dyn Codec>) -> Self {
        let packer = Packer::new(codec);
        Self {
            entries: Arena::default(),
            by_hash: Vec::new(),
            prefixes: Vec::new(),
            by_key: Vec::new(),
            packer,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_hash.len()
    }

    pub(super) fn get(&self, key: &str) -> Option<Cow<'_, Record>> {
        Some(self.record(self.by_key[self.search_key((key.as_bytes(), &[])).ok()?]))
    }

    pub(super) fn by_hash(&self, key_hash: u64) -> Option<Cow<'_, Record>> {
        self.find(key_hash).map(|at| self.record(at))
    }

    pub(super) fn version(&self, key_hash: u64) -> Option<Rev> {
        self.find(key_hash).map(|at| self.version_at(at))
    }

    /// Whether this record or one with a higher revision is stored.
    pub(super) fn holds(&self, key_hash: u64, view: &RecordView<'_>) -> bool {
        self.find(key_hash).is_some_and(|at| {
            match (self.version_at(at).rev, self.entries.get(at)) {
                (rev, _) if rev != view.rev => rev > view.rev,
                (_, Item::Packed(ours)) => self.packer.is_same(ours, view),
                (_, Item::Whole((_, ours))) => {
                    (ours.at_ms, ours.prev, ours.body.as_deref())
                        == (view.at_ms, view.prev, view.body)
                        && (&*ours.key, &*ours.writer) == (view.key, view.writer)
                }
            }
        })
    }

    /// The records under a prefix, in key order, from the key `first` on.
    pub(super) fn range<'a>(
        &'a self,
        prefix: &'a str,
        first: &str,
    ) -> impl Iterator<Item = Cow<'a, Record>> + use<'a> {
        let (Ok(start) | Err(start)) = self.search_key((prefix.max(first).as_bytes(), &[]));
        let has_prefix = move |at: &&Handle| {
            let (directory, name) = self.key(**at);
            directory.iter().chain(name).take(prefix.len()).eq(prefix.as_bytes())
        };
        self.by_key[start..].iter().take_while(has_prefix).map(|at| self.record(*at))
    }

    /// Key hashes from `first` on, in order, with their versions. Tombstones come as records too.
    pub(super) fn versions(
        &self,
        first: u64,
    ) -> impl Iterator<Item = (u64, Rev, Option<Cow<'_, Record>>)> {
        let (Ok(start) | Err(start)) = self.search_hash(first);
        self.by_hash[start..].iter().map(|&at| {
            let is_tombstone = match self.entries.get(at) {
                Item::Whole((_, record)) => record.is_tombstone(),
                Item::Packed(packed) => packed::is_tombstone(packed),
            };
            (self.key_hash(at), self.version_at(at), is_tombstone.then(|| self.record(at)))
        })
    }

    /// The key hashes of a writer's records, in order.
    pub(super) fn written_by<'a>(&'a self, writer: &'a str) -> impl Iterator<Item = u64> {
        let is_theirs = move |at: &&Handle| match self.entries.get(**at) {
            Item::Whole((_, record)) => *record.writer == *writer,
            Item::Packed(packed) => self.packer.writer(packed) == writer.as_bytes(),
        };
        self.by_hash.iter().filter(is_theirs).map(|at| self.key_hash(*at))
    }

    /// Adds a record, or replaces the one with its key hash, which must have the same key.
    pub(super) fn put(&mut self, key_hash: u64, record: &Record) {
        let packed = self.packer.pack(key_hash, record);
        let whole = || Item::Whole((key_hash, record.clone()));
        let entry = packed.as_deref().map_or_else(whole, Item::Packed);
        let (Ok(by_key) | Err(by_key)) = self.search_key((record.key.as_bytes(), &[]));
        match self.search_hash(key_hash) {
            Ok(by_hash) => {
                let old = self.by_hash[by_hash];
                self.release(old);
                if let Some(new) = self.entries.replace(old, entry) {
                    (self.by_hash[by_hash], self.by_key[by_key]) = (new, new);
                    self.free(old);
                }
            }
            Err(by_hash) => {
                let at = self.entries.insert(entry);
                self.by_hash.insert(by_hash, at);
                self.prefixes.insert(by_hash, prefix(key_hash));
                self.by_key.insert(by_key, at);
            }
        }
    }

    pub(super) fn remove(&mut self, key_hash: u64) -> Option<Record> {
        let at = self.find(key_hash)?;
        let record = self.record(at).into_owned();
        let (by_hash, by_key) = self.places(at)?;
        self.by_hash.remove(by_hash);
        self.prefixes.remove(by_hash);
        self.by_key.remove(by_key);
        self.release(at);
        self.free(at);
        Some(record)
    }

    /// All records in key order, unpacked one at a time.
    pub(crate) fn into_records(mut self) -> impl Iterator<Item = Record> + Send {
        let order = std::mem::take(&mut self.by_key);
        order.into_iter().map(move |at| self.record(at).into_owned())
    }

    fn release(&mut self, at: Handle) {
        if let Item::Packed(packed) = self.entries.get(at) {
            self.packer.release(packed);
        }
    }

    /// Removes an entry that is in no index.
    fn free(&mut self, at: Handle) {
        if let Some((by_hash, by_key)) = self.entries.successor(at).and_then(|at| self.places(at)) {
            (self.by_hash[by_hash], self.by_key[by_key]) = (at, at);
        }
        self.entries.swap_remove(at);
    }

    fn find(&self, key_hash: u64) -> Option<Handle> {
        Some(self.by_hash[self.search_hash(key_hash).ok()?])
    }

    fn record(&self, at: Handle) -> Cow<'_, Record> {
        match self.entries.get(at) {
            Item::Whole((_, record)) => Cow::Borrowed(record),
            Item::Packed(packed) => Cow::Owned(self.packer.unpack(packed)),
        }
    }

    fn key(&self, at: Handle) -> SplitKey<'_> {
        match self.entries.get(at) {
            Item::Whole((_, record)) => (record.key.as_bytes(), &[]),
            Item::Packed(packed) => self.packer.key(packed),
        }
    }

    fn key_hash(&self, at: Handle) -> u64 {
        match self.entries.get(at) {
            Item::Whole((key_hash, _)) => *key_hash,
            Item::Packed(packed) => packed::key_hash(packed),
        }
    }

    fn version_at(&self, at: Handle) -> Rev {
        match self.entries.get(at) {
            Item::Whole((_, record)) => record.version(),
            Item::Packed(packed) => packed::version(packed),
        }
    }

    /// An entry's places in `by_hash` and `by_key`.
    fn places(&self, at: Handle) -> Option<(usize, usize)> {
        self.search_hash(self.key_hash(at)).ok().zip(self.search_key(self.key(at)).ok())
    }

    fn search_hash(&self, key_hash: u64) -> Result<usize, usize> {
        let start = self.prefixes.partition_point(|it| *it < prefix(key_hash));
        let end = self.prefixes.partition_point(|it| *it <= prefix(key_hash));
        let found =
            self.by_hash[start..end].binary_search_by_key(&key_hash, |at| self.key_hash(*at));
        found.map(|at| start + at).map_err(|at| start + at)
    }

    fn search_key(&self, key: SplitKey<'_>) -> Result<usize, usize> {
        self.by_key.binary_search_by(|at| compare(self.key(*at), key))
    }
}

fn prefix(key_hash: u64) -> u16 {
    (key_hash >> 48) as u16
}

/// A key as two parts to be concatenated.
type SplitKey<'a> = (&'a [u8], &'a [u8]);

fn compare((a, a_rest): SplitKey<'_>, (b, b_rest): SplitKey<'_>) -> Ordering {
    let common = a.len().min(b.len());
    let rest = || a[common..].iter().chain(a_rest).cmp(b[common..].iter().chain(b_rest));
    a[..common].cmp(&b[..common]).then_with(rest)
}

#[cfg(test)]
mod tests;
