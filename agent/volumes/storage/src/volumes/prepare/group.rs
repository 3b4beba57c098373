//! Applies `fs_group` to a volume, as Kubernetes does with `fsGroupChangePolicy: OnRootMismatch`.
//!
//! Other pods may change the tree meanwhile. So each entry is opened without following symlinks,
//! and is changed through that descriptor.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::path::Path;

use fstree::{Cursor, Limit, Walk};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags};
use rustix::io::Result;

/// `g+rwxs`: new files in such a directory get its group.
pub(super) const DIRECTORY_BITS: u32 = 0o2070;

/// Whether the root of a volume has the group and its permissions.
pub(super) fn is_applied(dir: &Path, group: u32) -> Result<bool> {
    let stat = rustix::fs::lstat(dir)?;
    Ok(stat.st_gid == group && stat.st_mode & DIRECTORY_BITS == DIRECTORY_BITS)
}

/// Gives the group all files. The root comes last, so that an interrupted walk is repeated.
pub(super) fn apply(dir: &Path, group: u32) -> io::Result<()> {
    let mut walk = Walk::new(Cursor::open(dir)?);
    while let Some(entry) = walk.entry()? {
        let changed = walk.open_entry(&entry.name, OFlags::PATH).and_then(|fd| {
            change(fd.as_fd(), group)?;
            if entry.kind == FileType::Directory { walk.enter(&entry.name) } else { Ok(()) }
        });
        // What the walk may not enter must not keep the pod from starting, which can remove it.
        if changed.as_ref().err().and_then(Limit::of).is_none() {
            walk.unless_gone(&entry.name, changed)?;
        }
    }
    Ok(change(walk.dir()?, group)?)
}

fn change(fd: BorrowedFd<'_>, group: u32) -> Result<()> {
    let stat = rustix::fs::fstat(fd)?;
    if stat.st_gid != group {
        rustix::fs::chownat(fd, c"", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?;
    }
    let mode = stat.st_mode & 0o7777;
    let wanted = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Symlink => mode,
        FileType::Directory => mode | DIRECTORY_BITS,
        // A program that the group can rewrite must not keep its setuid or setgid bit.
        _ if mode & 0o111 != 0 => (mode & 0o1777) | 0o070,
        _ => (mode & 0o1777) | 0o060,
    };
    if wanted == mode {
        return Ok(());
    }
    // fchmod(2) refuses `O_PATH` descriptors.
    rustix::fs::chmod(format!("/proc/self/fd/{}", fd.as_raw_fd()), Mode::from_raw_mode(wanted))
}
