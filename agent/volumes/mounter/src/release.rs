//! Unmounts a pod's volumes, whether their servers answer or not.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use records::storage_class::Protocol;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{UnmountFlags, unmount};

use crate::{Cause, Mounts, file_server, lun, mounts, rbd};

/// How long a server has to take the last writes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(8);
/// How long its pending requests are then cancelled.
const FORCE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The file that makes all requests of an NFS mount fail, since Linux 6.5.
pub(crate) fn shutdown_file(mounts: &Mounts, name: &str) -> Option<PathBuf> {
    let file = PathBuf::from(format!("/sys/fs/nfs/{}/shutdown", mounts::device_of(mounts, name)?));
    file.exists().then_some(file)
}

/// The caller closes `open` after it has replied.
pub(crate) fn all(
    mounts: &Mounts,
    cgroups: &[PathBuf],
    open: &mut Vec<OwnedFd>,
) -> Result<(), Cause> {
    let all = mounts::list(mounts);
    let mounted = all.iter().filter(|(name, _)| mounts::device_of(mounts, name).is_some());
    let (images, shares): (Vec<_>, Vec<_>) = mounted.partition(|(_, i)| i.protocol.is_block());
    let mut flushes = Vec::new();
    for (name, _) in &shares {
        let path = mounts.path(name);
        // The descriptor keeps the mount busy, so that a forced unmount can be repeated.
        open.extend(rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok());
        // The last pod flushes the cache. Force would fail the requests of the others too.
        if file_server::leave(mounts, name) {
            continue;
        }
        let flush = move || fs::File::open(path).is_ok_and(|dir| rustix::fs::syncfs(dir).is_ok());
        flushes.extend(thread::Builder::new().spawn(flush).ok());
    }
    let is_idle = || {
        flushes.iter().all(JoinHandle::is_finished) && cgroups.iter().all(|cgroup| is_empty(cgroup))
    };
    let force = || {
        for (name, _) in &shares {
            // It cancels the pending requests, and then fails because the mount is busy.
            let _ = unmount(mounts.path(name), UnmountFlags::FORCE);
        }
        is_idle()
    };
    if !wait(FLUSH_TIMEOUT, is_idle) && !wait(FORCE_TIMEOUT, force) {
        // The last resort: before Linux 6.15 it also breaks the node's other mounts of that server.
        for file in shares.iter().filter_map(|(name, _)| shutdown_file(mounts, name)) {
            let _ = fs::write(file, "1");
        }
        wait(FORCE_TIMEOUT, force);
    }
    let (id, dir) = mounts.snapshot();
    if dir.exists() {
        let origin =
            all.iter().find_map(|(_, info)| Some(rustix::fs::stat(&info.path).ok()?.st_rdev));
        storage::volumes::block::discard(&id, &dir, origin)
            .map_err(Cause::io("remove a snapshot"))?;
    }
    for (_, info) in images.iter().filter(|(_, info)| info.protocol == Protocol::Iscsi) {
        lun::prepare_unmount(&info.path, mounts);
    }
    let views = shares.iter().map(|(name, _)| mounts::root_view(name));
    let views = views.filter(|view| mounts::device_of(mounts, view).is_some());
    for name in views.chain(shares.iter().chain(&images).map(|(name, _)| name.clone())) {
        let detached = unmount(mounts.path(&name), UnmountFlags::DETACH);
        detached.map_err(Cause::io("unmount a network volume"))?;
    }
    for (_, info) in &all {
        match info.protocol {
            Protocol::Rbd => rbd::unmap(&info.path, mounts)?,
            Protocol::Iscsi => lun::detach(&info.path, mounts)?,
            Protocol::Nfs | Protocol::Smb | Protocol::Drbd => {}
        }
    }
    mounts::remove(mounts)
}

/// Whether a cgroup has no processes, or is gone.
fn is_empty(cgroup: &Path) -> bool {
    !fs::read_to_string(cgroup.join("cgroup.events")).is_ok_and(|text| text.contains("populated 1"))
}

/// Returns whether the condition came true in time.
pub(crate) fn wait(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > timeout {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}
