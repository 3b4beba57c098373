//! The shim's event loop: executes the core's actions and feeds it events.

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{Mode, OFlags};

use super::checks::PendingCheck;
use super::client::STATUS_NAME;
use super::container::Container;
use super::core::{CHECKS, Input, Output, ProbeKind, Supervisor};
use super::join::ExecProcess;
use super::server::{Client, accept};
use super::streams::{AttachedClient, PendingDial, READS_MAX};
use super::wire::{self, Condition, ContainerStatus, Exit, PodPhase, PodStatus, Remark, Reply};
use crate::cgroup;
use crate::error::Result;
use crate::launch::{EmptyNamespace, PauseProcess, Step, Volumes};
use crate::log::Stream;
use crate::pod::PodSpec;
use crate::userns::IdMap;

/// A stopped pod's shim ends by itself after this time without a client. Its status is on disk.
const LINGER_US: u64 = 30_000_000;

/// The descriptors that the shim keeps open for its pod.
pub(super) struct PodResources {
    /// A signalfd for SIGTERM, which stops the pod and ends the shim. A node sends it to all shims
    /// at shutdown.
    pub(super) terminate: OwnedFd,
    pub(super) dir: OwnedFd,
    /// The lock on the pod's directory.
    pub(super) _lock: OwnedFd,
    pub(super) netns: Option<OwnedFd>,
    pub(super) tun: Option<OwnedFd>,
    pub(super) userns: Option<(OwnedFd, IdMap)>,
    pub(super) volumes: Option<Volumes>,
    pub(super) empty: EmptyNamespace,
    /// The namespaces that the shim has left, for hooks; empty if the pod has none.
    pub(super) host_namespaces: Vec<OwnedFd>,
    /// The containers' cgroups have their device filters.
    pub(super) device_filter: bool,
}

/// On whose behalf a program joined a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Client { client: u64, exec: u64 },
    Check(usize, ProbeKind),
}

pub(super) struct Shell {
    pub(super) spec: PodSpec,
    pub(super) resources: PodResources,
    listener: OwnedFd,
    pub(super) clients: Vec<Client>,
    next_client: u64,
    supervisor: Supervisor,
    pub(super) containers: Vec<Container>,
    /// PID 1 of the pod, when its containers share a PID namespace.
    pub(super) pause: Option<PauseProcess>,
    pub(super) joined: Vec<ExecProcess>,
    pub(super) next_exec: u64,
    pub(super) checks: Vec<PendingCheck>,
    pub(super) attached: Vec<AttachedClient>,
    pub(super) dialing: Vec<PendingDial>,
    pub(super) conditions: Vec<Condition>,
    epoch: Instant,
    /// The shim's CPU time when this round of the loop began, or when output was last charged.
    cpu_mark_us: u64,
    stopped_at_us: Option<u64>,
    /// All containers have ended, but hooks are still running.
    pub(super) stop_deferred: bool,
    /// After SIGTERM the shim exits without waiting for `quit`.
    terminated: bool,
    pub(super) quit: bool,
}

#[derive(Clone, Copy)]
enum Token {
    Terminate,
    Listener,
    Client(usize),
    Errors(usize),
    Ended(usize),
    HookRunner(usize),
    Output(usize, Stream),
    JoinedErrors(usize),
    JoinedEnded(usize),
    Check(usize),
    CheckOutput(usize, ProbeKind),
    PendingDial(usize),
}

#[derive(Default)]
struct PollSet<'a> {
    tokens: Vec<Token>,
    fds: Vec<PollFd<'a>>,
}

impl<'a> PollSet<'a> {
    fn add(&mut self, token: Token, fd: BorrowedFd<'a>, events: PollFlags) {
        self.tokens.push(token);
        self.fds.push(PollFd::from_borrowed_fd(fd, events));
    }
}

impl Shell {
    pub(super) fn new(
        spec: PodSpec,
        resources: PodResources,
        listener: OwnedFd,
        spawner: OwnedFd,
        conditions: Vec<Condition>,
    ) -> Result<Self> {
        let supervisor = Supervisor::new(&spec);
        let containers = spec
            .containers
            .iter()
            .map(|c| Container {
                cgroup: spec.cgroup.as_ref().map(|p| p.join(&c.name)),
                ..Container::default()
            })
            .collect();
        Ok(Self {
            supervisor,
            containers,
            spec,
            resources,
            listener,
            clients: vec![Client::new(0, spawner)],
            next_client: 1,
            pause: None,
            joined: Vec::new(),
            next_exec: 0,
            checks: Vec::new(),
            attached: Vec::new(),
            dialing: Vec::new(),
            conditions,
            epoch: Instant::now(),
            cpu_mark_us: 0,
            stopped_at_us: None,
            stop_deferred: false,
            terminated: false,
            quit: false,
        })
    }

    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// The shim's CPU time since the last call.
    fn take_cpu_us(&mut self) -> u64 {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        let total_us = (time.tv_sec * 1_000_000 + time.tv_nsec / 1000).cast_unsigned();
        total_us.saturating_sub(std::mem::replace(&mut self.cpu_mark_us, total_us))
    }

    /// Counts the work on a container's output against its CPU limit.
    fn charge_output(&mut self, i: usize) {
        let (now_us, cpu_us) = (self.now_us(), self.take_cpu_us());
        let limit = self.spec.containers.get(i).and_then(|c| c.resources.cpu_max_milli);
        if let Some((c, limit_milli)) = self.containers.get_mut(i).zip(limit) {
            let container_us = || c.cgroup.as_deref().and_then(cgroup::cpu_us).unwrap_or(0);
            c.pacer.charge(now_us, cpu_us, limit_milli, container_us);
        }
    }

    /// Runs until the pod has stopped and no client needs the shim any more.
    pub(super) fn run(mut self) {
        for condition in self.conditions.clone() {
            self.broadcast(&Reply::Condition(condition));
        }
        self.feed(Input::Start);
        while !self.quit {
            // For short writes the wakeup costs more than the lines, so it is charged too.
            self.take_cpu_us();
            let ready = self.wait();
            for (token, events) in ready {
                self.handle(token, events);
            }
            self.sweep();
            self.feed(Input::Timer);
            self.linger();
        }
        self.clean_up();
    }

    /// Feeds the core an input and executes its actions, which may produce further inputs.
    pub(super) fn feed(&mut self, input: Input) {
        let mut inputs = std::collections::VecDeque::from([input]);
        let mut out = Vec::new();
        while let Some(input) = inputs.pop_front() {
            self.supervisor.step(self.now_us(), input, &mut out);
            for output in std::mem::take(&mut out) {
                if let Some(next) = self.perform(output) {
                    inputs.push_back(next);
                }
            }
        }
    }

    pub(super) fn name(&self, i: usize) -> String {
        self.spec.containers.get(i).map(|c| c.name.clone()).unwrap_or_default()
    }

    fn perform(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Launch(i) => {
                if let Err(failure) = self.launch(i) {
                    self.note_failure(i, failure);
                    return Some(Input::LaunchFailed(i));
                }
            }
            Output::Signal(i, signal) => self.send_stop_signal(i, signal),
            Output::Kill(i) => return self.kill(i),
            Output::Check(i, probe_kind) => return self.begin_check(i, probe_kind),
            Output::Hook(i, stage, index) => {
                self.containers.get_mut(i)?.checks.hook = Some((stage, index));
                return self.begin_check(i, ProbeKind::Hook);
            }
            Output::HookFailed { container: i, is_late } => {
                let text = match is_late {
                    true => "the `pre_stop` hooks did not end within the grace period".to_owned(),
                    false => self.describe_check(i, ProbeKind::Hook),
                };
                self.broadcast(&Reply::HookFailed { container: self.name(i), text });
            }
            Output::CancelCheck(i, probe_kind) => self.cancel_check(i, probe_kind),
            Output::CheckTimedOut(i, probe_kind) => self.check_timed_out(i, probe_kind),
            Output::NotReady(i, probe_kind) => self.report_unready(i, probe_kind),
            Output::Started(i) => {
                let reply = Reply::Started {
                    container: self.name(i),
                    pid: self.pid(i),
                    restarts: self.supervisor.restarts(i),
                };
                self.broadcast(&reply);
            }
            Output::Ready { container, ready, pod_ready } => {
                if ready {
                    self.forget_unready(container);
                }
                let container = self.name(container);
                self.broadcast(&Reply::Ready { container, ready, pod_ready });
            }
            Output::Primary(primary) => self.broadcast(&Reply::Primary(primary)),
            Output::Exited { container: i, exit, restart_in_ms } => {
                let container = self.name(i);
                if let Some(text) = self.last_line(i, exit) {
                    self.broadcast(&Reply::LastLine { container: container.clone(), text });
                }
                self.broadcast(&Reply::Exited { container, exit, restart_in_ms });
            }
            Output::Failed { container: i, retry_in_ms } => {
                let failure = self.containers.get(i).and_then(|c| c.last_failure.clone());
                let (step, errno, text) = failure.unwrap_or((Step::Clone, 0, String::new()));
                let container = self.name(i);
                self.broadcast(&Reply::Failed { container, step, errno, text, retry_in_ms });
            }
            Output::IgnoredStopSignal { container: i, grace_ms } => {
                let signal = self.spec.containers.get(i).map_or(libc::SIGTERM, |c| c.stop.signal);
                self.remark(i, Remark::IgnoredStopSignal { signal, grace_ms });
            }
            Output::Unhealthy(i, probe_kind) => {
                let (container, text) = (self.name(i), self.describe_check(i, probe_kind));
                self.broadcast(&Reply::Unhealthy { container, text });
            }
            Output::DeadlineExceeded(i) => {
                let ms = self.spec.containers.get(i).and_then(|c| c.deadline_ms).unwrap_or(0);
                let text = format!("the container exceeded its deadline of {} s", ms / 1000);
                let container = self.name(i);
                self.broadcast(&Reply::Unhealthy { container, text });
            }
            Output::Stopped => self.finish_stop(),
        }
        None
    }

    /// Reports that the pod has stopped, or defers that until its hooks have ended.
    pub(super) fn finish_stop(&mut self) {
        self.stop_deferred = self.hooks_are_running();
        if self.stop_deferred {
            return;
        }
        self.stopped_at_us = Some(self.now_us());
        self.broadcast(&Reply::Stopped);
        self.save_status();
        self.quit |= self.terminated;
    }

    /// A container's last output line, if it failed for another reason than its stop signal.
    fn last_line(&self, i: usize, exit: Exit) -> Option<String> {
        let stop = self.spec.containers.get(i)?.stop.signal;
        let failed = !exit.success() && exit.shell_code() != 128 + stop;
        let log = self.containers.get(i)?.log.as_ref()?;
        Some(log.last_line()).filter(|text| failed && !text.is_empty())
    }

    pub(super) fn remark(&mut self, i: usize, remark: Remark) {
        let container = self.name(i);
        self.broadcast(&Reply::Remark { container, remark });
    }

    /// Blocks until an event or the next deadline.
    fn wait(&mut self) -> Vec<(Token, PollFlags)> {
        let now = self.now_us();
        let linger = self.stopped_at_us.map(|at| at + LINGER_US);
        let dialing = self.dialing.iter().map(|d| d.until_us).min();
        let paused = self.containers.iter().map(|c| c.pacer.resume_at_us).filter(|at| *at > now);
        let deadlines = [self.supervisor.next_deadline(), linger, dialing, paused.min()];
        let deadline = deadlines.into_iter().flatten().min();
        let timeout = deadline.map(|at| {
            let us = at.saturating_sub(now);
            Timespec { tv_sec: (us / 1_000_000) as i64, tv_nsec: (us % 1_000_000 * 1000) as _ }
        });
        let (tokens, mut fds) = self.watched(now);
        match rustix::event::poll(&mut fds, timeout.as_ref()) {
            Ok(_) => {}
            Err(_) => return Vec::new(), // EINTR; nothing else is possible with these arguments
        }
        let ready = tokens.into_iter().zip(fds.iter().map(PollFd::revents));
        ready.filter(|(_, events)| !events.is_empty()).collect()
    }

    /// The descriptors to poll. Launch reports precede exits, so that a short-lived program is seen
    /// to have started.
    fn watched(&self, now_us: u64) -> (Vec<Token>, Vec<PollFd<'_>>) {
        let mut watched = PollSet::default();
        let mut add = |token, fd, events| watched.add(token, fd, events);
        add(Token::Terminate, self.resources.terminate.as_fd(), PollFlags::IN);
        add(Token::Listener, self.listener.as_fd(), PollFlags::IN);
        for (i, c) in self.clients.iter().enumerate() {
            add(Token::Client(i), c.socket.as_fd(), c.events());
        }
        for (i, c) in self.containers.iter().enumerate() {
            if let Some(p) = &c.process {
                if p.error_context.is_some() {
                    add(Token::Errors(i), p.launched.errors.as_fd(), PollFlags::IN);
                }
                add(Token::Ended(i), p.launched.pidfd.as_fd(), PollFlags::IN);
            }
            if let Some((_, pidfd)) = &c.hook_queue.runner {
                add(Token::HookRunner(i), pidfd.as_fd(), PollFlags::IN);
            }
            for (fd, stream) in c.output.iter().zip([Stream::Stdout, Stream::Stderr]) {
                if let Some(fd) = fd.as_ref().filter(|_| c.pacer.resume_at_us <= now_us) {
                    add(Token::Output(i, stream), fd.as_fd(), PollFlags::IN);
                }
            }
        }
        for (i, c) in self.containers.iter().enumerate() {
            for (probe_kind, output) in CHECKS.into_iter().zip(&c.checks.outputs) {
                if let Some(output) = output {
                    add(Token::CheckOutput(i, probe_kind), output.read.as_fd(), PollFlags::IN);
                }
            }
        }
        for (k, j) in self.joined.iter().enumerate() {
            if j.error_context.is_some() {
                add(Token::JoinedErrors(k), j.launched.errors.as_fd(), PollFlags::IN);
            }
            add(Token::JoinedEnded(k), j.launched.pidfd.as_fd(), PollFlags::IN);
        }
        for (k, c) in self.checks.iter().enumerate() {
            add(Token::Check(k), c.check.as_fd(), c.check.events());
        }
        for (k, d) in self.dialing.iter().enumerate() {
            add(Token::PendingDial(k), d.socket.as_fd(), PollFlags::OUT);
        }
        (watched.tokens, watched.fds)
    }

    fn handle(&mut self, token: Token, events: PollFlags) {
        match token {
            Token::Terminate => self.terminate(),
            Token::Listener => {
                if let Some(client) = accept(&self.listener, self.next_client, self.clients.len()) {
                    self.next_client += 1;
                    self.clients.push(client);
                }
            }
            Token::Client(i) => self.client_ready(i, events),
            Token::Errors(i) => self.launch_reported(i),
            Token::Ended(i) => self.container_ended(i),
            Token::HookRunner(i) => self.hook_runner_ended(i),
            Token::Output(i, stream) => {
                self.output(i, stream, READS_MAX);
                self.charge_output(i);
            }
            Token::JoinedErrors(k) => self.joined_reported(k),
            Token::JoinedEnded(k) => self.joined_ended(k),
            Token::Check(k) => self.check_ready(k),
            Token::CheckOutput(i, probe_kind) => self.check_wrote(i, probe_kind),
            Token::PendingDial(k) => self.dialed(k),
        }
    }

    fn terminate(&mut self) {
        let mut info = [0u8; 128];
        let _ = rustix::io::read(&self.resources.terminate, &mut info);
        self.terminated = true;
        self.quit |= self.stopped();
        self.feed(Input::Stop { grace_ms: None });
    }

    /// Removes the entries that ended in this round. Until then the indices in tokens stay valid.
    fn sweep(&mut self) {
        let gone: Vec<u64> = self.clients.iter().filter(|c| c.gone).map(Client::id).collect();
        for id in gone {
            self.client_gone(id);
        }
        self.clients.retain(|c| !c.gone);
        self.joined.retain(|j| !j.gone);
        self.checks.retain(|c| !c.gone);
        self.dialing_due();
    }

    pub(super) fn status(&self) -> PodStatus {
        let now = self.now_us();
        let of = |(i, c): (usize, &Container)| ContainerStatus {
            name: self.name(i),
            state: self.supervisor.state(i, self.pid(i), now),
            restarts: self.supervisor.restarts(i),
            last_exit: c.last_exit,
            last_failure: c.last_failure.clone(),
            log_dropped_bytes: c.log.as_ref().map_or(0, |l| l.dropped),
        };
        PodStatus {
            id: self.spec.id.clone(),
            shim_pid: std::process::id(),
            phase: if self.stop_deferred { PodPhase::Stopping } else { self.supervisor.phase() },
            ready: self.supervisor.pod_ready(),
            containers: self.containers.iter().enumerate().map(of).collect(),
            conditions: self.conditions.clone(),
        }
    }

    /// See [`Supervisor::primary`].
    pub(super) fn primary(&self) -> Option<bool> {
        self.supervisor.primary()
    }

    /// Saves the status for an agent that arrives after the shim has exited.
    fn save_status(&self) {
        let Ok(bytes) = wire::encode(&self.status()) else { return };
        let fresh = "status.new";
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
        let written =
            rustix::fs::openat(&self.resources.dir, fresh, flags, Mode::from_raw_mode(0o600))
                .and_then(|fd| rustix::io::write(&fd, &bytes));
        if written.is_ok() {
            let _ =
                rustix::fs::renameat(&self.resources.dir, fresh, &self.resources.dir, STATUS_NAME);
        }
    }

    /// Whether the pod has stopped.
    pub(super) fn stopped(&self) -> bool {
        self.stopped_at_us.is_some()
    }

    fn linger(&mut self) {
        let over = self.stopped_at_us.is_some_and(|at| self.now_us() >= at + LINGER_US);
        if over && self.clients.is_empty() {
            self.quit = true;
        } else if over {
            // A client is still connected, so check again later.
            self.stopped_at_us = Some(self.now_us());
        }
    }

    /// The directory and the logs stay: they are the agent's.
    fn clean_up(&mut self) {
        let name = super::client::SOCKET_NAME;
        let _ = rustix::fs::unlinkat(&self.resources.dir, name, rustix::fs::AtFlags::empty());
        if let Some(pod) = &self.spec.cgroup {
            // Killed processes may still be exiting.
            let _ = cgroup::clear(pod);
        }
    }
}

pub(crate) fn wall_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
