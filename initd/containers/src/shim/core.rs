//! The state machine that supervises a pod. No clock, no process, no socket: inputs in, outputs
//! out.
//!
//! ```text
//!  Waiting ─Launch▶ Starting ─Started▶ Running ─Exited▶ Backoff ─Launch▶ Starting
//!     │                │ failed ───────────────────────────▲ │
//!     │                │                  └─stop / unhealthy▶ Stopping ─Exited▶ Backoff or Done
//!     └────────────────┴──── stop, or the policy says no ─────────────────────▶ Done
//! ```
//!
//! Start: init containers and sidecars in the order of the spec, each init container to its end;
//! then all main ones. Each waits for the `post_start` hooks of those before it. Stop: main ones
//! together, then sidecars in reverse order, one after the other.

mod health;
mod lifecycle;

use health::Health;
pub use lifecycle::Stage;
use lifecycle::{RunningHook, Sleeps};

use crate::pod::{ContainerSpec, Kind, PodSpec, Probe, Restart};
use crate::shim::wire::{ContainerState, Exit, PodPhase};

/// A program that demands PID 1 exits within this time.
const NEEDS_PID_1_WITHIN_US: u64 = 10_000_000;
/// A killed container that does not end is killed again after this.
const KILL_AGAIN_US: u64 = 1_000_000;

/// The kinds of probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeKind {
    Ready,
    Live,
    /// The startup probe. The others wait until it passes.
    Start,
    /// Whether this replica is the primary.
    Primary,
    /// The action of a lifecycle hook, which runs once.
    Hook,
}

/// In the order of [`Container::checks`], which has none for hooks.
pub(super) const CHECKS: [ProbeKind; 5] =
    [ProbeKind::Ready, ProbeKind::Live, ProbeKind::Start, ProbeKind::Primary, ProbeKind::Hook];

/// An event. The `usize` is the container's index in the spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Start,
    /// The program was executed.
    Started(usize),
    /// The program could not be executed.
    LaunchFailed(usize),
    /// The container's first process was reaped.
    Exited(usize, Exit),
    /// The program exited because it must be PID 1. It is relaunched as such at once, which does
    /// not count as a restart.
    NeedsPid1(usize, Exit),
    /// A check has finished. Late results are ignored.
    Checked(usize, ProbeKind, bool),
    Stop {
        /// Replaces each container's own grace.
        grace_ms: Option<u32>,
    },
    /// A deadline has passed.
    Timer,
}

/// An action for the event loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Launch(usize),
    /// Send a signal to its program.
    Signal(usize, i32),
    /// Kill everything in it.
    Kill(usize),
    Check(usize, ProbeKind),
    /// Run the action of the hook at this index, as a check of [`ProbeKind::Hook`].
    Hook(usize, Stage, usize),
    /// Report that a `pre_stop` hook has failed, or has used up the grace period.
    HookFailed {
        container: usize,
        is_late: bool,
    },
    /// Cancel a check that may be running.
    CancelCheck(usize, ProbeKind),
    /// Cancel a check that has timed out.
    CheckTimedOut(usize, ProbeKind),
    /// Report the result of the probe that keeps the container unready.
    NotReady(usize, ProbeKind),
    /// Report that the program runs.
    Started(usize),
    Ready {
        container: usize,
        ready: bool,
        pod_ready: bool,
    },
    /// Report that the container exited.
    Exited {
        container: usize,
        exit: Exit,
        /// When it is started again.
        restart_in_ms: Option<u32>,
    },
    /// Report that the launch failed.
    Failed {
        container: usize,
        /// When it is tried again.
        retry_in_ms: Option<u32>,
    },
    /// Report that the container outlasted its grace period and is being killed.
    IgnoredStopSignal {
        container: usize,
        grace_ms: u32,
    },
    /// Report that the liveness or startup probe, or a `post_start` hook, has failed.
    Unhealthy(usize, ProbeKind),
    /// Report that the container exceeded its deadline and is being stopped.
    DeadlineExceeded(usize),
    /// Report whether any main container is the primary.
    Primary(bool),
    /// Report that the pod has stopped.
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Starting,
    Running { since_us: u64 },
    Backoff { until_us: u64 },
    Stopping { kill_at_us: u64 },
    Done,
}

#[derive(Debug, Clone)]
struct Container {
    kind: Kind,
    restart: Restart,
    /// The remaining restarts after failures.
    retries: u32,
    /// Exit codes that end it for good.
    no_retry: Vec<u8>,
    deadline_ms: Option<u64>,
    /// Its deadline, known from its first start on.
    deadline_us: Option<u64>,
    backoff: crate::pod::Backoff,
    stop: crate::pod::Stop,
    ready_probe: Option<Probe>,
    live_probe: Option<Probe>,
    ready_after_us: u64,
    /// When it becomes ready without a probe.
    ready_at_us: Option<u64>,
    state: State,
    ready: bool,
    start_probe: Option<Probe>,
    primary_probe: Option<Probe>,
    /// The last result of its `primary` probe.
    primary: bool,
    checks: [Option<Health>; 4],
    sleeps: Sleeps,
    hook: Option<RunningHook>,
    starts: u32,
    /// Failures since the last long run: the exponent of the backoff.
    failures: u32,
    /// It failed a probe, so its exit counts as a failure.
    unhealthy: bool,
    /// It has exited successfully, for good.
    completed: bool,
    running_since_us: u64,
    /// When the reason for not being ready is next reported, and the interval after that.
    report_at_us: u64,
    report_wait_us: u64,
    /// When the stop signal was sent, until it is reported as ignored.
    signalled_us: Option<u64>,
}

/// A pod under supervision.
#[derive(Debug, Clone)]
pub struct Supervisor {
    containers: Vec<Container>,
    /// A stop was asked for, or an init container failed for good.
    stopping: bool,
    grace_ms: Option<u32>,
    stopped: bool,
    pod_ready: bool,
    /// The last reported value.
    primary: bool,
}

impl Container {
    /// Whether its `post_start` hooks run, or are about to.
    fn awaits_hooks(&self) -> bool {
        let [post_start, _] = &self.sleeps;
        self.hook.is_some_and(|hook| hook.stage == Stage::PostStart)
            || (self.state == State::Starting && !post_start.is_empty())
    }
}

fn us(ms: u32) -> u64 {
    u64::from(ms) * 1000
}

impl Supervisor {
    #[must_use]
    pub fn new(spec: &PodSpec) -> Self {
        let container = |c: &ContainerSpec| Container {
            kind: c.kind,
            restart: c.restart,
            retries: c.retries.unwrap_or(u32::MAX),
            no_retry: c.no_retry.clone(),
            deadline_ms: c.deadline_ms,
            deadline_us: None,
            backoff: c.backoff,
            stop: c.stop,
            ready_probe: c.ready.clone(),
            live_probe: c.live.clone(),
            ready_after_us: us(c.ready_after_ms),
            ready_at_us: None,
            state: State::Waiting,
            ready: false,
            start_probe: c.start.clone(),
            primary_probe: c.primary.clone(),
            primary: false,
            checks: [None, None, None, None],
            sleeps: lifecycle::sleeps([&c.post_start, &c.pre_stop]),
            hook: None,
            starts: 0,
            failures: 0,
            unhealthy: false,
            completed: false,
            running_since_us: 0,
            report_at_us: 0,
            report_wait_us: 0,
            signalled_us: None,
        };
        Self {
            containers: spec.containers.iter().map(container).collect(),
            stopping: false,
            grace_ms: None,
            stopped: false,
            pod_ready: false,
            primary: false,
        }
    }

    /// Handles one input and appends the resulting actions.
    pub fn step(&mut self, now_us: u64, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Start | Input::Timer => {}
            Input::Started(i) => self.started(i, now_us, out),
            Input::LaunchFailed(i) => self.launch_failed(i, now_us, out),
            Input::Exited(i, exit) => self.exited(i, exit, now_us, out),
            Input::NeedsPid1(i, exit) => self.needs_pid_1(i, exit, now_us, out),
            Input::Checked(i, ProbeKind::Hook, ok) => self.hook_ended(i, ok, now_us, out),
            Input::Checked(i, probe_kind, ok) => self.checked(i, probe_kind, ok, now_us, out),
            Input::Stop { grace_ms } => {
                self.stopping = true;
                self.grace_ms = grace_ms;
                // A second stop with a shorter grace period also applies to containers that are
                // already stopping.
                if let Some(ms) = grace_ms {
                    for c in &mut self.containers {
                        if let State::Stopping { kill_at_us } = &mut c.state {
                            *kill_at_us = (*kill_at_us).min(now_us + us(ms));
                        }
                    }
                }
            }
        }
        self.due(now_us, out);
        if self.stopping || self.mains_done() {
            self.wind_down(now_us, out);
        } else {
            self.advance(out);
        }
        self.report_pod_ready(out);
        self.report_primary(out);
        if !self.stopped && self.all_done() {
            self.stopped = true;
            out.push(Output::Stopped);
        }
    }

    /// When [`Input::Timer`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        let of = |c: &Container| {
            let state = match c.state {
                State::Backoff { until_us } => Some(until_us),
                State::Stopping { kill_at_us } => Some(kill_at_us),
                _ => None,
            };
            let checks = c.checks.iter().flatten().map(|h| h.at_us);
            let late = c.deadline_us.filter(|_| matches!(c.state, State::Running { .. }));
            let sleep = c.hook.and_then(|hook| hook.until_us);
            [state, c.ready_at_us, late, sleep].into_iter().flatten().chain(checks).min()
        };
        self.containers.iter().filter_map(of).min()
    }

    #[must_use]
    pub fn phase(&self) -> PodPhase {
        if self.stopped {
            PodPhase::Stopped
        } else if self.stopping || self.mains_done() {
            PodPhase::Stopping
        } else if self.containers.iter().any(|c| c.kind == Kind::Main && c.starts == 0) {
            PodPhase::Starting
        } else {
            PodPhase::Running
        }
    }

    /// All main containers run and are ready.
    #[must_use]
    pub fn pod_ready(&self) -> bool {
        self.pod_ready
    }

    /// Whether the pod is the primary; `None` without a `primary` probe.
    #[must_use]
    pub fn primary(&self) -> Option<bool> {
        self.containers.iter().any(|c| c.primary_probe.is_some()).then_some(self.primary)
    }

    /// A container's state; the caller supplies its `pid`.
    #[must_use]
    pub fn state(&self, i: usize, pid: u32, now_us: u64) -> ContainerState {
        match self.containers.get(i).map(|c| (c.state, c.ready)) {
            Some((State::Running { .. }, ready)) => ContainerState::Running { pid, ready },
            Some((State::Backoff { until_us }, _)) => {
                let ms = until_us.saturating_sub(now_us).div_ceil(1000);
                ContainerState::Backoff { restart_in_ms: u32::try_from(ms).unwrap_or(u32::MAX) }
            }
            Some((State::Stopping { .. }, _)) => ContainerState::Stopping,
            Some((State::Waiting | State::Starting, _)) => ContainerState::Waiting,
            Some((State::Done, _)) | None => ContainerState::Done,
        }
    }

    /// Starts after the first.
    #[must_use]
    pub fn restarts(&self, i: usize) -> u32 {
        self.containers.get(i).map_or(0, |c| c.starts.saturating_sub(1))
    }

    fn mains_done(&self) -> bool {
        self.containers.iter().filter(|c| c.kind == Kind::Main).all(|c| c.state == State::Done)
    }

    fn all_done(&self) -> bool {
        self.containers.iter().all(|c| c.state == State::Done)
    }

    fn started(&mut self, i: usize, now_us: u64, out: &mut Vec<Output>) {
        let Some(c) = self.containers.get_mut(i) else { return };
        c.starts = c.starts.saturating_add(1);
        let deadline_us = c.deadline_ms.map(|ms| now_us.saturating_add(ms.saturating_mul(1000)));
        c.deadline_us = c.deadline_us.or(deadline_us);
        c.running_since_us = now_us;
        (c.report_at_us, c.report_wait_us) =
            (now_us + health::REPORT_AFTER_US, health::REPORT_EVERY_US);
        c.primary = false;
        if c.state != State::Starting {
            return; // stopped meanwhile; its end will come
        }
        c.state = State::Running { since_us: now_us };
        out.push(Output::Started(i));
        self.run_hook(i, (Stage::PostStart, 0), now_us, out);
    }

    fn begin_probes(&mut self, i: usize, now_us: u64, out: &mut Vec<Output>) {
        let Some(c) = self.containers.get_mut(i) else { return };
        // The time that probes allow for a start begins after the hooks.
        c.state = State::Running { since_us: now_us };
        match &c.start_probe {
            Some(probe) => {
                c.checks = [None, None, Some(Health::new(probe, ProbeKind::Start, now_us)), None];
            }
            None => {
                // Most broken programs exit at once, so surviving a moment is the minimum for
                // replacing a working replica.
                let lives_first = c.ready_probe.is_none() && c.ready_after_us > 0;
                c.ready_at_us = lives_first.then(|| now_us.saturating_add(c.ready_after_us));
                self.come_up(i, now_us, out);
            }
        }
    }

    fn launch_failed(&mut self, i: usize, now_us: u64, out: &mut Vec<Output>) {
        let retry_in_ms = self.after_end(i, false, now_us);
        out.push(Output::Failed { container: i, retry_in_ms });
    }

    fn exited(&mut self, i: usize, exit: Exit, now_us: u64, out: &mut Vec<Output>) {
        let Some(c) = self.containers.get_mut(i) else { return };
        let ok = exit.success() && !c.unhealthy;
        if u8::try_from(exit.shell_code()).is_ok_and(|code| c.no_retry.contains(&code)) {
            c.retries = 0;
        }
        c.ready_at_us = None;
        if now_us.saturating_sub(c.running_since_us) >= us(c.backoff.reset_ms) {
            c.failures = 0;
        }
        self.forget_checks(i, out);
        let restart_in_ms = self.after_end(i, ok, now_us);
        self.set_ready(i, false, out);
        out.push(Output::Exited { container: i, exit, restart_in_ms });
    }

    fn needs_pid_1(&mut self, i: usize, exit: Exit, now_us: u64, out: &mut Vec<Output>) {
        let stopping = self.stopping;
        let Some(c) = self.containers.get_mut(i) else { return };
        let soon = now_us.saturating_sub(c.running_since_us) < NEEDS_PID_1_WITHIN_US;
        if stopping || !soon || !matches!(c.state, State::Running { .. }) {
            return self.exited(i, exit, now_us, out);
        }
        c.ready_at_us = None;
        c.starts = c.starts.saturating_sub(1);
        c.state = State::Starting;
        self.forget_checks(i, out);
        self.set_ready(i, false, out);
        out.push(Output::Launch(i));
    }

    fn forget_checks(&mut self, i: usize, out: &mut Vec<Output>) {
        let Some(c) = self.containers.get_mut(i) else { return };
        if c.hook.take().is_some() {
            out.push(Output::CancelCheck(i, ProbeKind::Hook));
        }
        for (probe_kind, check) in CHECKS.into_iter().zip(&mut c.checks) {
            if check.take().is_some_and(|h| h.running) {
                out.push(Output::CancelCheck(i, probe_kind));
            }
        }
    }

    /// Decides between backoff and completion after an exit or a failed launch.
    fn after_end(&mut self, i: usize, ok: bool, now_us: u64) -> Option<u32> {
        let stopping = self.stopping || self.mains_done();
        let c = self.containers.get_mut(i)?;
        c.unhealthy = false;
        c.signalled_us = None;
        let factor = 1u64 << c.failures.min(20);
        let wait_ms = (u64::from(c.backoff.first_ms) * factor).min(u64::from(c.backoff.max_ms));
        // The deadline would pass before the next attempt.
        let late = c.deadline_us.is_some_and(|at| at <= now_us.saturating_add(wait_ms * 1000));
        let again = match (c.kind, c.restart) {
            _ if stopping || late => false,
            (Kind::Init, _) if ok => false,
            (_, Restart::Always) => true,
            (_, Restart::OnFailure) => !ok && c.retries > 0,
            (_, Restart::Never) => false,
        };
        if !again {
            (c.state, c.completed) = (State::Done, ok);
            if c.kind == Kind::Init && !ok && !stopping {
                // The rest can never be started.
                self.stopping = true;
            }
            return None;
        }
        if !ok && c.retries < u32::MAX {
            c.retries -= 1;
        }
        c.failures = c.failures.saturating_add(1);
        c.state = State::Backoff { until_us: now_us + wait_ms * 1000 };
        Some(u32::try_from(wait_ms).unwrap_or(u32::MAX))
    }

    /// Runs the `pre_stop` hooks, sends the stop signal, and schedules the kill for the end of the
    /// grace period.
    fn stop_one(&mut self, i: usize, now_us: u64, out: &mut Vec<Output>) {
        let grace = self.grace_ms;
        let Some(c) = self.containers.get_mut(i) else { return };
        c.ready_at_us = None;
        self.forget_checks(i, out);
        let Some(c) = self.containers.get_mut(i) else { return };
        let grace_us = us(grace.unwrap_or(c.stop.grace_ms));
        if c.state == State::Starting || grace_us == 0 {
            c.state = State::Stopping { kill_at_us: now_us + KILL_AGAIN_US };
            out.push(Output::Kill(i));
        } else {
            c.state = State::Stopping { kill_at_us: now_us + grace_us };
            self.run_hook(i, (Stage::PreStop, 0), now_us, out);
        }
    }

    /// Handles expired deadlines.
    fn due(&mut self, now_us: u64, out: &mut Vec<Output>) {
        for i in 0..self.containers.len() {
            self.hooks_due(i, now_us, out);
            let Some(c) = self.containers.get_mut(i) else { continue };
            match c.state {
                State::Stopping { kill_at_us } if kill_at_us <= now_us => {
                    c.state = State::Stopping { kill_at_us: now_us + KILL_AGAIN_US };
                    if let Some(signalled_us) = c.signalled_us.take() {
                        let ms = kill_at_us.saturating_sub(signalled_us) / 1000;
                        let grace_ms = u32::try_from(ms).unwrap_or(u32::MAX);
                        out.push(Output::IgnoredStopSignal { container: i, grace_ms });
                    }
                    out.push(Output::Kill(i));
                }
                State::Running { .. } if c.deadline_us.is_some_and(|at| at <= now_us) => {
                    (c.unhealthy, c.retries) = (true, 0);
                    c.deadline_us = None;
                    out.push(Output::DeadlineExceeded(i));
                    self.stop_one(i, now_us, out);
                }
                State::Backoff { until_us } if until_us <= now_us && !self.stopping => {
                    c.state = State::Starting;
                    out.push(Output::Launch(i));
                }
                State::Running { .. } => {
                    if c.ready_at_us.take_if(|at| *at <= now_us).is_some() {
                        self.set_ready(i, true, out);
                    }
                    self.checks_due(i, now_us, out);
                }
                _ => {}
            }
        }
    }

    /// Launches the containers whose predecessors are through.
    fn advance(&mut self, out: &mut Vec<Output>) {
        let mut before_mains = true;
        for (i, c) in self.containers.iter_mut().enumerate().filter(|(_, c)| c.kind != Kind::Main) {
            if c.state == State::Waiting {
                c.state = State::Starting;
                out.push(Output::Launch(i));
            }
            let passed = match c.kind {
                Kind::Init => c.state == State::Done,
                _ => (c.starts > 0 || c.state == State::Done) && !c.awaits_hooks(),
            };
            if !passed {
                before_mains = false;
                break;
            }
        }
        if !before_mains {
            return;
        }
        for (i, c) in self.containers.iter_mut().enumerate().filter(|(_, c)| c.kind == Kind::Main) {
            if c.state == State::Waiting {
                c.state = State::Starting;
                out.push(Output::Launch(i));
            }
            if c.awaits_hooks() {
                break;
            }
        }
    }

    /// Stops the next containers in the stop order.
    fn wind_down(&mut self, now_us: u64, out: &mut Vec<Output>) {
        for c in &mut self.containers {
            if matches!(c.state, State::Waiting | State::Backoff { .. }) {
                c.state = State::Done;
            }
        }
        let runs = |s: State| matches!(s, State::Starting | State::Running { .. });
        for i in 0..self.containers.len() {
            if self.containers.get(i).is_some_and(|c| c.kind != Kind::Sidecar && runs(c.state)) {
                self.stop_one(i, now_us, out);
            }
        }
        let others_gone =
            self.containers.iter().all(|c| c.kind == Kind::Sidecar || c.state == State::Done);
        if others_gone {
            let last = self.containers.iter().rposition(|c| c.state != State::Done);
            if let Some(i) = last
                && self.containers.get(i).is_some_and(|c| runs(c.state))
            {
                self.stop_one(i, now_us, out);
            }
        }
    }
}

#[cfg(test)]
mod tests;
