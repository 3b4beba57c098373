//! Supervises the agent: when it starts, in which mode, and when it counts as hung. No clock or
//! processes.
//!
//! ```text
//!  Waiting ─due▶ Looking ─configuration▶ Starting ─▶ Up ─ended▶ Waiting (doubling)
//!
//!  CRASHES_MAX crashes within CRASH_WINDOW_MS ─▶ maintenance mode
//!  every RETRY_MS, or on request              ─▶ full mode again
//! ```

use std::collections::VecDeque;

use super::link::ALIVE_MS_MAX;

/// The first restart backoff.
const BACKOFF_FIRST_MS: u64 = 100;
const LONGEST_MS: u64 = 10_000;
/// A run of this length resets the backoff.
const LONG_RUN_MS: u64 = 30_000;
/// This many crashes within [`CRASH_WINDOW_MS`] switch the agent to maintenance mode.
const CRASHES_MAX: usize = 5;
const CRASH_WINDOW_MS: u64 = 60_000;
/// The time in maintenance mode before the full agent is tried again.
const RETRY_MS: u64 = 300_000;
/// The last part of [`ALIVE_MS_MAX`] counts from when PID 1 notices the silence. If the whole
/// machine was paused, the agent needs a chance to send a heartbeat.
const STALL_GRACE_MS: u64 = 2_000;
/// An agent that is silent for longer has survived SIGKILL; only the hardware watchdog can help.
const LOST_MS: u64 = ALIVE_MS_MAX + 3_000;
/// The interval at which SIGKILL is repeated.
const KILL_AGAIN_MS: u64 = 1_000;

/// How the agent is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentMode {
    Full,
    /// It joins the cluster and is reachable, but runs no pods.
    Maintenance,
    /// It has no configuration and waits to be adopted.
    Stranger,
}

/// The mode that the node's configuration selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SupervisorConfig {
    /// There is no configuration, and the agent is not started.
    Nothing,
    /// There is no configuration, but one may arrive over the network.
    Stranger,
    /// The file has `maintenance = true`.
    Maintenance,
    Full,
}

/// An action for the shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentAction {
    /// Read the configuration.
    ReadConfig,
    Spawn(AgentMode),
    /// Send a signal to the agent.
    Signal(u32, i32),
}

#[derive(Debug, Clone, Copy)]
struct AgentRun {
    pid: u32,
    since_ms: u64,
    heard_ms: Option<u64>,
    /// The agent has been silent; it is killed at this time unless a message arrives.
    kill_if_silent_at: Option<u64>,
    /// The agent is terminating; it is killed, or killed again, at this time.
    ending: Option<u64>,
    hung: bool,
}

#[derive(Debug, Clone, Copy)]
enum State {
    Waiting { at_ms: u64 },
    Looking,
    Starting,
    Up(AgentRun),
}

#[derive(Debug, Clone)]
pub(crate) struct Supervisor {
    state: State,
    mode: AgentMode,
    wait_ms: u64,
    crashes: VecDeque<u64>,
    /// The full agent is being retried after maintenance, so one early crash is enough to go back.
    on_trial: bool,
    retry_at_ms: Option<u64>,
    /// The timeout for a new agent's first message. With `None`, an agent that never sends one is
    /// left alone.
    first_message_ms: Option<u64>,
    closed: bool,
    reason: String,
}

impl Supervisor {
    /// Starts with the agent down and due to start at once.
    #[must_use]
    pub(crate) fn new(first_message_ms: Option<u64>) -> Self {
        Self {
            state: State::Waiting { at_ms: 0 },
            mode: AgentMode::Full,
            wait_ms: BACKOFF_FIRST_MS,
            crashes: VecDeque::new(),
            on_trial: false,
            retry_at_ms: None,
            first_message_ms,
            closed: false,
            reason: String::new(),
        }
    }

    /// The agent's PID while it runs.
    #[must_use]
    pub(crate) fn pid(&self) -> Option<u32> {
        if let State::Up(life) = self.state { Some(life.pid) } else { None }
    }

    /// The mode in which the agent runs or will be started.
    #[must_use]
    pub(crate) fn mode(&self) -> AgentMode {
        self.mode
    }

    /// Why the agent is down or in maintenance mode.
    #[must_use]
    pub(crate) fn reason(&self) -> &str {
        &self.reason
    }

    /// Whether the running agent has sent any message.
    #[must_use]
    pub(crate) fn has_sent(&self) -> bool {
        matches!(self.state, State::Up(AgentRun { heard_ms: Some(_), .. }))
    }

    /// Whether the agent sends heartbeats, has just started, or is about to be restarted. Otherwise
    /// it hangs, and the hardware watchdog may reset the machine.
    #[must_use]
    pub(crate) fn is_healthy(&self, now_ms: u64) -> bool {
        let State::Up(life) = self.state else { return true };
        match (life.heard_ms, self.first_message_ms) {
            (Some(heard), _) => now_ms.saturating_sub(heard) <= LOST_MS,
            (None, Some(first)) => {
                now_ms.saturating_sub(life.since_ms) <= first + LOST_MS - ALIVE_MS_MAX
            }
            (None, None) => true,
        }
    }

    /// Whether the agent is being killed for missing heartbeats.
    #[must_use]
    pub(crate) fn is_hung(&self) -> bool {
        matches!(self.state, State::Up(AgentRun { hung: true, .. }))
    }

    /// When [`Supervisor::timer`] has something to do.
    #[must_use]
    pub(crate) fn deadline(&self) -> Option<u64> {
        let life = match self.state {
            State::Waiting { at_ms } => return (!self.closed).then_some(at_ms),
            State::Looking | State::Starting => return None,
            State::Up(life) => life,
        };
        let silent = match (life.ending, life.kill_if_silent_at, life.heard_ms) {
            (Some(kill), _, _) => Some(kill),
            (None, Some(kill), _) => Some(kill),
            (None, None, Some(heard)) => Some(heard + ALIVE_MS_MAX - STALL_GRACE_MS),
            (None, None, None) => {
                self.first_message_ms.map(|first| life.since_ms + first - STALL_GRACE_MS)
            }
        };
        let retry = self.retry_at_ms.filter(|_| life.ending.is_none() && !self.closed);
        silent.into_iter().chain(retry).min()
    }

    /// Handles an expired deadline.
    pub(crate) fn timer(&mut self, now_ms: u64) -> Option<AgentAction> {
        if self.deadline().is_none_or(|at| now_ms < at) {
            return None;
        }
        let kill = match &mut self.state {
            State::Waiting { .. } => {
                self.state = State::Looking;
                return Some(AgentAction::ReadConfig);
            }
            State::Looking | State::Starting => return None,
            State::Up(life) => {
                let kill = AgentAction::Signal(life.pid, libc::SIGKILL);
                if life.ending.is_some_and(|at| at <= now_ms) {
                    life.ending = Some(now_ms + KILL_AGAIN_MS);
                    return Some(kill);
                }
                match life.kill_if_silent_at {
                    Some(at) if at <= now_ms => {
                        life.hung = true;
                        life.ending = Some(now_ms + KILL_AGAIN_MS);
                        Some(kill)
                    }
                    _ => None,
                }
            }
        };
        if kill.is_some() {
            self.reason = "the agent hung and was killed".into();
            return kill;
        }
        if self.retry_at_ms.is_some_and(|at| at <= now_ms) {
            return self.retry(now_ms);
        }
        if let State::Up(life) = &mut self.state
            && life.kill_if_silent_at.is_none()
        {
            life.kill_if_silent_at = Some(now_ms + STALL_GRACE_MS);
        }
        None
    }

    /// Handles the result of reading the configuration.
    pub(crate) fn config_read(
        &mut self,
        now_ms: u64,
        wanted: SupervisorConfig,
    ) -> Option<AgentAction> {
        if self.closed {
            self.state = State::Waiting { at_ms: now_ms };
            return None;
        }
        match wanted {
            SupervisorConfig::Nothing => {
                self.mode = AgentMode::Maintenance;
                self.reason = "no node configuration".into();
                self.state = State::Waiting { at_ms: now_ms + RETRY_MS };
                return None;
            }
            SupervisorConfig::Stranger => {
                self.mode = AgentMode::Stranger;
                self.reason = "no node configuration".into();
                self.retry_at_ms = None;
            }
            SupervisorConfig::Maintenance => {
                self.mode = AgentMode::Maintenance;
                self.reason = "the node configuration sets maintenance mode".into();
                self.retry_at_ms = None;
            }
            SupervisorConfig::Full
                if self.mode != AgentMode::Full && self.retry_at_ms.is_none() =>
            {
                self.mode = AgentMode::Full;
                self.reason.clear();
            }
            SupervisorConfig::Full => {}
        }
        self.state = State::Starting;
        Some(AgentAction::Spawn(self.mode))
    }

    /// Records that the agent has started.
    pub(crate) fn spawned(&mut self, now_ms: u64, pid: u32) {
        self.state = State::Up(AgentRun {
            pid,
            since_ms: now_ms,
            heard_ms: None,
            kill_if_silent_at: None,
            ending: None,
            hung: false,
        });
    }

    /// Records a message from the agent.
    pub(crate) fn on_message(&mut self, now_ms: u64) {
        if let State::Up(life) = &mut self.state {
            life.heard_ms = Some(now_ms);
            life.kill_if_silent_at = None;
        }
    }

    /// Records that the agent was reaped or could not be started; `how` describes that briefly.
    pub(crate) fn ended(&mut self, now_ms: u64, how: &str) {
        let life = if let State::Up(life) = self.state { Some(life) } else { None };
        let asked = life.is_some_and(|l| l.ending.is_some() && !l.hung);
        if !life.is_some_and(|l| l.hung) && !asked {
            self.reason = format!("the agent {how}");
        }
        if life.is_some_and(|l| now_ms.saturating_sub(l.since_ms) >= LONG_RUN_MS) || asked {
            self.wait_ms = BACKOFF_FIRST_MS;
        }
        self.state = State::Waiting { at_ms: now_ms + self.wait_ms };
        if asked {
            return;
        }
        self.wait_ms = (self.wait_ms * 2).min(LONGEST_MS);
        self.crashes.retain(|at| now_ms.saturating_sub(*at) <= CRASH_WINDOW_MS);
        self.crashes.push_back(now_ms);
        let too_often = self.crashes.len() >= CRASHES_MAX;
        let early = life.is_none_or(|l| now_ms.saturating_sub(l.since_ms) < CRASH_WINDOW_MS);
        if self.mode == AgentMode::Full && (too_often || self.on_trial && early) {
            self.mode = AgentMode::Maintenance;
            self.retry_at_ms = Some(now_ms + RETRY_MS);
            self.reason = if too_often {
                format!(
                    "the agent crashed {CRASHES_MAX} times in {} s; last time it {how}",
                    CRASH_WINDOW_MS / 1000
                )
            } else {
                format!("the agent crashed again after a retry: it {how}")
            };
            self.crashes.clear();
        }
        self.on_trial &= early && self.mode == AgentMode::Full;
        while self.crashes.len() >= CRASHES_MAX {
            self.crashes.pop_front();
        }
    }

    /// Leaves maintenance mode and starts the full agent at once. If the configuration selected
    /// maintenance, it is read again.
    pub(crate) fn retry(&mut self, now_ms: u64) -> Option<AgentAction> {
        if self.closed || self.mode == AgentMode::Full {
            return None;
        }
        self.retry_at_ms = None;
        self.on_trial = true;
        self.wait_ms = BACKOFF_FIRST_MS;
        match &mut self.state {
            State::Waiting { at_ms } => {
                *at_ms = now_ms;
                None
            }
            State::Looking | State::Starting => None,
            State::Up(_) => self.end(now_ms, KILL_AGAIN_MS * 5),
        }
    }

    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// Sends SIGTERM, and SIGKILL after the grace period.
    pub(crate) fn end(&mut self, now_ms: u64, grace_ms: u64) -> Option<AgentAction> {
        let State::Up(life) = &mut self.state else { return None };
        if life.ending.is_none() {
            life.ending = Some(now_ms + grace_ms);
            return Some(AgentAction::Signal(life.pid, libc::SIGTERM));
        }
        None
    }

    /// Whether no agent is running or starting.
    #[must_use]
    pub(crate) fn is_down(&self) -> bool {
        matches!(self.state, State::Waiting { .. } | State::Looking)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up(supervisor: &mut Supervisor, now: u64, pid: u32) -> AgentMode {
        assert_eq!(supervisor.timer(now), Some(AgentAction::ReadConfig));
        let Some(AgentAction::Spawn(mode)) = supervisor.config_read(now, SupervisorConfig::Full)
        else {
            panic!("no spawn")
        };
        supervisor.spawned(now, pid);
        mode
    }

    #[test]
    fn five_crashes_in_a_minute_cause_five_minutes_of_maintenance() {
        let mut k = Supervisor::new(None);
        let (mut now, mut waits) = (0, Vec::new());
        for pid in 10..15 {
            assert_eq!(up(&mut k, now, pid), AgentMode::Full);
            k.ended(now, "exited with code 1");
            let at = k.deadline().expect("again");
            assert_eq!(k.timer(at - 1), None);
            waits.push(at - now);
            now = at;
        }
        assert_eq!(waits, [100, 200, 400, 800, 1600]);
        assert_eq!(up(&mut k, now, 20), AgentMode::Maintenance);
        assert_eq!(
            k.reason(),
            "the agent crashed 5 times in 60 s; last time it exited with code 1"
        );
        // Crashes in maintenance mode only lengthen the backoff.
        k.ended(now, "exited with code 2");
        now = k.deadline().expect("again");
        assert_eq!(up(&mut k, now, 21), AgentMode::Maintenance);
        let at = k.deadline().expect("retry");
        assert!((290_000..=RETRY_MS).contains(&(at - now)));
        assert_eq!(k.timer(at), Some(AgentAction::Signal(21, libc::SIGTERM)));
        k.ended(at + 5, "exited with code 0");
        let at = k.deadline().expect("at once");
        assert_eq!(up(&mut k, at, 22), AgentMode::Full);
        // One early crash is now enough.
        k.ended(at + 10, "was killed by signal 11");
        assert_eq!(k.mode(), AgentMode::Maintenance);
        assert_eq!(k.reason(), "the agent crashed again after a retry: it was killed by signal 11");
    }

    #[test]
    fn rare_crashes_cause_no_maintenance_and_a_long_run_resets_the_backoff() {
        let mut k = Supervisor::new(None);
        let mut now = 0;
        for pid in 1..40 {
            assert_eq!(up(&mut k, now, pid), AgentMode::Full);
            now += LONG_RUN_MS;
            k.ended(now, "ended");
            assert_eq!(k.deadline(), Some(now + BACKOFF_FIRST_MS));
            now += BACKOFF_FIRST_MS;
        }
    }

    #[test]
    fn retry_leaves_maintenance() {
        let mut k = Supervisor::new(None);
        let mut now = 0;
        for pid in 10..15 {
            up(&mut k, now, pid);
            k.ended(now, "ended");
            now = k.deadline().expect("again");
        }
        assert_eq!(up(&mut k, now, 20), AgentMode::Maintenance);
        assert_eq!(k.retry(now), Some(AgentAction::Signal(20, libc::SIGTERM)));
        assert_eq!(k.retry(now), None, "once");
        assert_eq!(k.timer(now + 5_000), Some(AgentAction::Signal(20, libc::SIGKILL)));
        k.ended(now + 5_001, "was killed by signal 9");
        assert_eq!(up(&mut k, now + 5_101, 21), AgentMode::Full);
        assert_eq!(k.retry(now), None, "it is the full one");
    }

    #[test]
    fn a_silent_agent_is_killed_unless_the_whole_machine_stood_still() {
        let mut k = Supervisor::new(None);
        up(&mut k, 0, 7);
        assert_eq!(k.deadline(), None, "one that never spoke is left alone");
        k.on_message(1000);
        assert_eq!(k.deadline(), Some(9000));
        // The machine was paused for an hour.
        let now = 3_600_000;
        assert_eq!(k.timer(now), None);
        assert_eq!(k.deadline(), Some(now + STALL_GRACE_MS));
        k.on_message(now + 1);
        assert!(k.is_healthy(now + 2));
        let at = k.deadline().expect("doubt");
        assert_eq!(k.timer(at), None);
        assert_eq!(k.timer(at + STALL_GRACE_MS), Some(AgentAction::Signal(7, libc::SIGKILL)));
        assert_eq!(at + STALL_GRACE_MS, now + 1 + ALIVE_MS_MAX);
        assert!(k.is_healthy(at + STALL_GRACE_MS), "it may be gone in a moment");
        assert!(
            !k.is_healthy(at + STALL_GRACE_MS + 3_001),
            "the watchdog may bite until it is gone"
        );
        assert_eq!(
            k.timer(at + STALL_GRACE_MS + 1000),
            Some(AgentAction::Signal(7, libc::SIGKILL))
        );
        k.ended(at + 9000, "was killed by signal 9");
        assert!(k.is_healthy(at + 9000));
        assert_eq!(k.reason(), "the agent hung and was killed");
    }

    #[test]
    fn the_first_message_has_its_own_timeout() {
        let mut k = Supervisor::new(Some(60_000));
        up(&mut k, 0, 7);
        assert_eq!(k.deadline(), Some(58_000));
        assert_eq!(k.timer(58_000), None);
        assert_eq!(k.timer(60_000), Some(AgentAction::Signal(7, libc::SIGKILL)));
    }

    #[test]
    fn no_configuration_starts_nothing_and_one_that_comes_does() {
        let mut k = Supervisor::new(None);
        assert_eq!(k.timer(0), Some(AgentAction::ReadConfig));
        assert_eq!(k.config_read(0, SupervisorConfig::Nothing), None);
        assert_eq!((k.mode(), k.is_down()), (AgentMode::Maintenance, true));
        assert_eq!(k.deadline(), Some(RETRY_MS));
        assert_eq!(up(&mut k, RETRY_MS, 7), AgentMode::Full);
        let mut k = Supervisor::new(None);
        assert_eq!(k.timer(0), Some(AgentAction::ReadConfig));
        assert_eq!(
            k.config_read(0, SupervisorConfig::Maintenance),
            Some(AgentAction::Spawn(AgentMode::Maintenance))
        );
        k.spawned(0, 8);
        assert_eq!(k.deadline(), None, "it stays until told");
        assert_eq!(k.retry(5), Some(AgentAction::Signal(8, libc::SIGTERM)));
    }

    #[test]
    fn an_adopted_agent_restarts_in_full_mode() {
        let mut k = Supervisor::new(None);
        assert_eq!(k.timer(0), Some(AgentAction::ReadConfig));
        assert_eq!(
            k.config_read(0, SupervisorConfig::Stranger),
            Some(AgentAction::Spawn(AgentMode::Stranger))
        );
        k.spawned(0, 8);
        // Crashes before adoption only lengthen the backoff.
        k.ended(1, "exited with code 1");
        assert_eq!(k.timer(101), Some(AgentAction::ReadConfig));
        assert_eq!(
            k.config_read(101, SupervisorConfig::Stranger),
            Some(AgentAction::Spawn(AgentMode::Stranger))
        );
        k.spawned(101, 9);
        assert_eq!(k.retry(500), Some(AgentAction::Signal(9, libc::SIGTERM)));
        k.ended(510, "exited with code 0");
        let at = k.deadline().expect("at once");
        assert_eq!(up(&mut k, at, 10), AgentMode::Full);
        assert_eq!(k.reason(), "");
    }
}
