//! Runs a container's OCI hooks.
//!
//! The shim never waits for a hook. A *runner* process starts the hooks of one stage in order,
//! enforces their timeouts and stops at the first failure, which it writes to a pipe.
//!
//! | stage | runner |
//! |---|---|
//! | `createRuntime`, `poststart`, `poststop` | a child of the shim, in the host's namespaces |
//! | `createContainer` | a child of the container's first process; see [`StagingArea`] |
//! | `startContainer` | the container's first process itself |
//!
//! Runners are clones that never execute a program, so functions marked *child* do not allocate.

use std::convert::Infallible;
use std::ffi::CString;
use std::fmt::Write as _;
use std::io::Write as _;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::{Errno, Result};
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, UnmountFlags, mount_change, move_mount, unmount,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::pipe::{PipeFlags, pipe_with};

use super::mounts;
use super::plan::{PATH_DEFAULT, pipe};
use crate::pod::{ContainerSpec, HookStage, PodSpec, Root};
use crate::sys::{self, Strings};

const OCI_VERSION: &str = "1.0.2";
/// How much of the end of a hook's output is kept for the error message.
const TAIL_BYTES: usize = 500;
/// A failure record holds the hook's index, a [`Cause`], its number, and the output's tail.
const RECORD_BYTES: usize = 6 + TAIL_BYTES;
/// The failure pipe's number in a process that has closed its other descriptors.
const FAILURES_FD: RawFd = 3;
/// The same for the gate.
const GATE_FD: RawFd = 4;

/// Why a hook failed. The record's number is an errno, a wait status, or unused.
#[derive(Clone, Copy)]
enum Cause {
    Errno,
    Status,
    Timeout,
}

struct Command {
    stage: HookStage,
    path: CString,
    argv: Strings,
    envp: Strings,
    timeout: Duration,
}

/// The hooks of one container, ready to run without allocating.
pub(crate) struct Hooks {
    commands: Vec<Command>,
    /// The OCI id: the pod's id and the container's name.
    id: String,
    /// The bundle on the host: a directory that holds only `config.json`.
    bundle: PathBuf,
    bundle_fd: OwnedFd,
    /// The OCI state for each stage, indexed by stage, without the PID and the closing brace.
    states: [String; 5],
    failures_read: OwnedFd,
    failures_write: OwnedFd,
}

impl Hooks {
    /// Prepares the hooks and writes the bundle below the pod's directory.
    pub(crate) fn new(pod: &PodSpec, dir: BorrowedFd<'_>, spec: &ContainerSpec) -> Result<Self> {
        let relative = format!("bundles/{}", spec.name);
        let bundle = pod.dir.join(&relative);
        let root = match &spec.root {
            Root::Mounted { path, .. } => path.clone(),
            Root::Fresh { .. } => bundle.join("rootfs"),
        };
        mounts::write(dir, &format!("{relative}/config.json"), config(&root).as_bytes())?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let bundle_fd = rustix::fs::openat(dir, relative, flags, Mode::empty())?;
        let mut commands = Vec::new();
        for hook in &spec.hooks {
            let argv =
                if hook.argv.is_empty() { vec![hook.path.clone()] } else { hook.argv.clone() };
            let has_path = hook.env.iter().any(|pair| pair.starts_with("PATH="));
            let path = (!has_path).then(|| format!("PATH={PATH_DEFAULT}"));
            commands.push(Command {
                stage: hook.stage,
                path: CString::new(hook.path.as_str()).map_err(|_| Errno::INVAL)?,
                argv: Strings::new(argv),
                envp: Strings::new(hook.env.iter().cloned().chain(path)),
                timeout: Duration::from_millis(hook.timeout_ms.into()),
            });
        }
        let id = format!("{}-{}", pod.id, spec.name);
        let states = HookStage::ALL.map(|stage| state(&id, stage, &bundle));
        let (failures_read, failures_write) = pipe()?;
        rustix::io::ioctl_fionbio(&failures_read, true)?;
        Ok(Self { commands, id, bundle, bundle_fd, states, failures_read, failures_write })
    }

    pub(crate) fn has(&self, stage: HookStage) -> bool {
        self.commands.iter().any(|command| command.stage == stage)
    }

    /// Describes the first failure since the last call, and discards any later ones.
    pub(crate) fn take_failure(&self) -> Option<String> {
        let mut record = [0; RECORD_BYTES];
        rustix::io::read(&self.failures_read, &mut record).ok()?;
        while let Ok(1..) = rustix::io::read(&self.failures_read, &mut [0; RECORD_BYTES]) {}
        let [index, cause, a, b, c, d, tail @ ..] = record;
        let (command, number) = (self.commands.get(usize::from(index))?, [a, b, c, d]);
        let number = i32::from_le_bytes(number);
        let cause = if cause == Cause::Errno as u8 {
            format!("cannot be run: {}", std::io::Error::from_raw_os_error(number))
        } else if cause == Cause::Timeout as u8 {
            format!("was killed after its timeout of {} ms", command.timeout.as_millis())
        } else if libc::WIFEXITED(number) {
            format!("exited with code {}", libc::WEXITSTATUS(number))
        } else {
            format!("was killed by signal {}", libc::WTERMSIG(number))
        };
        let (stage, path) = (command.stage.name(), command.path.to_string_lossy());
        let mut text = format!("{stage} hook {path} {cause}");
        let output = String::from_utf8_lossy(&tail).replace('\0', "");
        if let Some(line) = output.trim().lines().next_back() {
            let _ = write!(text, ": {}", line.replace(char::is_control, " "));
        }
        Some(text)
    }

    /// Starts a runner in the host's `namespaces` and returns its pidfd. With a `gate`, the runner
    /// first waits for the container's first process to call [`wait_at_gate`].
    pub(crate) fn spawn_on_host(
        &self,
        stage: HookStage,
        pid: u32,
        namespaces: &[OwnedFd],
        gate: Option<&OwnedFd>,
    ) -> Result<OwnedFd> {
        let failures = self.failures_write.as_raw_fd();
        let runner = || {
            let entered = (|| {
                sys::die_with_parent()?;
                namespaces.iter().try_for_each(|fd| sys::setns(fd.as_fd(), 0))?;
                rustix::process::fchdir(&self.bundle_fd)?;
                // The shim's other descriptors would keep pipes and connections from closing.
                sys::dup_to(failures, FAILURES_FD, true)?;
                sys::dup_to(gate.map_or(failures, |gate| gate.as_raw_fd()), GATE_FD, true)?;
                sys::close_range(GATE_FD as u32 + 1, false)
            })();
            if let Err(errno) = entered {
                self.fail_stage(stage, failures, errno);
            }
            let is_ready = gate.is_none() || sys::read_byte(GATE_FD);
            if is_ready && self.run_with(stage, pid, FAILURES_FD, &|| Ok(())) && gate.is_some() {
                sys::write_raw(GATE_FD, &[0]);
            }
            sys::exit(0)
        };
        sys::clone(0, None, runner).map(|(_, pidfd)| pidfd)
    }

    /// Runs the hooks of a stage as children of this process; each calls `restrict` before it
    /// executes. Returns whether all succeeded. *child*
    pub(super) fn run(
        &self,
        stage: HookStage,
        pid: u32,
        restrict: &dyn Fn() -> Result<()>,
    ) -> bool {
        self.run_with(stage, pid, self.failures_write.as_raw_fd(), restrict)
    }

    fn run_with(
        &self,
        stage: HookStage,
        pid: u32,
        failures: RawFd,
        restrict: &dyn Fn() -> Result<()>,
    ) -> bool {
        let state = self.states.get(stage as usize).map_or("", String::as_str);
        self.run_stage(stage, (state, pid), failures, restrict)
    }

    fn run_stage(
        &self,
        stage: HookStage,
        state: (&str, u32),
        failures: RawFd,
        restrict: &dyn Fn() -> Result<()>,
    ) -> bool {
        let mut commands = self.commands.iter().enumerate().filter(|(_, c)| c.stage == stage);
        commands.all(|(index, command)| {
            let mut tail = [0; TAIL_BYTES];
            let exec = |stdin: &OwnedFd, output: &OwnedFd| {
                execute(command, index, [stdin, output, output], failures, restrict)
            };
            let (cause, number) = match supervise(command.timeout, state, &mut tail, exec) {
                Ok(Some(0)) => return true,
                Ok(Some(status)) => (Cause::Status, status),
                Ok(None) => (Cause::Timeout, 0),
                Err(errno) => (Cause::Errno, errno.raw_os_error()),
            };
            record(failures, index, cause, number, &tail);
            false
        })
    }

    /// Ends a runner that could not set itself up; the stage's first hook takes the blame. *child*
    fn fail_stage(&self, stage: HookStage, failures: RawFd, errno: Errno) -> ! {
        let index = self.commands.iter().position(|c| c.stage == stage).unwrap_or(0);
        record(failures, index, Cause::Errno, errno.raw_os_error(), &[0; TAIL_BYTES]);
        sys::exit(1)
    }
}

/// A socket pair that orders `createRuntime` hooks between the container's mounts and the rest of
/// its launch.
pub(super) fn gate() -> Result<(OwnedFd, OwnedFd)> {
    let (a, b) = rustix::net::socketpair(
        AddressFamily::UNIX,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )?;
    Ok((super::plan::raise(a)?, super::plan::raise(b)?))
}

/// Lets the `createRuntime` runner start, and returns whether its hooks succeeded. *child*
pub(super) fn wait_at_gate((own, runners): &(OwnedFd, OwnedFd)) -> bool {
    // Otherwise this copy would hide the runner's exit.
    sys::close_raw(runners.as_raw_fd());
    rustix::net::send(own, &[0], rustix::net::SendFlags::NOSIGNAL).is_ok()
        && sys::read_byte(own.as_raw_fd())
}

/// The view that `createContainer` hooks get: the host's files, with the container's root at
/// `<bundle>/rootfs`.
///
/// A container's own mount namespace never contains the host's files. So the runner makes a copy of
/// the host's namespace, mounts a copy of the container's tree in it, and afterwards hands that
/// tree back, including whatever the hooks mounted. Hooks work on files from an untrusted image, so
/// they run as the pod's root user, not as the host's.
pub(super) struct StagingArea {
    /// A tmpfs with `config.json` and the mount point `rootfs`.
    bundle: OwnedFd,
    path: CString,
    state: String,
}

impl StagingArea {
    /// `outside` is the host's id for the pod's root user.
    pub(super) fn new(hooks: &Hooks, outside: u32) -> Result<Self> {
        // The pod's root user may be unable to reach the host's bundle. The tmpfs then covers the
        // directory that blocks the way, whose content the hooks could not see anyway.
        let is_closed = |dir: &&Path| rustix::fs::stat(*dir).is_ok_and(|s| s.st_mode & 0o001 == 0);
        let closed = hooks.bundle.ancestors().filter(is_closed).last().filter(|_| outside != 0);
        let path = closed.unwrap_or(&hooks.bundle);
        let bundle = mounts::tmpfs(0, 1 << 16, 0o755)?;
        mounts::write(bundle.as_fd(), "config.json", config(&path.join("rootfs")).as_bytes())?;
        mounts::ensure(bundle.as_fd(), "rootfs", true)?;
        let state = state(&hooks.id, HookStage::CreateContainer, path);
        let path = CString::new(path.as_os_str().as_encoded_bytes()).map_err(|_| Errno::INVAL)?;
        Ok(Self { bundle, path, state })
    }

    /// Runs the hooks, then replaces the container's tree, and the descriptor `root`, with the tree
    /// that they leave. `Ok(false)` means that a hook failed. *child*
    pub(super) fn run(
        &self,
        hooks: &Hooks,
        root: &OwnedFd,
        host_mounts: BorrowedFd<'_>,
        userns: Option<BorrowedFd<'_>>,
    ) -> Result<bool> {
        let (stage, failures) = (HookStage::CreateContainer, hooks.failures_write.as_raw_fd());
        let pid = std::process::id();
        let runner = || {
            let result = self.enter(root, host_mounts, userns).and_then(|()| {
                if !hooks.run_stage(stage, (&self.state, pid), failures, &|| Ok(())) {
                    sys::exit(1);
                }
                let tree = copy_rootfs()?;
                sys::mount_setattr(tree.as_fd(), true, 0, None)?;
                sys::dup_to(tree.as_raw_fd(), root.as_raw_fd(), true)
            });
            match result {
                Ok(()) => sys::exit(0),
                Err(errno) => hooks.fail_stage(stage, failures, errno),
            }
        };
        // The working directory keeps hold of the old tree while the runner replaces `root` in the
        // shared descriptor table.
        rustix::process::fchdir(root)?;
        let (_, pidfd) = sys::clone(libc::CLONE_FILES as u64, None, runner)?;
        if sys::reap_pidfd(pidfd.as_fd(), true)? != Some(0) {
            return Ok(false);
        }
        unmount(c".", UnmountFlags::DETACH)?;
        move_mount(root, c"", CWD, c"/", MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        Ok(true)
    }

    /// *child*
    fn enter(
        &self,
        root: &OwnedFd,
        host_mounts: BorrowedFd<'_>,
        userns: Option<BorrowedFd<'_>>,
    ) -> Result<()> {
        let tree = mounts::whole(root)?;
        sys::setns(host_mounts, libc::CLONE_NEWNS)?;
        sys::unshare(libc::CLONE_NEWNS)?;
        mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        move_mount(&self.bundle, c"", CWD, self.path.as_c_str(), flags)?;
        move_mount(&tree, c"", &self.bundle, c"rootfs", flags)?;
        rustix::process::fchdir(&self.bundle)?;
        if let Some(userns) = userns {
            sys::setns(userns, libc::CLONE_NEWUSER)?;
            // Hooks may mount only in a namespace that the pod's user namespace owns. The kernel
            // locks the flags of the mounts that it copies there.
            sys::unshare(libc::CLONE_NEWNS)?;
            // It also locks them in place, and `pivot_root` rejects a locked root. NVIDIA's hooks
            // need that call, so they get a bind mount on top.
            move_mount(&copy_rootfs()?, c"", CWD, c"rootfs", flags)?;
            sys::set_groups(&[])?;
            sys::set_gid(0)?;
            sys::set_uid(0)?;
            sys::set_undumpable()?;
        }
        sys::die_with_parent()
    }
}

/// A detached copy of the tree at `rootfs` in the working directory. *child*
fn copy_rootfs() -> Result<OwnedFd> {
    mounts::whole(&rustix::fs::open(c"rootfs", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

/// Starts one hook by `exec(stdin, output)` and waits for it, keeping the end of its output in
/// `tail`. Returns its wait status, or `None` after a timeout. *child*
fn supervise(
    timeout: Duration,
    (state, pid): (&str, u32),
    tail: &mut [u8; TAIL_BYTES],
    exec: impl FnOnce(&OwnedFd, &OwnedFd) -> Infallible,
) -> Result<Option<i32>> {
    let (stdin, state_pipe) = pipe_with(PipeFlags::CLOEXEC)?;
    {
        // The state is far smaller than a pipe's buffer.
        let mut pipe = std::fs::File::from(state_pipe);
        writeln!(pipe, "{state}{pid}}}").map_err(|_| Errno::IO)?;
    }
    // The write end stays open here too, so the read end never reports a hangup.
    let (output, output_write) = pipe_with(PipeFlags::CLOEXEC)?;
    let (hook, pidfd) = sys::clone(0, None, || exec(&stdin, &output_write))?;
    let deadline = Instant::now() + timeout;
    let in_time = loop {
        let Some(left) = deadline.checked_duration_since(Instant::now()) else { break false };
        let left = Timespec::try_from(left).map_err(|_| Errno::INVAL)?;
        let mut fds = [PollFd::new(&output, PollFlags::IN), PollFd::new(&pidfd, PollFlags::IN)];
        let _ = rustix::event::poll(&mut fds, Some(&left));
        let [has_output, has_exited] = fds.map(|fd| !fd.revents().is_empty());
        if has_exited {
            // Whatever the hook left running must not keep its privileges.
            let _ = sys::kill(-(hook as i32), libc::SIGKILL);
        }
        if has_output {
            let mut chunk = [0; TAIL_BYTES];
            let len = rustix::io::read(&output, &mut chunk)?;
            tail.rotate_left(len);
            tail[TAIL_BYTES - len..].copy_from_slice(&chunk[..len]);
        } else if has_exited {
            break true;
        }
    };
    if in_time {
        return sys::reap(hook);
    }
    let _ = sys::kill(-(hook as i32), libc::SIGKILL);
    sys::pidfd_signal(pidfd.as_fd(), libc::SIGKILL)?;
    sys::reap_pidfd(pidfd.as_fd(), true).map(|_| None)
}

/// Becomes the hook, as the leader of its own process group. *child*
fn execute(
    command: &Command,
    index: usize,
    stdio: [&OwnedFd; 3],
    failures: RawFd,
    restrict: &dyn Fn() -> Result<()>,
) -> Infallible {
    let redirected = (0..)
        .zip(stdio)
        .try_for_each(|(number, fd)| sys::dup_to(fd.as_raw_fd(), number, false))
        .and_then(|()| sys::dup_to(failures, FAILURES_FD, true));
    if redirected.is_err() {
        sys::exit(127);
    }
    let prepared = sys::close_range(FAILURES_FD as u32 + 1, false).and_then(|()| {
        rustix::process::setsid()?;
        sys::die_with_parent()?;
        sys::reset_signals();
        restrict()
    });
    sys::block_signals(false);
    let errno =
        prepared.err().unwrap_or_else(|| sys::execve(&command.path, &command.argv, &command.envp));
    record(FAILURES_FD, index, Cause::Errno, errno.raw_os_error(), &[0; TAIL_BYTES]);
    sys::exit(127)
}

/// *child*
fn record(failures: RawFd, index: usize, cause: Cause, number: i32, tail: &[u8; TAIL_BYTES]) {
    let mut bytes = [0; RECORD_BYTES];
    // `EDITS_MAX` keeps the index within a byte.
    bytes[..2].copy_from_slice(&[index as u8, cause as u8]);
    bytes[2..6].copy_from_slice(&number.to_le_bytes());
    bytes[6..].copy_from_slice(tail);
    sys::write_raw(failures, &bytes);
}

/// The OCI state up to the value of `pid`.
fn state(id: &str, stage: HookStage, bundle: &Path) -> String {
    let status = match stage {
        HookStage::CreateRuntime | HookStage::CreateContainer => "creating",
        HookStage::StartContainer => "created",
        HookStage::Poststart => "running",
        HookStage::Poststop => "stopped",
    };
    let bundle = json_string(bundle);
    format!(
        r#"{{"ociVersion":"{OCI_VERSION}","id":"{id}","status":"{status}","bundle":{bundle},"pid":"#
    )
}

/// A bundle's `config.json`, with the one field that device hooks read.
fn config(root: &Path) -> String {
    format!("{{\"ociVersion\":\"{OCI_VERSION}\",\"root\":{{\"path\":{}}}}}\n", json_string(root))
}

fn json_string(path: &Path) -> String {
    let mut text = String::from('"');
    for c in path.to_string_lossy().chars() {
        if c < ' ' || c == '"' || c == '\\' {
            let _ = write!(text, "\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text + "\""
}
