//! Deletes trees of any depth.

use std::ffi::OsStr;
use std::fs::DirBuilder;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use rustix::fs::{AtFlags, CWD, FileType};
use rustix::io::Errno;

use crate::{Cursor, ENTRIES_MAX, Entry, Step, Walk, is_gone, split};

/// So many entries are deleted within tens of milliseconds.
const SMALL_ENTRIES_MAX: u64 = 2048;
/// A tree that is still not empty after so many walks has a writer.
const PASSES_MAX: usize = 16;
/// Directories below this depth are renamed up to the anchor, so that no depth is too much.
const HOIST_DEPTH: usize = 256;
/// The anchor is not the root, because no rename crosses from one project quota to another.
const ANCHOR_DEPTH: usize = 16;

/// Deletes a file, a symlink or a tree. Nothing there is fine.
///
/// # Errors
/// The first entry that stays, such as a mount point or an immutable file. The rest is deleted.
pub fn remove(path: impl AsRef<Path>) -> io::Result<()> {
    remove_within(CWD, path.as_ref(), ENTRIES_MAX)
}

/// [`remove`] for an entry of an open directory.
pub fn remove_at(dir: impl AsFd, name: &[u8]) -> io::Result<()> {
    remove_within(dir.as_fd(), OsStr::from_bytes(name).as_ref(), ENTRIES_MAX)
}

/// [`remove`] for a thread that others wait for: it gives up on a large tree.
pub fn remove_small(path: &Path) -> io::Result<()> {
    remove_within(CWD, path, SMALL_ENTRIES_MAX)
}

/// Frees a path quickly. A tree that is large or cannot be deleted is moved into the directory
/// `trash`, which the caller has to empty; the result is then true.
pub fn discard(path: &Path, trash: &Path) -> io::Result<bool> {
    if remove_small(path).is_ok() {
        return Ok(false);
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(trash);
    let place = trash.join(path.file_name().unwrap_or_default()).with_added_extension(unique());
    match created.and_then(|()| std::fs::rename(path, place)) {
        Ok(()) => Ok(true),
        // A full disk may have no room for another name.
        Err(_) => remove(path).map(|()| false),
    }
}

fn unique() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
    format!("{now:x}-{}", COUNT.fetch_add(1, Ordering::Relaxed))
}

fn remove_within(dir: BorrowedFd<'_>, path: &Path, entries_max: u64) -> io::Result<()> {
    for _ in 0..PASSES_MAX {
        let removed = rustix::fs::statat(dir, path, AtFlags::SYMLINK_NOFOLLOW).and_then(|stat| {
            let is_dir = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
            let flags = if is_dir { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            rustix::fs::unlinkat(dir, path, flags)
        });
        match removed {
            Ok(()) | Err(Errno::NOENT) => return Ok(()),
            Err(Errno::NOTEMPTY | Errno::EXIST) => {}
            Err(errno) => return Err(errno.into()),
        }
        match Cursor::open_at(dir, path) {
            Err(error) if is_gone(&error) => {}
            cursor => {
                let walk = Walk::new(cursor?).at_most(entries_max);
                Pass { walk, anchor: None, has_hoisted: false }.run()?;
            }
        }
    }
    Err(Errno::NOTEMPTY.into())
}

/// One attempt to empty a directory.
struct Pass {
    walk: Walk,
    /// The last directory that was entered at [`ANCHOR_DEPTH`].
    anchor: Option<OwnedFd>,
    has_hoisted: bool,
}

impl Pass {
    fn run(mut self) -> io::Result<()> {
        let mut outcome = Ok(());
        while let Some(step) = self.walk.step()? {
            let (result, name) = match step {
                Step::Entry(Entry { name, kind: FileType::Directory, .. }) => {
                    (self.descend(&name), name)
                }
                Step::Entry(Entry { name, .. }) => (self.unlink(&name, AtFlags::empty()), name),
                Step::End if self.walk.depth() == 0 => break,
                Step::End if self.walk.depth() == ANCHOR_DEPTH && self.has_hoisted => {
                    self.has_hoisted = false;
                    self.walk.rewind();
                    continue;
                }
                Step::End => {
                    let name = split(self.walk.path()).1.to_vec();
                    self.walk.leave()?;
                    (self.unlink(&name, AtFlags::REMOVEDIR), name)
                }
            };
            outcome = outcome.and_then(|()| self.walk.unless_gone(&name, result).map(drop));
        }
        outcome
    }

    fn descend(&mut self, name: &[u8]) -> io::Result<()> {
        if let Some(anchor) = self.anchor.as_ref().filter(|_| self.walk.depth() >= HOIST_DEPTH)
            && rustix::fs::renameat(self.walk.dir()?, name, anchor, unique()).is_ok()
        {
            self.has_hoisted = true;
            return Ok(());
        }
        self.walk.enter(name)?;
        if self.walk.depth() == ANCHOR_DEPTH {
            self.anchor = self.walk.dir()?.try_clone_to_owned().ok();
        }
        Ok(())
    }

    fn unlink(&self, name: &[u8], flags: AtFlags) -> io::Result<()> {
        match rustix::fs::unlinkat(self.walk.dir()?, name, flags) {
            // The next pass finds what was written meanwhile.
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::ISDIR) => Ok(()),
            result => Ok(result?),
        }
    }
}
