//! Replaces a volume's files with those of a directory on this node.
//!
//! A whole share or image has no place beside it, so the exchange takes several steps. The new
//! files are complete before the first of them, and no pod starts until the last.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use fstree::{Cursor, Walk, remove};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use crate::tree::{self, DIRECTORY, Owners, STAGING};

/// This file exists while a volume has neither all its old files nor all the new ones.
const MARKER: &str = ".quelea-restoring";

/// The files that a node has fetched for a volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Restore {
    /// The node's name, which keeps its hidden directory apart from those of others.
    pub node: String,
    /// A directory on that node, with the owners that containers see.
    pub from: PathBuf,
}

/// A step of a [`Restore`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum RestoreStep {
    /// Copies the new files into a hidden directory of the volume.
    Stage,
    Unstage,
    /// Keeps pods from starting, on all nodes.
    Block,
    Unblock,
    /// Blocks the volume, and deletes its files.
    Clear,
    /// Clears it, moves the staged files into place, and unblocks it.
    Commit,
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(path, DIRECTORY, Mode::empty())?)
}

fn block(volume: &OwnedFd) -> io::Result<()> {
    // A pod may have left a FIFO with this name, so an existing one is not opened.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    match rustix::fs::openat(volume, MARKER, flags, Mode::RUSR | Mode::WUSR) {
        Err(rustix::io::Errno::EXIST) => {}
        created => drop(created?),
    }
    Ok(rustix::fs::syncfs(volume)?)
}

fn unblock(volume: &OwnedFd) -> io::Result<()> {
    fstree::remove_at(volume, MARKER.as_bytes())?;
    Ok(rustix::fs::syncfs(volume)?)
}

fn clear(volume: &OwnedFd) -> io::Result<()> {
    block(volume)?;
    let mut old = Walk::new(Cursor::at(volume)?);
    while let Some(entry) = old.entry()? {
        let name = OsStr::from_bytes(&entry.name);
        if tree::is_data(name) && name != MARKER {
            fstree::remove_at(volume, &entry.name)?;
        }
    }
    Ok(rustix::fs::syncfs(volume)?)
}

pub(crate) fn is_interrupted(dir: &Path) -> bool {
    dir.join(MARKER).symlink_metadata().is_ok()
}

impl Restore {
    fn staging(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{STAGING}restore.{}", self.node))
    }

    /// `offset` is added to the ids.
    pub(crate) fn run(&self, step: RestoreStep, dir: &Path, offset: u32) -> io::Result<()> {
        match step {
            RestoreStep::Stage => self.stage(dir, offset),
            RestoreStep::Unstage => remove(self.staging(dir)),
            RestoreStep::Block => block(&open(dir)?),
            RestoreStep::Unblock => unblock(&open(dir)?),
            RestoreStep::Clear => clear(&open(dir)?),
            RestoreStep::Commit => self.commit(dir, offset),
        }
    }

    fn stage(&self, dir: &Path, offset: u32) -> io::Result<()> {
        let staging = self.staging(dir);
        remove(&staging)?;
        tree::remove_leftovers(dir)?;
        rustix::fs::mkdir(&staging, Mode::RWXU)?;
        let copied = tree::copy(&open(&self.from)?, &open(&staging)?, Owners { ids: None, offset });
        // A full server gets its room back.
        copied.inspect_err(|_| drop(remove(&staging)))
    }

    fn commit(&self, dir: &Path, offset: u32) -> io::Result<()> {
        let (volume, staging, from) = (open(dir)?, open(&self.staging(dir))?, open(&self.from)?);
        clear(&volume)?;
        tree::publish(&staging, &volume)?;
        drop(staging);
        remove(self.staging(dir))?;
        Owners { ids: None, offset }.copy_metadata(from.as_fd(), volume.as_fd())?;
        unblock(&volume)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

    use super::*;

    #[test]
    fn hostile_trees_are_restored_and_replaced() {
        scratch::trees::check("netfs", |case| {
            let restore = Restore { node: "n1".into(), from: case.tree.clone() };
            let marker = case.spare.join(MARKER);
            rustix::fs::mkfifoat(rustix::fs::CWD, marker, Mode::RWXU).unwrap();
            for _ in 0..2 {
                let staged = restore.stage(&case.spare, 0);
                case.expect(staged.and_then(|()| restore.commit(&case.spare, 0)));
                case.assert_copy(&case.spare);
            }
        });
    }

    #[test]
    fn the_old_files_stay_until_the_new_ones_are_complete_and_a_restore_can_be_repeated() {
        skip::unless_root();
        let dir = scratch::temp_dir("netfs-restore");
        let (from, volume) = (dir.join("from"), dir.join("volume"));
        for new in [from.join("sub"), volume.join("sub"), volume.join("lost+found")] {
            fs::create_dir_all(new).unwrap();
        }
        fs::write(volume.join("sub/old"), "old").unwrap();
        fs::write(from.join("sub/new"), "new").unwrap();
        fs::hard_link(from.join("sub/new"), from.join("link")).unwrap();
        fs::File::open(from.join("link")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        for (path, mode) in [(from.clone(), 0o700), (from.join("link"), 0o640)] {
            chown(&path, Some(33), Some(34)).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let restore = Restore { node: "n1".into(), from };
        assert!(restore.commit(&volume, 1000).is_err(), "nothing is staged");
        restore.stage(&volume, 1000).unwrap();
        assert!(volume.join("sub/old").exists() && !is_interrupted(&volume));
        // The power fails in the middle of a commit.
        fs::write(volume.join(MARKER), "").unwrap();
        fs::rename(restore.staging(&volume).join("link"), volume.join("link")).unwrap();
        assert!(is_interrupted(&volume));
        restore.stage(&volume, 1000).unwrap();
        restore.commit(&volume, 1000).unwrap();
        let seen = |path| {
            let own = fs::metadata(volume.join(path)).unwrap();
            (own.uid(), own.gid(), own.mode() & 0o7777)
        };
        assert_eq!((seen(""), seen("sub/new")), ((1033, 1034, 0o700), (1033, 1034, 0o640)));
        let link = fs::metadata(volume.join("link")).unwrap();
        assert_eq!((link.nlink(), link.mtime()), (2, 0));
        assert!(!volume.join("sub/old").exists() && !is_interrupted(&volume));
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 3, "sub, link and lost+found");
        fs::remove_dir_all(dir).unwrap();
    }
}
