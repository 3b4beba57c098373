//! A mount namespace with nothing in it but an empty, read-only directory.
//!
//! Containers get a copy of it, with their root on top. A copy of the host's namespace would first
//! have to shed all its mounts: `pivot_root(2)` visits every process, and `umount2(2)` waits for an
//! RCU grace period (0.7 ms of a 4 ms launch). The empty namespace has nothing to unmount, and
//! nothing to find behind a container's root.

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Result;
use rustix::mount::{
    MountAttrFlags, MountPropagationFlags, MoveMountFlags, UnmountFlags, mount_change, move_mount,
    unmount,
};

use super::{mounts, small_init};
use crate::sys;

/// A temporary mount point that exists on every node.
const PLACE: &str = "/proc";

/// The empty namespace, the process's own mount namespace, and the built-in init's executable.
#[derive(Debug)]
pub(crate) struct EmptyNamespace {
    namespace: OwnedFd,
    own: OwnedFd,
    init: OwnedFd,
}

impl EmptyNamespace {
    /// Creates the namespace. The process must have one thread, and `/` as its root and working
    /// directory.
    pub(crate) fn make() -> Result<Self> {
        let own = namespace()?;
        let attributes = MountAttrFlags::MOUNT_ATTR_RDONLY
            | MountAttrFlags::MOUNT_ATTR_NOSUID
            | MountAttrFlags::MOUNT_ATTR_NODEV
            | MountAttrFlags::MOUNT_ATTR_NOEXEC;
        let options = [("mode", "555"), ("size", "4096"), ("nr_inodes", "2")];
        let base = mounts::filesystem("tmpfs", &options, attributes)?;
        sys::unshare(libc::CLONE_NEWNS)?;
        let made = stand_alone(&base);
        // The process must return to its own namespace, even after an error.
        sys::setns(own.as_fd(), libc::CLONE_NEWNS)?;
        Ok(Self { namespace: made?, own, init: small_init::file()? })
    }

    /// The built-in init's executable.
    pub(super) fn init(&self) -> BorrowedFd<'_> {
        self.init.as_fd()
    }

    /// The host's mount namespace, in which the shim runs.
    pub(super) fn host_mounts(&self) -> BorrowedFd<'_> {
        self.own.as_fd()
    }

    /// Calls `clone` inside the namespace, where it must not resolve any path.
    pub(super) fn within<T>(&self, clone: impl FnOnce() -> Result<T>) -> Result<T> {
        sys::setns(self.namespace.as_fd(), libc::CLONE_NEWNS)?;
        let cloned = clone();
        sys::setns(self.own.as_fd(), libc::CLONE_NEWNS)?;
        cloned
    }
}

fn namespace() -> Result<OwnedFd> {
    rustix::fs::open("/proc/self/ns/mnt", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
}

/// Leaves nothing but `base` in this namespace, and gives its descriptor.
fn stand_alone(base: &OwnedFd) -> Result<OwnedFd> {
    // /proc is gone after the pivot.
    let made = namespace()?;
    mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    move_mount(base, c"", CWD, PLACE, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    rustix::process::fchdir(base)?;
    rustix::process::pivot_root(c".", c".")?;
    unmount(c".", UnmountFlags::DETACH)?;
    Ok(made)
}
