//! The in-memory form of small, similar records. A large flock has 100,000 claims, which differ in
//! a few numbers; as [`Record`]s each would take four allocations and 400 bytes. Tombstones are
//! packed too, since they stay for a month or for ever.
//!
//! Packing is local to a node: the wire and the log always carry whole records.

use std::fmt;

use super::interner::{Interner, Symbol};
use super::record::{Record, Rev};
use crate::trust::{PROOF_BYTES, Proof};
use crate::wire::{Reader, put_text, put_varint};

/// Room for the key's last segment, the clock and the body's own part.
const INLINE_BYTES: usize = 39;

/// Splits bodies for packing. The layer above knows their format.
pub trait Codec: fmt::Debug + Sync {
    /// Returns the part of a body that many records share, and the few bytes that are its own.
    /// `None` leaves the record whole.
    fn split(&self, key: &str, body: &[u8]) -> Option<(Vec<u8>, Vec<u8>)>;

    /// The inverse of [`Codec::split`]. A body that does not come back exactly is left whole.
    fn join(&self, key: &str, shared: &[u8], own: &[u8]) -> Option<Vec<u8>>;
}

/// A signed record. Only the [`Packer`] that made it can read it.
#[derive(Debug, Clone)]
pub(super) struct PackedRecord {
    pub(super) version: Rev,
    pub(super) proof: [u8; PROOF_BYTES],
    prev: u64,
    /// The writer, then the key up to its last segment.
    origin: Symbol,
    /// `None` for a tombstone.
    shared: Option<Symbol>,
    /// The key's last segment, `rev - at_ms`, and the body's own part.
    inline: heapless::Vec<u8, INLINE_BYTES, u8>,
}

impl PackedRecord {
    pub(super) fn is_tombstone(&self) -> bool {
        self.shared.is_none()
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Packer {
    codec: Option<&'static dyn Codec>,
    strings: Interner,
}

impl Packer {
    pub(super) fn new(codec: Option<&'static dyn Codec>) -> Self {
        Self { codec, strings: Interner::default() }
    }

    /// The result has to go back to [`Packer::release`].
    pub(super) fn pack(&mut self, record: &Record) -> Option<PackedRecord> {
        let (codec, proof) = (self.codec?, record.proof.as_ref()?);
        let (shared, own) = match record.body.as_deref() {
            None => (None, Vec::new()),
            Some(body) => {
                let (shared, own) = codec.split(&record.key, body)?;
                let is_exact = codec.join(&record.key, &shared, &own)? == body;
                is_exact.then_some((Some(shared), own))?
            }
        };
        let (directory, name) = record.key.split_at(record.key.rfind('/')? + 1);
        let mut inline = Vec::with_capacity(INLINE_BYTES);
        put_text(&mut inline, name);
        // Signed revisions start at the wall clock, so this is one byte.
        put_varint(&mut inline, record.rev.wrapping_sub(record.at_ms));
        inline.extend_from_slice(&own);
        let inline = heapless::Vec::from_slice(&inline).ok()?;
        let mut origin = Vec::new();
        put_text(&mut origin, &record.writer);
        origin.extend_from_slice(directory.as_bytes());
        Some(PackedRecord {
            version: record.version(),
            proof: **proof,
            prev: record.prev,
            origin: self.strings.acquire(&origin),
            shared: shared.map(|shared| self.strings.acquire(&shared)),
            inline,
        })
    }

    pub(super) fn release(&mut self, packed: &PackedRecord) {
        self.strings.release(packed.origin);
        packed.shared.into_iter().for_each(|shared| self.strings.release(shared));
    }

    pub(super) fn unpack(&self, packed: &PackedRecord) -> Record {
        let unpack = || {
            let (mut origin, mut inline) =
                (Reader::new(self.strings.get(packed.origin)), Reader::new(&packed.inline));
            let writer = origin.text()?.into();
            let key = [str::from_utf8(origin.rest()).ok()?, inline.text()?].concat();
            let Rev { rev, hash } = packed.version;
            let at_ms = rev.wrapping_sub(inline.varint()?);
            let join = |shared| self.codec?.join(&key, self.strings.get(shared), inline.rest());
            let body = match packed.shared.map(join) {
                Some(body) => Some(body?.into()),
                None => None,
            };
            let proof = Some(Proof::new(packed.proof));
            Some(Record {
                key: key.into(),
                rev,
                at_ms,
                writer,
                prev: packed.prev,
                body,
                hash,
                proof,
            })
        };
        unpack().expect("the round trip was checked when it was packed")
    }

    /// The key in two parts.
    pub(super) fn key<'a>(&'a self, packed: &'a PackedRecord) -> (&'a [u8], &'a [u8]) {
        (split_text(self.strings.get(packed.origin)).1, split_text(&packed.inline).0)
    }

    pub(super) fn writer(&self, packed: &PackedRecord) -> &[u8] {
        split_text(self.strings.get(packed.origin)).0
    }

    #[cfg(test)]
    pub(super) fn interned(&self) -> usize {
        self.strings.len()
    }
}

/// Splits after what [`put_text`] wrote. Unlike [`Reader::text`] it checks no UTF-8, because every
/// lookup by key calls it.
fn split_text(bytes: &[u8]) -> (&[u8], &[u8]) {
    let (len, rest) = bytes.split_first().unwrap_or((&0, &[]));
    rest.split_at_checked(usize::from(*len)).unwrap_or_default()
}
