//! File systems that the containers of a pod share.
//!
//! They live in a mount namespace of their own, which only a descriptor keeps alive, so a killed
//! shim leaves no mounts on the host. Detached mounts would not do, because Linux before 6.15
//! cannot copy them.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::{Errno, Result};
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, UnmountFlags, mount_change, move_mount, unmount,
};

use super::mounts;
use crate::pod::Volume;
use crate::sys;

/// The volumes of a pod.
pub(crate) struct Volumes {
    /// Their mount namespace, and the shim's.
    apart: OwnedFd,
    own: OwnedFd,
    names: Vec<String>,
}

impl Volumes {
    /// Creates the volumes. `outside` is the host id of the pod's root, and `place` is a temporary
    /// mount point.
    pub(crate) fn make(volumes: &[Volume], outside: u32, place: &Path) -> Result<Self> {
        let own = namespace()?;
        let base = mounts::tmpfs(0, 1 << 16, 0o700)?;
        let mut trees = Vec::new();
        for (i, v) in volumes.iter().enumerate() {
            rustix::fs::mkdirat(&base, i.to_string(), Mode::from_raw_mode(0o700))?;
            trees.push(mounts::tmpfs_of(
                (outside + v.owner.0, outside + v.owner.1),
                v.size_bytes,
                v.mode,
            )?);
        }
        sys::unshare(libc::CLONE_NEWNS)?;
        let apart = fill(&base, &trees, place);
        // The shim must return to its own namespace, even after an error.
        sys::setns(own.as_fd(), libc::CLONE_NEWNS)?;
        let names = volumes.iter().map(|v| v.name.clone()).collect();
        Ok(Self { apart: apart?, own, names })
    }

    /// Calls `mount` with the root of one volume, in the namespace where it can be cloned.
    pub(super) fn with_root<T>(&self, name: &str, mount: impl FnOnce(OwnedFd) -> T) -> Result<T> {
        let i = self.names.iter().position(|n| n == name).ok_or(Errno::NOENT)?;
        sys::setns(self.apart.as_fd(), libc::CLONE_NEWNS)?;
        let root = rustix::fs::open(format!("/{i}"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let mounted = root.map(mount);
        sys::setns(self.own.as_fd(), libc::CLONE_NEWNS)?;
        mounted
    }
}

fn namespace() -> Result<OwnedFd> {
    rustix::fs::open("/proc/self/ns/mnt", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
}

/// Leaves nothing but the volumes in this mount namespace, and gives its descriptor.
fn fill(base: &OwnedFd, trees: &[OwnedFd], place: &Path) -> Result<OwnedFd> {
    mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let empty = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(base, c"", CWD, place, empty)?;
    for (i, tree) in trees.iter().enumerate() {
        move_mount(tree, c"", base, i.to_string(), empty)?;
    }
    // /proc is gone after the pivot.
    let apart = namespace()?;
    rustix::process::fchdir(base)?;
    rustix::process::pivot_root(c".", c".")?;
    unmount(c".", UnmountFlags::DETACH)?;
    Ok(apart)
}
