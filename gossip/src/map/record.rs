//! A record of the map, its version, and the order that resolves conflicts.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::config::{BODY_MAX_BYTES, KEY_MAX_BYTES};
use crate::error::Error;
use crate::trust::Proof;

/// Domain separator for record signatures.
const RECORD_DOMAIN: &[u8] = b"quelea record v1\0";

/// A record's version. The hash distinguishes concurrent writes with the same revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rev {
    /// The revision; it grows with each write of the key.
    pub rev: u64,
    /// Hash of the whole record.
    pub hash: u64,
}

/// A record of the map. Clones share the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The key, printable ASCII.
    pub key: Arc<str>,
    /// The revision; it grows with each write of the key.
    pub rev: u64,
    /// The writer's wall clock; breaks ties only, and ages tombstones.
    pub at_ms: u64,
    /// The node or operator that wrote it.
    pub writer: Arc<str>,
    /// Hash of the replaced version, or 0. It lets that version's writer detect a concurrent write.
    pub prev: u64,
    /// The body; `None` is a tombstone.
    pub body: Option<Arc<[u8]>>,
    /// Hash over everything above.
    pub hash: u64,
    /// The writer's signature over [`Record::statement`]; `None` if the flock uses no signatures.
    /// It is not part of the version.
    pub proof: Option<Proof>,
}

impl Record {
    /// Makes a record and computes its hash.
    pub fn new(
        key: &str,
        rev: u64,
        at_ms: u64,
        writer: Arc<str>,
        prev: u64,
        body: Option<Arc<[u8]>>,
    ) -> Record {
        let hash = content_hash(key, rev, at_ms, &writer, prev, body.as_deref());
        Record { key: Arc::from(key), rev, at_ms, writer, prev, body, hash, proof: None }
    }

    /// The bytes that the writer signs. They cover every field, so no second version can be derived
    /// from a signed one.
    pub fn statement(&self) -> Vec<u8> {
        let mut out = RECORD_DOMAIN.to_vec();
        crate::message::put_fields(&mut out, self);
        out
    }

    /// The same record with its writer's signature.
    #[must_use]
    pub fn signed(mut self, proof: Option<Proof>) -> Record {
        self.proof = proof;
        self
    }

    /// The encoding used on the wire and in files.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        crate::message::put_record(&mut out, self);
        out
    }

    /// Decodes the output of [`Record::encode`], rejecting trailing bytes. The signature is not
    /// verified. The body may exceed the map's limit, as it does when reassembled from chunks.
    pub fn decode(bytes: &[u8]) -> Option<Record> {
        let mut reader = crate::wire::Reader::new(bytes);
        let view = crate::message::RecordView::read_within(&mut reader, bytes.len())?;
        reader.rest().is_empty().then(|| view.to_record())
    }

    pub fn version(&self) -> Rev {
        Rev { rev: self.rev, hash: self.hash }
    }

    /// Whether this is a deletion.
    pub fn is_tombstone(&self) -> bool {
        self.body.is_none()
    }

    /// Bytes that count against quotas.
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.body.as_ref().map_or(0, |b| b.len())
    }

    /// The conflict order: revision, clock, writer, hash. It is total, so all nodes keep the same
    /// version. The revision comes first, so a node whose clock says 2099 does not win forever.
    pub fn order(&self, other: &Record) -> Ordering {
        (self.rev, self.at_ms, &*self.writer, self.hash).cmp(&(
            other.rev,
            other.at_ms,
            &*other.writer,
            other.hash,
        ))
    }
}

fn content_hash(
    key: &str,
    rev: u64,
    at_ms: u64,
    writer: &str,
    prev: u64,
    body: Option<&[u8]>,
) -> u64 {
    let mut head = [0u8; 8 * 3 + 3];
    let (numbers, lens) = head.split_at_mut(24);
    for (slot, n) in numbers.as_chunks_mut::<8>().0.iter_mut().zip([rev, at_ms, prev]) {
        slot.copy_from_slice(&n.to_le_bytes());
    }
    // The lengths, at most 255 and 63, make the (key, writer) encoding unambiguous.
    lens.copy_from_slice(&[key.len() as u8, writer.len() as u8, u8::from(body.is_some())]);
    let parts: [&[u8]; 4] = [&head, key.as_bytes(), writer.as_bytes(), body.unwrap_or(&[])];
    crate::wire::hash64(&parts)
}

/// Checks a key: 1 to [`KEY_MAX_BYTES`] printable ASCII bytes without space.
///
/// # Errors
/// [`Error::Key`].
pub(crate) fn check_key(key: &str) -> Result<(), Error> {
    if key.is_empty() || key.len() > KEY_MAX_BYTES || !key.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(Error::Key { key: key.chars().take(80).collect() });
    }
    Ok(())
}

/// Checks a body's length.
///
/// # Errors
/// [`Error::Body`].
pub(crate) fn check_body(key: &str, body: &[u8]) -> Result<(), Error> {
    if body.len() > BODY_MAX_BYTES {
        return Err(Error::Body { key: key.to_owned(), len_bytes: body.len() });
    }
    Ok(())
}
