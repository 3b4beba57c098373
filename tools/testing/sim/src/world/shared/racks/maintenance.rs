//! `quelea node drain`, `reboot`, `poweroff` and `uncordon`, as requests to simulated nodes.

use wiring::availability::{Request, Wish};
use wiring::shutdown;

use crate::marks::GATE;
use crate::node::InjectedBug;
use crate::volumes::mover::Flock as _;
use crate::volumes::name;
use crate::world::{S, World};

/// The time in which maintenance of a healthy flock must get through the gate.
pub(super) const HEALTHY_US: u64 = 300 * S;
const GRACE_MS: u64 = 4_000;
/// It leaves pods 15 s to move, and then their grace period.
const SHUTDOWN_MS: u64 = 21_000;
/// As `quelea` has them: the lease of a reboot, its renewal, and the absence without `--for`.
const LEASE_MS: u64 = 15_000;
const RENEW_US: u64 = 3 * S;
const REBOOT_AWAY_S: u64 = 15 * 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Drain,
    /// Each node goes as soon as it is cleared.
    Reboot,
    /// All nodes go once all are cleared.
    Poweroff,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Command {
    pub(super) operator: usize,
    pub(super) verb: Verb,
    /// `--for`.
    pub(super) away_s: Option<u64>,
    pub(super) timeout_us: u64,
    /// How long the operator then keeps the nodes drained or off.
    pub(super) work_us: u64,
    pub(super) is_forced: bool,
}

impl Command {
    fn away_ms(self) -> u64 {
        self.away_s.unwrap_or(if self.verb == Verb::Reboot { REBOOT_AWAY_S } else { 0 }) * 1000
    }

    fn request(self) -> Request {
        let wish = if self.verb == Verb::Drain { Wish::Drain } else { Wish::Reboot };
        let lease_ms = (wish == Wish::Reboot).then_some(LEASE_MS);
        let Self { is_forced, .. } = self;
        Request { wish, away_ms: self.away_ms(), lease_ms, is_forced, is_retiring: false }
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Waiting {
        deadline_us: u64,
        renew_us: u64,
    },
    /// It ends once its nodes answer after this time.
    Working {
        until_us: u64,
    },
}

/// A command's work on nodes that go together.
pub(super) struct Job {
    command: Command,
    nodes: Vec<usize>,
    phase: Phase,
}

impl World {
    pub(super) fn is_busy(&self, operator: usize) -> bool {
        self.shared.racks.jobs.iter().any(|job| job.command.operator == operator)
    }

    /// Whether an operator, who is outside the racks, gets an answer from a node.
    fn answers(&self, node: usize) -> bool {
        self.net.side[node] == 0 && self.agent(node).is_some_and(|agent| !agent.ends())
    }

    fn request(&mut self, node: usize, mut request: Request) {
        if !self.answers(node) {
            return;
        }
        if request.wish != Wish::Reboot {
            self.plan_absence(node, false, request.away_ms);
        }
        match self.bug() {
            Some(InjectedBug::Absence) if request.wish == Wish::Reboot => request.away_ms = 0,
            Some(InjectedBug::Gate) => request.is_forced = true,
            Some(InjectedBug::Spread) => request.is_retiring = true,
            _ => {}
        }
        self.drive(node, |agent, now, wall, effects| agent.request(now, wall, request, effects));
    }

    /// Begins a command on all of these nodes that answer.
    pub(super) fn begin_maintenance(&mut self, command: Command, nodes: &[usize]) {
        let nodes = Vec::from_iter(nodes.iter().copied().filter(|node| self.answers(*node)));
        if self.is_busy(1 - command.operator) {
            self.marks.hit("two operators at once");
        }
        for &node in &nodes {
            self.log(node, || format!("operator: {command:?}"));
            if command.is_forced {
                self.note_force(node, self.now + LEASE_MS * 1000);
            }
            self.request(node, command.request());
        }
        let (deadline_us, renew_us) = (self.now + command.timeout_us, self.now + RENEW_US);
        for nodes in nodes.chunks(if command.verb == Verb::Reboot { 1 } else { nodes.len().max(1) })
        {
            let phase = Phase::Waiting { deadline_us, renew_us };
            self.shared.racks.jobs.push(Job { command, nodes: nodes.into(), phase });
        }
    }

    pub(super) fn poll_jobs(&mut self) {
        for node in 0..self.machines.len() {
            self.drive(node, |agent, now, wall, out| agent.expire_requests(now, wall, out));
            // This also covers a drain that is back because a power cut undid its uncordon.
            let is_drained =
                self.agent(node).is_some_and(|it| it.availability.wish() == Wish::Drain);
            if is_drained && self.calm && self.shared.racks.jobs.is_empty() {
                self.request(node, Request::default());
            }
        }
        for job in std::mem::take(&mut self.shared.racks.jobs) {
            if let Some(phase) = self.poll_job(&job) {
                self.shared.racks.jobs.push(Job { phase, ..job });
            }
        }
    }

    /// A job's next phase; `None` if it has ended.
    fn poll_job(&mut self, job: &Job) -> Option<Phase> {
        let (command, nodes) = (job.command, &job.nodes);
        let (deadline_us, renew_us) = match job.phase {
            Phase::Waiting { deadline_us, renew_us } => (deadline_us, renew_us),
            Phase::Working { until_us } if self.now < until_us => return Some(job.phase),
            Phase::Working { .. } if nodes.iter().any(|node| !self.answers(*node)) => {
                return Some(job.phase);
            }
            Phase::Working { .. } => {
                if command.verb == Verb::Drain {
                    nodes.iter().for_each(|node| self.request(*node, Request::default()));
                }
                return None;
            }
        };
        let Some(&waiting) = nodes.iter().find(|node| !self.is_through(command, **node)) else {
            return Some(self.carry_out(command, nodes));
        };
        if self.now >= deadline_us {
            return Some(self.give_up_waiting(command, nodes, waiting));
        }
        if self.now < renew_us || command.verb == Verb::Drain {
            return Some(job.phase);
        }
        for &node in nodes {
            if command.is_forced {
                self.note_force(node, self.now + LEASE_MS * 1000);
            }
            self.request(node, command.request());
        }
        Some(Phase::Waiting { deadline_us, renew_us: self.now + RENEW_US })
    }

    /// Whether a command has nothing more to wait for on this node.
    fn is_through(&self, command: Command, node: usize) -> bool {
        let record = self.agent(node).filter(|_| self.answers(node)).and_then(|it| it.own_record());
        let is_empty = self.machines[node].kernel.pods.is_empty();
        record.is_some_and(|record| match (command.verb, command.away_s) {
            (Verb::Drain, Some(_)) => is_empty && record.is_cleared,
            (Verb::Drain, None) => is_empty,
            _ => record.is_cleared,
        })
    }

    fn carry_out(&mut self, command: Command, nodes: &[usize]) -> Phase {
        let until_us = self.now + if command.verb == Verb::Reboot { 0 } else { command.work_us };
        self.marks.hit(match (command.verb, command.away_s, nodes.len()) {
            (Verb::Drain, None, _) => "drained",
            (Verb::Drain, Some(_), 1) => "node drained as planned",
            (Verb::Drain, Some(_), _) => "rack drained as planned",
            (Verb::Reboot, ..) => "rebooted",
            (Verb::Poweroff, _, 1) => "node powered off",
            (Verb::Poweroff, ..) => "rack powered off",
        });
        for &node in nodes.iter().filter(|_| command.verb != Verb::Drain) {
            self.log(node, || "shuts down".into());
            self.note_shutdown(node);
            self.plan_absence(node, true, command.away_ms());
            self.shut_down(node, "shutdown");
            if command.verb == Verb::Poweroff {
                self.keep_off(node, until_us);
            }
        }
        Phase::Working { until_us }
    }

    fn give_up_waiting(&mut self, command: Command, nodes: &[usize], waiting: usize) -> Phase {
        let record = self.agent(waiting).and_then(|agent| agent.own_record());
        let reason = record.map(|record| record.waits_for.clone()).unwrap_or_default();
        let pods = self.machines[waiting].kernel.pods.values().map(|pod| pod.claim.pod_name());
        let text = format!("{} still has {:?}: {reason}", name(waiting), Vec::from_iter(pods));
        self.log(waiting, || format!("operator gives up: {text}"));
        if self.calm {
            self.breach(GATE, &format!("{command:?} does not end in a healthy flock; {text}"));
        }
        self.marks.hit("command timed out");
        if command.verb != Verb::Drain {
            let withdrawal =
                Request { wish: Wish::Reboot, lease_ms: Some(0), ..Request::default() };
            nodes.iter().for_each(|node| self.request(*node, withdrawal));
        }
        Phase::Working { until_us: 0 }
    }

    pub(super) fn shut_down(&mut self, node: usize, mark: &'static str) {
        self.end(node, shutdown::Input::Drain { within_ms: SHUTDOWN_MS, grace_ms: GRACE_MS }, mark);
    }
}
