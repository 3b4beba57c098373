//! What the shim prepares before it clones, so that the child only attaches, drops and executes.

use std::ffi::{CStr, CString, OsStr};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;

use rustix::io::Errno;

use super::attach::{Attach, Owner, attachments, open_root};
use super::empty::EmptyNamespace;
use super::hooks::{self, Hooks, StagingArea};
use super::mounts::RDONLY;
use super::volumes::Volumes;
use super::{Failure, Step, explain, user};
use crate::error::Error;
use crate::pod::{ContainerSpec, HookStage, Seccomp, Stdin};
use crate::shim::Condition;
use crate::sys::{self, Strings};
use crate::userns::IdMap;

/// Where programs without `/` are looked for when the environment has no `PATH`.
pub(super) const PATH_DEFAULT: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Needed for lowering `oom_score_adj`.
const CAP_SYS_RESOURCE: u64 = 1 << 24;
/// Where each container's terminals are.
const PTS: &CStr = c"dev/pts";
/// The child's own descriptors are moved above those that it renumbers (0..=4).
const FD_FLOOR: RawFd = 10;

/// What a pod's containers have in common.
pub(crate) struct Context<'a> {
    pub(crate) userns: Option<(BorrowedFd<'a>, IdMap)>,
    /// The containers have cgroups: they get a cgroup namespace and a read-only view of it.
    pub(crate) cgroup: bool,
    /// The PID namespace that they share, or its PID 1.
    pub(crate) pids: Option<BorrowedFd<'a>>,
    pub(crate) volumes: Option<&'a Volumes>,
    /// The cgroup lets only devices of the spec through.
    pub(crate) device_filter: bool,
    /// The template for containers' mount namespaces.
    pub(crate) empty: &'a EmptyNamespace,
    /// The container's hooks, if it has any.
    pub(crate) hooks: Option<&'a Hooks>,
}

/// A running container that a program joins.
pub(crate) struct JoinTarget<'a> {
    /// The pidfd of its PID 1.
    pub(crate) pidfd: BorrowedFd<'a>,
    /// Whether it runs in the pod's user namespace.
    pub(crate) in_userns: bool,
}

/// How the child gets its mount, PID and cgroup namespaces.
pub(super) enum Namespaces<'a> {
    /// New namespaces around this root, except for a PID namespace that the pod shares.
    New {
        empty: &'a EmptyNamespace,
        root: OwnedFd,
        attach: Vec<Attach>,
        cgroup: bool,
        pids: Option<(BorrowedFd<'a>, OwnedFd)>,
    },
    /// Those of a running container.
    Join { pidfd: BorrowedFd<'a>, own: OwnedFd },
}

/// The hooks that run during one launch.
pub(super) struct LaunchHooks<'a> {
    pub(super) all: &'a Hooks,
    /// For `createRuntime` hooks: the child's end and the runner's end.
    pub(super) gate: Option<(OwnedFd, OwnedFd)>,
    /// For `createContainer` hooks.
    pub(super) staging: Option<StagingArea>,
    /// The child makes the root read-only once the hooks have written to it.
    pub(super) read_only: bool,
}

impl<'a> LaunchHooks<'a> {
    fn new(all: &'a Hooks, outside: u32, read_only: bool) -> rustix::io::Result<Self> {
        let gate = all.has(HookStage::CreateRuntime).then(hooks::gate).transpose()?;
        let staging = all.has(HookStage::CreateContainer).then(|| StagingArea::new(all, outside));
        Ok(Self { all, gate, staging: staging.transpose()?, read_only })
    }
}

/// Everything that a child needs; reading it allocates nothing.
pub(crate) struct Plan<'a> {
    pub(super) space: Namespaces<'a>,
    pub(super) hooks: Option<LaunchHooks<'a>>,
    pub(super) userns: Option<BorrowedFd<'a>>,
    pub(super) rlimits: Vec<(u32, u64, u64)>,
    pub(super) oom_score_adj: Option<CString>,
    /// The value for `ns_last_pid`, which selects the program's PID under the built-in init.
    pub(super) last_pid: Option<CString>,
    /// The host's own `/proc`.
    pub(super) proc: OwnedFd,
    pub(super) caps: u64,
    pub(super) privileged: bool,
    /// Whether a new container can write to its cgroup file system.
    pub(crate) has_writable_cgroups: bool,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) groups: Vec<u32>,
    /// All prefixes of the working directory's path, ending with the full path.
    pub(super) workdir: Vec<CString>,
    /// `None`: the container's own `/dev/null`.
    pub(super) stdio: Stdio,
    /// Standard input is a terminal, which becomes the session's own.
    pub(super) terminal: bool,
    pub(super) seccomp: Option<&'a [crate::seccomp::Insn]>,
    /// The file of the small init, where that is to be PID 1.
    pub(super) init: Option<BorrowedFd<'a>>,
    pub(super) programs: Vec<CString>,
    pub(super) argv: Strings,
    /// The init's child waits instead of executing the program.
    pub(super) standby: bool,
    pub(super) envp: Strings,
    /// The program's name as the spec gives it, for messages.
    program: String,
    /// The features that the machine lacks.
    pub(crate) conditions: Vec<Condition>,
    /// The program's terminal, if it has one.
    pub(crate) master: Option<TerminalEnds>,
}

/// Our end of a terminal, and a copy of the program's.
type TerminalEnds = (OwnedFd, OwnedFd);

/// Standard input, output and error of a program; `None` is the container's own `/dev/null`, so
/// that no device of the host is handed in.
pub(crate) type Stdio = [Option<OwnedFd>; 3];

/// The part of a plan that is kept after the clone, to explain a failure.
pub(crate) struct LaunchErrorContext {
    pub(super) root: Option<OwnedFd>,
    pub(super) targets: Vec<CString>,
    pub(super) program: String,
    pub(super) programs: Vec<CString>,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) workdir: Option<CString>,
    pub(super) rlimits: Vec<(u32, u64, u64)>,
    pub(crate) pts: Option<OwnedFd>,
}

/// A pipe whose descriptors are above those that the child renumbers.
pub(super) fn pipe() -> rustix::io::Result<(OwnedFd, OwnedFd)> {
    let (read, write) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
    Ok((raise(read)?, raise(write)?))
}

pub(super) fn raise(fd: OwnedFd) -> rustix::io::Result<OwnedFd> {
    if fd.as_raw_fd() >= FD_FLOOR { Ok(fd) } else { rustix::io::fcntl_dupfd_cloexec(&fd, FD_FLOOR) }
}

pub(super) fn cstring(s: &OsStr) -> Result<CString, Failure> {
    CString::new(s.as_bytes()).map_err(|_| {
        Failure::new(Step::Spec, Errno::INVAL, "a path in the container's spec contains a NUL byte")
    })
}

impl<'a> Plan<'a> {
    /// For a new container. `stdio` are its standard input, output and error.
    pub(crate) fn container(
        context: &Context<'a>,
        spec: &'a ContainerSpec,
        mut stdio: Stdio,
    ) -> Result<Self, Failure> {
        let mut conditions = Vec::new();
        let (root, userns) = open_root(context, spec, &mut conditions)?;
        let owner = Owner {
            outside: userns.map_or(0, |(_, map)| map.outside),
            userns: userns.map(|u| u.0),
        };
        let outside = owner.outside;
        let attach = attachments(context, spec, &root, owner, &mut conditions)?;
        let hooks = context.hooks.map(|all| LaunchHooks::new(all, outside, spec.read_only));
        let hooks = hooks
            .transpose()
            .map_err(|e| Failure::new(Step::Hook, e, "cannot prepare the OCI hooks"))?;
        if spec.read_only && hooks.is_none() {
            sys::mount_setattr(root.as_fd(), false, RDONLY, None).map_err(|e| {
                Failure::new(Step::Rootfs, e, "cannot make the root file system read-only")
            })?;
        }
        if spec.oom_score_adj < 0 && sys::permitted_caps().is_ok_and(|c| c & CAP_SYS_RESOURCE == 0)
        {
            conditions.push(Condition::NotPermitted {
                container: spec.name.clone(),
                what: "oom_score_adj".to_owned(),
                errno: libc::EPERM,
            });
        }
        if spec.seccomp == Seccomp::Unconfined {
            conditions.push(Condition::Unconfined { container: spec.name.clone() });
        }
        let mut master = None;
        if spec.stdin == Stdin::Terminal {
            (master, stdio) = new_terminal(&attach)?;
        }
        let user =
            user::resolve(root.as_fd(), &spec.user, &spec.groups).map_err(|e| user_failure(&e))?;
        for fd in stdio.iter().flatten() {
            // A program that is not root may want to open /dev/stdout again, as web servers do.
            let owner = |id: u32| Some(outside.saturating_add(id));
            let _ = rustix::fs::fchown(
                fd,
                owner(user.uid).map(rustix::fs::Uid::from_raw),
                owner(user.gid).map(rustix::fs::Gid::from_raw),
            );
        }
        let pids = context.pids.map(|fd| Ok((fd, own_pids()?))).transpose()?;
        let empty = context.empty;
        let space = Namespaces::New { empty, root, attach, cgroup: context.cgroup, pids };
        let run = Run {
            argv: &spec.argv,
            env: spec.env.clone(),
            workdir: &spec.workdir,
            init: spec.init.then(|| empty.init()),
            terminal: master.is_some(),
        };
        let plan = Self::assemble(spec, space, owner.userns, user, run, stdio, conditions)?;
        Ok(Self { master, hooks, ..plan })
    }

    /// For a program that joins a running container.
    pub(crate) fn join(
        userns: Option<(BorrowedFd<'a>, IdMap)>,
        spec: &'a ContainerSpec,
        joining: &JoinTarget<'a>,
        exec: &crate::shim::ExecSpec,
        stdio: Stdio,
        terminal: bool,
    ) -> Result<Self, Failure> {
        let path = format!("/proc/{}/root", pid_of(joining.pidfd)?);
        let root = rustix::fs::open(
            &path,
            rustix::fs::OFlags::PATH | rustix::fs::OFlags::CLOEXEC,
            rustix::fs::Mode::empty(),
        )
        .map_err(|e| {
            Failure::new(Step::Rootfs, e, "cannot open the container's root file system")
        })?;
        let name = if exec.user.is_empty() { &spec.user } else { &exec.user };
        let user = user::resolve(root.as_fd(), name, &spec.groups).map_err(|e| user_failure(&e))?;
        if let Some(fd) = stdio.first().and_then(Option::as_ref).filter(|_| terminal) {
            let outside = userns.filter(|_| joining.in_userns).map_or(0, |(_, m)| m.outside);
            let owner = rustix::fs::Uid::from_raw(outside.saturating_add(user.uid));
            let _ = rustix::fs::fchown(fd, Some(owner), None);
        }
        let own = own_pids()?;
        let userns = userns.filter(|_| joining.in_userns).map(|u| u.0);
        let mut env = spec.env.clone();
        for (k, v) in &exec.env {
            env.retain(|(name, _)| name != k);
            env.push((k.clone(), v.clone()));
        }
        let workdir = if exec.workdir.is_empty() { &spec.workdir } else { &exec.workdir };
        let argv = if exec.argv.is_empty() && spec.standby { &spec.argv } else { &exec.argv };
        let run = Run { argv, env, workdir, init: None, terminal };
        let space = Namespaces::Join { pidfd: joining.pidfd, own };
        Self::assemble(spec, space, userns, user, run, stdio, Vec::new())
    }

    fn assemble(
        spec: &'a ContainerSpec,
        space: Namespaces<'a>,
        userns: Option<BorrowedFd<'a>>,
        user: user::User,
        run: Run<'_, 'a>,
        stdio: Stdio,
        conditions: Vec<Condition>,
    ) -> Result<Self, Failure> {
        let mut env = run.env;
        if let Some(home) = user.home.filter(|_| !env.iter().any(|(k, _)| k == "HOME")) {
            env.push(("HOME".to_owned(), home));
        }
        let program = run.argv.first().cloned().unwrap_or_default();
        let path = env.iter().find(|(k, _)| k == "PATH").map_or(PATH_DEFAULT, |(_, v)| v.as_str());
        let programs = candidates(&program, path);
        if let (Namespaces::New { root, .. }, false) =
            (&space, matches!(spec.seccomp, Seccomp::Unconfined | Seccomp::I386))
            && let Some(why) = explain::without_calls(root, &programs)
        {
            return Err(Failure::new(Step::Exec, super::ExecFault::WrongArchitecture.errno(), why));
        }
        let stdio = {
            let [i, o, e] = stdio;
            let up = |fd: Option<OwnedFd>| {
                fd.map(raise).transpose().map_err(|e| {
                    Failure::new(Step::Stdio, e, "cannot set up stdin, stdout and stderr")
                })
            };
            [up(i)?, up(o)?, up(e)?]
        };
        Ok(Self {
            space,
            hooks: None,
            userns,
            rlimits: spec.rlimits.iter().map(|r| (r.resource, r.soft, r.hard)).collect(),
            // This is always written, because the shim's low value would be inherited.
            oom_score_adj: CString::new(spec.oom_score_adj.to_string()).ok(),
            last_pid: run.init.and_then(|_| random_pid()),
            proc: host_proc()?,
            caps: spec.caps.0,
            privileged: spec.privileged,
            has_writable_cgroups: spec.privileged,
            uid: user.uid,
            gid: user.gid,
            groups: user.groups,
            workdir: prefixes(run.workdir),
            stdio,
            terminal: run.terminal,
            seccomp: match &spec.seccomp {
                Seccomp::Default => Some(crate::seccomp::DEFAULT),
                Seccomp::Compat => Some(crate::seccomp::COMPAT),
                Seccomp::I386 => Some(&crate::seccomp::i386::FILTER),
                Seccomp::Unconfined => None,
                Seccomp::Own { program, .. } => Some(program),
            },
            init: run.init,
            standby: spec.standby,
            programs,
            argv: Strings::new(run.argv.iter().cloned()),
            envp: Strings::new(env.into_iter().map(|(k, v)| format!("{k}={v}"))),
            program,
            conditions,
            master: None,
        })
    }

    /// Closes everything that the child has its own copies of.
    pub(crate) fn into_error_context(self) -> LaunchErrorContext {
        let mut pts = None;
        let (root, targets) = match self.space {
            Namespaces::New { root, attach, .. } => {
                let target = |a: Attach| {
                    if a.target.as_c_str() == PTS {
                        pts = Some(a.tree);
                    }
                    a.target
                };
                (Some(root), attach.into_iter().map(target).collect())
            }
            Namespaces::Join { .. } => (None, Vec::new()),
        };
        LaunchErrorContext {
            root,
            targets,
            program: self.program,
            programs: self.programs,
            uid: self.uid,
            gid: self.gid,
            workdir: self.workdir.into_iter().next_back(),
            rlimits: self.rlimits,
            pts,
        }
    }

    /// The end of the gate that the runner of `createRuntime` hooks gets, if there are such hooks.
    pub(crate) fn hook_gate(&self) -> Option<&OwnedFd> {
        self.hooks.as_ref()?.gate.as_ref().map(|(_, runners)| runners)
    }

    /// Whether the child becomes an init, and the program its child.
    pub(super) fn has_init(&self) -> bool {
        self.init.is_some()
    }

    /// Whether the child gets namespaces of its own.
    pub(super) fn is_new(&self) -> bool {
        matches!(self.space, Namespaces::New { .. })
    }

    /// Whether the program runs in the pod's user namespace.
    pub(crate) fn in_userns(&self) -> bool {
        self.userns.is_some()
    }

    /// Calls `clone` with the flags that put the child into its mount and PID namespaces; the shim
    /// itself stays where it is.
    pub(super) fn in_namespaces<T>(
        &self,
        clone: impl FnOnce(u64) -> rustix::io::Result<T>,
    ) -> rustix::io::Result<T> {
        match &self.space {
            Namespaces::New { empty, pids: None, .. } => {
                empty.within(|| clone((libc::CLONE_NEWPID | libc::CLONE_NEWNS) as u64))
            }
            Namespaces::New { empty, pids: Some((pidfd, own)), .. } => {
                within(*pidfd, own, || empty.within(|| clone(libc::CLONE_NEWNS as u64)))
            }
            Namespaces::Join { pidfd, own } => within(*pidfd, own, || clone(0)),
        }
    }
}

/// Clones into the PID namespace of a pidfd's process, then switches back for later launches.
fn within<T>(
    pidfd: BorrowedFd<'_>,
    own: &OwnedFd,
    clone: impl FnOnce() -> rustix::io::Result<T>,
) -> rustix::io::Result<T> {
    sys::setns(pidfd, libc::CLONE_NEWPID)?;
    let cloned = clone();
    sys::setns(own.as_fd(), libc::CLONE_NEWPID)?;
    cloned
}

/// The shim's PID namespace.
pub(crate) fn own_pids() -> Result<OwnedFd, Failure> {
    let flags = rustix::fs::OFlags::RDONLY | rustix::fs::OFlags::CLOEXEC;
    rustix::fs::open("/proc/self/ns/pid", flags, rustix::fs::Mode::empty())
        .map_err(|e| Failure::new(Step::Setns, e, "cannot open /proc/self/ns/pid"))
}

/// A random PID for each start. Otherwise a restarted server would find its own PID in a stale PID
/// file and assume that it is already running.
fn random_pid() -> Option<CString> {
    let mut bytes = [0u8; 2];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::NONBLOCK).ok()?;
    // The range is above the PIDs that the kernel skips after wrapping, and below any machine's
    // `pid_max`.
    let pid = 300 + u32::from(u16::from_ne_bytes(bytes)) % 30_000;
    CString::new(pid.to_string()).ok()
}

/// The host's `/proc`, for a child whose mount namespace has none.
fn host_proc() -> Result<OwnedFd, Failure> {
    let flags = rustix::fs::OFlags::PATH | rustix::fs::OFlags::CLOEXEC;
    rustix::fs::open("/proc", flags, rustix::fs::Mode::empty())
        .map_err(|e| Failure::new(Step::Proc, e, "cannot mount /proc"))
}

/// A terminal in the container's own `/dev/pts`: our end, and the program's three descriptors of
/// the other.
fn new_terminal(attach: &[Attach]) -> Result<(Option<TerminalEnds>, Stdio), Failure> {
    let fail = |e| Failure::new(Step::Stdio, e, "cannot create a terminal");
    let pts =
        attach.iter().find(|a| a.target.as_c_str() == PTS).ok_or_else(|| fail(Errno::NODEV))?;
    let (ours, theirs) = sys::terminal(pts.tree.as_fd()).map_err(fail)?;
    let again = || theirs.try_clone().map_err(|_| fail(Errno::MFILE));
    Ok((Some((ours, again()?)), [Some(again()?), Some(again()?), Some(again()?)]))
}

struct Run<'a, 'f> {
    argv: &'a [String],
    env: Vec<(String, String)>,
    workdir: &'a str,
    init: Option<BorrowedFd<'f>>,
    terminal: bool,
}

fn user_failure(e: &Error) -> Failure {
    let errno = e.errno().map_or(Errno::NOENT, Errno::from_raw_os_error);
    Failure::new(Step::User, errno, e.to_string())
}

/// The PID that a pidfd refers to.
fn pid_of(pidfd: BorrowedFd<'_>) -> Result<u32, Failure> {
    let gone = || Failure::new(Step::Setns, Errno::SRCH, "the container has exited");
    sys::pid_of(pidfd).ok_or_else(gone)
}

/// The paths that a program is looked for at.
fn candidates(program: &str, path: &str) -> Vec<CString> {
    if program.contains('/') {
        return CString::new(program).into_iter().collect();
    }
    let dirs = path.split(':').map(|d| if d.is_empty() { "." } else { d });
    dirs.filter_map(|d| CString::new(format!("{d}/{program}")).ok()).collect()
}

/// `/a/b/c` as `/a`, `/a/b`, `/a/b/c`; `/` for nothing.
fn prefixes(path: &str) -> Vec<CString> {
    let mut so_far = String::new();
    let mut list = Vec::new();
    for c in path.split('/').filter(|c| !c.is_empty() && *c != ".") {
        so_far.push('/');
        so_far.push_str(c);
        list.extend(CString::new(so_far.clone()));
    }
    if list.is_empty() {
        list.push(c"/".to_owned());
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_searched_in_path() {
        assert_eq!(candidates("./x", "/bin"), [c"./x".to_owned()]);
        assert_eq!(
            candidates("x", "/bin::/y"),
            [c"/bin/x".to_owned(), c"./x".to_owned(), c"/y/x".to_owned()]
        );
    }

    #[test]
    fn working_directories_are_made_from_the_top() {
        assert_eq!(prefixes(""), [c"/".to_owned()]);
        assert_eq!(prefixes("/a//b/./"), [c"/a".to_owned(), c"/a/b".to_owned()]);
    }
}
