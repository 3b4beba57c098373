//! Applies `fs_group` to a volume, as Kubernetes does with `fsGroupChangePolicy: OnRootMismatch`.
//!
//! Other pods may change the tree meanwhile. So each entry is opened without following symlinks,
//! and is changed through that descriptor.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat};
use rustix::io::{Errno, Result};

use crate::disk::DEPTH_MAX;

/// `g+rwxs`: new files in such a directory get its group.
pub(super) const DIRECTORY_BITS: u32 = 0o2070;
const ENTRY: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Whether the root of a volume has the group and its permissions.
pub(super) fn is_applied(dir: &Path, group: u32) -> Result<bool> {
    let stat = rustix::fs::lstat(dir)?;
    Ok(stat.st_gid == group && stat.st_mode & DIRECTORY_BITS == DIRECTORY_BITS)
}

/// Gives the group all files, down to [`DEPTH_MAX`]. The root comes last, so that an interrupted
/// walk is repeated.
pub(super) fn apply(dir: &Path, group: u32) -> Result<()> {
    let root = rustix::fs::open(dir, ENTRY, Mode::empty())?;
    let mut above = vec![list(&root)?];
    while let Some(here) = above.last_mut() {
        let entry = match here.read() {
            None | Some(Err(Errno::NOENT)) => {
                above.pop();
                continue;
            }
            Some(entry) => entry?,
        };
        if matches!(entry.file_name().to_bytes(), b"." | b"..") {
            continue;
        }
        let visit = |fd: OwnedFd| {
            let stat = rustix::fs::fstat(&fd)?;
            change(&fd, &stat, group)?;
            (FileType::from_raw_mode(stat.st_mode) == FileType::Directory)
                .then(|| list(&fd))
                .transpose()
        };
        let opened = rustix::fs::openat(here.fd()?, entry.file_name(), ENTRY, Mode::empty());
        match opened.and_then(visit) {
            Ok(Some(below)) if above.len() < DEPTH_MAX => above.push(below),
            // Or removed meanwhile.
            Ok(_) | Err(Errno::NOENT) => {}
            Err(error) => return Err(error),
        }
    }
    change(&root, &rustix::fs::fstat(&root)?, group)
}

fn list(dir: &OwnedFd) -> Result<Dir> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Dir::new(rustix::fs::openat(dir, c".", flags, Mode::empty())?)
}

fn change(fd: &OwnedFd, stat: &Stat, group: u32) -> Result<()> {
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
