//! Creates the entries of a transfer or an archive below a directory. Their source is not trusted:
//! no path can lead out of the directory.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use fstree::{Cursor, Limit};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use super::wire::{Entry, Kind, malformed};

/// A file being written; its times are set when it is complete.
pub(super) struct OpenFile {
    pub(super) entry: Entry,
    pub(super) file: File,
}

impl OpenFile {
    /// Gives a complete file its attributes and times.
    pub(super) fn finish(&self) -> io::Result<()> {
        set_attributes(self.file.as_fd(), &self.entry)
    }
}

/// A directory of volumes that is being written.
pub(super) struct Destination {
    cursor: Cursor,
    /// The time of the cursor's directory before entries were created in it.
    modified: Option<(i64, i64)>,
}

impl Destination {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        // A volume may be a file system of its own.
        Ok(Self { cursor: Cursor::open(&dir.join("."))?.with_mounts(1), modified: None })
    }

    /// Gives the current directory its time back. This is due after the last entry too.
    pub(super) fn settle(&mut self) -> io::Result<()> {
        let Some(modified) = self.modified.take() else { return Ok(()) };
        Ok(rustix::fs::futimens(self.cursor.dir()?, &times(modified))?)
    }

    /// Prepares for a change to the current directory.
    fn hold_time(&mut self) -> io::Result<()> {
        if self.modified.is_none() && self.cursor.depth() > 0 {
            let stat = rustix::fs::fstat(self.cursor.dir()?)?;
            self.modified = Some((stat.st_mtime, stat.st_mtime_nsec as i64));
        }
        Ok(())
    }

    /// Moves to a path's directory, and returns the name in it.
    fn seek<'a>(&mut self, path: &'a [u8]) -> io::Result<&'a [u8]> {
        let (parent, name) = checked_split(path)?;
        if parent != self.cursor.path() {
            self.settle()?;
            self.cursor.seek(parent)?;
        }
        self.hold_time().map(|()| name)
    }

    /// Splits off the start of a path that leads to the current directory, if it does.
    pub(super) fn known_start<'a>(&self, path: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        path.split_at(self.cursor.way_to(path).map_or(0, |_| self.cursor.path().len()))
    }

    /// Creates the missing directories above a path, and returns their number.
    pub(super) fn make_parents(&mut self, path: &[u8]) -> io::Result<u64> {
        match self.seek(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return found.map(|_| 0),
        }
        let (mode, depth) = (Mode::from_raw_mode(0o755), self.cursor.depth());
        self.hold_time()?;
        for name in self.cursor.way_to(fstree::split(path).0).into_iter().flatten() {
            rustix::fs::mkdirat(self.cursor.dir()?, name, mode)?;
            self.settle()?;
            self.cursor.enter(name)?;
            rustix::fs::fchmod(self.cursor.dir()?, mode)?;
        }
        Ok((self.cursor.depth() - depth) as u64)
    }

    /// Removes what is at a path, whatever it is; nothing there is fine.
    pub(super) fn remove(&mut self, path: &[u8]) -> io::Result<()> {
        match self.seek(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            name => fstree::remove_at(self.cursor.dir()?, name?),
        }
    }

    /// Creates or replaces an entry. A file is returned for its data.
    pub(super) fn make(&mut self, entry: Entry) -> io::Result<Option<OpenFile>> {
        let name = self.seek(&entry.path)?;
        let dir = self.cursor.dir()?;
        match &entry.kind {
            Kind::Dir => {
                let open = || self.cursor.open_entry(name, OFlags::DIRECTORY);
                let fd = match open() {
                    Err(error) if fstree::is_gone(&error) => {
                        replace(dir, name, || rustix::fs::mkdirat(dir, name, Mode::RWXU))?;
                        open()?
                    }
                    opened => opened?,
                };
                set_attributes(fd.as_fd(), &entry)?;
            }
            Kind::File { bytes, fresh } => {
                let new = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let fd = match fresh {
                    true => replace(dir, name, || rustix::fs::openat(dir, name, new, Mode::RWXU))?,
                    false => self.cursor.open_entry(name, OFlags::RDWR | OFlags::NONBLOCK)?,
                };
                rustix::fs::ftruncate(&fd, *bytes)?;
                return Ok(Some(OpenFile { entry, file: fd.into() }));
            }
            // GNU tar stores a file that it is given twice as a link to itself.
            Kind::Link { to } if *to == entry.path => {
                rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            Kind::Link { to } => {
                let (parent, first) = checked_split(to)?;
                let from = self.cursor.open_dir(parent)?;
                replace(dir, name, || {
                    rustix::fs::linkat(&from, first, dir, name, AtFlags::empty())
                })?;
            }
            Kind::Symlink { to } => {
                replace(dir, name, || rustix::fs::symlinkat(to.as_slice(), dir, name))?;
                let (uid, gid) = owner(&entry);
                rustix::fs::chownat(dir, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
                rustix::fs::utimensat(
                    dir,
                    name,
                    &times(entry.modified),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?;
            }
            Kind::Fifo => {
                replace(dir, name, || {
                    rustix::fs::mknodat(dir, name, FileType::Fifo, Mode::RUSR, 0)
                })?;
                // A chmod by name would follow a symlink that has taken its place.
                set_attributes(self.cursor.open_entry(name, OFlags::NONBLOCK)?.as_fd(), &entry)?;
            }
        }
        Ok(None)
    }
}

/// Splits a path into its directory, whose names the cursor checks, and a valid name.
fn checked_split(path: &[u8]) -> io::Result<(&[u8], &[u8])> {
    let (parent, name) = fstree::split(path);
    // Top-level dot files belong to the node.
    if matches!(path, [b'.' | b'/', ..]) || matches!(name, b"" | b"." | b"..") {
        return Err(malformed(
            "volume transfer failed on corrupt data: path is outside the volumes",
        ));
    }
    if path.len() > fstree::PATH_BYTES_MAX { Err(Limit::Path.into()) } else { Ok((parent, name)) }
}

/// Creates an entry in the place of whatever has its name.
fn replace<T>(
    dir: BorrowedFd<'_>,
    name: &[u8],
    create: impl Fn() -> rustix::io::Result<T>,
) -> io::Result<T> {
    match create() {
        Err(Errno::EXIST) => fstree::remove_at(dir, name).and_then(|()| Ok(create()?)),
        created => Ok(created?),
    }
}

fn owner(entry: &Entry) -> (Option<Uid>, Option<Gid>) {
    (Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))
}

/// The owner comes first, because chown clears setuid bits and capabilities.
fn set_attributes(fd: BorrowedFd<'_>, entry: &Entry) -> io::Result<()> {
    let (uid, gid) = owner(entry);
    rustix::fs::fchown(fd, uid, gid)?;
    rustix::fs::fchmod(fd, Mode::from_raw_mode(entry.mode))?;
    if entry.kind != Kind::Fifo {
        for (old, _) in fstree::attributes(fd).unwrap_or_default() {
            if !entry.attributes.iter().any(|(name, _)| *name == old) {
                rustix::fs::fremovexattr(fd, old)?;
            }
        }
        for (name, value) in &entry.attributes {
            rustix::fs::fsetxattr(fd, name.as_slice(), value, XattrFlags::empty())?;
        }
    }
    Ok(rustix::fs::futimens(fd, &times(entry.modified))?)
}

fn times((tv_sec, tv_nsec): (i64, i64)) -> Timestamps {
    let at = Timespec { tv_sec, tv_nsec };
    Timestamps { last_access: at, last_modification: at }
}
