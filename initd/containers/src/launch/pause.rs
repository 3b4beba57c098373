//! The pause process: PID 1 of a pod's shared PID namespace. It reaps orphans and dies with the
//! shim.

use std::convert::Infallible;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::io::Errno;

use super::{Failure, Step};
use crate::sys;

/// Its user id, which is not root's.
const NOBODY: u32 = 65_534;

/// The process. Dropping it ends everything in its PID namespace.
pub(crate) struct PauseProcess {
    pidfd: OwnedFd,
}

impl PauseProcess {
    pub(crate) fn start(userns: Option<BorrowedFd<'_>>) -> Result<Self, Failure> {
        let fail = |e| Failure::new(Step::Clone, e, "cannot create the pod's shared PID namespace");
        // A child that cannot drop its privileges exits at once, which the next launch notices.
        let cloned = sys::clone(libc::CLONE_NEWPID as u64, None, || run(userns));
        let (_, pidfd) = cloned.map_err(fail)?;
        Ok(Self { pidfd })
    }

    /// The pidfd, which identifies the PID namespace.
    pub(crate) fn pidfd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }

    /// Whether it runs. Reaps it when it does not.
    pub(crate) fn lives(&self) -> bool {
        matches!(sys::reap_pidfd(self.pidfd.as_fd(), false), Ok(None))
    }
}

impl Drop for PauseProcess {
    fn drop(&mut self) {
        let _ = sys::pidfd_signal(self.pidfd.as_fd(), libc::SIGKILL);
        while let Err(Errno::INTR) = sys::reap_pidfd(self.pidfd.as_fd(), true) {}
    }
}

/// Drops all privileges and reaps forever. Containers cannot read this copy of the shim's memory:
/// it is not dumpable and belongs to another user. *child*
fn run(userns: Option<BorrowedFd<'_>>) -> Infallible {
    sys::block_signals(true);
    match drop_privileges(userns) {
        Ok(()) => loop {
            let _ = sys::wait_signal();
            while let Ok(Some(_)) = sys::reap_any() {}
        },
        Err(_) => sys::exit(127),
    }
}

fn drop_privileges(userns: Option<BorrowedFd<'_>>) -> rustix::io::Result<()> {
    if let Some(fd) = userns {
        sys::setns(fd, libc::CLONE_NEWUSER)?;
    }
    sys::set_groups(&[])?;
    sys::set_gid(NOBODY)?;
    sys::set_uid(NOBODY)?;
    sys::set_caps(0, 0)?;
    sys::set_undumpable()?;
    sys::die_with_parent()?;
    rustix::thread::set_no_new_privs(true)?;
    sys::seccomp(crate::seccomp::DEFAULT)?;
    sys::close_range(0, false)
}
