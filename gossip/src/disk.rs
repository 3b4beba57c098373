//! Persistent state: the boot counter, the records and the roster. `replay` reads the log.
//!
//! ```text
//! generation   8 bytes counter, 4 bytes CRC    replaced by rename
//! log          entries ([`log`])               replaced by rename when it has grown
//! ```

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc32fast::hash as crc32;

use crate::api::Persist;
use crate::core::PersistedState;
use crate::error::{Corruption, Error};
use crate::map::Record;
use crate::member::MemberInfo;
use crate::message::GENERATION_MAX;
use crate::wire::Reader;

mod files;
mod image;
mod log;
mod replay;
mod worker;

use files::{Files, LogFile, RealFiles};
use log::Entry;
use replay::{LogContents, Records, load};

pub use image::LogImage;
pub(crate) use log::log_of;
pub(crate) use replay::load_bytes;
pub(crate) use worker::Worker;

/// The log is compacted when it exceeds its initial snapshot by this factor plus
/// `GROWTH_MIN_BYTES`.
const GROWTH: u64 = 3;
const GROWTH_MIN_BYTES: u64 = 1 << 20;
/// Largest log that is loaded: more than twice the map's quota.
const LOG_MAX_BYTES: u64 = 512 << 20;
/// The part of the write buffer that outlasts a burst.
const BATCH_KEPT_BYTES: usize = 16 << 10;

/// The open log of one node.
#[derive(Debug)]
pub(crate) struct Disk {
    files: Arc<dyn Files + Sync>,
    dir: PathBuf,
    name: String,
    log: Box<dyn LogFile>,
    len: u64,
    snapshot_len: u64,
    /// Entries not yet written.
    batch: Vec<u8>,
    unsynced: bool,
    /// The synced offset, if no mark entry records it yet.
    mark: Option<u64>,
    /// A write or fsync failed, so the file's content is unknown. It is never written again; a
    /// snapshot in a new file replaces it.
    broken: bool,
    /// Entries of a later version, copied into each new log.
    unknown: Vec<Vec<u8>>,
    /// Locks the directory against other processes.
    lock: Option<File>,
}

impl Disk {
    /// Opens or creates the log in `dir`. Returns its content and this boot's generation, which is
    /// already persisted.
    ///
    /// # Errors
    /// [`Error::File`], [`Error::Corrupt`], [`Error::InUse`].
    pub(crate) fn open(
        dir: &Path,
        name: &str,
        wall_ms: u64,
    ) -> Result<(Disk, PersistedState<Records>, u64), Error> {
        Disk::open_on(Arc::new(RealFiles), dir, name, wall_ms)
    }

    fn open_on(
        files: Arc<dyn Files + Sync>,
        dir: &Path,
        name: &str,
        wall_ms: u64,
    ) -> Result<(Disk, PersistedState<Records>, u64), Error> {
        let new = files.make_dir(dir).map_err(|e| failed("create directory", dir, &e))?;
        if let Some(parent) = dir.parent().filter(|_| new) {
            // Otherwise a power cut could lose the directory, and the boot counter with it.
            files.sync_dir(parent).map_err(|e| failed("fsync directory", parent, &e))?;
        }
        let lock = files.lock(dir).map_err(|e| match e.kind() {
            io::ErrorKind::WouldBlock => Error::InUse { path: dir.to_owned() },
            _ => failed("lock", dir, &e),
        })?;
        let generation = read_generation(&*files, dir)? + 1;
        write_generation(&*files, dir, generation)?;
        let path = dir.join("log");
        let len = files.len(&path).map_err(|e| failed("stat", &path, &e))?;
        if len.is_some_and(|len| len > LOG_MAX_BYTES) {
            let reason = Corruption::TooLarge;
            return Err(Error::Corrupt { path, offset_bytes: LOG_MAX_BYTES, reason });
        }
        let reader = files.read(&path).map_err(|e| failed("open", &path, &e))?;
        let reader = reader.unwrap_or_else(|| Box::new(io::empty()));
        let LogContents { mut restored, keep, durable, unknown } = load(reader, name, &path)?;
        if keep == 0 {
            let disk = Disk::create(files, dir, name, wall_ms, &mut std::iter::empty())?;
            return Ok((Disk { lock, ..disk }, restored, generation));
        }
        let mut log = files.open(&path).map_err(|e| failed("open", &path, &e))?;
        // After a failed fsync in an earlier process, these pages may be marked clean without being
        // on disk. Another fsync would not write them, so they are rewritten.
        let tail = restored.records.bytes(durable, keep).map_err(|e| failed("read", &path, &e))?;
        log.rewrite(durable, &tail).map_err(|e| failed("repair the log file", &path, &e))?;
        log.sync().map_err(|e| failed("fsync", &path, &e))?;
        let disk = Disk {
            files,
            dir: dir.to_owned(),
            name: name.to_owned(),
            log,
            len: keep,
            snapshot_len: keep,
            batch: Vec::new(),
            unsynced: false,
            mark: Some(keep),
            broken: false,
            unknown,
            lock,
        };
        Ok((disk, restored, generation))
    }

    /// Writes a new log beside the old one and renames it into place.
    fn create(
        files: Arc<dyn Files + Sync>,
        dir: &Path,
        name: &str,
        wall_ms: u64,
        entries: &mut dyn Iterator<Item = Entry<'_>>,
    ) -> Result<Disk, Error> {
        let fresh = dir.join("log.new");
        let made = Disk::create_at(&fresh, files.clone(), dir, name, wall_ms, entries);
        if made.is_err() {
            // The partial file may be filling the disk. If removal fails, the next attempt removes
            // it.
            let _ = files.remove(&fresh);
        }
        made
    }

    fn create_at(
        fresh: &Path,
        files: Arc<dyn Files + Sync>,
        dir: &Path,
        name: &str,
        wall_ms: u64,
        entries: &mut dyn Iterator<Item = Entry<'_>>,
    ) -> Result<Disk, Error> {
        let path = dir.join("log");
        let mut log = files.create(fresh).map_err(|e| failed("create", fresh, &e))?;
        let mut batch = Vec::new();
        Entry::Header { name, wall_ms }.write(&mut batch);
        let mut len = 0;
        let mut write = |batch: &mut Vec<u8>, at_least: usize| {
            if batch.len() > at_least {
                log.write(batch).map_err(|e| failed("write", fresh, &e))?;
                len += batch.len() as u64;
                batch.clear();
            }
            Ok(())
        };
        for entry in entries {
            entry.write(&mut batch);
            write(&mut batch, 1 << 18)?;
        }
        write(&mut batch, 0)?;
        log.sync().map_err(|e| failed("fsync", fresh, &e))?;
        files.rename(fresh, &path).map_err(|e| failed("rename", fresh, &e))?;
        sync_dir(&*files, dir)?;
        Ok(Disk {
            files,
            dir: dir.to_owned(),
            name: name.to_owned(),
            log,
            len,
            snapshot_len: len,
            batch,
            unsynced: false,
            mark: Some(len),
            broken: false,
            unknown: Vec::new(),
            lock: None,
        })
    }

    /// Buffers a change. [`Disk::write`] passes it to the kernel, and [`Disk::sync`] makes it
    /// durable.
    pub(crate) fn append(&mut self, what: &Persist) -> Result<(), Error> {
        if let Persist::Generation(generation) = what {
            return write_generation(&*self.files, &self.dir, *generation);
        }
        let Some(entry) = Entry::of(what) else { return Ok(()) };
        if self.broken {
            return Ok(());
        }
        if let Some(durable) = self.mark.take() {
            Entry::Mark { durable, wall_ms: crate::wall_ms() }.write(&mut self.batch);
        }
        entry.write(&mut self.batch);
        Ok(())
    }

    /// Logs the wall clock, from which the next boot measures its downtime.
    pub(crate) fn touch(&mut self) {
        if !self.broken {
            let durable = self.mark.take().unwrap_or(0);
            Entry::Mark { durable, wall_ms: crate::wall_ms() }.write(&mut self.batch);
        }
    }

    /// Hands the batch to the kernel.
    pub(crate) fn write(&mut self) -> Result<(), Error> {
        if self.batch.is_empty() || self.broken {
            return Ok(());
        }
        if let Err(e) = self.log.write(&self.batch) {
            self.broken = true;
            return Err(failed("write", &self.dir.join("log"), &e));
        }
        self.len += self.batch.len() as u64;
        self.batch.clear();
        self.batch.shrink_to(BATCH_KEPT_BYTES);
        self.unsynced = true;
        Ok(())
    }

    /// Makes everything appended so far durable.
    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.write()?;
        if !self.unsynced || self.broken {
            return Ok(());
        }
        if let Err(e) = self.log.sync() {
            // The kernel may have dropped the dirty pages: a second fsync would lie (fsyncgate).
            self.broken = true;
            return Err(failed("fsync", &self.dir.join("log"), &e));
        }
        self.unsynced = false;
        self.mark = Some(self.len);
        Ok(())
    }

    pub(crate) fn is_healthy(&self) -> bool {
        !self.broken
    }

    /// Whether the log has grown enough to be compacted.
    pub(crate) fn needs_compaction(&self) -> bool {
        !self.broken && self.len > self.snapshot_len * GROWTH + GROWTH_MIN_BYTES
    }

    /// Replaces the log, even a broken one, with a snapshot of the current state.
    pub(crate) fn snapshot(
        &mut self,
        wall_ms: u64,
        records: impl Iterator<Item = Record>,
        roster: &[MemberInfo],
    ) -> Result<(), Error> {
        let unknown = self.unknown.clone();
        let later = unknown.clone().into_iter().map(Entry::Unknown);
        let known = records.map(Entry::Record).chain(roster.iter().map(Entry::Member));
        let mut entries = later.chain(known);
        match Disk::create(self.files.clone(), &self.dir, &self.name, wall_ms, &mut entries) {
            Ok(disk) => {
                *self = Disk { lock: self.lock.take(), unknown, ..disk };
                Ok(())
            }
            Err(error) => {
                self.broken = true;
                Err(error)
            }
        }
    }
}

fn read_generation(files: &dyn Files, dir: &Path) -> Result<u64, Error> {
    let path = dir.join("generation");
    let (mut bytes, unreadable) = (Vec::new(), |e| failed("read", &path, &e));
    let Some(file) = files.read(&path).map_err(unreadable)? else { return Ok(0) };
    file.take(64).read_to_end(&mut bytes).map_err(unreadable)?;
    read_counter(&bytes).ok_or(Error::Corrupt {
        path,
        offset_bytes: 0,
        reason: Corruption::Checksum,
    })
}

/// Parses a generation file; `None` if it is corrupt or its counter cannot be incremented.
pub(crate) fn read_counter(bytes: &[u8]) -> Option<u64> {
    let mut r = Reader::new(bytes);
    let (counter, crc) = (r.u64()?, r.u32()?);
    (crc == crc32(&counter.to_le_bytes()) && counter < GENERATION_MAX).then_some(counter)
}

/// Encodes a generation file.
pub(crate) fn counter_bytes(counter: u64) -> Vec<u8> {
    let counter = counter.to_le_bytes();
    [&counter[..], &crc32(&counter).to_le_bytes()].concat()
}

fn write_generation(files: &dyn Files, dir: &Path, generation: u64) -> Result<(), Error> {
    let (path, fresh) = (dir.join("generation"), dir.join("generation.new"));
    let mut file = files.create(&fresh).map_err(|e| failed("create", &fresh, &e))?;
    file.write(&counter_bytes(generation)).map_err(|e| failed("write", &fresh, &e))?;
    file.sync().map_err(|e| failed("fsync", &fresh, &e))?;
    files.rename(&fresh, &path).map_err(|e| failed("rename", &fresh, &e))?;
    sync_dir(files, dir)
}

fn sync_dir(files: &dyn Files, dir: &Path) -> Result<(), Error> {
    files.sync_dir(dir).map_err(|e| failed("fsync directory", dir, &e))
}

fn failed(operation: &'static str, path: &Path, error: &io::Error) -> Error {
    let errno = error.raw_os_error().unwrap_or(0);
    Error::File { operation, path: path.to_owned(), errno }
}

/// [`Disk::open_on`] for the node "me", with all records read.
#[cfg(test)]
fn open_whole(
    files: impl Files + Sync + 'static,
    dir: &Path,
) -> Result<(Disk, PersistedState, u64), Error> {
    let (disk, restored, generation) = Disk::open_on(Arc::new(files), dir, "me", 5)?;
    Ok((disk, restored.collect()?, generation))
}

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod tests;
