//! A container in the shim's event loop: its launch, the child's report and its exit.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::checks::Checks;
use super::core::Input;
use super::hooks::HookQueue;
use super::pace::Pacer;
use super::setup::renew_cgroup;
use super::shell::{Shell, wall_ns};
use super::wire::{Exit, Remark, Reply};
use crate::launch::{
    self, ChildProcess, Context, Failure, Hooks, LaunchErrorContext, PauseProcess, Plan, Step,
    systemd,
};
use crate::log::{Stream, Writer};
use crate::pod::{HookStage, Stdin, asks_for_pid_1, is_from_systemd};
use crate::{cgroup, sys};

/// The first process of a container.
pub(super) struct Process {
    pub(super) launched: ChildProcess,
    /// Set until the program has been executed.
    pub(super) error_context: Option<LaunchErrorContext>,
    failure: Option<Failure>,
    pub(super) in_userns: bool,
    /// Its devpts, for terminals.
    pub(super) pts: Option<OwnedFd>,
    /// Keeps its terminal from ending while the program has it closed, as systemd does.
    _console: Option<OwnedFd>,
}

/// In the log of a program that is started once more.
const PID_1_NOTE: &[u8] = b"[restarted as PID 1 of the container]\n";

#[derive(Default)]
pub(super) struct Container {
    pub(super) process: Option<Process>,
    pub(super) log: Option<Writer>,
    /// Read ends of its output and errors; the first is our end of its terminal, if it has one.
    pub(super) output: [Option<OwnedFd>; 2],
    pub(super) pacer: Pacer,
    /// Write end of its input, if that is a pipe.
    pub(super) input: Option<OwnedFd>,
    pub(super) cgroup: Option<PathBuf>,
    /// Its cgroup was killed or delegated, and must be recreated before the next launch.
    pub(super) cgroup_spent: bool,
    /// Its PID 1 is systemd.
    pub(super) is_systemd: bool,
    pub(super) oom_before: u64,
    /// Dropped output has already been reported.
    pub(super) reported_drops: bool,
    pub(super) last_exit: Option<Exit>,
    pub(super) last_failure: Option<(Step, i32, String)>,
    pub(super) checks: Checks,
    pub(super) hook_queue: HookQueue,
}

impl Container {
    fn kill_cgroup(&mut self) {
        if let Some(dir) = &self.cgroup {
            let _ = cgroup::kill(dir);
            self.cgroup_spent = true;
        }
    }
}

impl Shell {
    pub(super) fn note_failure(&mut self, i: usize, f: Failure) {
        if let Some(c) = self.containers.get_mut(i) {
            c.last_failure = Some((f.step, f.errno, f.text));
        }
    }

    pub(super) fn launch(&mut self, i: usize) -> Result<(), Failure> {
        let now_ns = wall_ns();
        let gone = || Failure::new(Step::Spec, Errno::INVAL, "no such container");
        let shares_pids = self.spec.shares_pids();
        let spec = self.spec.containers.get_mut(i).ok_or_else(gone)?;
        let c = self.containers.get_mut(i).ok_or_else(gone)?;
        if !spec.init && !shares_pids && (c.is_systemd || systemd::is_program(spec)) {
            c.is_systemd = true;
            systemd::complete(spec);
        }
        let spec = self.spec.containers.get(i).ok_or_else(gone)?;
        let hooks_failed = |e| Failure::new(Step::Hook, e, "cannot prepare the OCI hooks");
        if c.hook_queue.runner.is_some() {
            c.hook_queue.launch_deferred = true;
            return Ok(());
        }
        if c.hook_queue.hooks.is_none() && !spec.hooks.is_empty() {
            let hooks = Hooks::new(&self.spec, self.resources.dir.as_fd(), spec);
            c.hook_queue.hooks = Some(hooks.map_err(hooks_failed)?);
        }
        let log_failed = |e| {
            Failure::new(Step::Log, e, format!("cannot open the log file logs/{}.log", spec.name))
        };
        if c.log.is_none() {
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let dir = rustix::fs::openat(&self.resources.dir, "logs", flags, Mode::empty())
                .map_err(log_failed)?;
            c.log = Some(Writer::new(dir, &spec.name, spec.log));
        }
        if let Some(log) = &mut c.log {
            log.begin(now_ns);
            log.open().map_err(log_failed)?;
        }
        let (output, input, stdio) = streams(spec.stdin).map_err(log_failed)?;
        let cgroup_failed = |e| {
            Failure::new(
                Step::Cgroup,
                e,
                format!("cannot set up the cgroup of container {}", spec.name),
            )
        };
        if c.cgroup_spent {
            renew_cgroup(&self.spec, spec, self.resources.device_filter).map_err(|e| {
                cgroup_failed(e.errno().map_or(Errno::IO, Errno::from_raw_os_error))
            })?;
            c.cgroup_spent = false;
        }
        let cgroup =
            c.cgroup.as_ref().map(|p| open_cgroup(p)).transpose().map_err(cgroup_failed)?;
        c.oom_before = c.cgroup.as_ref().map_or(0, |p| cgroup::oom_kills(p));
        if self.spec.share_pid && !self.pause.as_ref().is_some_and(PauseProcess::lives) {
            let userns = self.resources.userns.as_ref().map(|(fd, _)| fd.as_fd());
            self.pause = Some(PauseProcess::start(userns)?);
        }
        let host_pids = self.spec.host_pid.then(launch::own_pids).transpose()?;
        let context = Context {
            userns: self.resources.userns.as_ref().map(|(fd, map)| (fd.as_fd(), *map)),
            cgroup: cgroup.is_some(),
            pids: host_pids
                .as_ref()
                .map(OwnedFd::as_fd)
                .or(self.pause.as_ref().map(PauseProcess::pidfd)),
            volumes: self.resources.volumes.as_ref(),
            device_filter: self.resources.device_filter,
            empty: &self.resources.empty,
            hooks: c.hook_queue.hooks.as_ref(),
        };
        let mut plan = Plan::container(&context, spec, stdio)?;
        // The host's root could raise its limits, so it gets the tree only if it can remount it.
        let owner = context.userns.filter(|_| plan.in_userns()).map(|(_, map)| map.outside);
        let owner = owner.or(spec.caps.has_sys_admin().then_some(0)).filter(|_| c.is_systemd);
        if let Some((dir, owner)) = c.cgroup.as_ref().zip(owner) {
            cgroup::delegate(dir, owner).map_err(cgroup_failed)?;
            // No process can start in a cgroup that has controllers enabled for its children.
            (plan.has_writable_cgroups, c.cgroup_spent) = (true, true);
        }
        let launched = launch::start(&plan, cgroup.as_ref().map(|c| c.as_fd()))?;
        if let Some((hooks, gate)) = context.hooks.zip(plan.hook_gate()) {
            let (stage, namespaces) = (HookStage::CreateRuntime, &self.resources.host_namespaces);
            // Without a runner the gate closes, and the child reports the failure.
            let pidfd = hooks.spawn_on_host(stage, launched.pid, namespaces, Some(gate));
            c.hook_queue.runner = pidfd.ok().map(|pidfd| (stage, pidfd));
        }
        let fresh = std::mem::take(&mut plan.conditions);
        let in_userns = plan.in_userns();
        let (terminal, console) = plan.master.take().unzip();
        c.output = match terminal {
            Some(terminal) => {
                rustix::io::ioctl_fionbio(&terminal, true).map_err(log_failed)?;
                [Some(terminal), None]
            }
            None => output,
        };
        c.input = input;
        let mut error_context = plan.into_error_context();
        let pts = error_context.pts.take();
        c.process = Some(Process {
            launched,
            error_context: Some(error_context),
            failure: None,
            in_userns,
            pts,
            _console: console,
        });
        for condition in fresh {
            if !self.conditions.contains(&condition) {
                self.conditions.push(condition.clone());
                self.broadcast(&Reply::Condition(condition));
            }
        }
        Ok(())
    }

    pub(super) fn signal(&mut self, i: usize, signal: i32) {
        if let Some(p) = self.containers.get(i).and_then(|c| c.process.as_ref()) {
            // ESRCH means that it has exited, which poll will report.
            let _ = sys::pidfd_signal(p.launched.pidfd.as_fd(), signal);
        }
    }

    /// Sends the stop signal to a container's program.
    pub(super) fn send_stop_signal(&mut self, i: usize, signal: i32) {
        let is_systemd = self.containers.get(i).is_some_and(|c| c.is_systemd);
        let signal =
            if is_systemd && signal == libc::SIGTERM { systemd::STOP_SIGNAL } else { signal };
        let init = self.spec.containers.get(i).is_some_and(|c| c.init);
        let process = self.containers.get(i).and_then(|c| c.process.as_ref());
        let Some(p) = process.filter(|_| init) else { return self.signal(i, signal) };
        let _ = sys::pidfd_stop(p.launched.pidfd.as_fd(), signal);
    }

    /// Kills the cgroup, which includes exec processes. Without a cgroup, killing PID 1 ends the
    /// PID namespace.
    pub(super) fn kill(&mut self, i: usize) -> Option<Input> {
        let c = self.containers.get_mut(i)?;
        if std::mem::take(&mut c.hook_queue.launch_deferred) {
            let text = "the container was stopped while OCI hooks of its previous run were running";
            self.note_failure(i, Failure::new(Step::Hook, Errno::CANCELED, text));
            return Some(Input::LaunchFailed(i));
        }
        c.kill_cgroup();
        if let Some((HookStage::CreateRuntime, runner)) = &c.hook_queue.runner {
            let _ = sys::pidfd_signal(runner.as_fd(), libc::SIGKILL);
        }
        self.signal(i, libc::SIGKILL);
        None
    }

    pub(super) fn pid(&self, i: usize) -> u32 {
        self.containers.get(i).and_then(|c| c.process.as_ref()).map_or(0, |p| p.launched.pid)
    }

    pub(super) fn launch_reported(&mut self, i: usize) {
        let Some(c) = self.containers.get_mut(i) else { return };
        let Some(p) = &mut c.process else { return };
        let Some(error_context) = &p.error_context else { return };
        match read_report(&p.launched) {
            LaunchReport::Nothing => {}
            LaunchReport::Runs => {
                p.error_context = None;
                let pid = p.launched.pid;
                self.queue_hooks(i, HookStage::Poststart, pid);
                self.feed(Input::Started(i));
            }
            LaunchReport::Stopped(bytes) => {
                // The failure is reported when the process exits.
                let mut failure = launch::failure(error_context, &bytes);
                if let Some(text) = c.hook_queue.hooks.as_ref().and_then(Hooks::take_failure) {
                    failure.text = text;
                }
                p.failure = Some(failure);
                p.error_context = None;
            }
        }
    }

    pub(super) fn container_ended(&mut self, i: usize) {
        self.launch_reported(i);
        let Some(p) = self.containers.get(i).and_then(|c| c.process.as_ref()) else { return };
        let Ok(Some(status)) = sys::reap(p.launched.pid) else { return };
        for stream in [Stream::Stdout, Stream::Stderr] {
            self.output(i, stream, usize::MAX);
        }
        let Some(c) = self.containers.get_mut(i) else { return };
        let Some(p) = c.process.take() else { return };
        c.output = [None, None];
        c.input = None;
        c.checks = Checks::default();
        self.attached.retain(|a| a.container != i);
        if let Some(log) = &mut c.log {
            log.end(wall_ns());
        }
        if self.spec.shares_pids() {
            // In a PID namespace of its own, the other processes would have died with the first.
            c.kill_cgroup();
        }
        let oom = c.cgroup.as_ref().is_some_and(|dir| cgroup::oom_kills(dir) > c.oom_before);
        self.queue_hooks(i, HookStage::Poststop, 0);
        if let Some(failure) = p.failure {
            self.note_failure(i, failure);
            self.feed(Input::LaunchFailed(i));
            return;
        }
        let (status, left) =
            p.launched.report.as_ref().and_then(read_status).unwrap_or((status, false));
        let exit = Exit { oom, ..exit_of(status) };
        if self.becomes_pid_1(i, exit) {
            return self.feed(Input::NeedsPid1(i, exit));
        }
        if let Some(c) = self.containers.get_mut(i) {
            c.last_exit = Some(exit);
        }
        if left {
            self.remark(i, Remark::LeftProcesses);
        }
        self.feed(Input::Exited(i, exit));
    }

    /// If a program demands to be PID 1, runs it without the built-in init from now on. That is
    /// impossible in a shared PID namespace.
    fn becomes_pid_1(&mut self, i: usize, exit: Exit) -> bool {
        let shared = self.spec.shares_pids();
        let spec = self.spec.containers.get_mut(i).filter(|c| c.init && c.init_yields && !shared);
        let (Some(spec), Some(Container { log: Some(log), is_systemd, .. })) =
            (spec, self.containers.get_mut(i))
        else {
            return false;
        };
        if exit.success() || !asks_for_pid_1(&log.last_line()) {
            return false;
        }
        (spec.init, *is_systemd) = (false, is_from_systemd(&log.last_line()));
        log.feed(Stream::Stderr, PID_1_NOTE, wall_ns());
        true
    }
}

pub(super) enum LaunchReport {
    Nothing,
    Runs,
    Stopped([u8; launch::REPORT_BYTES]),
}

pub(super) fn read_report(launched: &ChildProcess) -> LaunchReport {
    let mut bytes = [0u8; launch::REPORT_BYTES];
    match rustix::io::read(&launched.errors, &mut bytes) {
        Ok(0) => LaunchReport::Runs,
        Ok(_) => LaunchReport::Stopped(bytes),
        Err(_) => LaunchReport::Nothing,
    }
}

/// The wait status, and whether processes were left behind.
fn read_status(report: &OwnedFd) -> Option<(i32, bool)> {
    let mut bytes = [0u8; 5];
    let n = rustix::io::read(report, &mut bytes).ok()?;
    let status = bytes.first_chunk().filter(|_| n >= 4)?;
    Some((i32::from_le_bytes(*status), n > 4))
}

pub(super) fn exit_of(status: i32) -> Exit {
    let exited = libc::WIFEXITED(status);
    Exit {
        code: exited.then(|| libc::WEXITSTATUS(status)),
        signal: (!exited).then(|| libc::WTERMSIG(status)),
        oom: false,
    }
}

pub(super) fn open_cgroup(dir: &std::path::Path) -> rustix::io::Result<OwnedFd> {
    rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

type Streams = ([Option<OwnedFd>; 2], Option<OwnedFd>, launch::Stdio);

/// Our ends of the output, our end of the input, and what the program gets. A terminal is made
/// later, in its `/dev/pts`.
fn streams(stdin: Stdin) -> rustix::io::Result<Streams> {
    if stdin == Stdin::Terminal {
        return Ok(([None, None], None, [None, None, None]));
    }
    let (out_read, out_write) = log_pipe()?;
    let (err_read, err_write) = log_pipe()?;
    let (theirs, ours) = match stdin {
        Stdin::Pipe => {
            let (read, write) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
            (Some(read), Some(write))
        }
        _ => (None, None),
    };
    Ok(([Some(out_read), Some(err_read)], ours, [theirs, Some(out_write), Some(err_write)]))
}

/// The read end does not block; the write end is the program's and does.
pub(super) fn log_pipe() -> rustix::io::Result<(OwnedFd, OwnedFd)> {
    let (read, write) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(&read, true)?;
    Ok((read, write))
}
