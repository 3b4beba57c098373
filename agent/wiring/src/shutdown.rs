//! The shutdown state machine: move pods to other nodes, stop the rest, leave the flock, notify PID
//! 1.
//!
//! ```text
//!           Drain       all moved, or timeout    all stopped, or timeout
//!  Serving ──────▶ Moving ──────────▶ Stopping ──────────▶ Telling ─▶ Leaving ─▶ Over(Power)
//!     │  Quit: pods stay                                      ▲
//!     └───────────────────────────────────────────────────────┘               ─▶ Over(Quit)
//! ```
//!
//! Invariants: no transition leads back to Serving; every state but Serving and Over has a
//! deadline; `Quit` never stops a pod.

/// Time for the node's last records to spread before it leaves: two gossip rounds.
pub const ANNOUNCE_US: u64 = 500_000;
/// The timeout of leaving the flock.
pub const LEAVE_US_MAX: u64 = 1_500_000;
/// The part of a drain's time reserved for the steps after the last pod.
const AFTER_MS: u64 = 2_000;
/// How long pods may take to start elsewhere before the rest is stopped.
pub const MOVE_MS: u64 = 15_000;
/// The time for that if a timeout does not cover the grace periods.
const MOVE_MS_MIN: u64 = 2_500;

/// The drain timeout that leaves the pods `move_ms` to move, and then `grace_ms` to stop.
#[must_use]
pub fn drain_ms(move_ms: u64, grace_ms: u64) -> u64 {
    move_ms.clamp(MOVE_MS_MIN, MOVE_MS) + grace_ms + AFTER_MS
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The machine shuts down; PID 1 is notified once no pod runs.
    Power,
    /// Only the agent exits; its pods keep running for the next one.
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// No pod may run here after this time.
    Drain {
        /// Milliseconds from now.
        within_ms: u64,
        /// How long the pods here may need to stop, in milliseconds.
        grace_ms: u64,
    },
    /// The agent is asked to exit.
    Quit,
    Seen {
        /// Pods here, in whatever state.
        pods: usize,
        /// Pods that another node can take over, which excludes daemons.
        movable: usize,
        others: usize,
    },
    /// Gossip has left the flock.
    Left,
}

/// An action for the shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Admit no pods, and drain the node.
    Move,
    /// Stop every pod; start none any more.
    Stop {
        /// The time that is left for it.
        grace_ms: u64,
    },
    /// Tell the flock that the pods stay while the agent is away.
    Stay,
    Leave,
    /// The shutdown is complete.
    Over(Purpose),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Serving,
    Moving { stop_us: u64, end_us: u64 },
    Stopping { end_us: u64 },
    Telling { until_us: u64 },
    Leaving { until_us: u64 },
    Over,
}

/// The shutdown of one node. Times are monotonic microseconds.
#[derive(Debug)]
pub struct Shutdown {
    state: State,
    purpose: Purpose,
}

impl Default for Shutdown {
    fn default() -> Self {
        Self { state: State::Serving, purpose: Purpose::Quit }
    }
}

impl Shutdown {
    /// Whether no shutdown has begun.
    pub fn serves(&self) -> bool {
        self.state == State::Serving
    }

    /// Whether it refuses to start any pod.
    pub fn is_closed(&self) -> bool {
        !matches!(self.state, State::Serving | State::Moving { .. })
    }

    /// Whether its pods are being drained.
    pub fn moves_away(&self) -> bool {
        !self.serves() && self.purpose == Purpose::Power
    }

    /// Whether its pods keep running without this agent.
    pub fn stays(&self) -> bool {
        !self.serves() && self.purpose == Purpose::Quit
    }

    /// The latest time for the next [`Input::Seen`].
    pub fn next_deadline(&self) -> Option<u64> {
        match self.state {
            State::Serving | State::Over => None,
            State::Moving { stop_us, .. } => Some(stop_us),
            State::Stopping { end_us } => Some(end_us),
            State::Telling { until_us } | State::Leaving { until_us } => Some(until_us),
        }
    }

    /// Keeps the node in the flock until then, if it was about to leave.
    pub fn postpone(&mut self, at_us: u64) {
        if let State::Telling { until_us } = &mut self.state {
            *until_us = at_us.max(*until_us);
        }
    }

    /// Handles one input and appends the resulting actions.
    pub fn step(&mut self, now_us: u64, input: Input, out: &mut Vec<Action>) {
        match (input, self.state) {
            (Input::Drain { within_ms, grace_ms }, State::Serving) => {
                self.purpose = Purpose::Power;
                let end_us = now_us + within_ms * 1000;
                // A short timeout costs the time for moving first: a killed pod may lose data.
                let spare_ms = within_ms.saturating_sub(grace_ms + AFTER_MS);
                let move_ms = spare_ms.max(MOVE_MS_MIN.min(within_ms / 2));
                self.state = State::Moving { stop_us: now_us + move_ms * 1000, end_us };
                out.push(Action::Move);
            }
            (Input::Quit, State::Serving) => {
                self.purpose = Purpose::Quit;
                out.push(Action::Stay);
                self.tell(now_us);
            }
            (Input::Seen { pods, movable, others }, State::Moving { stop_us, end_us }) => {
                if pods == 0 {
                    self.tell(now_us);
                } else if others == 0 || movable == 0 || now_us >= stop_us {
                    // A machine that was paused has not used up its pods' grace period.
                    let end_us = end_us + now_us.saturating_sub(stop_us);
                    self.state = State::Stopping { end_us };
                    let left_ms = end_us.saturating_sub(now_us) / 1000;
                    out.push(Action::Stop { grace_ms: left_ms.saturating_sub(AFTER_MS / 2) });
                }
            }
            (Input::Seen { pods, .. }, State::Stopping { end_us })
                if pods == 0 || now_us >= end_us =>
            {
                self.tell(now_us);
            }
            (Input::Seen { .. }, State::Telling { until_us }) if now_us >= until_us => {
                self.state = State::Leaving { until_us: now_us + LEAVE_US_MAX };
                out.push(Action::Leave);
            }
            (Input::Seen { .. }, State::Leaving { until_us }) if now_us >= until_us => {
                self.over(out)
            }
            (Input::Left, State::Leaving { .. }) => self.over(out),
            _ => {}
        }
    }

    fn tell(&mut self, now_us: u64) {
        self.state = State::Telling { until_us: now_us + ANNOUNCE_US };
    }

    fn over(&mut self, out: &mut Vec<Action>) {
        self.state = State::Over;
        out.push(Action::Over(self.purpose));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000;

    fn step(shutdown: &mut Shutdown, now_us: u64, input: Input) -> Vec<Action> {
        let mut out = Vec::new();
        shutdown.step(now_us, input, &mut out);
        out
    }

    fn seen(shutdown: &mut Shutdown, now_us: u64, pods: usize) -> Vec<Action> {
        step(shutdown, now_us, Input::Seen { pods, movable: pods, others: 2 })
    }

    const DRAIN: Input = Input::Drain { within_ms: 30_000, grace_ms: 10_000 };

    #[test]
    fn pods_move_then_the_rest_is_stopped_then_the_flock_is_told() {
        let mut shutdown = Shutdown::default();
        assert_eq!(step(&mut shutdown, 0, DRAIN), [Action::Move]);
        assert_eq!(seen(&mut shutdown, S, 3), []);
        assert!(!shutdown.is_closed() && !shutdown.serves() && !shutdown.stays());
        assert_eq!(shutdown.next_deadline(), Some(18 * S), "10 s of grace and 2 s are kept");
        assert_eq!(seen(&mut shutdown, 18 * S, 1), [Action::Stop { grace_ms: 11_000 }]);
        assert!(shutdown.is_closed());
        assert_eq!(seen(&mut shutdown, 20 * S, 0), []);
        assert_eq!(seen(&mut shutdown, 20 * S + ANNOUNCE_US, 0), [Action::Leave]);
        assert_eq!(step(&mut shutdown, 21 * S, Input::Left), [Action::Over(Purpose::Power)]);
        assert_eq!(shutdown.next_deadline(), None);
        assert_eq!(step(&mut shutdown, 22 * S, Input::Quit), []);
    }

    #[test]
    fn a_pause_does_not_shorten_the_grace_period() {
        let mut shutdown = Shutdown::default();
        step(&mut shutdown, 0, DRAIN);
        assert_eq!(seen(&mut shutdown, 40 * S, 1), [Action::Stop { grace_ms: 11_000 }]);
        assert_eq!(shutdown.next_deadline(), Some(52 * S));
    }

    #[test]
    fn a_node_alone_does_not_wait_for_others() {
        let mut shutdown = Shutdown::default();
        step(&mut shutdown, 0, DRAIN);
        let alone = Input::Seen { pods: 1, movable: 1, others: 0 };
        assert_eq!(step(&mut shutdown, 1, alone), [Action::Stop { grace_ms: 28_999 }]);
        // A pod that ignores its stop does not extend the deadline.
        assert_eq!(shutdown.next_deadline(), Some(30 * S));
        assert_eq!(seen(&mut shutdown, 30 * S, 1), []);
        assert_eq!(seen(&mut shutdown, 31 * S, 1), [Action::Leave]);
        assert_eq!(seen(&mut shutdown, 33 * S, 1), [Action::Over(Purpose::Power)], "unheard");
    }

    #[test]
    fn unmovable_pods_are_not_waited_for() {
        let mut shutdown = Shutdown::default();
        step(&mut shutdown, 0, DRAIN);
        let one_of_two = Input::Seen { pods: 2, movable: 1, others: 2 };
        assert_eq!(step(&mut shutdown, S, one_of_two), []);
        let daemon = Input::Seen { pods: 1, movable: 0, others: 2 };
        assert_eq!(step(&mut shutdown, 2 * S, daemon), [Action::Stop { grace_ms: 27_000 }]);
    }

    #[test]
    fn an_agent_that_quits_stops_nothing() {
        let mut shutdown = Shutdown::default();
        assert_eq!(step(&mut shutdown, 0, Input::Quit), [Action::Stay]);
        assert!(shutdown.stays() && shutdown.is_closed());
        assert_eq!(step(&mut shutdown, 1, DRAIN), [], "too late: the next agent is told");
        assert_eq!(seen(&mut shutdown, ANNOUNCE_US, 5), [Action::Leave]);
        assert_eq!(step(&mut shutdown, S, Input::Left), [Action::Over(Purpose::Quit)]);
    }

    #[test]
    fn a_short_drain_shortens_the_move_before_the_grace_period() {
        let mut shutdown = Shutdown::default();
        step(&mut shutdown, 0, Input::Drain { within_ms: 30_000, grace_ms: 24_000 });
        assert_eq!(seen(&mut shutdown, 4 * S, 1), [Action::Stop { grace_ms: 25_000 }]);
        let mut shutdown = Shutdown::default();
        step(&mut shutdown, 0, Input::Drain { within_ms: 4_000, grace_ms: 60_000 });
        assert_eq!(shutdown.next_deadline(), Some(2 * S));
        // With the default timeout, every pod gets its full grace period.
        let long = Input::Drain { within_ms: drain_ms(MOVE_MS, 300_000), grace_ms: 300_000 };
        let mut shutdown = Shutdown::default();
        step(&mut shutdown, 0, long);
        assert_eq!(seen(&mut shutdown, 14 * S, 1), []);
        assert_eq!(seen(&mut shutdown, 15 * S, 1), [Action::Stop { grace_ms: 301_000 }]);
        let none = Input::Drain { within_ms: 0, grace_ms: 0 };
        let mut shutdown = Shutdown::default();
        step(&mut shutdown, 5, none);
        assert_eq!(seen(&mut shutdown, 5, 1), [Action::Stop { grace_ms: 0 }]);
    }
}
