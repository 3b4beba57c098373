//! The store's disk operations. Tests log them and replay a power cut between any two.
//!
//! The order for durability is: write, fsync the file, fsync its directory, rename, fsync the
//! target directory. A failed fsync is never retried, because the page cache may have dropped the
//! data; the whole operation fails instead.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use compact::Sort as _;

use crate::error::{Error, Result};

/// Zeros of this length, at a multiple of it, are left out of a sparse file. Shorter holes would
/// only scatter it.
const BLOCK_BYTES: u64 = 64 << 10;

/// Writeback starts after this many bytes, so that the final fsync has little left to wait for.
const WRITEBACK_BYTES: u64 = 2 << 20;

/// A file being written.
#[derive(Debug)]
pub(crate) struct NewFile {
    file: File,
    path: PathBuf,
    size_bytes: u64,
    /// Writeback has been started up to this offset.
    flushed_bytes: u64,
}

impl NewFile {
    pub(crate) fn create(path: PathBuf) -> Result<NewFile> {
        log::op(|| log::Op::Create(path.clone()))?;
        let file = File::create_new(&path).map_err(|e| Error::io("create", &path, e))?;
        Ok(NewFile { file, path, size_bytes: 0, flushed_bytes: 0 })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        log::op(|| log::Op::Write(self.path.clone(), bytes.to_vec()))?;
        let written = self.file.write_all_at(bytes, self.size_bytes);
        self.size_bytes += bytes.len() as u64;
        written.map_err(|e| Error::io("write", &self.path, e))
    }

    /// Appends, leaving holes for blocks of zeros. Returns the bytes actually written.
    pub(crate) fn write_sparse(&mut self, bytes: &[u8]) -> Result<u64> {
        log::op(|| log::Op::Write(self.path.clone(), bytes.to_vec()))?;
        let error = |e| Error::io("write", &self.path, e);
        let offset = self.size_bytes;
        // `bytes[start..end]` is the current run of blocks with data; a run is one write.
        let (mut start, mut end, mut written) = (0, 0, 0);
        let mut write = |start: usize, end: usize| {
            written += (end - start) as u64;
            self.file.write_all_at(&bytes[start..end], offset + start as u64).map_err(error)
        };
        while end < bytes.len() {
            // The first block may have begun in the previous write.
            let left = (BLOCK_BYTES - (offset + end as u64) % BLOCK_BYTES) as usize;
            let next = bytes.len().min(end + left);
            if bytes[end..next].iter().all(|byte| *byte == 0) {
                write(start, end)?;
                start = next;
            }
            end = next;
        }
        write(start, end)?;
        self.size_bytes += bytes.len() as u64;
        if start == end {
            // Readers of a partial layer must find a trailing hole too.
            self.file.set_len(self.size_bytes).map_err(error)?;
        }
        Ok(written)
    }

    /// Starts writing completed stretches to disk, for a large file that will be synced.
    pub(crate) fn start_writeback(&mut self) {
        let end = self.size_bytes - self.size_bytes % WRITEBACK_BYTES;
        if end > self.flushed_bytes {
            #[cfg(target_os = "linux")]
            crate::sys::start_writeback(&self.file, self.flushed_bytes, end - self.flushed_bytes);
            self.flushed_bytes = end;
        }
    }

    /// Drops the pages of a range that have reached the disk from the page cache.
    pub(crate) fn drop_cache(&self, range: Range<u64>) {
        if let Some(length) = NonZeroU64::new(range.end - range.start) {
            // It is only advice.
            #[cfg(target_os = "linux")]
            let _ = rustix::fs::fadvise(
                &self.file,
                range.start,
                Some(length),
                rustix::fs::Advice::DontNeed,
            );
            #[cfg(not(target_os = "linux"))]
            let _ = length;
        }
    }

    pub(crate) fn sync(self) -> Result<()> {
        log::op(|| log::Op::SyncFile(self.path.clone()))?;
        self.file.sync_all().map_err(|e| Error::io("fsync", &self.path, e))
    }
}

/// Writes and syncs a whole file. Its name is not durable until its directory is synced.
pub(crate) fn write_file(path: PathBuf, bytes: &[u8]) -> Result<()> {
    let mut f = NewFile::create(path)?;
    f.write(bytes)?;
    f.sync()
}

/// Reads a file of at most `max` bytes; None where there is none.
pub(crate) fn read_file(path: &Path, what: &'static str, max: u64) -> Result<Option<Vec<u8>>> {
    let file = match File::open(path) {
        Ok(f) => f,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(Error::io("open", path, e)),
    };
    let mut bytes = Vec::new();
    file.take(max + 1).read_to_end(&mut bytes).map_err(|e| Error::io("read", path, e))?;
    let found = bytes.len() as u64;
    if found > max { Err(Error::TooBig { what, limit: max, found }) } else { Ok(Some(bytes)) }
}

/// Creates a directory unless it exists.
pub(crate) fn make_dir(path: &Path) -> Result<()> {
    match fs::create_dir(path) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(e) => Err(Error::io("mkdir", path, e)),
        Ok(()) => log::op(|| log::Op::MakeDir(path.into())),
    }
}

pub(crate) fn sync_dir(path: &Path) -> Result<()> {
    log::op(|| log::Op::SyncDir(path.into()))?;
    let sync = || File::open(path)?.sync_all();
    sync().map_err(|e| Error::io("fsync", path, e))
}

/// Renames and makes both directories' changes durable.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    log::op(|| log::Op::Rename(from.into(), to.into()))?;
    fs::rename(from, to).map_err(|e| Error::io("rename", to, e))?;
    for dir in [to.parent(), from.parent()].into_iter().flatten() {
        sync_dir(dir)?;
    }
    Ok(())
}

/// Removes a file durably; false where there is none.
pub(crate) fn remove_file(path: &Path) -> Result<bool> {
    log::op(|| log::Op::Remove(path.into()))?;
    match fs::remove_file(path) {
        Ok(()) => path.parent().map_or(Ok(()), sync_dir).map(|()| true),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
        Err(e) => Err(Error::io("unlink", path, e)),
    }
}

/// Removes a file or a tree without following symlinks. A missing one is not an error.
pub(crate) fn remove_tree(path: &Path) -> Result<()> {
    log::op(|| log::Op::Remove(path.into()))?;
    fstree::remove(path).map_err(|e| Error::io("remove", path, e))
}

/// Whether a directory's files are in memory.
#[cfg(target_os = "linux")]
pub(crate) fn is_in_memory(dir: &Path) -> bool {
    /// `TMPFS_MAGIC` and `RAMFS_MAGIC` of linux/magic.h.
    const MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];
    rustix::fs::statfs(dir).is_ok_and(|s| MEMORY.contains(&s.f_type))
}

/// The names in a directory that are UTF-8, sorted.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>> {
    let read = || -> std::io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.stable_sort();
        Ok(names)
    };
    read().map_err(|e| Error::io("readdir", dir, e))
}

#[cfg(not(test))]
mod log {
    //! Outside tests there is no log; the closures are never run.
    use crate::error::Result;
    use std::path::PathBuf;

    #[allow(dead_code)]
    pub(super) enum Op {
        Create(PathBuf),
        Write(PathBuf, Vec<u8>),
        SyncFile(PathBuf),
        MakeDir(PathBuf),
        SyncDir(PathBuf),
        Rename(PathBuf, PathBuf),
        Remove(PathBuf),
    }

    pub(super) fn op(_: impl FnOnce() -> Op) -> Result<()> {
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod log;
