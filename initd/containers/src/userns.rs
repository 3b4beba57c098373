//! User namespaces: one per pod, made before anything else so that layers can be idmapped with it.

use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::sys::{self, Sleeper};

/// Ids 0..`len` inside are `outside`..`outside + len` on the host, for users and groups alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    pub outside: u32,
    pub len: u32,
}

impl IdMap {
    /// Ids of one range: 65,536, so that every id an image knows is mapped.
    pub const RANGE: u32 = 1 << 16;
    /// Ranges on a node: 0 is the host's own. Ids stay below 2^31, as the kernel's devpts reads its
    /// `gid=` as a signed number (seen on 6.12: EINVAL above).
    pub const SLOTS_MAX: u32 = (i32::MAX as u32 >> 16) - 1;

    /// The range of a slot, `1..=SLOTS_MAX`; pods on a node with different slots share no id.
    #[must_use]
    pub fn slot(slot: u32) -> Option<Self> {
        ((1..=Self::SLOTS_MAX).contains(&slot))
            .then_some(Self { outside: slot << 16, len: Self::RANGE })
    }

    /// Maps a host id to the id inside, if it is mapped.
    #[must_use]
    pub fn inside(self, outside: u32) -> Option<u32> {
        outside.checked_sub(self.outside).filter(|id| *id < self.len)
    }
}

/// Creates a user namespace with this map. It belongs to the pod's root user, so a pod uses up only
/// its own share of the kernel's per-user limits. It lives as long as the descriptor or any process
/// in it.
///
/// Does not copy the caller's memory and does not disturb its threads; the caller must not reap
/// children it does not know (`waitpid(-1)`) in another thread meanwhile.
///
/// # Errors
/// [`Error::Namespaces`] when the kernel's limit is reached; [`Error::Sys`]: `EPERM` without
/// CAP_SETUID and CAP_SETGID.
pub fn create(map: IdMap) -> Result<OwnedFd> {
    let (read, write) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)
        .map_err(|e| Error::sys("pipe", "user namespace", e))?;
    let sleeper =
        Sleeper::start(read.as_fd(), map.outside).map_err(Error::namespace("clone", "user"))?;
    let made = fill(sleeper.pid, map);
    sleeper.reap();
    drop(write);
    made
}

/// Whether this directory's file system supports idmapped mounts; tmpfs does since Linux 6.3.
#[must_use]
pub fn maps(directory: &Path, userns: BorrowedFd<'_>) -> bool {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(rustix::fs::CWD, directory, flags);
    tree.is_ok_and(|tree| sys::mount_setattr(tree.as_fd(), false, 0, Some(userns)).is_ok())
}

/// Creates a network namespace owned by this user namespace, so that a container's CAP_NET_ADMIN
/// applies to it. It lives as long as the descriptor or any process in it.
///
/// This briefly forks the caller, which takes longer the more memory it has.
///
/// # Errors
/// [`Error::Namespaces`] when the kernel's limit is reached.
pub fn network(userns: BorrowedFd<'_>) -> Result<OwnedFd> {
    let fail = |op| move |e| Error::sys(op, "network namespace", e);
    let (read, write) =
        rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).map_err(fail("pipe"))?;
    let (pid, pidfd) = sys::clone(0, None, || {
        sys::block_signals(true);
        let made = sys::setns(userns, libc::CLONE_NEWUSER)
            .and_then(|()| sys::die_with_parent())
            .and_then(|()| sys::unshare(libc::CLONE_NEWNET));
        let errno = made.err().map_or(0, |e| e.raw_os_error());
        sys::write_raw(write.as_raw_fd(), &errno.to_le_bytes());
        // Until it is killed.
        loop {
            let _ = sys::wait_signal();
        }
    })
    .map_err(fail("clone"))?;
    drop(write);
    let mut errno = [0u8; 4];
    let made = match rustix::io::read(&read, &mut errno).map_err(fail("read")) {
        Ok(4) if errno == [0; 4] => {
            let path = format!("/proc/{pid}/ns/net");
            let flags = OFlags::RDONLY | OFlags::CLOEXEC;
            rustix::fs::open(&path, flags, Mode::empty()).map_err(|e| Error::sys("open", &path, e))
        }
        Ok(4) => {
            let errno = Errno::from_raw_os_error(i32::from_le_bytes(errno));
            Err(Error::namespace("unshare", "net")(errno))
        }
        Ok(_) => Err(fail("read")(Errno::IO)),
        Err(e) => Err(e),
    };
    let _ = sys::pidfd_signal(pidfd.as_fd(), libc::SIGKILL);
    while let Err(Errno::INTR) = sys::reap_pidfd(pidfd.as_fd(), true) {}
    made
}

fn fill(pid: u32, map: IdMap) -> Result<OwnedFd> {
    let line = format!("0 {} {}", map.outside, map.len);
    for file in ["uid_map", "gid_map"] {
        let path = format!("/proc/{pid}/{file}");
        let fd = rustix::fs::open(&path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())
            .map_err(|e| Error::sys("open", &path, e))?;
        rustix::io::write(&fd, line.as_bytes()).map_err(|e| Error::sys("write", &path, e))?;
    }
    let path = format!("/proc/{pid}/ns/user");
    rustix::fs::open(&path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
        .map_err(|e| Error::sys("open", &path, e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_do_not_overlap_and_leave_out_the_hosts_ids() {
        assert_eq!(IdMap::slot(0), None);
        assert_eq!(IdMap::slot(1), Some(IdMap { outside: 65_536, len: 65_536 }));
        let last = IdMap::slot(IdMap::SLOTS_MAX).expect("in range");
        assert!(last.outside.checked_add(last.len).is_some_and(|end| end <= i32::MAX as u32));
        assert_eq!(IdMap::slot(IdMap::SLOTS_MAX + 1), None);
    }
}
