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
    /// Their names and roots, and whether they are shared. A path would lead to what a container
    /// has mounted on top, which may never answer.
    roots: Vec<(String, OwnedFd, bool)>,
}

impl Volumes {
    /// Creates the volumes. `outside` is the host id of the pod's root, and `place` is a temporary
    /// mount point.
    pub(crate) fn make(volumes: &[Volume], outside: u32, place: &Path) -> Result<Self> {
        let own = namespace()?;
        let base = mounts::tmpfs(0, 1 << 16, 0o700)?;
        let mut roots = Vec::new();
        for (i, v) in volumes.iter().enumerate() {
            rustix::fs::mkdirat(&base, i.to_string(), Mode::from_raw_mode(0o700))?;
            let owner = (outside + v.owner.0, outside + v.owner.1);
            roots.push((
                v.name.clone(),
                mounts::tmpfs_of(owner, v.size_bytes, v.mode)?,
                v.is_shared,
            ));
        }
        sys::unshare(libc::CLONE_NEWNS)?;
        let apart = fill(&base, &roots, place);
        // The shim must return to its own namespace, even after an error.
        sys::setns(own.as_fd(), libc::CLONE_NEWNS)?;
        Ok(Self { apart: apart?, own, roots })
    }

    pub(super) fn is_shared(&self, name: &str) -> bool {
        self.roots.iter().any(|(own, _, is_shared)| own == name && *is_shared)
    }

    /// Calls `mount` with the root of one volume, in the namespace where it can be cloned.
    pub(super) fn with_root<T>(&self, name: &str, mount: impl FnOnce(OwnedFd) -> T) -> Result<T> {
        let (_, root, _) = self.roots.iter().find(|(own, ..)| own == name).ok_or(Errno::NOENT)?;
        let root = rustix::io::fcntl_dupfd_cloexec(root, 0)?;
        sys::setns(self.apart.as_fd(), libc::CLONE_NEWNS)?;
        let mounted = mount(root);
        sys::setns(self.own.as_fd(), libc::CLONE_NEWNS)?;
        Ok(mounted)
    }
}

fn namespace() -> Result<OwnedFd> {
    rustix::fs::open("/proc/self/ns/mnt", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
}

/// Leaves nothing but the volumes in this mount namespace, and gives its descriptor.
fn fill(base: &OwnedFd, roots: &[(String, OwnedFd, bool)], place: &Path) -> Result<OwnedFd> {
    mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let empty = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(base, c"", CWD, place, empty)?;
    for (i, (_, tree, is_shared)) in roots.iter().enumerate() {
        move_mount(tree, c"", base, i.to_string(), empty)?;
        if *is_shared {
            // Each container's copy joins this peer group.
            sys::mount_setattr_with(tree.as_fd(), false, 0, None, libc::MS_SHARED)?;
        }
    }
    // /proc is gone after the pivot.
    let apart = namespace()?;
    rustix::process::fchdir(base)?;
    rustix::process::pivot_root(c".", c".")?;
    unmount(c".", UnmountFlags::DETACH)?;
    Ok(apart)
}
