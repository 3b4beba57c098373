//! Launches a container, or a program inside a running one.
//!
//! The shim prepares as much as possible (`plan`): detached mounts, user ids, strings and pipes.
//! The child (`child`) attaches the mounts, drops privileges and executes. It reports a failed step
//! and its errno through a close-on-exec pipe, so end of file means that the program is running.

mod attach;
mod child;
mod empty;
mod explain;
mod fault;
mod hooks;
mod mounts;
mod paths;
mod pause;
mod plan;
mod small_init;
mod subpath;
pub(crate) mod systemd;
mod user;
mod volumes;

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

pub(crate) use empty::EmptyNamespace;
pub use fault::ExecFault;
pub(crate) use hooks::Hooks;
pub(crate) use pause::PauseProcess;
pub(crate) use plan::{Context, JoinTarget, LaunchErrorContext, Plan, Stdio, own_pids};
pub use user::ids_of;
pub(crate) use volumes::Volumes;

use crate::sys;

/// The step of a launch at which something failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
#[repr(u8)]
pub enum Step {
    /// The spec is invalid.
    Spec,
    /// Making or entering the cgroup.
    Cgroup,
    /// Opening the root file system.
    Rootfs,
    /// Finding the user in the root file system.
    User,
    Log,
    Clone,
    /// Entering the user namespace.
    Userns,
    /// Attaching the root in a mount namespace of its own.
    Mountns,
    /// Mounting `/proc`.
    Proc,
    /// Mounting `/sys`.
    Sys,
    /// Making `/dev`.
    Dev,
    /// A bind or tmpfs mount of the spec.
    Mount,
    /// A masked or read-only path.
    Mask,
    /// Changing to the new root.
    Pivot,
    Rlimit,
    /// Dropping capabilities from the bounding set.
    Bounding,
    /// Taking on user and group ids.
    Ids,
    /// Making or entering the working directory.
    Workdir,
    Caps,
    NoNewPrivs,
    /// Loading the system call filter.
    Seccomp,
    /// Standard input, output and error.
    Stdio,
    Exec,
    /// Entering the namespaces of a running container.
    Setns,
    /// Running an OCI hook.
    Hook,
}

impl Step {
    const ALL: [Self; 25] = [
        Self::Spec,
        Self::Cgroup,
        Self::Rootfs,
        Self::User,
        Self::Log,
        Self::Clone,
        Self::Userns,
        Self::Mountns,
        Self::Proc,
        Self::Sys,
        Self::Dev,
        Self::Mount,
        Self::Mask,
        Self::Pivot,
        Self::Rlimit,
        Self::Bounding,
        Self::Ids,
        Self::Workdir,
        Self::Caps,
        Self::NoNewPrivs,
        Self::Seccomp,
        Self::Stdio,
        Self::Exec,
        Self::Setns,
        Self::Hook,
    ];
}

/// Why a launch stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) step: Step,
    pub(crate) errno: i32,
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn new(step: Step, errno: Errno, text: impl Into<String>) -> Self {
        Self { step, errno: errno.raw_os_error(), text: text.into() }
    }
}

/// The size of a child's failure report: the step, the index of the mount or string concerned, and
/// the errno.
pub(crate) const REPORT_BYTES: usize = 7;

/// A cloned child: a container's first process, or an exec.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    /// In the shim's PID namespace.
    pub(crate) pid: u32,
    pub(crate) pidfd: OwnedFd,
    /// End of file means that the program runs; [`REPORT_BYTES`] bytes report a failure.
    pub(crate) errors: OwnedFd,
    /// Where the small init writes its program's wait status.
    pub(crate) report: Option<OwnedFd>,
    /// Keeps the container's mounts alive past its exit. Destroying them waits for an RCU grace
    /// period, which should not delay the exit event.
    pub(crate) _mounts: Option<OwnedFd>,
}

/// Clones the child, without waiting for it.
pub(crate) fn start(
    plan: &Plan<'_>,
    cgroup: Option<BorrowedFd<'_>>,
) -> Result<ChildProcess, Failure> {
    let clone_failed =
        |e| Failure::new(Step::Clone, e, "cannot create the container process (clone3)");
    let (errors, errors_child) = plan::pipe().map_err(clone_failed)?;
    let report = if plan.has_init() { Some(plan::pipe().map_err(clone_failed)?) } else { None };
    let pipes = child::Pipes {
        errors: errors_child.as_fd(),
        report: report.as_ref().map(|(_, w)| w.as_fd()),
    };
    let (pid, pidfd) = plan
        .in_namespaces(|flags| sys::clone(flags, cgroup, || child::run(plan, &pipes)))
        .map_err(clone_failed)?;
    // The event loop must never block on these.
    for fd in [Some(&errors), report.as_ref().map(|(r, _)| r)].into_iter().flatten() {
        rustix::io::ioctl_fionbio(fd, true).map_err(clone_failed)?;
    }
    let mounts = plan.is_new().then(|| sys::mount_namespace(pidfd.as_fd())).flatten();
    Ok(ChildProcess { pid, pidfd, errors, report: report.map(|(r, _)| r), _mounts: mounts })
}

/// Decodes a child's failure report.
pub(crate) fn failure(plan: &LaunchErrorContext, report: &[u8]) -> Failure {
    let (Some(step), Some(index), Some(errno)) = (
        report.first().and_then(|s| Step::ALL.get(usize::from(*s))),
        report.get(1..3).and_then(|b| b.try_into().ok()).map(u16::from_le_bytes),
        report.get(3..7).and_then(|b| b.try_into().ok()).map(i32::from_le_bytes),
    ) else {
        return Failure::new(Step::Clone, Errno::IO, "the container process exited during setup");
    };
    let errno = Errno::from_raw_os_error(errno);
    explain::failure(plan, *step, usize::from(index), errno)
}
