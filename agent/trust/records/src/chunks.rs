//! Bodies larger than a record: split into chunks, which are records of their own.
//!
//! ```text
//!   c/<namespace>/<name>             the index: the body's length and digest
//!   c/<namespace>/<name>/<set>.<n>   the chunks; the set is a prefix of the digest
//! ```
//!
//! Chunks are replicated to every node like any record, so they need no separate transfer or
//! tracking. Versions share no chunks. [`delivery`] keeps versions complete: a node merges an index
//! only after all of its chunks, and drops the chunks with their version.
//!
//! Invariant: the index is a function of the body alone, in all versions of Quelea. The index's
//! signature therefore also covers the reassembled record; see `signed_form`.

use std::borrow::Cow;

use compact::BTreeMap;
use gossip::{Delivery, Record};

use crate::key::Key;

/// The largest body, in bytes: a value of 1 MiB with the wrapped keys of 16,000 readers.
pub const BODY_MAX_BYTES: usize = 2 << 20;
/// Bytes of the body in one chunk.
const CHUNK_BYTES: usize = 16_000;
/// Digest bytes in a set's name: enough to distinguish the versions of one record.
const SET_BYTES: usize = 8;
/// The prefix of an index. No other body starts with it.
const MAGIC: &[u8] = b"\0quelea chunks\0";

sched::tagged! {
    /// The stand-in for an oversized body. Its encoding is frozen, because a new field would
    /// invalidate its signature.
    pub struct Index("index of a large cluster state record", max gossip::BODY_MAX_BYTES) {
        2 => bytes: u32,
        /// SHA-256 of the whole body.
        3 => digest: Vec<u8>,
    }
}

sched::tagged! {
    /// The body of a chunk. Tags 1 and 2 are skipped because wrapped keys, also stored below a
    /// secret, use them.
    pub struct Chunk("part of a large cluster state record", max gossip::BODY_MAX_BYTES) {
        3 => bytes: Vec<u8>,
        /// SHA-256 of the whole body.
        4 => digest: Vec<u8>,
    }
}

impl Index {
    fn new(body: &[u8]) -> Self {
        // Oversized bodies are refused earlier.
        let bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
        Self { bytes, digest: sha256(body) }
    }

    fn to_body(&self) -> Vec<u8> {
        [MAGIC, &self.encode()].concat()
    }

    /// Parses a record's body as an index; `None` for an ordinary body.
    #[must_use]
    pub fn of(body: &[u8]) -> Option<Self> {
        // A corrupt index has no chunks, so it never completes.
        body.strip_prefix(MAGIC).map(|index| Self::decode(index).unwrap_or_default())
    }

    /// The set name in its chunks' keys.
    fn set(&self) -> String {
        crate::hex::encode(self.digest.get(..SET_BYTES).unwrap_or(&self.digest))
    }

    /// How many chunks there are.
    #[must_use]
    pub fn count(&self) -> usize {
        (self.bytes as usize).div_ceil(CHUNK_BYTES)
    }

    /// Reassembles the body if all chunks are present.
    fn join(&self, of: &str, find: impl Fn(&str) -> Option<Record>) -> Option<Vec<u8>> {
        let len = self.bytes as usize;
        if !(1..=BODY_MAX_BYTES).contains(&len) {
            return None;
        }
        // This runs for every arriving chunk, so decode nothing until all are present.
        let set = self.set();
        let chunks = (1..=self.count()).map(|n| find(&key(of, &set, n))?.body);
        let chunks: Vec<_> = chunks.collect::<Option<_>>()?;
        let mut whole = Vec::with_capacity(len);
        for chunk in chunks {
            let chunk = Chunk::decode(&chunk).ok().filter(|chunk| chunk.digest == self.digest)?;
            whole.extend(chunk.bytes);
        }
        (whole.len() == len && sha256(&whole) == self.digest).then_some(whole)
    }
}

fn sha256(bytes: &[u8]) -> Vec<u8> {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().to_vec()
}

/// Splits a body into its index, and the key and the body of each chunk, in their order.
#[must_use]
pub fn split(of: &str, body: &[u8]) -> (Vec<u8>, Vec<(String, Vec<u8>)>) {
    let index = Index::new(body);
    let set = index.set();
    let chunks = (1..).zip(body.chunks(CHUNK_BYTES)).map(|(number, bytes)| {
        let chunk = Chunk { bytes: bytes.into(), digest: index.digest.clone() };
        (key(of, &set, number), chunk.encode())
    });
    (index.to_body(), chunks.collect())
}

fn key(of: &str, set: &str, number: usize) -> String {
    format!("{of}/{set}.{number}")
}

/// Parses a chunk's key into its record's key, its set and its number.
#[must_use]
pub fn parse(key: &str) -> Option<(&str, &str, usize)> {
    let (of, chunk) = key.rsplit_once('/')?;
    let (set, number) = chunk.split_once('.')?;
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if set.len() != 2 * SET_BYTES || !set.bytes().all(is_digit) {
        return None;
    }
    let number = number.parse().ok()?;
    let has_chunks = match Key::parse(of)? {
        Key::App(..) | Key::Config(..) => true,
        Key::Sealed(_, name) => !name.contains('/'),
        _ => false,
    };
    // Reject non-canonical numbers such as "01".
    (has_chunks && self::key(of, set, number) == key).then_some((of, set, number))
}

/// Decides when a node merges a record; `held` looks up stored records.
#[must_use]
pub fn delivery(record: &Record, held: impl Fn(&str) -> Option<Record>) -> Delivery {
    let Some((of, set, _)) = parse(&record.key) else {
        let index = record.body.as_deref().and_then(Index::of);
        let whole = index.is_none_or(|index| index.join(&record.key, held).is_some());
        return if whole { Delivery::Now } else { Delivery::Later };
    };
    // Chunks have the revision of their index.
    let outdated = |present: Record| {
        let index = present.body.as_deref().and_then(Index::of);
        record.rev < present.rev && index.is_none_or(|index| index.set() != set)
    };
    if held(of).is_some_and(outdated) { Delivery::Never } else { Delivery::Now }
}

/// Returns the record with its complete body; `None` if chunks are missing. `find` looks up records
/// by key.
#[must_use]
pub fn whole<'a>(
    record: &'a Record,
    find: impl Fn(&str) -> Option<Record>,
) -> Option<Cow<'a, Record>> {
    let Some(index) = record.body.as_deref().and_then(Index::of) else {
        return Some(Cow::Borrowed(record));
    };
    let body = index.join(&record.key, find)?;
    // The hash stays that of the index record.
    Some(Cow::Owned(Record { body: Some(body.into()), ..record.clone() }))
}

/// Whether two records have the same body, chunked or not.
#[must_use]
pub fn have_same_body(one: &Record, other: &Record) -> bool {
    let index = |record: &Record| record.body.as_deref().and_then(Index::of);
    match (index(one), index(other)) {
        (Some(one), Some(other)) => !one.digest.is_empty() && one.digest == other.digest,
        _ => one.body == other.body,
    }
}

/// Reassembles all records and drops the chunks; `None` if a chunk is missing.
#[must_use]
pub fn join(records: Vec<Record>) -> Option<Vec<Record>> {
    let is_chunk = |record: &Record| parse(&record.key).is_some();
    let (chunks, records): (Vec<_>, Vec<_>) = records.into_iter().partition(is_chunk);
    let chunks: BTreeMap<&str, &Record> = chunks.iter().map(|chunk| (&*chunk.key, chunk)).collect();
    let joined = records.into_iter().map(|record| {
        let whole = whole(&record, |key| chunks.get(key).copied().cloned())?;
        Some(whole.into_owned())
    });
    joined.collect()
}

/// The form that the writer signed: the index for a reassembled record, otherwise the record
/// itself.
pub(crate) fn signed_form(record: &Record) -> Cow<'_, Record> {
    match record.body.as_deref().filter(|body| body.len() > gossip::BODY_MAX_BYTES) {
        None => Cow::Borrowed(record),
        Some(body) => {
            let index = Index::new(body).to_body();
            Cow::Owned(Record { body: Some(index.into()), ..record.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SITE: &str = "c/shop/site";

    fn body(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at / 7 % 251) as u8).collect()
    }

    fn record(key: &str, rev: u64, body: Option<Vec<u8>>) -> Record {
        Record::new(key, rev, 7, "alice".into(), 3, body.map(Into::into))
    }

    /// A record as the map holds it: its chunks, then its index.
    fn stored(rev: u64, body: &[u8]) -> Vec<Record> {
        let (index, chunks) = split(SITE, body);
        let chunks = chunks.into_iter().map(|(key, body)| record(&key, rev, Some(body)));
        chunks.chain([record(SITE, rev, Some(index))]).collect()
    }

    #[test]
    fn a_large_body_comes_back_whole_or_not_at_all() {
        for len in [1, CHUNK_BYTES, CHUNK_BYTES + 1, BODY_MAX_BYTES] {
            let all = stored(7, &body(len));
            assert!(all.iter().all(|r| r.size_bytes() <= gossip::BODY_MAX_BYTES), "{len}");
            let joined = join(all.clone()).unwrap();
            assert_eq!(joined.len(), 1);
            assert_eq!(joined[0].body.as_deref(), Some(&body(len)[..]));
            assert_eq!(
                Some(joined[0].hash),
                all.last().map(|index| index.hash),
                "the map's version"
            );
            for lost in [0, (all.len() - 1) / 2, all.len() - 2] {
                let mut some = all.clone();
                some.remove(lost);
                assert_eq!(join(some), None, "{len} without {lost}");
            }
        }
    }

    #[test]
    fn chunk_keys_are_recognized() {
        let set = "0123456789abcdef";
        for of in ["s/shop/web", SITE, "x/shop/db"] {
            assert_eq!(parse(&key(of, set, 12)), Some((of, set, 12)), "{of}");
        }
        for other in [
            "c/shop/0123456789abcdef.1",
            "c/shop/nginx/0123456789abcdef.01",
            "c/shop/nginx/0123456789ABCDEF.1",
            "c/shop/nginx/0123.1",
            "c/shop/nginx/0123456789abcdef.x",
            "x/shop/db/1",
            "x/shop/db/1/0123456789abcdef.1",
            "k/n/n1/0123456789abcdef.1",
            "a/n1/7",
            "",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }

    #[test]
    fn index_waits_for_its_chunks_and_obsoletes_older_ones() {
        let (old, new) = (stored(7, &body(40_000)), stored(9, &[7; 40_000]));
        let mut map = BTreeMap::new();
        let mut take = |record: &Record| {
            let due = delivery(record, |key| map.get(key).cloned());
            if due == Delivery::Now {
                map.insert(record.key.to_string(), record.clone());
            }
            due
        };
        // Records may arrive in any order.
        assert_eq!(take(&old[3]), Delivery::Later, "no chunk is here");
        old.iter().for_each(|record| assert_eq!(take(record), Delivery::Now));
        new[1..3].iter().for_each(|record| assert_eq!(take(record), Delivery::Now));
        assert_eq!(take(&new[3]), Delivery::Later, "one chunk is missing");
        assert_eq!(take(&old[0]), Delivery::Now, "it still counts");
        assert_eq!((take(&new[0]), take(&new[3])), (Delivery::Now, Delivery::Now));
        assert_eq!((take(&old[0]), take(&new[0])), (Delivery::Never, Delivery::Now));
        assert_eq!(take(&record(SITE, 11, None)), Delivery::Now);
        assert_eq!(take(&new[0]), Delivery::Never, "it is deleted");
        assert_eq!(take(&stored(12, &body(40_000))[0]), Delivery::Now, "made anew");
    }

    #[test]
    fn index_encoding_is_frozen() {
        let (index, _) = split(SITE, &body(40_000));
        let digest = sha256(&body(40_000));
        let known = [b"\0quelea chunks\0\x02\x03\xc0\xb8\x02\x03\x21\x20", &digest[..]];
        assert_eq!(index, known.concat());
    }

    #[test]
    fn corrupt_index_is_never_returned_as_a_body() {
        let (index, _) = split(SITE, &body(40_000));
        for cut in MAGIC.len()..index.len() {
            assert_eq!(join(vec![record(SITE, 7, Some(index[..cut].to_vec()))]), None, "{cut}");
        }
        let huge = Index { bytes: u32::MAX, ..Index::default() };
        assert!(huge.join(SITE, |_| panic!("nothing is looked up")).is_none());
    }
}
