//! The log's file operations, behind a trait so that tests can inject an error or a crash at each.

use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write as _};
use std::path::Path;

pub(super) trait Files: fmt::Debug + Send {
    /// Creates a directory and its parents. Returns `true` if it did not exist.
    fn make_dir(&self, dir: &Path) -> io::Result<bool>;
    /// Length of a file; `None` when there is none.
    fn len(&self, path: &Path) -> io::Result<Option<u64>>;
    /// Opens a file for reading; `None` if it does not exist.
    fn read(&self, path: &Path) -> io::Result<Option<Box<dyn LogReader>>>;
    /// Locks a directory until the returned file is dropped; a model returns `None`. Fails with
    /// `EWOULDBLOCK` if another process holds the lock.
    fn lock(&self, dir: &Path) -> io::Result<Option<File>>;
    /// Creates an empty file, replacing any of that name. It is a new inode, because an fsync of
    /// the old one may have failed.
    fn create(&self, path: &Path) -> io::Result<Box<dyn LogFile>>;
    /// Opens an existing file for writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn LogFile>>;
    /// Removes a file if it exists.
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

pub(super) trait LogReader: Read + Seek + fmt::Debug {}

impl<T: Read + Seek + fmt::Debug> LogReader for T {}

/// An append-only file.
pub(super) trait LogFile: fmt::Debug + Send {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Writes the existing `bytes` at offset `from` again and truncates the file after them. Later
    /// writes append there.
    fn rewrite(&mut self, from: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes its content durable.
    fn sync(&mut self) -> io::Result<()>;
}

#[derive(Debug)]
pub(super) struct RealFiles;

impl Files for RealFiles {
    fn make_dir(&self, dir: &Path) -> io::Result<bool> {
        let new = !dir.try_exists()?;
        fs::create_dir_all(dir).map(|()| new)
    }

    fn len(&self, path: &Path) -> io::Result<Option<u64>> {
        absent(fs::metadata(path).map(|meta| meta.len()))
    }

    fn read(&self, path: &Path) -> io::Result<Option<Box<dyn LogReader>>> {
        let buffered = |file| Box::new(BufReader::with_capacity(64 << 10, file)) as _;
        absent(File::open(path).map(buffered))
    }

    fn lock(&self, dir: &Path) -> io::Result<Option<File>> {
        // flock(2) on the directory itself is released however the process ends, and leaves no lock
        // file.
        let file = File::open(dir)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Err(io::Error::from_raw_os_error(libc::EWOULDBLOCK)),
            Err(TryLockError::Error(e)) => Err(e),
        }
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn LogFile>> {
        self.remove(path)?;
        File::create_new(path).map(|file| Box::new(file) as Box<dyn LogFile>)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn LogFile>> {
        let file = OpenOptions::new().write(true).open(path);
        file.map(|file| Box::new(file) as Box<dyn LogFile>)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        absent(fs::remove_file(path)).map(drop)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

impl LogFile for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }

    fn rewrite(&mut self, from: u64, bytes: &[u8]) -> io::Result<()> {
        // Overwrite first and truncate afterwards, so that a crash in between finds the old bytes.
        self.seek(SeekFrom::Start(from))?;
        self.write_all(bytes)?;
        self.set_len(from + bytes.len() as u64)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}

fn absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}
