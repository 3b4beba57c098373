//! Records in one array, with indexes by key hash and by key. The indexes are sorted arrays of
//! positions, four bytes a record; moving them for a new key costs less than its signature check.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::packed::{Codec, PackedRecord, Packer};
use super::record::{Record, Rev};
use crate::message::RecordView;

#[derive(Debug, Clone)]
enum Form {
    Whole(Record),
    Packed(PackedRecord),
}

#[derive(Debug, Clone)]
struct Entry {
    key_hash: u64,
    form: Form,
}

// Most of a large flock's memory is this times its pods.
const _: () = assert!(size_of::<Entry>() <= 144);

#[derive(Debug, Clone)]
pub(crate) struct Table {
    entries: Vec<Entry>,
    by_hash: Vec<u32>,
    by_key: Vec<u32>,
    packer: Packer,
}

impl Table {
    pub(super) fn new(codec: Option<&'static dyn Codec>) -> Self {
        let packer = Packer::new(codec);
        Self { entries: Vec::new(), by_hash: Vec::new(), by_key: Vec::new(), packer }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, key: &str) -> Option<Cow<'_, Record>> {
        let at = self.by_key[self.search_key((key.as_bytes(), &[])).ok()?];
        Some(self.record(self.entry(at)))
    }

    pub(super) fn by_hash(&self, key_hash: u64) -> Option<Cow<'_, Record>> {
        self.find(key_hash).map(|entry| self.record(entry))
    }

    pub(super) fn version(&self, key_hash: u64) -> Option<Rev> {
        self.find(key_hash).map(Entry::version)
    }

    /// Whether this record or one with a higher revision is stored.
    pub(super) fn holds(&self, key_hash: u64, view: &RecordView<'_>) -> bool {
        self.find(key_hash).is_some_and(|entry| match &entry.form {
            _ if entry.version().rev != view.rev => entry.version().rev > view.rev,
            // Another record with a verified record's signature would be a forgery.
            Form::Packed(ours) => view.proof == Some(&ours.proof),
            Form::Whole(ours) => {
                (ours.at_ms, ours.prev, ours.body.as_deref()) == (view.at_ms, view.prev, view.body)
                    && (&*ours.key, &*ours.writer) == (view.key, view.writer)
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
        let entries = self.by_key[start..].iter().map(|at| self.entry(*at));
        let has_prefix = move |entry: &&Entry| {
            let (directory, name) = self.key(entry);
            directory.iter().chain(name).take(prefix.len()).eq(prefix.as_bytes())
        };
        entries.take_while(has_prefix).map(|entry| self.record(entry))
    }

    /// Key hashes from `first` on, in order, with their versions. Tombstones come as records too.
    pub(super) fn versions(
        &self,
        first: u64,
    ) -> impl Iterator<Item = (u64, Rev, Option<Cow<'_, Record>>)> {
        let (Ok(start) | Err(start)) = self.search_hash(first);
        self.by_hash[start..].iter().map(|at| self.entry(*at)).map(|entry| {
            let is_tombstone = match &entry.form {
                Form::Whole(record) => record.is_tombstone(),
                Form::Packed(packed) => packed.is_tombstone(),
            };
            let tombstone = is_tombstone.then(|| self.record(entry));
            (entry.key_hash, entry.version(), tombstone)
        })
    }

    /// The key hashes of a writer's records, in order.
    pub(super) fn written_by<'a>(&'a self, writer: &'a str) -> impl Iterator<Item = u64> {
        let is_theirs = move |entry: &&Entry| match &entry.form {
            Form::Whole(record) => *record.writer == *writer,
            Form::Packed(packed) => self.packer.writer(packed) == writer.as_bytes(),
        };
        self.by_hash.iter().map(|at| self.entry(*at)).filter(is_theirs).map(|entry| entry.key_hash)
    }

    /// Adds a record, or replaces the one with its key hash, which must have the same key.
    pub(super) fn put(&mut self, key_hash: u64, record: &Record) {
        let packed = self.packer.pack(record);
        let form = packed.map_or_else(|| Form::Whole(record.clone()), Form::Packed);
        match self.search_hash(key_hash) {
            Ok(place) => {
                let entry = &mut self.entries[self.by_hash[place] as usize];
                let old = std::mem::replace(&mut entry.form, form);
                self.release(&old);
            }
            Err(place) => {
                // The map's quota is far below 2^32 records.
                let at = self.entries.len() as u32;
                let (Ok(by_key) | Err(by_key)) = self.search_key((record.key.as_bytes(), &[]));
                self.entries.push(Entry { key_hash, form });
                self.by_hash.insert(place, at);
                self.by_key.insert(by_key, at);
            }
        }
    }

    pub(super) fn remove(&mut self, key_hash: u64) -> Option<Record> {
        let at = self.by_hash[self.search_hash(key_hash).ok()?];
        let record = self.record(self.entry(at)).into_owned();
        let (by_hash, by_key) = self.places(at)?;
        // The last entry fills the gap.
        let (last_by_hash, last_by_key) = self.places(self.entries.len() as u32 - 1)?;
        (self.by_hash[last_by_hash], self.by_key[last_by_key]) = (at, at);
        self.by_hash.remove(by_hash);
        self.by_key.remove(by_key);
        let entry = self.entries.swap_remove(at as usize);
        self.release(&entry.form);
        Some(record)
    }

    /// All records in key order, unpacked one at a time.
    pub(crate) fn into_records(mut self) -> impl Iterator<Item = Record> + Send {
        let order = std::mem::take(&mut self.by_key);
        order.into_iter().map(move |at| self.record(self.entry(at)).into_owned())
    }

    fn release(&mut self, form: &Form) {
        if let Form::Packed(packed) = form {
            self.packer.release(packed);
        }
    }

    fn entry(&self, at: u32) -> &Entry {
        &self.entries[at as usize]
    }

    fn find(&self, key_hash: u64) -> Option<&Entry> {
        Some(self.entry(self.by_hash[self.search_hash(key_hash).ok()?]))
    }

    fn record<'a>(&self, entry: &'a Entry) -> Cow<'a, Record> {
        match &entry.form {
            Form::Whole(record) => Cow::Borrowed(record),
            Form::Packed(packed) => Cow::Owned(self.packer.unpack(packed)),
        }
    }

    fn key<'a>(&'a self, entry: &'a Entry) -> SplitKey<'a> {
        match &entry.form {
            Form::Whole(record) => (record.key.as_bytes(), &[]),
            Form::Packed(packed) => self.packer.key(packed),
        }
    }

    /// An entry's places in `by_hash` and `by_key`.
    fn places(&self, at: u32) -> Option<(usize, usize)> {
        let entry = self.entry(at);
        self.search_hash(entry.key_hash).ok().zip(self.search_key(self.key(entry)).ok())
    }

    fn search_hash(&self, key_hash: u64) -> Result<usize, usize> {
        self.by_hash.binary_search_by_key(&key_hash, |at| self.entry(*at).key_hash)
    }

    fn search_key(&self, key: SplitKey<'_>) -> Result<usize, usize> {
        self.by_key.binary_search_by(|at| compare(self.key(self.entry(*at)), key))
    }
}

impl Entry {
    fn version(&self) -> Rev {
        match &self.form {
            Form::Whole(record) => record.version(),
            Form::Packed(packed) => packed.version,
        }
    }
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
