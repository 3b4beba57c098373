//! The entries that the receiver has: a hash table whose chains are in a [`Log`]. Memory holds its
//! buckets, and two bits for each version of an entry.

use std::hash::{BuildHasher as _, RandomState};
use std::io;

use serde::{Deserialize, Serialize};

use super::log::{Log, Position};

/// They take 2 MiB, and a million files make chains of two.
const BUCKETS: usize = if cfg!(test) { 1 << 12 } else { 1 << 19 };

/// An inode, its ctime and its size. A `write` sets the ctime only when it begins, and a long one
/// goes on to extend the file after a pass has seen that.
pub(super) type Stamp = (u64, (i64, i64), i64);

/// The receiver's version of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Remote {
    Directory(Directory),
    File {
        blocks: Position,
    },
    /// A change replaces it as a whole.
    Whole,
    /// Each pass sends it anew.
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directory {
    /// Stands for its path, which can be very long. The root has 0.
    number: u64,
    entries: u64,
    /// The newest version of any of its entries.
    last: Position,
}

/// One version of an entry.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Version {
    number: usize,
    previous_in_bucket: Position,
    previous_in_directory: Position,
    directory: u64,
    name: Vec<u8>,
    pub(super) stamp: Stamp,
    pub(super) remote: Remote,
}

/// A directory that a pass is in.
#[derive(Clone, Copy)]
pub(super) struct Visit {
    directory: Directory,
    /// Its entries that the pass has not come to.
    unseen: u64,
}

#[derive(Debug, Default)]
struct Bits(Vec<u64>);

impl Bits {
    fn has(&self, index: usize) -> bool {
        self.0.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
    }

    fn set(&mut self, index: usize) {
        self.0.resize(self.0.len().max(index / 64 + 1), 0);
        self.0[index / 64] |= 1 << (index % 64);
    }
}

#[derive(Debug, Default)]
pub(super) struct RemoteTree {
    pub(super) log: Log,
    pub(super) root: Directory,
    buckets: Vec<Position>,
    /// Keyed, because containers choose the names.
    hasher: RandomState,
    directories: u64,
    versions: usize,
    /// The versions that were replaced or removed.
    outdated: Bits,
    /// Those that this pass has come to.
    seen: Bits,
}

impl RemoteTree {
    /// Begins a pass at the root.
    pub(super) fn begin(&mut self) -> Visit {
        if self.buckets.is_empty() {
            self.buckets = vec![0; BUCKETS];
        }
        self.seen = Bits::default();
        self.enter(Some(Remote::Directory(self.root)))
    }

    /// Enters a directory, of which the receiver has `before`.
    pub(super) fn enter(&mut self, before: Option<Remote>) -> Visit {
        self.directories += 1;
        let directory = match before {
            Some(Remote::Directory(directory)) => directory,
            _ => Directory { number: self.directories, ..Directory::default() },
        };
        Visit { directory, unseen: directory.entries }
    }

    fn bucket(&self, visit: &Visit, name: &[u8]) -> usize {
        self.hasher.hash_one((visit.directory.number, name)) as usize % BUCKETS
    }

    pub(super) fn find(&self, visit: &Visit, name: &[u8]) -> io::Result<Option<Version>> {
        let mut position = self.buckets[self.bucket(visit, name)];
        while position != 0 {
            let version: Version = self.log.get(position)?;
            if version.directory == visit.directory.number && version.name == name {
                return Ok(Some(version).filter(|it| !self.outdated.has(it.number)));
            }
            position = version.previous_in_bucket;
        }
        Ok(None)
    }

    pub(super) fn is_seen(&self, version: &Version) -> bool {
        self.seen.has(version.number)
    }

    /// Notes what the receiver has now. `before` is from [`Self::find`].
    pub(super) fn put(
        &mut self,
        visit: &mut Visit,
        name: &[u8],
        before: Option<Version>,
        (stamp, remote): (Stamp, Remote),
    ) -> io::Result<()> {
        visit.unseen -= u64::from(before.is_some());
        match before {
            Some(same) if (same.stamp, same.remote) == (stamp, remote) => {
                self.seen.set(same.number);
                return Ok(());
            }
            Some(old) => self.outdated.set(old.number),
            None => visit.directory.entries += 1,
        }
        let bucket = self.bucket(visit, name);
        let position = self.log.push(&Version {
            number: self.versions,
            previous_in_bucket: self.buckets[bucket],
            previous_in_directory: visit.directory.last,
            directory: visit.directory.number,
            name: name.to_vec(),
            stamp,
            remote,
        })?;
        (self.buckets[bucket], visit.directory.last) = (position, position);
        self.seen.set(self.versions);
        self.versions += 1;
        Ok(())
    }

    /// Leaves a directory, and has `remove` take away the entries that the pass has not come to.
    pub(super) fn leave(
        &mut self,
        Visit { mut directory, mut unseen }: Visit,
        remove: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Directory> {
        let mut position = directory.last;
        directory.entries -= unseen;
        while unseen > 0 && position != 0 {
            let version: Version = self.log.get(position)?;
            if !self.is_seen(&version) && !self.outdated.has(version.number) {
                remove(&version.name)?;
                self.outdated.set(version.number);
                unseen -= 1;
            }
            position = version.previous_in_directory;
        }
        Ok(directory)
    }
}
