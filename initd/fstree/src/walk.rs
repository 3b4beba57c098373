//! Visits the entries of a tree, depth first.

use std::io;
use std::ops::Deref;
use std::os::fd::BorrowedFd;

use rustix::fs::{AtFlags, Dir, FileType, Mode, Stat};

use crate::cursor::DIRECTORY;
use crate::{Cursor, Limit, is_gone, with_path};

/// The default limit of a walk's entries. It ends a walk that a writer keeps ahead of.
pub const ENTRIES_MAX: u64 = 1 << 27;
/// The longest path in an archive or a transfer, where each entry has its whole path.
pub const PATH_BYTES_MAX: usize = 256 << 10;
/// The names that all levels together have read ahead. A level takes at most half of what is left.
const NAMES_BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 8 << 20 };
const NAME_OVERHEAD_BYTES: usize = 48;
/// Down to this depth a directory stays open between two batches of names, which is exact on any
/// file system. Deeper ones continue at an offset.
const STREAMS_MAX: usize = 8;

/// An entry of the walk's current directory, as it was a moment ago.
pub struct Entry {
    pub name: Vec<u8>,
    pub kind: FileType,
    pub stat: Stat,
}

pub enum Step {
    /// A directory's contents follow only if the caller [enters](Walk::enter) it.
    Entry(Entry),
    /// The current directory has no more entries. The root's end is the last step.
    End,
}

/// The names of one directory, read in batches.
#[derive(Default)]
struct Listing {
    /// The rest of the batch, in descending order.
    names: Vec<Vec<u8>>,
    /// The memory of this batch and of those above it.
    held_bytes: usize,
    stream: Option<Box<Dir>>,
    offset: i64,
    is_complete: bool,
}

impl Listing {
    fn read(&mut self, dir: BorrowedFd<'_>, above_bytes: usize, depth: usize) -> io::Result<()> {
        let mut stream = match self.stream.take() {
            Some(stream) => *stream,
            None => {
                let mut new = Dir::new(rustix::fs::openat(dir, c".", DIRECTORY, Mode::empty())?)?;
                if self.offset != 0 {
                    new.seek(self.offset)?;
                }
                new
            }
        };
        self.held_bytes = above_bytes;
        while let Some(entry) = stream.read().transpose()? {
            let name = entry.file_name().to_bytes();
            if name == b"." || name == b".." {
                continue;
            }
            self.names.push(name.to_vec());
            self.held_bytes += name.len() + NAME_OVERHEAD_BYTES;
            #[cfg(target_os = "linux")]
            {
                self.offset = entry.offset();
            }
            // Without offsets, as on macOS, a directory is one batch.
            if self.offset != 0 && self.held_bytes >= above_bytes.midpoint(NAMES_BYTES_MAX) {
                self.stream = (depth < STREAMS_MAX).then(|| Box::new(stream));
                return Ok(());
            }
        }
        self.is_complete = true;
        Ok(())
    }
}

/// A walk; it dereferences to its [`Cursor`]. Names come sorted, except in directories with tens of
/// thousands. An entry that is created or renamed meanwhile may be missed, or visited twice.
pub struct Walk {
    cursor: Cursor,
    /// One for the root, and one for each level of the cursor.
    listings: Vec<Listing>,
    is_at_end: bool,
    entries: u64,
    entries_max: u64,
    is_strict: bool,
}

impl Deref for Walk {
    type Target = Cursor;

    fn deref(&self) -> &Cursor {
        &self.cursor
    }
}

impl Walk {
    /// Walks everything below a cursor's directory.
    #[must_use]
    pub fn new(cursor: Cursor) -> Self {
        let (listings, entries_max) = (vec![Listing::default()], ENTRIES_MAX);
        Self { cursor, listings, is_at_end: false, entries: 0, entries_max, is_strict: false }
    }

    /// Fails with [`Limit::Entries`] beyond this number.
    #[must_use]
    pub fn at_most(self, entries_max: u64) -> Self {
        Self { entries_max, ..self }
    }

    /// For a tree that should be at rest: an entry that vanishes is an error, and is not skipped.
    #[must_use]
    pub fn strict(self, is_strict: bool) -> Self {
        Self { is_strict, ..self }
    }

    /// The next step; `None` after the root's end.
    pub fn step(&mut self) -> io::Result<Option<Step>> {
        if self.is_at_end {
            self.leave()?;
        }
        loop {
            let Some((listing, above)) = self.listings.split_last_mut() else { return Ok(None) };
            if let Some(name) = listing.names.pop() {
                self.entries += 1;
                if self.entries > self.entries_max {
                    return Err(Limit::Entries(self.entries_max).into());
                }
                let stat = |dir| Ok(rustix::fs::statat(dir, &name[..], AtFlags::SYMLINK_NOFOLLOW)?);
                if let Some(stat) = self.unless_gone(&name, self.dir().and_then(stat))? {
                    let kind = FileType::from_raw_mode(stat.st_mode);
                    return Ok(Some(Step::Entry(Entry { name, kind, stat })));
                }
            } else if listing.is_complete {
                self.is_at_end = true;
                return Ok(Some(Step::End));
            } else {
                let bytes = above.last().map_or(0, |above| above.held_bytes);
                let read = self.cursor.dir().and_then(|dir| listing.read(dir, bytes, above.len()));
                listing.is_complete |= read.is_err();
                listing.names.sort_unstable_by(|one, other| other.cmp(one));
                listing.names.shrink_to_fit();
                self.unless_gone(b"", read)?;
            }
        }
    }

    /// The next entry, for callers that do nothing at a directory's end.
    pub fn entry(&mut self) -> io::Result<Option<Entry>> {
        while let Some(step) = self.step()? {
            if let Step::Entry(entry) = step {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Continues in a subdirectory. After an error the walk can go on without it.
    pub fn enter(&mut self, name: &[u8]) -> io::Result<()> {
        self.cursor.enter(name)?;
        self.listings.push(Listing::default());
        Ok(())
    }

    /// Judges the result of work on an entry: `None` if it has vanished, or an error that names it.
    pub fn unless_gone<T>(&self, name: &[u8], result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_gone(&error) && !self.is_strict => Ok(None),
            Err(error) => Err(with_path(&self.path_of(name), error)),
        }
    }

    /// The path of an entry in an archive or a transfer, after `prefix`.
    ///
    /// # Errors
    /// [`Limit::Path`].
    pub fn archive_path(&self, prefix: &[u8], name: &[u8]) -> io::Result<Vec<u8>> {
        let path = [prefix, &self.path_of(name)].concat();
        if path.len() > PATH_BYTES_MAX { Err(Limit::Path.into()) } else { Ok(path) }
    }

    /// Leaves the current directory now, and not at the step after its end.
    pub(crate) fn leave(&mut self) -> io::Result<()> {
        self.is_at_end = false;
        self.listings.pop();
        self.cursor.leave()
    }

    /// Lists the current directory again.
    pub(crate) fn rewind(&mut self) {
        self.is_at_end = false;
        self.listings.pop();
        self.listings.push(Listing::default());
    }
}
