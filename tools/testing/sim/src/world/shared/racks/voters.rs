//! The rule of voters: none is replaced during a planned absence, and they end in three racks.

use compact::{BTreeMap, BTreeSet};
use replication::ReplicaReport;

use super::{RACKS, rack_of};
use crate::marks::VOTERS;
use crate::volumes::{index, name};
use crate::world::{S, World};

/// Every node's `replace-after`. With the default, each seed would take five times as long.
pub(super) const REPLACE_AFTER_S: u64 = 20;
/// A replacement that was under way when an absence was planned may still end within this time.
const UNDER_WAY_US: u64 = 5 * S;
/// A reboot's plan dates from the last renewal of its lease.
const EXPIRY_MARGIN_US: u64 = 4 * S;

struct Absence {
    /// Since when the flock must know of it. A node that fails at once has told nobody.
    known_us: Option<u64>,
    until_us: u64,
    /// The agent whose shutdown planned it, and whose successor ends it; `None` for a drain's.
    generation: Option<u64>,
}

#[derive(Default)]
pub(super) struct Voters {
    /// Of the newest layout that any member has reported.
    epoch: u64,
    pub(super) nodes: Vec<usize>,
    pub(super) replacements: u64,
    /// By node, and by whether it is a shutdown's.
    absences: BTreeMap<(usize, bool), Absence>,
}

impl World {
    /// Notes what a drain or a shutdown plans; 0 for no absence.
    pub(super) fn plan_absence(&mut self, node: usize, is_shutdown: bool, away_ms: u64) {
        let absence = Absence {
            known_us: self.calm.then_some(self.now),
            until_us: (self.now + away_ms * 1000).saturating_sub(EXPIRY_MARGIN_US),
            generation: is_shutdown.then_some(self.machines[node].disk.generation),
        };
        self.shared.racks.voters.absences.insert((node, is_shutdown), absence);
    }

    pub(super) fn note_absences(&mut self) {
        let Voters { absences, nodes: voters, .. } = &mut self.shared.racks.voters;
        absences.retain(|(node, _), absence| {
            let machine = &self.machines[*node];
            let knows = |agent: &crate::node::Node| {
                agent.sched.record_of(&machine.name).is_some_and(|it| it.away_until_ms > 0)
            };
            let agents = self.machines.iter().filter_map(|m| m.node.as_ref());
            if absence.known_us.is_none() && machine.node.is_some() && { agents }.all(knows) {
                absence.known_us = Some(self.now);
            }
            let is_overdue = |it: u64| self.now > it + (REPLACE_AFTER_S + 5) * S;
            if machine.node.is_none()
                && voters.contains(node)
                && absence.known_us.is_some_and(is_overdue)
            {
                self.marks.hit("voter kept beyond replace-after");
            }
            self.now < absence.until_us
                && absence.generation.is_none_or(|it| it == machine.disk.generation)
        });
    }

    /// Checks the layout that a member reports.
    pub(in crate::world) fn check_layout(&mut self, report: &ReplicaReport) {
        let voters = &mut self.shared.racks.voters;
        if report.epoch <= voters.epoch {
            return;
        }
        voters.epoch = report.epoch;
        let names = [&report.primary, &report.secondary, &report.witness];
        let nodes = names.into_iter().filter(|it| !it.is_empty()).map(|it| index(it)).collect();
        let mut replaced = std::mem::replace(&mut voters.nodes, nodes);
        replaced.retain(|node| !voters.nodes.contains(node));
        voters.replacements += replaced.len() as u64;
        for node in replaced {
            let absences = self.shared.racks.voters.absences.range((node, false)..=(node, true));
            let is_due = |it: &&Absence| it.known_us.is_some_and(|at| at + UNDER_WAY_US < self.now);
            let until_us = absences.map(|(_, it)| it).filter(is_due).map(|it| it.until_us).max();
            if let Some(left_us) = until_us.and_then(|it| it.checked_sub(self.now)) {
                let (node, left_s) = (name(node), left_us / S);
                let text = format!("{node} was replaced {left_s} s before its absence ends");
                return self.breach(VOTERS, &text);
            }
            let is_up = self.connects(index(&report.primary), node);
            self.marks.hit(if is_up { "voter moved" } else { "lost voter replaced" });
        }
    }

    pub(super) fn voters_are_apart(&self) -> Result<(), String> {
        let nodes = &self.shared.racks.voters.nodes;
        match BTreeSet::from_iter(nodes.iter().copied().map(rack_of)).len() {
            RACKS => Ok(()),
            racks => Err(format!("the voters, nodes {nodes:?}, are in {racks} racks")),
        }
    }
}
