//! The state machine that supervises a pod. No clock, no process, no socket: inputs in, outputs out.
//!
//! ```text
//!  Waiting ─Launch▶ Starting ─Started▶ Running ─Exited▶ Backoff ─Launch▶ Starting
//!     │                │ failed ───────────────────────────▲ │
//!     │                │                  └─stop / unhealthy▶ Stopping ─Exited▶ Backoff or Done
//!     └────────────────┴──── stop, or the policy says no ─────────────────────▶ Done
//! ```
//!
//! Start: init containers and sidecars in the order of the spec, each init container to its end; then all main ones.
//! Stop: main ones together, then sidecars in reverse order, one after the other.

mod health;

use health::Health;

use crate::pod::{ContainerSpec, Kind, PodSpec, Probe, Restart};
use crate::shim::wire::{ContainerState, Exit, PodPhase};

/// A program that has to be PID 1 and is not ends sooner.
const MISPLACED_US: u64 = 10_000_000;
/// A killed container that does not end is killed again after this.
const KILL_AGAIN_US: u64 = 1_000_000;

/// Which of a container's checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Which {
    Ready,
    Live,
    /// Whether it has come up. Until then the others are not asked.
    Start,
    /// Is it the one that writes?
    Primary,
}

/// In the order of [`Container::checks`].
pub(super) const CHECKS: [Which; 4] = [Which::Ready, Which::Live, Which::Start, Which::Primary];

/// What happened. `usize` is the container's index in the spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Start,
    /// The program was executed.
    Started(usize),
    /// It could not be.
    LaunchFailed(usize),
    /// The container's first process was reaped.
    Exited(usize, Exit),
    /// The same, of a program that had to be PID 1 and was not: it will be at its next start, which is at once and counts as this one.
    Misplaced(usize, Exit),
    /// A check came to an end. Late answers are ignored.
    Checked(usize, Which, bool),
    Stop {
        /// Replaces each container's own grace.
        grace_ms: Option<u32>,
    },
    /// A deadline has passed.
    Timer,
}

/// What is to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Launch(usize),
    /// Send a signal to its program.
    Signal(usize, i32),
    /// Kill everything in it.
    Kill(usize),
    Check(usize, Which),
    /// Forget a check that may be under way.
    CancelCheck(usize, Which),
    /// The same of one that has taken too long.
    CheckTimedOut(usize, Which),
    /// Tell what that check got: the container is not ready because of it.
    NotReady(usize, Which),
    /// Tell: the program runs.
    Started(usize),
    Ready {
        container: usize,
        ready: bool,
        pod_ready: bool,
    },
    /// Tell: the container ended.
    Exited {
        container: usize,
        exit: Exit,
        /// When it is started again.
        restart_in_ms: Option<u32>,
    },
    /// Tell: the launch failed.
    Failed {
        container: usize,
        /// When it is tried again.
        retry_in_ms: Option<u32>,
    },
    /// Tell: it did not end within its grace, and is killed.
    IgnoredStopSignal {
        container: usize,
        /// How long that was.
        grace_ms: u32,
    },
    /// Tell: liveness, or its start, gave it up.
    Unhealthy(usize, Which),
    /// Tell: its time is up, and it is stopped.
    Late(usize),
    /// Tell: one of the main containers says that it is the primary, or none does any more.
    Primary(bool),
    /// Tell: all is over.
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
    /// Failures that it is still started again after.
    retries: u32,
    /// Exit codes that end it for good.
    no_retry: Vec<u8>,
    deadline_ms: Option<u64>,
    /// When it is out of time: known from its first start on.
    late_at_us: Option<u64>,
    backoff: crate::pod::Backoff,
    stop: crate::pod::Stop,
    ready_probe: Option<Probe>,
    live_probe: Option<Probe>,
    ready_after_us: u64,
    /// When it will have run long enough to be ready without having been asked.
    ready_at_us: Option<u64>,
    state: State,
    ready: bool,
    start_probe: Option<Probe>,
    primary_probe: Option<Probe>,
    /// As it said last.
    primary: bool,
    checks: [Option<Health>; 4],
    starts: u32,
    /// Failures since the last long run: the exponent of the backoff.
    row: u32,
    /// Gave up by liveness: its end counts as a failure.
    unhealthy: bool,
    /// It has exited successfully, for good.
    completed: bool,
    running_since_us: u64,
    /// When it is told next why it is not ready, and how long after that again.
    tell_at_us: u64,
    tell_wait_us: u64,
    /// When it was asked to end, until that is known to have been in vain.
    asked_us: Option<u64>,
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
    /// As it was told last.
    primary: bool,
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
            late_at_us: None,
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
            starts: 0,
            row: 0,
            unhealthy: false,
            completed: false,
            running_since_us: 0,
            tell_at_us: 0,
            tell_wait_us: 0,
            asked_us: None,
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

    /// Takes an input in and appends what is to be done.
    pub fn step(&mut self, now_us: u64, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Start | Input::Timer => {}
            Input::Started(i) => self.started(i, now_us, out),
            Input::LaunchFailed(i) => self.launch_failed(i, now_us, out),
            Input::Exited(i, exit) => self.exited(i, exit, now_us, out),
            Input::Misplaced(i, exit) => self.misplaced(i, exit, now_us, out),
            Input::Checked(i, which, ok) => self.checked(i, which, ok, now_us, out),
            Input::Stop { grace_ms } => {
                self.stopping = true;
                self.grace_ms = grace_ms;
                // A second, shorter order takes effect on what is stopping already.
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
        self.tell_pod_ready(out);
        self.tell_primary(out);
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
            let late = c.late_at_us.filter(|_| matches!(c.state, State::Running { .. }));
            state.into_iter().chain(checks).chain(c.ready_at_us).chain(late).min()
        };
        self.containers.iter().filter_map(of).min()
    }

    /// Where the pod is.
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

    /// Whether the pod says that it is the one that writes; `None` where nobody asks it.
    #[must_use]
    pub fn primary(&self) -> Option<bool> {
        self.containers.iter().any(|c| c.primary_probe.is_some()).then_some(self.primary)
    }

    /// Where a container is; `pid` is what the shell knows.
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
        let late_at_us = c.deadline_ms.map(|ms| now_us.saturating_add(ms.saturating_mul(1000)));
        c.late_at_us = c.late_at_us.or(late_at_us);
        c.running_since_us = now_us;
        (c.tell_at_us, c.tell_wait_us) = (now_us + health::TELL_AFTER_US, health::TELL_EVERY_US);
        c.primary = false;
        if c.state != State::Starting {
            return; // stopped meanwhile; its end will come
        }
        c.state = State::Running { since_us: now_us };
        out.push(Output::Started(i));
        match &c.start_probe {
            Some(probe) => {
                c.checks = [None, None, Some(Health::new(probe, Which::Start, now_us)), None];
            }
            None => {
                // Most of what cannot run ends at once: what has lived for a moment may replace what works.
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
            c.row = 0;
        }
        self.forget_checks(i, out);
        let restart_in_ms = self.after_end(i, ok, now_us);
        self.set_ready(i, false, out);
        out.push(Output::Exited { container: i, exit, restart_in_ms });
    }

    fn misplaced(&mut self, i: usize, exit: Exit, now_us: u64, out: &mut Vec<Output>) {
        let stopping = self.stopping;
        let Some(c) = self.containers.get_mut(i) else { return };
        let soon = now_us.saturating_sub(c.running_since_us) < MISPLACED_US;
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
        let checks = self.containers.get_mut(i).into_iter().flat_map(|c| &mut c.checks);
        for (which, check) in CHECKS.into_iter().zip(checks) {
            if check.take().is_some_and(|h| h.running) {
                out.push(Output::CancelCheck(i, which));
            }
        }
    }

    /// What follows the end of a container (or a failed launch): backoff, or done.
    fn after_end(&mut self, i: usize, ok: bool, now_us: u64) -> Option<u32> {
        let stopping = self.stopping || self.mains_done();
        let c = self.containers.get_mut(i)?;
        c.unhealthy = false;
        c.asked_us = None;
        let factor = 1u64 << c.row.min(20);
        let wait_ms = (u64::from(c.backoff.first_ms) * factor).min(u64::from(c.backoff.max_ms));
        // Another try would have no time at all.
        let late = c.late_at_us.is_some_and(|at| at <= now_us.saturating_add(wait_ms * 1000));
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
        c.row = c.row.saturating_add(1);
        c.state = State::Backoff { until_us: now_us + wait_ms * 1000 };
        Some(u32::try_from(wait_ms).unwrap_or(u32::MAX))
    }

    /// Asks a running container to end; it is killed when its grace is over.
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
            c.asked_us = Some(now_us);
            out.push(Output::Signal(i, c.stop.signal));
        }
    }

    /// Deadlines that have passed.
    fn due(&mut self, now_us: u64, out: &mut Vec<Output>) {
        for i in 0..self.containers.len() {
            let Some(c) = self.containers.get_mut(i) else { continue };
            match c.state {
                State::Stopping { kill_at_us } if kill_at_us <= now_us => {
                    c.state = State::Stopping { kill_at_us: now_us + KILL_AGAIN_US };
                    if let Some(asked_us) = c.asked_us.take() {
                        let ms = kill_at_us.saturating_sub(asked_us) / 1000;
                        let grace_ms = u32::try_from(ms).unwrap_or(u32::MAX);
                        out.push(Output::IgnoredStopSignal { container: i, grace_ms });
                    }
                    out.push(Output::Kill(i));
                }
                State::Running { .. } if c.late_at_us.is_some_and(|at| at <= now_us) => {
                    (c.unhealthy, c.retries) = (true, 0);
                    c.late_at_us = None;
                    out.push(Output::Late(i));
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

    /// Launches what may be launched.
    fn advance(&mut self, out: &mut Vec<Output>) {
        let mut before_mains = true;
        for (i, c) in self.containers.iter_mut().enumerate().filter(|(_, c)| c.kind != Kind::Main) {
            if c.state == State::Waiting {
                c.state = State::Starting;
                out.push(Output::Launch(i));
            }
            let passed = match c.kind {
                Kind::Init => c.state == State::Done,
                _ => c.starts > 0 || c.state == State::Done,
            };
            if !passed {
                before_mains = false;
                break;
            }
        }
        if !before_mains {
            return;
        }
        for (i, c) in self.containers.iter_mut().enumerate() {
            if c.kind == Kind::Main && c.state == State::Waiting {
                c.state = State::Starting;
                out.push(Output::Launch(i));
            }
        }
    }

    /// Stops what is next to be stopped.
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
