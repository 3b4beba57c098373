//! The rule of the gate: no voluntary stop exceeds an app's budget or takes a second voter.
//!
//! A failure does not count against a stop if it came after the decision, or so shortly before it
//! that the failed replica's promise still held.

use compact::{BTreeMap, BTreeSet};

use super::Scenario;
use crate::marks::GATE;
use crate::volumes::name;
use crate::world::{S, World};

/// A promise holds for 3 s, and a command needs a poll or two to act on it.
const UNKNOWN_US: u64 = 4 * S;

/// A pod that has been ready, and that nobody has stopped voluntarily.
struct Replica {
    node: usize,
    /// An index into the scenario's apps.
    app: usize,
    slot: u32,
    ready_us: u64,
    failed_us: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Machine {
    /// When its agent last ran; 0 after a voluntary shutdown.
    up_us: u64,
    /// The generation of the agent whose shutdown a command began, and the time.
    shutdown: Option<(u64, u64)>,
    /// Until when a request with `--force` may be in effect.
    forced_until_us: u64,
}

#[derive(Default)]
pub(super) struct Gate {
    /// By claim.
    replicas: BTreeMap<String, Replica>,
    machines: Vec<Machine>,
}

impl Gate {
    pub(super) fn new(machines: usize) -> Self {
        Self { machines: vec![Machine::default(); machines], ..Self::default() }
    }
}

impl World {
    pub(in crate::world) fn note_ready(&mut self, node: usize, claim: &str) {
        let (pod, racks) = (&self.machines[node].kernel.pods[claim].claim, &mut self.shared.racks);
        if let Some(app) = racks.apps.iter().position(|app| app.name == pod.spec.app) {
            let (slot, ready_us) = (pod.record.slot, self.now);
            let replica = Replica { node, app, slot, ready_us, failed_us: None };
            racks.gate.replicas.insert(claim.to_owned(), replica);
        }
    }

    pub(super) fn note_failures(&mut self) {
        let Gate { replicas, machines } = &mut self.shared.racks.gate;
        for (claim, replica) in replicas.iter_mut().filter(|(_, it)| it.failed_us.is_none()) {
            let pod = self.machines[replica.node].kernel.pods.get(claim);
            replica.failed_us = pod.is_none_or(|it| !it.running || it.stopping).then_some(self.now);
        }
        for (node, own) in machines.iter_mut().enumerate() {
            if self.machines[node].node.is_some() {
                own.up_us = self.now;
            }
        }
    }

    pub(super) fn note_force(&mut self, node: usize, until_us: u64) {
        self.shared.racks.gate.machines[node].forced_until_us = until_us;
    }

    /// Notes that a command begins a node's shutdown.
    pub(super) fn note_shutdown(&mut self, node: usize) {
        let own = &mut self.shared.racks.gate.machines[node];
        let shutdown = (self.machines[node].disk.generation, self.now);
        own.shutdown = (self.now > own.forced_until_us).then_some(shutdown);
    }

    /// From when on a failure excuses a stop on this node; `None` if its stops are not voluntary.
    fn excused_from_us(&self, node: usize) -> Option<u64> {
        let machine = &self.machines[node];
        let own = self.shared.racks.gate.machines[node];
        let decided_us = match own.shutdown {
            Some((generation, at_us)) if generation == machine.disk.generation => at_us,
            _ if self.now <= own.forced_until_us => return None,
            _ if machine.node.as_ref().is_some_and(|agent| agent.powers_off()) => return None,
            _ => self.now,
        };
        Some(decided_us.saturating_sub(UNKNOWN_US))
    }

    /// Whether two machines have been connected at any time since then.
    fn was_connected(&self, one: usize, other: usize, since_us: u64) -> bool {
        self.net.reaches(one, other) || self.sides_since.is_some_and(|cut_us| cut_us >= since_us)
    }

    /// Checks a stop that an agent has just ordered.
    pub(in crate::world) fn check_stop(&mut self, node: usize, claim: &str) {
        let pod = self.machines[node].kernel.pods.get(claim);
        let Some(pod) = pod.filter(|pod| pod.running && !pod.stopping) else { return };
        let Some(since_us) = self.excused_from_us(node) else {
            return self.marks.hit("forced stop");
        };
        let Some(stopped) = self.shared.racks.gate.replicas.remove(claim) else { return };
        // A shutdown cannot be taken back for a pod that has become ready since it began.
        if stopped.ready_us > since_us + UNKNOWN_US {
            return;
        }
        let others = self.shared.racks.gate.replicas.values().filter(|it| {
            it.app == stopped.app
                && it.failed_us.is_none_or(|at_us| at_us >= since_us)
                && self.was_connected(node, it.node, since_us)
        });
        let slots = BTreeSet::from_iter(others.map(|it| it.slot));
        let app = &self.shared.racks.apps[stopped.app];
        let needed = app.replicas.saturating_sub(app.allowance(&pod.claim.spec)) as usize;
        if slots.len() < needed && !slots.contains(&stopped.slot) {
            let (left, pod) = (slots.len(), format!("{}.{}", app.name, stopped.slot));
            let text = format!(
                "{} stopped {pod}, which leaves {left} of {} replicas; the budget needs {needed}",
                name(node),
                app.replicas
            );
            return self.breach(GATE, &text);
        }
        self.marks.hit(if app.has_volume { "stop with a volume" } else { "stop without volumes" });
    }

    /// Checks the end of a machine's orderly shutdown.
    pub(in crate::world) fn check_power_off(&mut self, node: usize) {
        let Some(since_us) = self.excused_from_us(node) else { return };
        self.shared.racks.gate.machines[node].up_us = 0;
        let Scenario { voters, gate, .. } = &self.shared.racks;
        if !voters.nodes.contains(&node) {
            return;
        }
        let is_missing = |other: &usize| {
            let was_up =
                self.machines[*other].node.is_some() || gate.machines[*other].up_us >= since_us;
            *other != node && !(was_up && self.was_connected(node, *other, since_us))
        };
        match voters.nodes.iter().copied().find(is_missing) {
            Some(other) => {
                let text = format!("voter {} shut down while {} is away", name(node), name(other));
                self.breach(GATE, &text);
            }
            None => self.marks.hit("shutdown of a voter"),
        }
    }
}
