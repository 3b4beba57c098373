//! Racks: the offers to move a voter, and the absence of a whole rack.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use replication::{Layout, Peer, SpreadMove};

use crate::world::{NODES, S, Violation, World, index, name};

/// Longer than a primary waits for a machine that is down.
const ABSENCE_US: u64 = 400 * S;
/// Longer than the pause between two moves of a copy.
const SPREAD_US: u64 = 4000 * S;

pub(crate) struct Racks {
    /// The rack of each machine.
    of: [usize; NODES],
    /// The rack whose absence is planned.
    planned: Option<usize>,
    /// The newest layout, as of the last tick.
    layout: Option<Layout>,
}

impl Racks {
    pub(crate) fn new(rng: &mut StdRng) -> Self {
        let mut of = [0, 0, 1, 2];
        of.shuffle(rng);
        Self { of, planned: None, layout: None }
    }

    pub(crate) fn is_away(&self, at: usize) -> bool {
        self.planned == Some(self.of[at])
    }

    fn count(&self, machines: &[usize]) -> usize {
        (0..3).filter(|rack| machines.iter().any(|at| self.of[*at] == *rack)).count()
    }
}

/// The machines of the primary, the secondary and the witness.
fn machines(layout: &Layout) -> Vec<usize> {
    layout.voters().map(|voter| index(&voter.node)).collect()
}

impl World {
    /// A scheduler that is worse than the real one: it offers moves amid faults as well.
    pub(crate) fn offer(&self, at: usize, peers: &[Peer]) -> Option<SpreadMove> {
        let racks = self.racks.as_ref()?;
        let layout = self.volume.machines[at].replica.as_ref()?.layout();
        let [primary, secondary, witness] = machines(layout)[..] else { return None };
        let mut live = peers.iter().filter(|peer| peer.is_live).map(|peer| index(&peer.node));
        match (racks.count(&[primary, secondary]), racks.count(&[primary, secondary, witness])) {
            (1, _) => live
                .find(|to| racks.count(&[primary, *to]) == 2)
                .map(|to| SpreadMove::Secondary(name(to))),
            (_, 2) => live
                .find(|to| racks.count(&[primary, secondary, *to]) == 3)
                .map(|to| SpreadMove::Witness(name(to))),
            _ => None,
        }
    }

    /// Counts the swaps that have replaced a working member.
    pub(crate) fn count_moves(&mut self) {
        let Some(racks) = &mut self.racks else { return };
        let votes = self.volume.machines.iter().filter_map(|machine| machine.votes.as_ref());
        let new = votes.map(|it| &it.votes.layout).max_by_key(|layout| layout.epoch);
        let Some(new) = new.filter(|new| racks.layout.as_ref() != Some(*new)) else { return };
        let Some(old) = racks.layout.replace(new.clone()) else { return };
        let (old, new) = (machines(&old), machines(new));
        let works = |at: &usize| self.volume.machines[*at].runs(self.volume.now_us);
        if old.len() == 3 && new.len() == 3 && old.iter().all(works) {
            let is_wider = |voters| racks.count(&new[..voters]) > racks.count(&old[..voters]);
            self.volume.marks.copy_moves += u64::from(is_wider(2));
            self.volume.marks.witness_moves += u64::from(!is_wider(2) && is_wider(3));
        }
    }

    fn layout(&self) -> Option<Layout> {
        self.racks.as_ref()?.layout.clone()
    }

    fn pass(&mut self, time_us: u64) {
        let end_us = self.volume.now_us + time_us;
        while self.volume.now_us < end_us && self.volume.violation.is_none() {
            self.tick();
        }
    }

    fn require(&mut self, holds: bool, violation: Violation) {
        self.volume.violation = self.volume.violation.or((!holds).then_some(violation));
    }

    /// Waits until the voters are in three racks, where they must stay.
    fn spread(&mut self) {
        let is_spread = |world: &Self| {
            let racks = world.racks.as_ref().zip(world.layout());
            racks.is_some_and(|(racks, layout)| racks.count(&machines(&layout)) == 3)
        };
        let end_us = self.volume.now_us + SPREAD_US;
        while !is_spread(self) && self.volume.now_us < end_us && self.volume.violation.is_none() {
            self.pass(S);
        }
        self.settle();
        let before = self.layout();
        self.pass(30 * S);
        self.require(is_spread(self) && self.layout() == before, Violation::Spread);
    }

    /// Takes a rack away with a plan, and then one without.
    pub(crate) fn play_racks(&mut self) {
        let members = |world: &Self| {
            let layout = world.layout()?;
            let mut copies =
                Vec::from_iter(layout.copies().map(|it| (it.member.clone(), it.files)));
            copies.sort();
            Some((copies, layout.witness))
        };
        for is_planned in [true, false] {
            self.spread();
            let (before, rack) = (members(self), self.volume.rng.random_range(0..3));
            let Some(racks) = &mut self.racks else { return };
            racks.planned = is_planned.then_some(rack);
            for at in (0..NODES).filter(|at| racks.of[*at] == rack) {
                self.volume.machines[at].cut_power();
            }
            self.pass(ABSENCE_US);
            let is_written = self.volume.last_write.1 + 10 * S > self.volume.now_us;
            self.require(is_written, Violation::Unavailable);
            self.racks.iter_mut().for_each(|racks| racks.planned = None);
            self.settle();
            self.require(!is_planned || members(self) == before, Violation::ReplacedWhileAway);
            self.volume.marks.planned_absences += u64::from(is_planned);
        }
        self.spread();
    }
}
