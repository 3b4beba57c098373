//! Reading a log, with recovery from torn writes. A large flock's log is larger than its map in
//! memory, so it is streamed twice: first to check it and find each key's last entry, then to load
//! those.

use std::io::{self, Cursor, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use compact::BTreeMap;

use super::failed;
use super::files::LogReader;
use super::log::{VERSION, durable_beyond, kind, read_entry};
use crate::core::PersistedState;
use crate::error::{Corruption, Error};
use crate::map::{Record, key_hash};
use crate::member::MemberInfo;
use crate::message::{RecordView, Update, read_record};
use crate::wire::Reader;

/// Total size of the unknown entries that are kept. Beyond it, the oldest are dropped.
const UNKNOWN_MAX_BYTES: usize = 1 << 20;

/// The result of checking a log.
pub(super) struct LogContents {
    pub(super) restored: PersistedState<Records>,
    /// Length of the valid prefix.
    pub(super) keep: u64,
    /// Length of the prefix that the last mark records as durable.
    pub(super) durable: u64,
    /// Entries of a later version, in order.
    pub(super) unknown: Vec<Vec<u8>>,
}

/// A log's current records, in the order in which they were written. It ends early on an error,
/// which [`Records::finish`] returns.
#[derive(Debug)]
pub(crate) struct Records {
    log: Box<dyn LogReader>,
    path: PathBuf,
    /// The offset of the next read.
    at: u64,
    offsets: std::vec::IntoIter<u64>,
    error: Option<Error>,
}

impl Records {
    /// # Errors
    /// [`Error::File`], or [`Error::Corrupt`] if the log has changed since it was checked.
    pub(crate) fn finish(self) -> Result<(), Error> {
        self.error.map_or(Ok(()), Err)
    }

    /// The log's bytes between two offsets.
    pub(super) fn bytes(&mut self, from: u64, to: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (to - from) as usize];
        self.log.seek(SeekFrom::Start(from))?;
        self.at = self.log.read_exact(&mut bytes).map(|()| to)?;
        Ok(bytes)
    }

    fn read(&mut self, offset: u64) -> Result<Record, Error> {
        let mut content = Vec::new();
        // A relative seek keeps the buffer.
        let sought = self.log.seek_relative(offset.wrapping_sub(self.at).cast_signed());
        let len = sought.and_then(|()| read_entry(&mut self.log, &mut content));
        let len = len.map_err(|e| failed("read", &self.path, &e))?;
        self.at = offset + len.unwrap_or(0);
        let record = len.and_then(|_| read_record(&mut Reader::new(content.get(1..)?)));
        record.ok_or_else(|| corrupt(&self.path, offset, Corruption::Checksum))
    }
}

impl Iterator for Records {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        let offset = self.offsets.next().filter(|_| self.error.is_none())?;
        self.read(offset).map_err(|error| self.error = Some(error)).ok()
    }
}

impl PersistedState<Records> {
    /// Reads all records at once, and sorts them by key.
    pub(crate) fn collect(mut self) -> Result<PersistedState, Error> {
        let mut records: Vec<Record> = self.records.by_ref().collect();
        records.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        self.records.finish()?;
        Ok(PersistedState { records, roster: self.roster, saved_ms: self.saved_ms })
    }
}

/// Checks a log.
///
/// # Errors
/// [`Error::File`]; [`Error::Corrupt`] if the durable part is damaged, or the log belongs to
/// another node or needs a later version.
pub(super) fn load(
    mut log: Box<dyn LogReader>,
    name: &str,
    path: &Path,
) -> Result<LogContents, Error> {
    let unreadable = |e| failed("read", path, &e);
    let (mut state, mut content, mut keep) = (Replay::default(), Vec::new(), 0);
    while let Some(len) = read_entry(&mut log, &mut content).map_err(unreadable)? {
        if keep == 0 && content.first() != Some(&kind::HEADER) {
            return Err(corrupt(path, 0, Corruption::NoHeader));
        }
        state.apply(keep, &content, name).map_err(|reason| corrupt(path, keep, reason))?;
        keep += len;
    }
    let mut rest = Vec::new();
    log.seek(SeekFrom::Start(keep)).and_then(|_| log.read_to_end(&mut rest)).map_err(unreadable)?;
    if durable_beyond(&rest, keep) {
        return Err(corrupt(path, keep, Corruption::Checksum));
    }
    let Replay { offsets, roster, saved_ms, durable, unknown } = state;
    let mut offsets: Vec<u64> = offsets.into_values().collect();
    offsets.sort_unstable();
    let (at, offsets) = (keep + rest.len() as u64, offsets.into_iter());
    let records = Records { log, path: path.to_owned(), at, offsets, error: None };
    let restored = PersistedState { records, roster: roster.into_values().collect(), saved_ms };
    Ok(LogContents { restored, keep, durable: durable.min(keep), unknown })
}

/// For simulations and the fuzzer: [`load`] without a file.
pub(crate) fn load_bytes(bytes: &[u8], name: &str) -> Result<PersistedState, Error> {
    load(Box::new(Cursor::new(bytes.to_vec())), name, Path::new("log"))?.restored.collect()
}

fn corrupt(path: &Path, offset_bytes: u64, reason: Corruption) -> Error {
    Error::Corrupt { path: path.to_owned(), offset_bytes, reason }
}

#[derive(Default)]
struct Replay {
    /// The last entry of each record, by key hash. The map admits one key per hash.
    offsets: BTreeMap<u64, u64>,
    roster: BTreeMap<String, MemberInfo>,
    saved_ms: u64,
    durable: u64,
    unknown: Vec<Vec<u8>>,
}

impl Replay {
    fn apply(&mut self, offset: u64, content: &[u8], name: &str) -> Result<(), Corruption> {
        const BAD: Corruption = Corruption::MalformedEntry;
        let mut r = Reader::new(content);
        match r.u8().ok_or(BAD)? {
            kind::HEADER => {
                if r.varint().ok_or(BAD)? > VERSION {
                    return Err(Corruption::NewerVersion);
                }
                if r.text() != Some(name) {
                    return Err(Corruption::OtherNode);
                }
                self.saved_ms = r.varint().ok_or(BAD)?;
            }
            kind::RECORD => {
                let record = RecordView::read(&mut r).ok_or(BAD)?;
                self.offsets.insert(key_hash(record.key), offset);
            }
            kind::DROPPED => {
                self.offsets.remove(&key_hash(r.text().ok_or(BAD)?));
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
}
