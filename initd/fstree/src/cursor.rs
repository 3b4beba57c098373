//! A position in a tree, which moves one directory at a time.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use crate::{Limit, is_gone};

/// The deepest nesting. Each level takes its name and about 150 bytes of memory.
pub const DEPTH_MAX: usize = if cfg!(test) { 1 << 13 } else { 1 << 17 };
/// The innermost directories stay open. The others are opened again on the way up.
const OPEN_MAX: usize = 16;
/// How often renames can make a cursor search its way from the root.
const SEARCHES_MAX: usize = 256;

const READ: OFlags =
    OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);
pub(crate) const DIRECTORY: OFlags = READ.union(OFlags::DIRECTORY);

/// Device and inode.
pub(crate) type Identity = (u64, u64);

pub(crate) fn identity(stat: &Stat) -> Identity {
    (stat.st_dev as u64, stat.st_ino as u64)
}

/// Splits a relative path into its directory, which may be empty, and its last name.
#[must_use]
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    slash.map_or((b"", path), |at| (&path[..at], &path[at + 1..]))
}

#[derive(Debug)]
struct Level {
    identity: Identity,
    fd: Option<OwnedFd>,
}

/// A directory at or below a root. It only ever holds directories that it has entered from there.
#[derive(Debug)]
pub struct Cursor {
    root: OwnedFd,
    levels: Vec<Level>,
    path: Vec<u8>,
    mount_depth: usize,
    searches: usize,
}

impl Cursor {
    /// Starts at a directory. The caller trusts the path, except for its last name.
    pub fn open(root: &Path) -> io::Result<Self> {
        Self::open_at(CWD, root)
    }

    /// Starts at an open directory.
    pub fn at(root: impl AsFd) -> io::Result<Self> {
        Self::open_at(root.as_fd(), Path::new("."))
    }

    pub(crate) fn open_at(dir: BorrowedFd<'_>, root: &Path) -> io::Result<Self> {
        let root = rustix::fs::openat(dir, root, DIRECTORY, Mode::empty())?;
        Ok(Self { root, levels: Vec::new(), path: Vec::new(), mount_depth: 0, searches: 0 })
    }

    /// Allows mount points down to this depth; 1 stands for the entries of the root.
    #[must_use]
    pub fn with_mounts(self, mount_depth: usize) -> Self {
        Self { mount_depth, ..self }
    }

    /// Opens a directory by its path from the root, and stays here.
    pub fn open_dir(&self, path: &[u8]) -> io::Result<OwnedFd> {
        if path == self.path {
            return self.dir()?.try_clone_to_owned();
        }
        let names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        names.enumerate().try_fold(self.root.try_clone()?, |dir, (at, name)| {
            open(dir.as_fd(), name, DIRECTORY, at < self.mount_depth)
        })
    }

    /// The current directory.
    ///
    /// # Errors
    /// `ENOENT` if it was moved away while the cursor was far below it.
    pub fn dir(&self) -> io::Result<BorrowedFd<'_>> {
        let fd = self.levels.last().map_or(Some(&self.root), |level| level.fd.as_ref());
        Ok(fd.ok_or(Errno::NOENT)?.as_fd())
    }

    /// 0 at the root.
    #[must_use]
    pub fn depth(&self) -> usize {
        self.levels.len()
    }

    /// The path from the root, without a slash at either end.
    #[must_use]
    pub fn path(&self) -> &[u8] {
        &self.path
    }

    /// The path of an entry of the current directory.
    #[must_use]
    pub fn path_of(&self, name: &[u8]) -> Vec<u8> {
        if self.path.is_empty() { name.to_vec() } else { [&self.path, &b"/"[..], name].concat() }
    }

    /// Moves into a subdirectory. After an error the cursor has not moved.
    pub fn enter(&mut self, name: &[u8]) -> io::Result<()> {
        if self.depth() >= DEPTH_MAX {
            return Err(Limit::Depth.into());
        }
        let fd = self.open_entry(name, DIRECTORY)?;
        self.levels.push(Level { identity: identity(&rustix::fs::fstat(&fd)?), fd: Some(fd) });
        if !self.path.is_empty() {
            self.path.push(b'/');
        }
        self.path.extend_from_slice(name);
        if let Some(far) = self.levels.iter_mut().nth_back(OPEN_MAX) {
            far.fd = None;
        }
        Ok(())
    }

    /// Moves back to the directory from which the current one was entered. At the root it stays.
    pub fn leave(&mut self) -> io::Result<()> {
        let left = self.levels.pop().and_then(|level| level.fd);
        self.path.truncate(split(&self.path).0.len());
        let closed = self.levels.last_mut().filter(|level| level.fd.is_none());
        let (Some(left), Some(level)) = (left, closed) else { return Ok(()) };
        // After a rename `..` is another directory, from which the way up would pass the root.
        match rustix::fs::openat(left, c"..", DIRECTORY, Mode::empty()) {
            Ok(fd) if identity(&rustix::fs::fstat(&fd)?) == level.identity => level.fd = Some(fd),
            _ => self.search()?,
        }
        Ok(())
    }

    /// Opens the innermost level that is still at its path.
    fn search(&mut self) -> io::Result<()> {
        self.searches += 1;
        if self.searches > SEARCHES_MAX {
            return Err(Limit::Changes.into());
        }
        let mut found: Option<(usize, OwnedFd)> = None;
        for (at, name) in self.path.split(|byte| *byte == b'/').enumerate() {
            let dir = found.as_ref().map_or(&self.root, |(_, fd)| fd);
            match open(dir.as_fd(), name, DIRECTORY, at < self.mount_depth) {
                Ok(fd) if identity(&rustix::fs::fstat(&fd)?) == self.levels[at].identity => {
                    found = Some((at, fd));
                }
                Err(error) if !is_gone(&error) => return Err(error),
                _ => break,
            }
        }
        if let Some((at, fd)) = found {
            self.levels[at].fd = Some(fd);
        }
        Ok(())
    }

    /// The names that lead down to the directory `path`; `None` if that is not at or below here.
    #[must_use]
    pub fn way_to<'a>(&self, path: &'a [u8]) -> Option<impl Iterator<Item = &'a [u8]> + use<'a>> {
        let rest = path.strip_prefix(self.path.as_slice())?;
        let is_below = self.path.is_empty() || rest.first().is_none_or(|byte| *byte == b'/');
        is_below.then(|| rest.split(|byte| *byte == b'/').filter(|name| !name.is_empty()))
    }

    /// Moves to a directory by its path from the root. After an error it is somewhere on the way.
    pub fn seek(&mut self, path: &[u8]) -> io::Result<()> {
        loop {
            match self.way_to(path) {
                Some(mut names) => return names.try_for_each(|name| self.enter(name)),
                None => self.leave()?,
            }
        }
    }

    /// Opens an entry of the current directory, but never the target of a symlink.
    pub fn open_entry(&self, name: &[u8], flags: OFlags) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        open(self.dir()?, name, flags, self.depth() < self.mount_depth)
    }

    /// Opens a regular file for reading. Anything else counts as [gone](is_gone).
    pub fn open_file(&self, name: &[u8]) -> io::Result<(File, Stat)> {
        let fd = self.open_entry(name, READ)?;
        let stat = rustix::fs::fstat(&fd)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Ok((fd.into(), stat)),
            _ => Err(Errno::NOENT.into()),
        }
    }

    /// The target of a symlink. Anything else counts as [gone](is_gone).
    pub fn read_link(&self, name: &[u8]) -> io::Result<Vec<u8>> {
        match rustix::fs::readlinkat(self.dir()?, name, Vec::new()) {
            Err(Errno::INVAL) => Err(Errno::NOENT.into()),
            target => Ok(target?.into_bytes()),
        }
    }
}

fn open(dir: BorrowedFd<'_>, name: &[u8], flags: OFlags, may_cross: bool) -> io::Result<OwnedFd> {
    if name == b"." || name == b".." || name.contains(&b'/') {
        return Err(Errno::INVAL.into());
    }
    // Device numbers miss a bind mount, and take a btrfs subvolume for a mount.
    #[cfg(target_os = "linux")]
    if !may_cross {
        let resolve = rustix::fs::ResolveFlags::NO_XDEV;
        match rustix::fs::openat2(dir, name, flags, Mode::empty(), resolve) {
            Err(Errno::XDEV) => return Err(Limit::Mount.into()),
            // An operator's machine may have an old kernel, or filter the call.
            Err(Errno::NOSYS | Errno::PERM) => {}
            opened => return Ok(opened?),
        }
    }
    let fd = rustix::fs::openat(dir, name, flags, Mode::empty())?;
    if !may_cross && rustix::fs::fstat(&fd)?.st_dev != rustix::fs::fstat(dir)?.st_dev {
        return Err(Limit::Mount.into());
    }
    Ok(fd)
}
