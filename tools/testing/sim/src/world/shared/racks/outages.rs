//! What happens to racks and machines without an operator.

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::{RACKS, rack_of};
use crate::options::Fault;
use crate::world::{Ev, S, World};

/// The longest outage of a rack, which is more than twice its members' `replace-after`.
const OUTAGE_S_MAX: u64 = 50;
/// The machines of a rack differ by up to this much in the time that they take to boot.
const BOOT_US_MAX: u64 = 8 * S;

#[derive(Clone, Copy, Debug)]
enum Outage {
    Power,
    /// Each machine of the rack is alone.
    Switch,
    /// The machines of the rack reach only each other.
    Uplink,
    PowerButton,
    Other(Fault),
}

/// Each kind with its weight. Most seeds should have a majority for most of the time.
const KINDS: [(Outage, usize); 9] = [
    (Outage::Power, 3),
    (Outage::Switch, 2),
    (Outage::Uplink, 2),
    (Outage::PowerButton, 2),
    (Outage::Other(Fault::Crash), 3),
    (Outage::Other(Fault::AgentRestart), 3),
    (Outage::Other(Fault::AgentQuit), 2),
    (Outage::Other(Fault::PodTrouble), 3),
    (Outage::Other(Fault::Blackout), 1),
];

/// The kinds of a seed. Some seeds have none.
#[derive(Default)]
pub(super) struct Outages(Vec<Outage>);

impl Outages {
    pub(super) fn draw(rng: &mut Xoshiro256PlusPlus) -> Self {
        let kinds = KINDS.into_iter().filter(|_| rng.random_ratio(2, 5));
        Self(kinds.flat_map(|(kind, weight)| std::iter::repeat_n(kind, weight)).collect())
    }
}

impl World {
    /// Injects one of the outages that this seed drew.
    pub(crate) fn rack_outage(&mut self) {
        let kinds = &self.shared.racks.outages.0;
        let kind = kinds.get(self.rng.random_range(0..kinds.len().max(1))).copied();
        let node = self.rng.random_range(0..self.machines.len());
        // Half of the turns pass, because an outage lasts much longer than other faults.
        let kind = match kind.filter(|_| self.rng.random()) {
            Some(Outage::Other(fault)) => return self.inject(fault),
            Some(kind) => kind,
            None => return self.faults += 1,
        };
        self.faults += 1;
        if self.options.verbose {
            println!("{:>8} fault {kind:?} n{node} r{}", self.now / 1000, rack_of(node));
        }
        match kind {
            Outage::Power => self.cut_rack_power(rack_of(node)),
            Outage::Switch => self.cut_off(rack_of(node), "rack switch", |node| node + 1),
            Outage::Uplink => self.cut_off(rack_of(node), "rack uplink", |_| RACKS),
            Outage::PowerButton | Outage::Other(_) => self.shut_down(node, "power button"),
        }
    }

    fn cut_rack_power(&mut self, rack: usize) {
        self.marks.hit("rack power");
        let back_us = self.now + self.rng.random_range(S..OUTAGE_S_MAX * S);
        for node in self.nodes_of(rack) {
            self.power_cut(node, false);
            let until_us = back_us + self.rng.random_range(0..BOOT_US_MAX);
            self.keep_off(node, until_us);
        }
    }

    /// Has a machine, once it is off, boot at this time and no sooner.
    pub(super) fn keep_off(&mut self, node: usize, until_us: u64) {
        let off_until_us = &mut self.machines[node].off_until_us;
        *off_until_us = until_us.max(*off_until_us);
        self.queue.push(until_us, Ev::Boot { node });
    }

    /// Puts the machines of a rack on other sides than 0, which ends an earlier cut.
    fn cut_off(&mut self, rack: usize, mark: &'static str, side: fn(usize) -> usize) {
        self.marks.hit(mark);
        let side = |node| if rack_of(node) == rack { (side(node) % 255 + 1) as u8 } else { 0 };
        self.sides((0..self.machines.len()).map(side).collect(), 3, OUTAGE_S_MAX);
    }
}
