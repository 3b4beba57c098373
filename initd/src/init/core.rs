//! The state machine of PID 1, without clock or processes.
//!
//! ```text
//!  up:    supervisor (the agent's life) + machine::phase (where the machine is)
//!  down:  Draining   drain ─▶ drained or late ─▶ SIGTERM to the agent ─▶ gone, or SIGKILL
//!         Killing    SIGTERM to all ─▶ nobody left, or late ─▶ SIGKILL to all
//!         Unmounting ─▶ Ended
//! ```

use std::path::PathBuf;

use super::link::{ToAgent, ToInit};
use super::supervisor::{AgentAction, AgentMode, Supervisor, SupervisorConfig};
use crate::machine::Power;
use crate::machine::kexec::LoadError;
use crate::machine::phase::{Action, Event, Machine, Phase};

/// The time between SIGTERM and SIGKILL, in which shims stop their pods.
const TERM_MS: u64 = 5_000;
/// The machine's own drain timeout is this much later than ours, which signals first and then
/// kills.
const DRAIN_MARGIN_MS: u64 = 2_000;
/// The shutdown hook may copy half of the machine's memory to a disk.
const HOOK_US: u64 = 3_600_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Input {
    /// A deadline has passed. This is also the first input.
    Timer,
    /// The result of reading the configuration.
    ConfigRead(SupervisorConfig),
    /// The agent runs with this PID.
    Spawned(u32),
    /// The agent could not be started, with the reason.
    SpawnFailed(String),
    /// The agent was reaped, with a description of its exit.
    AgentEnded(String),
    Received(ToInit),
    /// A shutdown request and its source.
    Stop(Power, &'static str),
    /// A request to power off, from a source that may cut the power soon.
    Button(&'static str),
    /// The result of loading a kernel.
    Loaded(Result<(), LoadError>),
    /// The fault of this phase has cleared.
    Recovered(Phase),
    /// No process but PID 1 is left.
    AllExited,
    /// A shutdown hook runs before the file systems are unmounted.
    HookStarted,
    /// The file systems are unmounted.
    Unmounted,
}

/// An action for the shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Output {
    /// Read the configuration, and answer with [`Input::ConfigRead`].
    ReadConfig,
    /// Start the agent in this mode, with the reason for maintenance.
    Spawn(AgentMode, String),
    Signal(u32, i32),
    /// Send a message to the agent.
    Send(ToAgent),
    /// A line for the console.
    Log(String),
    /// Report a phase change to the console and the agent.
    Report(Phase, String),
    /// Load the kernel in this directory, and answer with [`Input::Loaded`].
    LoadKernel(PathBuf),
    /// Send SIGTERM or SIGKILL to all other processes, and answer with [`Input::AllExited`] once
    /// they are gone.
    SignalAll {
        force: bool,
    },
    /// Sync and unmount, and answer with [`Input::Unmounted`].
    Unmount,
    End(Power),
}

/// The settings that differ between a machine and a PID namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settings {
    /// How long the agent may take to stop all pods, unless it asks for more.
    pub(crate) drain_ms: u64,
    /// How long the agent may take to exit after SIGTERM.
    pub(crate) grace_ms: u64,
    /// The timeout for a new agent's first message; `None` disables it.
    pub(crate) first_message_ms: Option<u64>,
    /// Whether kexec is available.
    pub(crate) kexec: bool,
    /// For a kernel on trial: the machine reboots at this time unless the agent sends
    /// [`ToInit::Kept`].
    pub(crate) trial_until_ms: Option<u64>,
}

/// PID 1's state. Time is monotonic milliseconds.
#[derive(Debug, Clone)]
pub(crate) struct Core {
    settings: Settings,
    machine: Machine,
    supervisor: Supervisor,
    trial_until_ms: Option<u64>,
    /// A kernel is being loaded.
    loading: bool,
    /// The source of the shutdown request.
    why: &'static str,
    /// Boot faults, each as `PHASE: WHY`.
    faults: Vec<String>,
    /// The drain deadline.
    drain_until_ms: Option<u64>,
    /// The agent has had its one extension of that deadline.
    is_extended: bool,
    /// A request has come as [`Input::Button`].
    by_button: bool,
    /// The time at which SIGKILL follows SIGTERM.
    force_at_ms: Option<u64>,
}

impl Core {
    /// The state after boot, with `faults` as `PHASE: WHY`. The agent is due to start at once.
    #[must_use]
    pub(crate) fn new(settings: Settings, mut machine: Machine, faults: Vec<String>) -> Self {
        let limit_ms = settings.drain_ms + settings.grace_ms + DRAIN_MARGIN_MS;
        machine.set_drain(limit_ms.saturating_mul(1000));
        Self {
            settings,
            machine,
            supervisor: Supervisor::new(settings.first_message_ms),
            trial_until_ms: settings.trial_until_ms,
            loading: false,
            why: "",
            faults,
            drain_until_ms: None,
            is_extended: false,
            by_button: false,
            force_at_ms: None,
        }
    }

    #[must_use]
    pub(crate) fn phase(&self) -> Phase {
        self.machine.phase()
    }

    /// The agent's PID while it runs.
    #[must_use]
    pub(crate) fn agent(&self) -> Option<u32> {
        self.supervisor.pid()
    }

    /// The reason for the current phase; empty if the machine is healthy.
    #[must_use]
    pub(crate) fn reason(&self) -> String {
        match self.phase() {
            Phase::Running => String::new(),
            Phase::Degraded if self.supervisor.reason().is_empty() => self.faults.join("; "),
            Phase::Degraded | Phase::Maintenance => self.supervisor.reason().to_owned(),
            _ => self.why.to_owned(),
        }
    }

    /// Whether the hardware watchdog should be fed.
    #[must_use]
    pub(crate) fn is_healthy(&self, now_ms: u64) -> bool {
        self.machine.phase().is_way_down() || self.supervisor.is_healthy(now_ms)
    }

    /// When [`Input::Timer`] is due.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let machine_ms = self.machine.next_deadline().map(|us| us.div_ceil(1000));
        let ours = [self.supervisor.deadline(), machine_ms, self.trial_until_ms];
        ours.into_iter().chain([self.drain_until_ms, self.force_at_ms]).flatten().min()
    }

    /// Handles one input and appends the resulting actions.
    pub(crate) fn step(&mut self, now_ms: u64, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Timer => self.timer(now_ms, out),
            Input::ConfigRead(wanted) => {
                let order = self.supervisor.config_read(now_ms, wanted);
                self.obey(order, out);
                self.on_mode_known(now_ms, out);
            }
            Input::Spawned(pid) => self.spawned(now_ms, pid, out),
            Input::SpawnFailed(why) => self.agent_gone(now_ms, &why, out),
            Input::AgentEnded(how) => self.agent_gone(now_ms, &how, out),
            Input::Received(message) => self.on_message(now_ms, message, out),
            Input::Stop(power, why) => self.shutdown(now_ms, power, why, out),
            Input::Button(why) => {
                self.by_button = true;
                self.shutdown(now_ms, Power::Off, why, out);
            }
            Input::Loaded(result) => self.loaded(now_ms, result, out),
            Input::Recovered(phase) => {
                let prefix = format!("{}: ", phase.name());
                self.faults.retain(|fault| !fault.starts_with(&prefix));
                self.feed(now_ms, Event::Recovered(phase), out);
            }
            Input::AllExited => {
                if self.phase() == Phase::Killing {
                    self.feed(now_ms, Event::Done { ok: true }, out);
                }
            }
            Input::HookStarted => self.machine.extend(HOOK_US),
            Input::Unmounted => {
                if self.phase() == Phase::Unmounting {
                    self.feed(now_ms, Event::Done { ok: true }, out);
                }
            }
        }
    }

    fn timer(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        let due = |at: &mut Option<u64>| at.take_if(|at| *at <= now_ms).is_some();
        if due(&mut self.trial_until_ms) && !self.phase().is_way_down() {
            out.push(Output::Log(
                "trial: the agent did not confirm the new kernel in time after the upgrade; \
                 rebooting the machine"
                    .into(),
            ));
            self.shutdown(now_ms, Power::Reboot, "the new kernel was not confirmed in time", out);
        }
        if due(&mut self.drain_until_ms) {
            out.push(Output::Log("drain: timed out waiting for the agent to stop all pods".into()));
            self.end_agent(now_ms, out);
        }
        if due(&mut self.force_at_ms) {
            out.push(Output::SignalAll { force: true });
        }
        let knew = self.supervisor.is_hung();
        let order = self.supervisor.timer(now_ms);
        if self.supervisor.is_hung() && !knew {
            out.push(Output::Log("the agent stopped responding and was killed".into()));
            self.feed(now_ms, Event::AgentDown, out);
        }
        self.obey(order, out);
        if self.machine.next_deadline().is_some_and(|us| us <= now_ms * 1000) {
            self.feed(now_ms, Event::Timer, out);
        }
    }

    fn spawned(&mut self, now_ms: u64, pid: u32, out: &mut Vec<Output>) {
        self.supervisor.spawned(now_ms, pid);
        if self.phase() == Phase::Draining {
            // A shutdown began while the agent was starting.
            self.end_agent(now_ms, out);
            return;
        }
        let (phase, reason) = (self.phase(), self.reason());
        out.push(Output::Send(ToAgent::Phase { phase, reason }));
    }

    fn agent_gone(&mut self, now_ms: u64, how: &str, out: &mut Vec<Output>) {
        self.supervisor.ended(now_ms, how);
        out.push(Output::Log(format!("the agent {how}")));
        match self.phase() {
            Phase::Draining => self.feed(now_ms, Event::Done { ok: true }, out),
            phase if phase.is_way_down() => {}
            _ => {
                self.on_mode_known(now_ms, out);
                self.feed(now_ms, Event::AgentDown, out);
            }
        }
    }

    fn on_message(&mut self, now_ms: u64, message: ToInit, out: &mut Vec<Output>) {
        self.supervisor.on_message(now_ms);
        match message {
            ToInit::Alive => {}
            ToInit::Ready => self.feed(now_ms, Event::AgentUp, out),
            ToInit::Extend { within_ms } => self.extend_drain(now_ms + u64::from(within_ms), out),
            ToInit::Drained => {
                if self.phase() == Phase::Draining && self.drain_until_ms.take().is_some() {
                    self.end_agent(now_ms, out);
                }
            }
            ToInit::Power(power) => self.shutdown(now_ms, power, "requested by the agent", out),
            ToInit::Kexec(dir) => {
                let refused = if !self.settings.kexec {
                    "kexec is not available on this node"
                } else if self.loading {
                    "another kernel is already being loaded"
                } else if self.phase().is_way_down() {
                    "the machine is shutting down"
                } else {
                    self.loading = true;
                    out.push(Output::LoadKernel(dir));
                    return;
                };
                out.push(Output::Send(ToAgent::Refused { reason: refused.into() }));
            }
            ToInit::Kept => {
                if self.trial_until_ms.take().is_some() {
                    out.push(Output::Log(
                        "trial: the agent confirmed the new kernel; the upgrade will not be \
                         rolled back"
                            .into(),
                    ));
                }
            }
            ToInit::Retry => {
                let order = self.supervisor.retry(now_ms);
                self.obey(order, out);
            }
        }
    }

    fn loaded(&mut self, now_ms: u64, result: Result<(), LoadError>, out: &mut Vec<Output>) {
        self.loading = false;
        match result {
            Ok(()) if !self.phase().is_way_down() => {
                self.shutdown(now_ms, Power::Kexec, "a new kernel is loaded", out);
            }
            Ok(()) => {}
            Err(error) => {
                let reason = error.to_string();
                out.push(Output::Log(format!("kexec: cannot load the new kernel: {reason}")));
                out.push(Output::Send(ToAgent::Refused { reason }));
            }
        }
    }

    fn shutdown(&mut self, now_ms: u64, power: Power, why: &'static str, out: &mut Vec<Output>) {
        if !self.phase().is_way_down() {
            self.why = why;
        }
        self.supervisor.close();
        self.feed(now_ms, Event::Shutdown(power), out);
    }

    /// Updates the machine's phase once the agent's mode is known.
    fn on_mode_known(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        let full = self.supervisor.mode() == AgentMode::Full;
        self.feed(now_ms, Event::Configured(full), out);
    }

    fn feed(&mut self, now_ms: u64, event: Event, out: &mut Vec<Output>) {
        let mut actions = Vec::new();
        self.machine.step(now_ms.saturating_mul(1000), event, &mut actions);
        for action in actions {
            let (Action::Report(phase) | Action::Enter(phase)) = action;
            out.push(Output::Report(phase, self.reason()));
            if action == Action::Enter(phase) {
                self.enter(now_ms, phase, out);
            }
        }
    }

    fn enter(&mut self, now_ms: u64, phase: Phase, out: &mut Vec<Output>) {
        match phase {
            Phase::Draining => self.drain(now_ms, out),
            Phase::Killing => {
                self.drain_until_ms = None;
                self.force_at_ms = Some(now_ms + TERM_MS);
                out.push(Output::SignalAll { force: false });
            }
            Phase::Unmounting => {
                self.force_at_ms = None;
                out.push(Output::Unmount);
            }
            Phase::Ended(power) => out.push(Output::End(power)),
            _ => {}
        }
    }

    /// An agent that has never sent a message cannot be asked to drain.
    fn drain(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        if self.supervisor.has_sent() && self.supervisor.mode() == AgentMode::Full {
            let within_ms = u32::try_from(self.settings.drain_ms).unwrap_or(u32::MAX);
            let (power, by_button) = (self.machine.power(), self.by_button);
            out.push(Output::Send(ToAgent::Drain { within_ms, power, by_button }));
            self.drain_until_ms = Some(now_ms + self.settings.drain_ms);
        } else {
            self.end_agent(now_ms, out);
        }
    }

    /// Only the agent knows its pods' grace periods. If it hangs meanwhile, it is still killed for
    /// its missing heartbeats, and the shutdown goes on.
    fn extend_drain(&mut self, until_ms: u64, out: &mut Vec<Output>) {
        let Some(old_ms) = self.drain_until_ms else { return };
        if std::mem::replace(&mut self.is_extended, true) || until_ms <= old_ms {
            return;
        }
        self.drain_until_ms = Some(until_ms);
        self.machine.extend((until_ms - old_ms).saturating_mul(1000));
        let more_s = (until_ms - old_ms).div_ceil(1000);
        out.push(Output::Log(format!(
            "drain: the pods' grace periods allow {more_s} s more; a second request kills them now"
        )));
    }

    fn end_agent(&mut self, now_ms: u64, out: &mut Vec<Output>) {
        self.drain_until_ms = None;
        let order = self.supervisor.end(now_ms, self.settings.grace_ms);
        self.obey(order, out);
        if self.supervisor.is_down() {
            self.feed(now_ms, Event::Done { ok: true }, out);
        }
    }

    fn obey(&self, order: Option<AgentAction>, out: &mut Vec<Output>) {
        out.extend(order.map(|order| match order {
            AgentAction::ReadConfig => Output::ReadConfig,
            AgentAction::Spawn(mode) => {
                let why = if mode == AgentMode::Full { "" } else { self.supervisor.reason() };
                Output::Spawn(mode, why.to_owned())
            }
            AgentAction::Signal(pid, signal) => Output::Signal(pid, signal),
        }));
    }
}

#[cfg(test)]
mod tests;
