//! The log's format.
//!
//! ```text
//! entry   magic u16, length u32, CRC u32, kind u8, content
//! ```
//!
//! The log starts as a snapshot and grows by appending. A *mark* entry records the offset that an
//! earlier fsync made durable. Invalid bytes before that offset are corruption: the log is refused
//! and left untouched. Invalid bytes after it are a torn, unacknowledged write and are truncated.
//!
//! The header names the oldest format version that can read the log. A reader skips entries of
//! unknown kinds and trailing bytes in known ones. It copies the unknown entries into each new log.

use std::io::{self, Read};

use crc32fast::hash as crc32;

use crate::api::Persist;
use crate::map::Record;
use crate::member::MemberInfo;
use crate::message::{Update, put_record};
use crate::wire::{Reader, put_text, put_varint};

const MAGIC: u16 = 0x51e1;
const HEAD_BYTES: usize = 2 + 4 + 4;
/// Longest entry: a record with its kind.
const ENTRY_MAX_BYTES: usize = crate::map::ENCODED_MAX_BYTES + 64;
/// The format version written into the header.
pub(super) const VERSION: u64 = 1;

pub(super) mod kind {
    pub(crate) const HEADER: u8 = 0;
    pub(crate) const RECORD: u8 = 1;
    pub(crate) const DROPPED: u8 = 2;
    pub(crate) const MEMBER: u8 = 3;
    pub(crate) const FORGOTTEN: u8 = 4;
    pub(crate) const MARK: u8 = 5;
}

pub(super) enum Entry<'a> {
    Header {
        name: &'a str,
        wall_ms: u64,
    },
    Record(Record),
    Dropped(&'a str),
    Member(&'a MemberInfo),
    Forgotten(&'a str),
    Mark {
        durable: u64,
        wall_ms: u64,
    },
    /// An entry of a later version, verbatim.
    Unknown(Vec<u8>),
}

impl<'a> Entry<'a> {
    /// The log entry for a change; `None` for the generation, which has its own file.
    pub(super) fn of(what: &'a Persist) -> Option<Entry<'a>> {
        Some(match what {
            Persist::Record { record, .. } => Entry::Record(record.clone()),
            Persist::Dropped { key } => Entry::Dropped(key),
            Persist::Member(info) => Entry::Member(info),
            Persist::Forgotten { name } => Entry::Forgotten(name),
            Persist::Generation(_) => return None,
        })
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; HEAD_BYTES]);
        match self {
            Entry::Header { name, wall_ms } => {
                out.push(kind::HEADER);
                put_varint(out, VERSION);
                put_text(out, name);
                put_varint(out, *wall_ms);
            }
            Entry::Record(record) => {
                out.push(kind::RECORD);
                put_record(out, record);
            }
            Entry::Dropped(key) => {
                out.push(kind::DROPPED);
                put_text(out, key);
            }
            Entry::Member(info) => {
                out.push(kind::MEMBER);
                Update::of(info).write(out);
            }
            Entry::Forgotten(name) => {
                out.push(kind::FORGOTTEN);
                put_text(out, name);
            }
            Entry::Mark { durable, wall_ms } => {
                out.push(kind::MARK);
                put_varint(out, *durable);
                put_varint(out, *wall_ms);
            }
            Entry::Unknown(content) => out.extend_from_slice(content),
        }
        seal(out, start);
    }
}

/// Fills in the header of the entry that begins at `start`.
fn seal(out: &mut [u8], start: usize) {
    let content = out.get(start + HEAD_BYTES..).unwrap_or(&[]);
    let (len, crc) = (content.len() as u32, crc32(content));
    let mut head = MAGIC.to_le_bytes().to_vec();
    head.extend_from_slice(&len.to_le_bytes());
    head.extend_from_slice(&crc.to_le_bytes());
    if let Some(place) = out.get_mut(start..start + HEAD_BYTES) {
        place.copy_from_slice(&head);
    }
}

/// Reads the next entry into `content` and returns its whole length; `None` at the end of the log
/// or at invalid bytes.
pub(super) fn read_entry(log: &mut impl Read, content: &mut Vec<u8>) -> io::Result<Option<u64>> {
    let mut fill = |bytes: &mut [u8]| match log.read_exact(bytes) {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        result => result.map(|()| true),
    };
    let mut head = [0; HEAD_BYTES];
    let is_whole = fill(&mut head)?;
    let [m0, m1, l0, l1, l2, l3, crc @ ..] = head;
    let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    // A zeroed page after a magic would otherwise parse as a valid empty entry.
    if !is_whole || [m0, m1] != MAGIC.to_le_bytes() || len == 0 || len > ENTRY_MAX_BYTES {
        return Ok(None);
    }
    content.resize(len, 0);
    let is_valid = fill(content)? && crc32(content).to_le_bytes() == crc;
    Ok(is_valid.then_some((HEAD_BYTES + len) as u64))
}

/// For the fuzzer: builds a log with a header and valid checksums around `contents`.
pub(crate) fn log_of<'a>(name: &str, contents: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    Entry::Header { name, wall_ms: 1 }.write(&mut out);
    for content in contents {
        let start = out.len();
        out.extend_from_slice(&[0; HEAD_BYTES]);
        out.extend_from_slice(content);
        seal(&mut out, start);
    }
    out
}

/// Whether a later mark records that the invalid offset `at` had been durable.
pub(super) fn durable_beyond(rest: &[u8], at: u64) -> bool {
    let (magic, mut content) = (MAGIC.to_le_bytes(), Vec::new());
    let mut places = rest.windows(2).enumerate().filter(|(_, w)| *w == magic);
    places.any(|(place, _)| {
        let mut bytes = rest.get(place..).unwrap_or_default();
        let is_valid = matches!(read_entry(&mut bytes, &mut content), Ok(Some(_)));
        let mut r = Reader::new(if is_valid { &content } else { &[] });
        r.u8() == Some(kind::MARK) && r.varint().is_some_and(|durable| durable > at)
    })
}
