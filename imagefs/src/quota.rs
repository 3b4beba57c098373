//! Project quotas (quotactl(2)): the kernel fails writes that would exceed a directory's limit.
//!
//! This needs ext4 with the features `project` and `quota`, or XFS, mounted with `prjquota`.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Result;

use crate::sys;

/// The limits of a directory tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// Project id: unique per limited directory, not 0.
    pub project: u32,
    /// Bytes on disk; 0 is unlimited.
    pub bytes: u64,
    /// Inodes; 0 is unlimited.
    pub files: u64,
}

/// Sets the quota of an empty directory; files created in it later are counted.
///
/// # Errors
/// The file system has no projects (`ENOTTY`, `EOPNOTSUPP`) or no quotas (`ESRCH`, `ENOSYS`).
/// Quotas that are counted but not enforced give no error.
pub fn set(dir: &Path, quota: Quota) -> Result<()> {
    let fd = open(dir)?;
    sys::set_project(fd.as_fd(), quota.project)?;
    sys::set_quota(fd.as_fd(), quota.project, quota.bytes, quota.files)
}

/// Sets or changes a quota. An existing project id is kept, because its files are counted under it.
///
/// # Errors
/// As [`set`].
pub fn renew(dir: &Path, quota: Quota) -> Result<()> {
    match project(dir) {
        0 => set(dir, quota),
        project => set(dir, Quota { project, ..quota }),
    }
}

/// Puts an empty directory into the project of `other`, if that has one. Its files then count there
/// and can be renamed into `other`.
///
/// # Errors
/// As [`set`].
pub fn join(dir: &Path, other: &Path) -> Result<()> {
    match project(other) {
        0 => Ok(()),
        project => sys::set_project(open(dir)?.as_fd(), project),
    }
}

/// Whether a directory has a project id.
#[must_use]
pub fn is_bounded(dir: &Path) -> bool {
    project(dir) != 0
}

/// A directory's project id; 0 for none.
pub(crate) fn project(dir: &Path) -> u32 {
    open(dir).and_then(|fd| sys::project(fd.as_fd())).unwrap_or(0)
}

/// Clears the limits of a project that has no files left. `beside` is any path on its file system.
pub(crate) fn forget(beside: &Path, project: u32) {
    if project != 0
        && let Ok(fd) = open(beside)
    {
        // A stale limit is harmless: the next user of the id sets its own.
        let _ = sys::set_quota(fd.as_fd(), project, 0, 0);
    }
}

fn open(dir: &Path) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::open(dir, flags, Mode::empty())
}
