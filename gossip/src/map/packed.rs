//! The in-memory form of signed records. A large flock has 100,000 claims, which differ in a few
//! numbers; as [`Record`]s each would take four allocations and 400 bytes.
//!
//! ```text
//! key hash u64, origin, rest of the key, hash u64, rev, flags u8, [at_ms], [prev u64],
//! proof, [interned part of the body], inline part of the body
//! ```
//!
//! The *origin* is the interned writer, with the key's directory if other records are likely to
//! have it too, and the body's local part. The wire and the log always carry whole records.

use std::fmt;
use std::sync::Arc;

use compact::{Interner, PACKED_BYTES_MAX, Symbol};

use super::record::{Record, Rev};
use crate::message::RecordView;
use crate::trust::{PROOF_BYTES, Proof};
use crate::wire::{Reader, put_text, put_varint};

/// Room for the rest of the key and the body's inline part, after the longest form of the others.
const INLINE_BYTES_MAX: usize = PACKED_BYTES_MAX - (3 * 8 + 2 * 5 + 2 * 10 + 2 + PROOF_BYTES);

/// The bits of a packed record's flags.
const HAS_PREV: u8 = 1;
const HAS_BODY: u8 = 2;
const HAS_INTERNED: u8 = 4;
/// The body is in [`BodyParts`]. Otherwise it is interned or inline.
const IS_SPLIT: u8 = 8;
/// Otherwise it equals the revision: signed revisions start at the wall clock.
const HAS_AT_MS: u8 = 16;

const CHECKED: &str = "internal error: cannot decode a cluster state record held in memory";

/// Splits bodies for packing. The layer above knows their format.
pub trait Codec: fmt::Debug + Sync {
    /// `None` leaves the body in one piece.
    fn split(&self, key: &str, body: &[u8]) -> Option<BodyParts<Vec<u8>>>;

    /// The inverse of [`Codec::split`]. A body that does not come back exactly stays in one piece.
    fn join(&self, key: &str, parts: BodyParts<&[u8]>) -> Option<Vec<u8>>;
}

/// A body as its [`Codec`] has split it.
#[derive(Debug, Clone, Copy)]
pub struct BodyParts<B> {
    /// Many records have it.
    pub shared: B,
    /// The records in its key's directory have it.
    pub local: B,
    /// The few bytes that are left.
    pub own: B,
}

/// The fields of a packed record.
struct Fields<'a> {
    origin: Symbol,
    name: &'a [u8],
    version: Rev,
    at_ms: u64,
    flags: u8,
    prev: u64,
    proof: &'a [u8],
    interned: Option<Symbol>,
    inline: &'a [u8],
}

impl<'a> Fields<'a> {
    fn of(packed: &'a [u8]) -> Self {
        let read = || {
            let mut reader = Reader::new(packed);
            let (origin, name) = read_key(&mut reader)?;
            let (hash, rev) = (reader.u64()?, reader.varint()?);
            let flags = reader.u8()?;
            let at_ms = if flags & HAS_AT_MS != 0 { reader.varint()? } else { rev };
            let prev = if flags & HAS_PREV != 0 { reader.u64()? } else { 0 };
            let proof = reader.bytes(PROOF_BYTES)?;
            let interned =
                if flags & HAS_INTERNED != 0 { Some(read_symbol(&mut reader)?) } else { None };
            let (version, inline) = (Rev { rev, hash }, reader.rest());
            Some(Self { origin, name, version, at_ms, flags, prev, proof, interned, inline })
        };
        read().expect(CHECKED)
    }
}

/// Checks no UTF-8, because every lookup by key calls it.
fn read_key<'a>(reader: &mut Reader<'a>) -> Option<(Symbol, &'a [u8])> {
    reader.u64()?;
    let (origin, len) = (read_symbol(reader)?, reader.u8()?);
    Some((origin, reader.bytes(len.into())?))
}

/// Splits after what [`put_text`] wrote.
fn split_text(bytes: &[u8]) -> (&[u8], &[u8]) {
    let (len, rest) = bytes.split_first().expect(CHECKED);
    rest.split_at(usize::from(*len))
}

fn read_symbol(reader: &mut Reader<'_>) -> Option<Symbol> {
    reader.varint()?.try_into().ok().map(Symbol)
}

pub(super) fn key_hash(packed: &[u8]) -> u64 {
    u64::from_le_bytes(*packed.first_chunk().expect(CHECKED))
}

pub(super) fn version(packed: &[u8]) -> Rev {
    Fields::of(packed).version
}

pub(super) fn is_tombstone(packed: &[u8]) -> bool {
    Fields::of(packed).flags & HAS_BODY == 0
}

/// Only the packer that packed a record can read it.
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
    pub(super) fn pack(&mut self, key_hash: u64, record: &Record) -> Option<Vec<u8>> {
        let (codec, proof, key) = (self.codec?, record.proof.as_ref()?, &*record.key);
        let split = record.body.as_deref().and_then(|body| {
            let parts = codec.split(key, body)?;
            let BodyParts { shared, local, own } = &parts;
            (codec.join(key, BodyParts { shared, local, own })? == body).then_some(parts)
        });
        let is_common = split.is_some() || record.is_tombstone();
        let (directory, name) =
            key.split_at(key.rfind('/').filter(|_| is_common).map_or(0, |at| at + 1));
        let room = INLINE_BYTES_MAX.checked_sub(name.len())?;
        let mut origin = Vec::new();
        put_text(&mut origin, &record.writer);
        put_text(&mut origin, directory);
        let (mut flags, interned, inline): (u8, Option<Symbol>, &[u8]) =
            match (&record.body, &split) {
                (None, _) => (0, None, &[]),
                (Some(_), Some(BodyParts { shared, local, own })) if own.len() <= room => {
                    origin.extend_from_slice(local);
                    (HAS_BODY | IS_SPLIT, Some(self.strings.acquire(&shared[..])), own)
                }
                (Some(body), _) if body.len() <= room => (HAS_BODY, None, body),
                (Some(body), _) => (HAS_BODY, Some(self.strings.acquire(body.clone())), &[]),
            };
        flags |= if interned.is_some() { HAS_INTERNED } else { 0 };
        flags |= if record.prev != 0 { HAS_PREV } else { 0 };
        flags |= if record.at_ms != record.rev { HAS_AT_MS } else { 0 };

        let mut packed = Vec::with_capacity(PACKED_BYTES_MAX);
        packed.extend_from_slice(&key_hash.to_le_bytes());
        put_varint(&mut packed, self.strings.acquire(origin).0.into());
        put_text(&mut packed, name);
        packed.extend_from_slice(&record.hash.to_le_bytes());
        put_varint(&mut packed, record.rev);
        packed.push(flags);
        if record.at_ms != record.rev {
            put_varint(&mut packed, record.at_ms);
        }
        if record.prev != 0 {
            packed.extend_from_slice(&record.prev.to_le_bytes());
        }
        packed.extend_from_slice(&**proof);
        interned.into_iter().for_each(|symbol| put_varint(&mut packed, symbol.0.into()));
        packed.extend_from_slice(inline);
        Some(packed)
    }

    pub(super) fn release(&mut self, packed: &[u8]) {
        let Fields { origin, interned, .. } = Fields::of(packed);
        interned.into_iter().chain([origin]).for_each(|symbol| self.strings.release(symbol));
    }

    pub(super) fn unpack(&self, packed: &[u8]) -> Record {
        let Fields { origin, name, version, at_ms, flags, prev, proof, interned, inline } =
            Fields::of(packed);
        let unpack = || {
            let (writer, directory, local) = self.origin(origin);
            let key = String::from_utf8([directory, name].concat()).ok()?;
            let body = match interned.map(|symbol| self.string(symbol)) {
                _ if flags & HAS_BODY == 0 => None,
                Some(shared) if flags & IS_SPLIT != 0 => {
                    Some(self.codec?.join(&key, BodyParts { shared, local, own: inline })?.into())
                }
                Some(body) => Some(body.clone()),
                None => Some(inline.into()),
            };
            let (writer, Rev { rev, hash }) = (str::from_utf8(writer).ok()?.into(), version);
            let proof = Some(Proof::new(proof.try_into().ok()?));
            Some(Record { key: key.into(), rev, at_ms, writer, prev, body, hash, proof })
        };
        unpack().expect(CHECKED)
    }

    /// Whether a record of the same key and revision is this one.
    pub(super) fn is_same(&self, packed: &[u8], view: &RecordView<'_>) -> bool {
        let Fields { origin, at_ms, flags, prev, proof, interned, inline, .. } = Fields::of(packed);
        if flags & IS_SPLIT != 0 {
            // Another record with a verified record's signature would be a forgery.
            return view.proof.is_some_and(|theirs| theirs == proof);
        }
        let body = interned.map_or(inline, |symbol| self.string(symbol));
        let body = (flags & HAS_BODY != 0).then_some(body);
        (at_ms, prev, body, self.origin(origin).0)
            == (view.at_ms, view.prev, view.body, view.writer.as_bytes())
    }

    /// The key in two parts.
    pub(super) fn key<'a>(&'a self, packed: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let (origin, name) = read_key(&mut Reader::new(packed)).expect(CHECKED);
        (self.origin(origin).1, name)
    }

    pub(super) fn writer(&self, packed: &[u8]) -> &[u8] {
        self.origin(read_key(&mut Reader::new(packed)).expect(CHECKED).0).0
    }

    #[cfg(test)]
    pub(super) fn interned(&self) -> usize {
        self.strings.count()
    }

    /// The writer, the directory and the local part.
    fn origin(&self, symbol: Symbol) -> (&[u8], &[u8], &[u8]) {
        let (writer, rest) = split_text(self.string(symbol));
        let (directory, local) = split_text(rest);
        (writer, directory, local)
    }

    fn string(&self, symbol: Symbol) -> &Arc<[u8]> {
        self.strings.get(symbol).expect(CHECKED)
    }
}
