//! The log's format, and recovery from torn writes and corruption.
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

use std::path::Path;

use crc32fast::hash as crc32;

use crate::api::Persist;
use crate::core::PersistedState;
use crate::error::Error;
use crate::map::Record;
use crate::member::MemberInfo;
use crate::message::{RecordView, Update, put_record};
use crate::wire::{Reader, put_text, put_varint};

const MAGIC: u16 = 0x51e1;
const HEAD_BYTES: usize = 2 + 4 + 4;
/// Longest entry: a record with its kind.
const ENTRY_MAX_BYTES: usize = crate::map::ENCODED_MAX_BYTES + 64;
/// The format version written into the header.
const VERSION: u64 = 1;
/// Total size of the unknown entries that are kept. Beyond it, the oldest are dropped.
const UNKNOWN_MAX_BYTES: usize = 1 << 20;

mod kind {
    pub(super) const HEADER: u8 = 0;
    pub(super) const RECORD: u8 = 1;
    pub(super) const DROPPED: u8 = 2;
    pub(super) const MEMBER: u8 = 3;
    pub(super) const FORGOTTEN: u8 = 4;
    pub(super) const MARK: u8 = 5;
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

/// The entry at the start of `bytes` and its length.
fn entry(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let mut r = Reader::new(bytes);
    let (magic, len, crc) = (r.u16()?, r.u32()? as usize, r.u32()?);
    // A zeroed page after a magic would otherwise parse as a valid empty entry.
    if magic != MAGIC || len == 0 || len > ENTRY_MAX_BYTES {
        return None;
    }
    let content = r.bytes(len)?;
    (crc32(content) == crc).then_some((content, HEAD_BYTES + len))
}

/// The result of reading a log.
pub(super) struct LogContents {
    pub(super) restored: PersistedState,
    /// Length of the valid prefix.
    pub(super) keep: usize,
    /// Length of the prefix that the last mark records as durable.
    pub(super) durable: usize,
    /// Entries of a later version, in order.
    pub(super) unknown: Vec<Vec<u8>>,
}

/// Reads a log.
///
/// # Errors
/// [`Error::Corrupt`] if the durable part is damaged, or the log belongs to another node or needs a
/// later version.
pub(super) fn load(bytes: &[u8], name: &str, path: &Path) -> Result<LogContents, Error> {
    let corrupt = |offset: usize, reason| Error::Corrupt {
        path: path.to_owned(),
        offset_bytes: offset as u64,
        reason,
    };
    let mut state = Replay::default();
    let mut at = 0;
    while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
        let Some((content, len)) = entry(rest) else {
            if durable_beyond(rest, at as u64) {
                return Err(corrupt(at, "checksum"));
            }
            break;
        };
        if at == 0 && content.first() != Some(&kind::HEADER) {
            return Err(corrupt(0, "no header"));
        }
        state.apply(content, name).map_err(|reason| corrupt(at, reason))?;
        at += len;
    }
    let durable = usize::try_from(state.durable).unwrap_or(at).min(at);
    let unknown = std::mem::take(&mut state.unknown);
    Ok(LogContents { restored: state.finish(), keep: at, durable, unknown })
}

/// For the fuzzer: [`load`] without a file.
pub(crate) fn load_bytes(bytes: &[u8], name: &str) -> Result<PersistedState, Error> {
    load(bytes, name, Path::new("log")).map(|loaded| loaded.restored)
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
fn durable_beyond(rest: &[u8], at: u64) -> bool {
    let magic = MAGIC.to_le_bytes();
    let places = rest.windows(2).enumerate().filter(|(_, w)| *w == magic);
    places.filter_map(|(i, _)| entry(rest.get(i..)?)).any(|(content, _)| {
        let mut r = Reader::new(content);
        r.u8() == Some(kind::MARK) && r.varint().is_some_and(|durable| durable > at)
    })
}

#[derive(Default)]
struct Replay<'a> {
    /// Copied out of the log only at the end, in key order. In the log's order, the records that
    /// are packed next would leave holes between all others.
    records: std::collections::BTreeMap<&'a str, RecordView<'a>>,
    roster: std::collections::BTreeMap<String, MemberInfo>,
    saved_ms: u64,
    durable: u64,
    unknown: Vec<Vec<u8>>,
}

impl<'a> Replay<'a> {
    fn apply(&mut self, content: &'a [u8], name: &str) -> Result<(), &'static str> {
        const BAD: &str = "malformed entry";
        let mut r = Reader::new(content);
        match r.u8().ok_or(BAD)? {
            kind::HEADER => {
                if r.varint().ok_or(BAD)? > VERSION {
                    return Err("it needs a later version of Quelea");
                }
                if r.text() != Some(name) {
                    return Err("written by a node of another name");
                }
                self.saved_ms = r.varint().ok_or(BAD)?;
            }
            kind::RECORD => {
                let record = RecordView::read(&mut r).ok_or(BAD)?;
                self.records.insert(record.key, record);
            }
            kind::DROPPED => {
                self.records.remove(r.text().ok_or(BAD)?);
            }
            kind::MEMBER => {
                let info = Update::read(&mut r).and_then(Update::to_info).ok_or(BAD)?;
                self.roster.insert(info.name.clone(), info);
            }
            kind::FORGOTTEN => {
                self.roster.remove(r.text().ok_or(BAD)?);
            }
            kind::MARK => {
                self.durable = self.durable.max(r.varint().ok_or(BAD)?);
                self.saved_ms = self.saved_ms.max(r.varint().ok_or(BAD)?);
            }
            _ => self.keep(content),
        }
        Ok(())
    }

    fn keep(&mut self, content: &[u8]) {
        self.unknown.push(content.to_vec());
        let mut bytes: usize = self.unknown.iter().map(Vec::len).sum();
        while bytes > UNKNOWN_MAX_BYTES {
            bytes -= self.unknown.remove(0).len();
        }
    }

    fn finish(self) -> PersistedState {
        PersistedState {
            records: self.records.into_values().map(RecordView::to_record).collect(),
            roster: self.roster.into_values().collect(),
            saved_ms: self.saved_ms,
        }
    }
}
