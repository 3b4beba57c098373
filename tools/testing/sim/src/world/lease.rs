//! The overlay, which outlives its agent, and the rules of its [lease](wiring::lease).
//!
//! The model only watches: it draws nothing and schedules no event, so it changes no seed's trace.

use gossip::{Profile, State, Timing};
use netshim::overlay::EXIT_AFTER_US;
use sched::Claim;
use wiring::lease;

use super::machine::Machine;
use super::{KNOWN_US, S, World};
use crate::kernel::Pod;
use crate::marks::FENCED;
use crate::node::{InjectedBug, Node};
use crate::options::Fault;

const TIMING: Timing = Timing::of(Profile::Lan);
/// The promise that the exit keeps: no pod has a network under policies that are older.
const POLICY_AGE_US_MAX: u64 = 60 * S;

/// A machine's overlay. The default is one that has not been started.
#[derive(Clone, Copy, Default)]
pub(super) struct Overlay {
    /// By the world's clock.
    renewed_us: u64,
    /// The end of the lease, by the machine's clock.
    expires_us: u64,
    /// By the machine's clock.
    exits_us: u64,
    silence: Option<Silence>,
}

/// An agent hangs, was killed or has exited, while its machine runs.
#[derive(Clone, Copy, Debug)]
struct Silence {
    /// By the machine's clock.
    since_us: u64,
    has_exited: bool,
    /// When it began, a peer's probe was already failing, or a peer did not list it as alive.
    was_suspected: bool,
}

impl Overlay {
    fn carries(&self, pod: &Pod, local_us: u64) -> bool {
        local_us < self.exits_us && (local_us < self.expires_us || !pod.claim.spec.needs_fencing())
    }
}

impl World {
    /// Ends a turn of an agent's event loop.
    pub(super) fn renew_lease(&mut self, node: usize) {
        let Some(agent) = &self.machines[node].node else { return };
        let lease_us = match self.options.broken {
            Some(InjectedBug::LongLease) => 10 * S,
            Some(InjectedBug::ShortLease) => S / 5,
            _ => lease::running_us(&agent.gossip),
        };
        self.check_gap(node);
        self.set_lease(node, lease_us);
    }

    fn set_lease(&mut self, node: usize, lease_us: u64) {
        let (local_us, exits) =
            (self.local_us(node), self.options.broken != Some(InjectedBug::Exit));
        self.machines[node].overlay = Overlay {
            renewed_us: self.now,
            expires_us: local_us.saturating_add(lease_us),
            exits_us: if exits { local_us + EXIT_AFTER_US } else { u64::MAX },
            silence: None,
        };
    }

    /// Notes that an agent hangs, is killed, or has exited in order.
    pub(crate) fn fall_silent(&mut self, node: usize, has_exited: bool) {
        let machine = &self.machines[node];
        let Some(agent) = machine.node.as_ref().filter(|_| machine.overlay.silence.is_none())
        else {
            return;
        };
        let stopped_us = match self.options.broken {
            Some(InjectedBug::Farewell) => lease::STOPPED_US,
            _ => lease::stopped_us(&agent.gossip),
        };
        let doubts = |peer: &Node| {
            !matches!(state_at(peer, &machine.name), Some(State::Alive | State::Left))
        };
        let was_suspected = self.agents().any(doubts);
        let silence = Silence { since_us: self.local_us(node), has_exited, was_suspected };
        // Nodes that have left count for the scheduler's majority at times, but not for the lease.
        if has_exited
            && stopped_us > lease::running_us(&agent.gossip)
            && agent.gossip.members().all(|member| member.state != State::Left)
            && self.in_minority(node)
        {
            self.violate(format!("{} exits in a minority with a long lease", machine.name));
        }
        // In the worst case, some input has woken the agent at this very moment.
        self.renew_lease(node);
        if has_exited {
            self.set_lease(node, stopped_us);
        }
        self.machines[node].overlay.silence = Some(silence);
    }

    fn agents(&self) -> impl Iterator<Item = &Node> {
        self.machines.iter().filter(|it| !it.paused).filter_map(|it| it.node.as_ref())
    }

    /// Notes a suspicion. One that comes so soon is from a probe that the agent never got.
    pub(super) fn note_suspicion(&mut self, name: &str) {
        let Some(machine) = self.machines.iter_mut().find(|it| it.name == name) else { return };
        let overlay = &mut machine.overlay;
        if let Some(silence) = &mut overlay.silence {
            silence.was_suspected |= self.now < overlay.renewed_us + TIMING.probe_us;
        }
    }

    /// Notes that an agent sees another one leave, which can outrun the record that its pods stay.
    pub(super) fn note_leave(&mut self, observer: usize, name: &str) {
        let agent = self.machines[observer].node.as_ref();
        if agent.is_some_and(|agent| !knows_that_pods_stay(agent, name))
            && let Some(machine) = self.machines.iter_mut().find(|it| it.name == name)
            && machine.node.is_some()
        {
            machine.late_farewell = Some(machine.disk.generation);
        }
    }

    /// Checks the time since the last renewal.
    fn check_gap(&mut self, node: usize) {
        let (machine, local_us) = (&self.machines[node], self.local_us(node));
        let (overlay, name) = (machine.overlay, &machine.name);
        let Some(silence) = overlay.silence else {
            // A boot and the end of an overload make a machine fresh.
            let is_punctual = self.host.is_none() && machine.fresh_us <= overlay.renewed_us;
            if is_punctual && local_us >= overlay.expires_us {
                let gap_ms = (self.now - overlay.renewed_us) / 1000;
                self.violate(format!("the lease of {name} ran out in a sleep of {gap_ms} ms"));
            }
            return;
        };
        let limit_us = silence.since_us + POLICY_AGE_US_MAX;
        if local_us < limit_us || machine.kernel.pods.is_empty() {
            return;
        }
        match machine.kernel.pods.values().find(|pod| overlay.carries(pod, limit_us)) {
            Some(pod) => {
                let pod = pod.claim.pod_name();
                self.violate(format!("{pod} on {name} had a network under outdated policies"));
            }
            None => self.marks.hit("overlay exited"),
        }
    }

    /// Checks a start against the pods of its slot on the machines of silent agents.
    pub(super) fn check_fencing(&mut self, node: usize, claim: &Claim) {
        let Some(starter) = &self.machines[node].node else { return };
        let mut violation = None;
        let mut marks = Vec::new();
        for machine in &self.machines {
            let Some(silence) = machine.overlay.silence else { continue };
            let local_us = machine.clock.at(self.now);
            let originals = pods_of_slot(machine, claim);
            for pod in originals.filter(|pod| pod.running && pod.claim.spec.needs_fencing()) {
                if !machine.overlay.carries(pod, local_us) {
                    marks.extend([FENCED, fenced_kind(&pod.claim.spec)]);
                } else if self.is_surge(starter, claim, machine, pod) {
                    marks.push("unfenced: surge");
                } else if let Some(mark) = self.exception(machine, silence) {
                    marks.push(mark);
                } else {
                    violation = Some(format!(
                        "{} replaces {}, which still has a network on {} after {} ms: {silence:?}",
                        self.machines[node].name,
                        pod.claim.pod_name(),
                        machine.name,
                        (local_us - silence.since_us) / 1000
                    ));
                }
            }
        }
        marks.into_iter().for_each(|mark| self.marks.hit(mark));
        if let Some(text) = violation {
            self.violate(text);
        }
    }

    /// Whether an update or a move starts this pod ahead of a stop, as beside an agent that runs.
    fn is_surge(&self, starter: &Node, new: &Claim, machine: &Machine, old: &Pod) -> bool {
        let sched = &starter.sched;
        let is_leaving = old.claim.record.template != new.record.template
            || sched.claim(&old.claim.id).is_some_and(|record| record.moving)
            || sched.record_of(&machine.name).is_some_and(|record| record.drain);
        let mut others = self.machines.iter().filter(|it| it.name != machine.name);
        let has_successor = others.any(|it| pods_of_slot(it, new).next().is_some());
        match state_at(starter, &machine.name) {
            Some(State::Alive | State::Suspect) => true,
            // The offer may be older than the farewell.
            Some(State::Left) => is_leaving || has_successor,
            _ => has_successor,
        }
    }

    /// Why the lease cannot keep two pods of a slot apart, as a coverage mark.
    fn exception(&self, machine: &Machine, silence: Silence) -> Option<&'static str> {
        let has_farewell = |peer: &Node| {
            state_at(peer, &machine.name) == Some(State::Left)
                && knows_that_pods_stay(peer, &machine.name)
        };
        let silent_us = machine.clock.at(self.now) - silence.since_us;
        let detection_us = TIMING.probe_us + TIMING.suspicion_min_us;
        // One clock may be 5 % slow, and the others 5 % fast.
        let drifts = self.drawn.faults.contains(&Fault::ClockDrift);
        if silent_us < detection_us && silence.was_suspected {
            Some("unfenced: suspected before")
        } else if drifts && (detection_us * 9 / 10..detection_us).contains(&silent_us) {
            Some("unfenced: clock drift")
        } else if silence.has_exited
            && (silence.was_suspected
                || machine.late_farewell == Some(machine.disk.generation)
                || !self.agents().all(has_farewell))
        {
            Some("unfenced: farewell lost")
        } else if self.stolen_us > 0 && self.now <= self.stolen_us + KNOWN_US {
            // A stolen coordinator may offer a slot once (docs/internals/security.md).
            Some("unfenced: stolen node")
        } else {
            None
        }
    }
}

fn pods_of_slot<'a>(machine: &'a Machine, claim: &'a Claim) -> impl Iterator<Item = &'a Pod> {
    let slot = |it: &'a Claim| (&it.spec.namespace, &it.spec.app, it.record.slot);
    machine.kernel.pods.values().filter(move |pod| slot(&pod.claim) == slot(claim))
}

fn knows_that_pods_stay(observer: &Node, name: &str) -> bool {
    observer.sched.record_of(name).is_some_and(|record| record.stays)
}

fn state_at(observer: &Node, name: &str) -> Option<State> {
    observer.gossip.member(name).map(|member| member.state)
}

/// The coverage mark of a pod that was fenced in time.
fn fenced_kind(spec: &sched::Spec) -> &'static str {
    match spec {
        _ if spec.is_bound_to_node() => "fenced: replicated volume",
        _ if spec.kind == sched::spec::Kind::Job => "fenced: job",
        _ if spec.place.unique_host => "fenced: unique",
        _ => "fenced: no duplicates",
    }
}
