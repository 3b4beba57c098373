//! The child, from `clone3` to `execve`. Nothing here allocates, and nothing returns.

use std::convert::Infallible;
use std::ffi::CStr;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsmount, fsopen, move_mount, open_tree,
};

use super::attach::Attach;
use super::mounts::{RESOLVE, openat2};
use super::plan::{LaunchHooks, Namespaces, Plan};
use super::{REPORT_BYTES, Step, hooks, small_init};
use crate::pod::HookStage;
use crate::sys;

/// Ends of pipes that the child keeps.
pub(super) struct Pipes<'a> {
    pub(super) errors: BorrowedFd<'a>,
    pub(super) report: Option<BorrowedFd<'a>>,
}

/// A failed step, the index of the item concerned, and the errno.
type StepError = (Step, usize, Errno);

/// The shim reads the reason from the hooks' own pipe.
const HOOK_FAILED: StepError = (Step::Hook, 0, Errno::CANCELED);
/// Highest capability number that is tried; the kernel refuses those it does not know.
const CAP_MAX: u32 = 63;
/// Numbers of the two pipes once everything else is closed.
const ERRORS: RawFd = 3;
const REPORT: RawFd = 4;

/// Files and directories that expose the host. Files are masked with `/dev/null`, directories with
/// an empty one.
const MASKED_FILES: [&CStr; 8] = [
    c"proc/kcore",
    c"proc/keys",
    c"proc/latency_stats",
    c"proc/timer_list",
    c"proc/timer_stats",
    c"proc/sched_debug",
    c"proc/interrupts",
    c"proc/kpagecount",
];
const MASKED_DIRS: [&CStr; 6] = [
    c"proc/acpi",
    c"proc/asound",
    c"proc/scsi",
    c"sys/firmware",
    c"sys/devices/virtual/powercap",
    c"sys/kernel/debug",
];
const READ_ONLY: [&CStr; 5] =
    [c"proc/bus", c"proc/fs", c"proc/irq", c"proc/sys", c"proc/sysrq-trigger"];

/// Executes the program, or reports the failure.
pub(super) fn run(plan: &Plan<'_>, pipes: &Pipes<'_>) -> Infallible {
    let stop = match prepare(plan, pipes) {
        Ok(()) => {
            if plan.init.is_some() {
                with_small_init(plan)
            } else {
                execute(plan)
            }
        }
        Err((stop, before_close)) => {
            let fd = if before_close { pipes.errors.as_raw_fd() } else { ERRORS };
            report(fd, stop)
        }
    };
    report(ERRORS, stop)
}

fn report(fd: RawFd, (step, index, errno): StepError) -> ! {
    let (e, i) = (errno.raw_os_error().to_le_bytes(), index.to_le_bytes());
    let bytes: [u8; REPORT_BYTES] = [step as u8, i[0], i[1], e[0], e[1], e[2], e[3]];
    sys::write_raw(fd, &bytes);
    sys::exit(127)
}

/// All steps before `execve`. An error's flag says that descriptors have not been renumbered yet.
fn prepare(plan: &Plan<'_>, pipes: &Pipes<'_>) -> Result<(), (StepError, bool)> {
    let early = |stop| (stop, true);
    // Signals that the shim ignores would stay ignored across `execve`.
    for signal in
        [libc::SIGPIPE, libc::SIGHUP, libc::SIGINT, libc::SIGTERM, libc::SIGQUIT, libc::SIGUSR1]
    {
        sys::set_signal(signal, false);
    }
    let _ = rustix::process::setsid();
    if let Some(score) = &plan.oom_score_adj {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        // This goes through the host's procfs, which no image or volume can redirect
        // (CVE-2025-52881). Errors are ignored: lowering needs a capability that a node may lack,
        // and isolation does not depend on it.
        let file = c"self/oom_score_adj";
        if let Ok(fd) = rustix::fs::openat(&plan.proc, file, flags, Mode::empty()) {
            let _ = rustix::io::write(&fd, score.to_bytes());
        }
    }
    if let (Some(last), Namespaces::New { pids: None, .. }) = (&plan.last_pid, &plan.space) {
        // The file refers to the writer's PID namespace. Kernels without CONFIG_CHECKPOINT_RESTORE
        // lack it.
        let file = c"sys/kernel/ns_last_pid";
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        if let Ok(fd) = rustix::fs::openat(&plan.proc, file, flags, Mode::empty()) {
            let _ = rustix::io::write(&fd, last.to_bytes());
        }
    }
    match &plan.space {
        Namespaces::New { root, attach, cgroup, empty, .. } => {
            mount_all(root, attach, *cgroup, plan).map_err(early)?;
            if let Some(hooks) = &plan.hooks {
                create_hooks(hooks, root, empty.host_mounts(), plan.userns).map_err(early)?;
            }
            if !plan.privileged {
                mask(root).map_err(early)?;
            }
            enter_root(root).map_err(early)?;
        }
        Namespaces::Join { pidfd, .. } => enter_running(*pidfd).map_err(early)?,
    }
    become_user(plan).map_err(early)?;
    start_hooks(plan).map_err(early)?;
    stdio(plan, pipes).map_err(early)?;
    drop_privileges(plan).map_err(|stop| (stop, false))
}

fn at<T>(step: Step, index: usize, r: rustix::io::Result<T>) -> Result<T, StepError> {
    r.map_err(|e| (step, index, e))
}

/// Mounts `root` over the empty root of this process's mount namespace, and everything else below
/// it.
fn mount_all(
    root: &OwnedFd,
    attach: &[Attach],
    cgroup: bool,
    plan: &Plan<'_>,
) -> Result<(), StepError> {
    if cgroup {
        // With CLONE_INTO_CGROUP, clone3 would make the shim's cgroup the namespace's root.
        at(Step::Cgroup, 0, sys::unshare(libc::CLONE_NEWCGROUP))?;
    }
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    at(Step::Mountns, 0, move_mount(root, c"", CWD, c"/", flags))?;

    let hidden = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let proc = at(Step::Proc, 0, mounted(c"proc", hidden))?;
    at(Step::Proc, 1, put(root, &proc, c"proc", false))?;
    for (i, a) in attach.iter().enumerate() {
        at(a.step, i, put(root, &a.tree, &a.target, a.follow))?;
        if i == 0 && cgroup {
            // The first mount is /sys, where the kernel provides the mount point fs/cgroup.
            let mut view = hidden;
            view.set(MountAttrFlags::MOUNT_ATTR_RDONLY, !plan.has_writable_cgroups);
            let tree = at(Step::Sys, 0, mounted(c"cgroup2", view))?;
            at(Step::Sys, 0, put(root, &tree, c"sys/fs/cgroup", false))?;
        }
    }
    if plan.terminal {
        // The first terminal of a new devpts is number 0.
        let tree = at(Step::Stdio, 1, find(root, c"dev/pts/0", false).and_then(|tty| copy(&tty)))?;
        at(Step::Stdio, 1, put(root, &tree, c"dev/console", false))?;
    }
    Ok(())
}

/// Runs the `createRuntime` and `createContainer` hooks.
fn create_hooks(
    hooks: &LaunchHooks<'_>,
    root: &OwnedFd,
    host_mounts: BorrowedFd<'_>,
    userns: Option<BorrowedFd<'_>>,
) -> Result<(), StepError> {
    if hooks.gate.as_ref().is_some_and(|gate| !hooks::wait_at_gate(gate)) {
        return Err(HOOK_FAILED);
    }
    if let Some(staging) = &hooks.staging
        && !at(Step::Hook, 1, staging.run(hooks.all, root, host_mounts, userns))?
    {
        return Err(HOOK_FAILED);
    }
    if hooks.read_only {
        at(
            Step::Rootfs,
            0,
            sys::mount_setattr(root.as_fd(), false, libc::MOUNT_ATTR_RDONLY, None),
        )?;
    }
    Ok(())
}

/// Runs the `startContainer` hooks, with the restrictions that the program will have.
fn start_hooks(plan: &Plan<'_>) -> Result<(), StepError> {
    let Some(hooks) = &plan.hooks else { return Ok(()) };
    // These programs come from the image, and this process still has the shim's descriptors.
    at(Step::Hook, 2, sys::set_undumpable())?;
    let restrict = || drop_privileges(plan).map_err(|(_, _, errno)| errno);
    let succeeded = hooks.all.run(HookStage::StartContainer, std::process::id(), &restrict);
    if succeeded { Ok(()) } else { Err(HOOK_FAILED) }
}

fn enter_root(root: &OwnedFd) -> Result<(), StepError> {
    // The root is mounted on the namespace's root, so there is nothing above it to escape to, and
    // only an empty directory beneath it.
    at(Step::Pivot, 0, rustix::process::fchdir(root))?;
    at(Step::Pivot, 1, rustix::process::chroot(c"."))?;
    at(Step::Pivot, 2, rustix::process::chdir(c"/"))
}

/// A new file system without options.
fn mounted(kind: &CStr, attributes: MountAttrFlags) -> rustix::io::Result<OwnedFd> {
    let fs = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(fs.as_fd())?;
    fsmount(fs.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// A path below the root, which may be that of a mount.
fn find(root: &OwnedFd, path: &CStr, follow: bool) -> rustix::io::Result<OwnedFd> {
    let resolve = if follow { RESOLVE } else { RESOLVE | ResolveFlags::NO_SYMLINKS };
    openat2(root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)
}

fn put(root: &OwnedFd, tree: &OwnedFd, target: &CStr, follow: bool) -> rustix::io::Result<()> {
    let target = find(root, target, follow)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(tree, c"", &target, c"", flags)
}

fn copy(of: &OwnedFd) -> rustix::io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(of, c"", flags)
}

/// Masks and write-protects the parts of `/proc` and `/sys` that concern the host. Missing paths
/// are skipped.
fn mask(root: &OwnedFd) -> Result<(), StepError> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    for (i, path) in READ_ONLY.iter().enumerate() {
        let Ok(target) = find(root, path, false) else { continue };
        let tree = at(Step::Mask, i, copy(&target))?;
        at(Step::Mask, i, sys::mount_setattr(tree.as_fd(), false, libc::MOUNT_ATTR_RDONLY, None))?;
        at(Step::Mask, i, move_mount(&tree, c"", &target, c"", flags))?;
    }
    let null = at(Step::Mask, 0, find(root, c"dev/null", false))?;
    for (i, path) in MASKED_FILES.iter().enumerate() {
        let Ok(target) = find(root, path, false) else { continue };
        let tree = at(Step::Mask, i, copy(&null))?;
        at(Step::Mask, i, move_mount(&tree, c"", &target, c"", flags))?;
    }
    let mut empty: Option<OwnedFd> = None;
    for (i, path) in MASKED_DIRS.iter().enumerate() {
        let Ok(target) = find(root, path, false) else { continue };
        // The first is a tmpfs, the others copies of it: one file system for all.
        let tree = match &empty {
            None => {
                let view = MountAttrFlags::MOUNT_ATTR_RDONLY
                    | MountAttrFlags::MOUNT_ATTR_NOSUID
                    | MountAttrFlags::MOUNT_ATTR_NODEV
                    | MountAttrFlags::MOUNT_ATTR_NOEXEC;
                at(Step::Mask, i, mounted(c"tmpfs", view))?
            }
            Some(first) => at(Step::Mask, i, copy(first))?,
        };
        at(Step::Mask, i, move_mount(&tree, c"", &target, c"", flags))?;
        if empty.is_none() {
            empty = Some(tree);
        }
    }
    Ok(())
}

/// Enters a running container's mount namespace. The clone has entered its PID
/// namespace, and the user namespace comes last. Network, IPC and UTS are the shim's.
fn enter_running(pidfd: BorrowedFd<'_>) -> Result<(), StepError> {
    at(Step::Setns, 0, sys::setns(pidfd, libc::CLONE_NEWNS))?;
    // Its own cgroup has no limits. As the root of a namespace it leads a runtime that sizes itself
    // to the top of /sys/fs/cgroup, which is the container's.
    at(Step::Setns, 0, sys::unshare(libc::CLONE_NEWCGROUP))?;
    at(Step::Setns, 1, rustix::process::chdir(c"/"))
}

/// Changes from the host's root to the spec's user, keeping the capabilities for the remaining
/// steps.
fn become_user(plan: &Plan<'_>) -> Result<(), StepError> {
    for (i, (resource, soft, hard)) in plan.rlimits.iter().enumerate() {
        at(Step::Rlimit, i, sys::set_rlimit(*resource, *soft, *hard))?;
    }
    if let Some(fd) = plan.userns {
        at(Step::Userns, 0, sys::setns(fd, libc::CLONE_NEWUSER))?;
    }
    for cap in 0..=CAP_MAX {
        if plan.caps >> cap & 1 == 0 {
            match sys::drop_bounding(cap) {
                Ok(()) => {}
                // The first number that the kernel does not know.
                Err(Errno::INVAL) => break,
                Err(e) => return Err((Step::Bounding, cap as usize, e)),
            }
        }
    }
    at(Step::Ids, 0, sys::set_groups(&plan.groups))?;
    // A new working directory is created as the pod's root, so that it belongs to that user.
    at(Step::Ids, 1, sys::set_gid(0))?;
    at(Step::Ids, 2, sys::set_uid(0))?;
    let workdir = enter_workdir(&plan.workdir)?;
    at(Step::Ids, 3, sys::set_gid(plan.gid))?;
    at(Step::Ids, 4, sys::set_uid(plan.uid))?;
    at(Step::Workdir, plan.workdir.len(), rustix::process::fchdir(&workdir))
}

/// Creates and opens the working directory. Links cannot leave the root, and `/proc` links are
/// rejected (CVE-2024-21626).
fn enter_workdir(prefixes: &[std::ffi::CString]) -> Result<OwnedFd, StepError> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = at(Step::Workdir, 0, rustix::fs::open(c"/", flags, Mode::empty()))?;
    let open = |p: &CStr| openat2(&root, p, flags, Mode::empty(), RESOLVE);
    if let Some(last) = prefixes.last()
        && let Ok(dir) = open(last)
    {
        return Ok(dir);
    }
    let mut above = c"/";
    for (i, prefix) in prefixes.iter().enumerate() {
        if let Err(Errno::NOENT) = open(prefix) {
            // This uses the descriptor, because another container may change a shared volume
            // meanwhile.
            let parent = at(Step::Workdir, i, open(above))?;
            let mode = Mode::from_raw_mode(0o755);
            at(Step::Workdir, i, rustix::fs::mkdirat(&parent, last_name(prefix), mode))?;
        }
        above = prefix;
    }
    let last = prefixes.last().map_or(c"/", |p| p.as_c_str());
    at(Step::Workdir, prefixes.len(), open(last))
}

/// What follows the last slash.
fn last_name(path: &CStr) -> &CStr {
    let bytes = path.to_bytes_with_nul();
    let from = bytes.iter().rposition(|b| *b == b'/').map_or(0, |at| at + 1);
    bytes.get(from..).and_then(|name| CStr::from_bytes_with_nul(name).ok()).unwrap_or(path)
}

fn stdio(plan: &Plan<'_>, pipes: &Pipes<'_>) -> Result<(), StepError> {
    for (i, fd) in plan.stdio.iter().enumerate() {
        match fd {
            Some(fd) => at(Step::Stdio, i, sys::dup_to(fd.as_raw_fd(), i as RawFd, false))?,
            None => {
                // Opening for reading and writing does not block, even if the path is now a FIFO.
                let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
                let null =
                    at(Step::Stdio, i, rustix::fs::open(c"/dev/null", flags, Mode::empty()))?;
                at(Step::Stdio, i, sys::dup_to(null.as_raw_fd(), i as RawFd, false))?;
            }
        }
    }
    if plan.terminal && plan.init.is_none() {
        at(Step::Stdio, 0, sys::control_terminal(0))?;
    }
    // Both pipes are above every number that is overwritten here.
    if let Some(report) = pipes.report {
        at(Step::Stdio, 3, sys::dup_to(report.as_raw_fd(), REPORT, true))?;
    } else {
        // Keeps the numbers apart from what is closed next.
        at(Step::Stdio, 3, sys::dup_to(pipes.errors.as_raw_fd(), REPORT, true))?;
    }
    at(Step::Stdio, 4, sys::dup_to(pipes.errors.as_raw_fd(), ERRORS, true))?;
    if let Some(file) = plan.init {
        at(Step::Stdio, 5, sys::dup_to(file.as_raw_fd(), small_init::FILE, true))?;
    }
    let first = if plan.init.is_some() { small_init::FILE } else { REPORT } as u32 + 1;
    at(Step::Stdio, 6, sys::close_range(first, false))
}

fn drop_privileges(plan: &Plan<'_>) -> Result<(), StepError> {
    // A non-root program gets no capabilities; `execve` would drop them anyway.
    let permitted = at(Step::Caps, 0, sys::permitted_caps())?;
    let caps = if plan.uid == 0 { plan.caps & permitted } else { 0 };
    at(Step::Caps, 1, sys::set_caps(caps, caps))?;
    at(Step::Caps, 2, sys::die_with_parent())?;
    at(Step::NoNewPrivs, 0, rustix::thread::set_no_new_privs(true))?;
    sys::block_signals(plan.init.is_some());
    match plan.seccomp {
        Some(insns) => at(Step::Seccomp, 0, sys::seccomp(insns)),
        None => Ok(()),
    }
}

/// Tries each candidate path, and returns the most informative errno.
fn execute(plan: &Plan<'_>) -> StepError {
    let mut worst = (Step::Exec, 0, Errno::NOENT);
    for (i, program) in plan.programs.iter().enumerate() {
        let errno = sys::execve(program, &plan.argv, &plan.envp);
        if !matches!(errno, Errno::NOENT | Errno::NOTDIR) {
            worst = (Step::Exec, i, errno);
            if errno != Errno::ACCESS {
                break;
            }
        }
    }
    worst
}

/// The arguments for the grandchild that executes the program.
struct Program<'a> {
    plan: &'a Plan<'a>,
    /// Hangs up when its parent has become the init.
    init: RawFd,
    /// This process's copy of the pipe's write end.
    own: RawFd,
}

/// A grandchild executes the program, and the child executes the init, which is PID 1 unless the
/// pod shares a PID namespace.
fn with_small_init(plan: &Plan<'_>) -> StepError {
    let pipe = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC);
    let (init, own) = match pipe {
        Ok(pipe) => pipe,
        Err(e) => return (Step::Clone, 1, e),
    };
    let program = Program { plan, init: init.as_raw_fd(), own: own.as_raw_fd() };
    let failed = sys::beside(become_program, &program, |pid| {
        // The init keeps its stdio, like other inits, because cron jobs write to /proc/1/fd/1.
        let kept = sys::dup_to(REPORT, REPORT, false);
        kept.err().unwrap_or_else(|| sys::become_init(small_init::PATH, pid, &plan.envp))
    });
    match failed {
        Ok(errno) => (Step::Exec, 0, errno),
        Err(errno) => (Step::Clone, 0, errno),
    }
}

fn become_program(Program { plan, init, own }: &Program<'_>) -> Infallible {
    let _ = rustix::process::setsid();
    if plan.terminal
        && let Err(e) = sys::control_terminal(0)
    {
        report(ERRORS, (Step::Stdio, 0, e));
    }
    // Until then PID 1 is a copy of the shim, which the program must not be able to inspect.
    sys::wait_for_hangup(*init, *own);
    if plan.standby {
        stand_by();
    }
    sys::block_signals(false);
    report(ERRORS, execute(plan))
}

/// Takes the place of the program until a signal arrives. Like the pause process, it is a copy of
/// the shim that containers cannot inspect.
fn stand_by() -> ! {
    // Closing the error pipe reports the start.
    if let Err(errno) = sys::set_undumpable().and_then(|()| sys::close_range(0, false)) {
        report(ERRORS, (Step::Caps, 3, errno));
    }
    let _ = sys::wait_signal();
    sys::exit(0)
}
