//! The life of a machine as a state machine without IO.
//!
//! ```text
//! Early ─▶ Coldplug ─▶ NetUp ─▶ State ─┬▶ Running ⇄ Degraded ─┐
//!                                      └▶ Maintenance ────────┤ (no configuration, but reachable)
//!                                                             ▼
//!             Ended(Off|Reboot|Halt|Kexec) ◀─ Unmounting ◀─ Killing ◀─ Draining
//! ```
//!
//! Invariants: no event leads from shutdown back to boot. Every shutdown phase has a deadline, so a
//! shutdown always completes. A boot phase that fails is recorded as a fault and the boot
//! continues, because a reachable node can be repaired and a halted one cannot.

use compact::BTreeSet;

/// The default drain timeout.
pub const DRAIN_US: u64 = 30_000_000;
/// The timeout for terminating all processes, covering both SIGTERM and SIGKILL.
pub const KILL_US: u64 = 8_000_000;
/// How long sync and unmount may take before the machine goes off regardless.
pub const UNMOUNT_US: u64 = 20_000_000;

/// The phase of a machine's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Mounts, cgroups, console, limits.
    Early,
    /// Modules for the devices present at boot.
    Coldplug,
    /// Link, carrier, address, host name.
    NetUp,
    /// Clock, entropy and the state directory.
    State,
    Running,
    /// The agent is down or a boot phase failed; the machine keeps running.
    Degraded,
    /// There is no configuration; an operator must supply one.
    Maintenance,
    /// No new pods start, and running ones are stopped.
    Draining,
    Killing,
    /// File systems are synced and unmounted.
    Unmounting,
    /// The final action of this kernel.
    Ended(Power),
}

impl Phase {
    /// Lower-case name, as on the console.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Early => "early",
            Self::Coldplug => "coldplug",
            Self::NetUp => "net-up",
            Self::State => "state",
            Self::Running => "running",
            Self::Degraded => "degraded",
            Self::Maintenance => "maintenance",
            Self::Draining => "draining",
            Self::Killing => "killing",
            Self::Unmounting => "unmounting",
            Self::Ended(power) => power.name(),
        }
    }

    /// The phase of this [`Phase::name`].
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        const STILL: [Phase; 10] = [
            Phase::Early,
            Phase::Coldplug,
            Phase::NetUp,
            Phase::State,
            Phase::Running,
            Phase::Degraded,
            Phase::Maintenance,
            Phase::Draining,
            Phase::Killing,
            Phase::Unmounting,
        ];
        let ended = Power::ALL.into_iter().map(Self::Ended);
        STILL.into_iter().chain(ended).find(|phase| phase.name() == name)
    }

    /// Whether a shutdown has begun or finished.
    #[must_use]
    pub fn is_way_down(self) -> bool {
        matches!(self, Self::Draining | Self::Killing | Self::Unmounting | Self::Ended(_))
    }
}

/// The kind of shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Power {
    Off,
    /// Cold reboot through the firmware.
    Reboot,
    /// Stop without power off.
    Halt,
    /// Start the kernel that has been loaded, without the firmware.
    Kexec,
}

impl Power {
    pub const ALL: [Self; 4] = [Self::Off, Self::Reboot, Self::Halt, Self::Kexec];

    /// The short word of commands: `off`, `reboot`, `halt`, `kexec`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Reboot | Self::Halt | Self::Kexec => self.name(),
        }
    }

    /// The inverse of [`Power::word`].
    #[must_use]
    pub fn by_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|power| power.word() == word)
    }

    /// Lower-case name, as on the console.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "power-off",
            Self::Reboot => "reboot",
            Self::Halt => "halt",
            Self::Kexec => "kexec",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The current phase has finished.
    Done {
        /// False if part of it failed.
        ok: bool,
    },
    /// Whether the node has a configuration. Sent after the state phase, and when one arrives.
    Configured(bool),
    /// The fault of this phase has cleared.
    Recovered(Phase),
    AgentUp,
    AgentDown,
    /// An operator, a signal or the power button.
    Shutdown(Power),
    /// The clock reached [`Machine::next_deadline`].
    Timer,
}

/// What the shell must do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Run this phase, then send [`Event::Done`].
    Enter(Phase),
    /// Report the phase to the console and the cluster.
    Report(Phase),
}

/// One machine. Time is monotonic microseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    phase: Phase,
    power: Power,
    faults: BTreeSet<Phase>,
    configured: bool,
    agent_up: bool,
    drain_us: u64,
    deadline_us: Option<u64>,
}

impl Machine {
    /// A machine whose kernel has just started PID 1. `drain_us` is how long Draining may take.
    #[must_use]
    pub fn new(drain_us: u64) -> Self {
        Self {
            phase: Phase::Early,
            power: Power::Off,
            faults: BTreeSet::new(),
            configured: false,
            // The machine is not degraded before the agent has had a chance to start.
            agent_up: true,
            drain_us,
            deadline_us: None,
        }
    }

    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Changes the drain timeout.
    pub fn set_drain(&mut self, drain_us: u64) {
        self.drain_us = drain_us;
    }

    /// Gives the current phase more time.
    pub fn extend(&mut self, by_us: u64) {
        self.deadline_us = self.deadline_us.map(|at| at.saturating_add(by_us));
    }

    /// The kind of shutdown that was requested.
    #[must_use]
    pub fn power(&self) -> Power {
        self.power
    }

    /// The boot phases that failed.
    pub fn faults(&self) -> impl Iterator<Item = Phase> {
        self.faults.iter().copied()
    }

    /// When [`Event::Timer`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadline_us
    }

    /// Handles one event and appends the resulting actions.
    pub fn step(&mut self, now_us: u64, event: Event, out: &mut Vec<Action>) {
        match event {
            Event::Done { ok } => self.done(now_us, ok, out),
            Event::Configured(yes) => {
                self.configured = yes;
                self.settle(out);
            }
            Event::Recovered(phase) => {
                self.faults.remove(&phase);
                self.settle(out);
            }
            Event::AgentUp | Event::AgentDown => {
                self.agent_up = event == Event::AgentUp;
                self.settle(out);
            }
            Event::Shutdown(power) => self.shutdown(now_us, power, out),
            Event::Timer => {
                if self.deadline_us.is_some_and(|at| now_us >= at) {
                    self.done(now_us, false, out);
                }
            }
        }
    }

    fn done(&mut self, now_us: u64, ok: bool, out: &mut Vec<Action>) {
        if !ok && !self.phase.is_way_down() {
            self.faults.insert(self.phase);
        }
        match self.phase {
            Phase::Early => self.enter(Phase::Coldplug, None, out),
            Phase::Coldplug => self.enter(Phase::NetUp, None, out),
            Phase::NetUp => self.enter(Phase::State, None, out),
            Phase::State => {
                self.phase = self.resting();
                out.push(Action::Report(self.phase));
            }
            Phase::Running | Phase::Degraded | Phase::Maintenance | Phase::Ended(_) => {}
            Phase::Draining => self.enter(Phase::Killing, Some(now_us + KILL_US), out),
            Phase::Killing => self.enter(Phase::Unmounting, Some(now_us + UNMOUNT_US), out),
            Phase::Unmounting => self.enter(Phase::Ended(self.power), None, out),
        }
    }

    /// The first request drains. A second one, of any kind, skips the drain.
    fn shutdown(&mut self, now_us: u64, power: Power, out: &mut Vec<Action>) {
        match self.phase {
            Phase::Killing | Phase::Unmounting => self.power = power,
            Phase::Ended(_) => {}
            Phase::Draining => {
                self.power = power;
                self.enter(Phase::Killing, Some(now_us + KILL_US), out);
            }
            Phase::Early | Phase::Coldplug | Phase::NetUp | Phase::State => {
                // No workload has been started yet.
                self.power = power;
                self.enter(Phase::Killing, Some(now_us + KILL_US), out);
            }
            Phase::Running | Phase::Degraded | Phase::Maintenance => {
                self.power = power;
                self.enter(Phase::Draining, Some(now_us + self.drain_us), out);
            }
        }
    }

    fn enter(&mut self, phase: Phase, deadline_us: Option<u64>, out: &mut Vec<Action>) {
        self.phase = phase;
        self.deadline_us = deadline_us;
        out.push(Action::Enter(phase));
    }

    fn resting(&self) -> Phase {
        match (self.configured, self.agent_up && self.faults.is_empty()) {
            (false, _) => Phase::Maintenance,
            (true, true) => Phase::Running,
            (true, false) => Phase::Degraded,
        }
    }

    fn settle(&mut self, out: &mut Vec<Action>) {
        let rests = matches!(self.phase, Phase::Running | Phase::Degraded | Phase::Maintenance);
        let next = self.resting();
        if rests && next != self.phase {
            self.phase = next;
            out.push(Action::Report(next));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(m: &mut Machine, events: &[Event]) -> Vec<Action> {
        let mut out = Vec::new();
        for (now, event) in (1u64..).zip(events) {
            m.step(now, *event, &mut out);
        }
        out
    }

    fn booted(ok: bool, configured: bool) -> Machine {
        let mut m = Machine::new(DRAIN_US);
        let done = Event::Done { ok: true };
        run(&mut m, &[done, Event::Done { ok }, done, Event::Configured(configured), done]);
        m
    }

    #[test]
    fn boot_is_linear_and_continues_after_a_failed_phase() {
        assert_eq!(booted(true, true).phase(), Phase::Running);
        assert_eq!(booted(true, false).phase(), Phase::Maintenance);
        let m = booted(false, true);
        assert_eq!(m.phase(), Phase::Degraded);
        assert_eq!(m.faults().collect::<Vec<_>>(), [Phase::Coldplug]);
    }

    #[test]
    fn the_agent_makes_it_degraded_and_running_again() {
        let mut m = booted(true, true);
        assert_eq!(run(&mut m, &[Event::AgentDown]), [Action::Report(Phase::Degraded)]);
        assert_eq!(run(&mut m, &[Event::AgentDown]), []);
        assert_eq!(run(&mut m, &[Event::AgentUp]), [Action::Report(Phase::Running)]);
    }

    #[test]
    fn shutdown_completes_even_if_nothing_responds() {
        let mut m = booted(true, true);
        let mut out = Vec::new();
        m.step(10, Event::Shutdown(Power::Reboot), &mut out);
        assert_eq!(m.phase(), Phase::Draining);
        m.step(11, Event::Timer, &mut out);
        assert_eq!(m.phase(), Phase::Draining, "the deadline is not there yet");
        while let Some(at) = m.next_deadline() {
            m.step(at, Event::Timer, &mut out);
        }
        assert_eq!(m.phase(), Phase::Ended(Power::Reboot));
        run(&mut m, &[Event::AgentUp, Event::Configured(true), Event::Shutdown(Power::Off)]);
        assert_eq!(m.phase(), Phase::Ended(Power::Reboot));
    }

    #[test]
    fn a_second_shutdown_request_skips_the_drain_and_wins() {
        let mut m = booted(true, false);
        run(&mut m, &[Event::Shutdown(Power::Reboot), Event::Shutdown(Power::Off)]);
        assert_eq!(m.phase(), Phase::Killing);
        run(&mut m, &[Event::Done { ok: true }, Event::Done { ok: true }]);
        assert_eq!(m.phase(), Phase::Ended(Power::Off));
    }

    #[test]
    fn a_power_button_during_boot_needs_no_drain() {
        let mut m = Machine::new(DRAIN_US);
        assert_eq!(run(&mut m, &[Event::Shutdown(Power::Off)]), [Action::Enter(Phase::Killing)]);
    }
}
