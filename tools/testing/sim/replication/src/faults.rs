//! The faults of a run, and their end.

use rand::RngExt as _;
use replication::{Disk, Link};

use crate::world::{NODES, S, World, index};

impl World {
    /// A random machine; more often one with a copy.
    fn victim(&mut self) -> usize {
        let draws = [(); 3].map(|()| self.volume.rng.random_range(0..NODES));
        draws.into_iter().find(|at| self.volume.machines[*at].files.is_some()).unwrap_or(draws[0])
    }

    /// Whether a current copy and a majority survive the loss of any machine.
    fn is_healthy(&self) -> bool {
        let votes = self.volume.machines.iter().filter_map(|machine| machine.votes.as_ref());
        let layouts = votes.map(|durable| &durable.votes.layout);
        let Some(layout) = layouts.max_by_key(|layout| layout.epoch) else { return false };
        let is_healthy = |at: usize| {
            let machine = &self.volume.machines[at];
            let knows = machine.votes.as_ref().is_some_and(|own| own.votes.layout == *layout);
            knows && machine.runs(self.volume.now_us) && !machine.has_failed_disk
        };
        let is_current = |copy: &replication::DataCopy| {
            let resource = self.volume.machines[index(&copy.member.node)].device().resource;
            resource.is_some_and(|own| {
                own.attach == copy.attach
                    && (own.link, own.disk) == (Link::Connected, Disk::UpToDate)
            })
        };
        // During a resize the secondary is not current.
        layout.size_bytes == self.size_bytes
            && layout.voters().filter(|voter| is_healthy(index(&voter.node))).count() == 3
            && layout.copies().all(is_current)
    }

    pub(crate) fn inject_fault(&mut self) {
        let (at, other) = (self.victim(), self.volume.rng.random_range(0..NODES));
        let until_us = self.volume.now_us + self.volume.rng.random_range(0..25 * S);
        self.volume.marks.faults += 1;
        match self.volume.rng.random_range(0..17) {
            0..3 => self.volume.machines[at].cut_power(),
            3 => self.volume.machines.iter_mut().for_each(crate::machine::Machine::cut_power),
            4 => self.volume.cuts[at][other] = until_us,
            5 | 6 => {
                (self.volume.cuts[at][other], self.volume.cuts[other][at]) = (until_us, until_us)
            }
            7 => (0..NODES).for_each(|to| {
                (self.volume.cuts[at][to], self.volume.cuts[to][at]) = (until_us, until_us)
            }),
            8 => self.volume.machines[at].paused_until_us = until_us,
            9 | 10 => self.volume.machines[at].has_failed_disk = true,
            11 => {
                let machine = &mut self.volume.machines[at];
                (machine.replica, machine.late_action, machine.agent_us) = (None, None, until_us);
            }
            // A controller that fails a request, and takes the machine down.
            16 if self.volume.machines[at].runs(self.volume.now_us) => {
                self.volume.machines[at].has_failed_disk = true;
                self.volume.run(at);
                self.volume.machines[at].cut_power();
                self.volume.machines[at].has_failed_disk = false;
            }
            12 => self.size_bytes += 1,
            13 => self.delay_us = self.volume.rng.random_range(0..3 * S),
            // A drain, or a scheduler that is wrong.
            14 => self.volume.machines[at].has_pod ^= true,
            _ => self.volume.machines[at].agent_us = until_us,
        }
    }

    /// Takes a machine's disk, or the whole machine, at any moment. Returns whether the volume has
    /// to recover; otherwise it may wait for an operator.
    pub(crate) fn lose_machine(&mut self) -> Option<bool> {
        let at = self.victim();
        let is_quiet =
            self.volume.cuts.iter().flatten().all(|until_us| *until_us < self.volume.now_us);
        let must_recover = is_quiet && self.is_healthy();
        if self.lost.is_some_and(|lost| lost != at)
            || !(must_recover || self.volume.rng.random_bool(0.2))
        {
            return None;
        }
        let machine = &mut self.volume.machines[at];
        machine.cut_power();
        (machine.votes, machine.files) = (None, None);
        self.lost = self.volume.rng.random_bool(0.5).then_some(at);
        self.volume.marks.losses += 1;
        Some(must_recover)
    }

    /// Some faults end; with `all`, every one.
    pub(crate) fn repair(&mut self, all: bool) {
        for at in (0..NODES).filter(|at| self.lost != Some(*at)) {
            let machine = &mut self.volume.machines[at];
            machine.is_off &= !(all || self.volume.rng.random_bool(0.01));
            machine.has_failed_disk &= !(all || self.volume.rng.random_bool(0.005));
        }
        if all || self.volume.rng.random_bool(0.01) {
            self.delay_us = S / 20;
        }
    }
}
