//! The members that a node of a large flock gossips with (ADR 042).
//!
//! The kernel forgets a neighbour's MAC address after a minute. Among hundreds of members, most
//! packets to a random one would need an ARP broadcast first, which every machine has to read.
//!
//! A node's partners are at fixed distances from it in the list of all members, in both directions.
//! So every node is the partner of equally many, and a death changes no distance.

use rand::Rng;

use super::{NOT_LIVE, Table, below};
use crate::member::Nid;

/// Up to this many live members, all are partners.
const ALL_MAX: usize = 32;
/// In 65,536ths of the list: the fractional parts of the square roots of the first primes, halved.
/// No one is a small multiple of another, so few steps lead to any member.
const DISTANCES: [usize; 8] = [0, 13_573, 23_988, 7_735, 21_160, 10_375, 19_843, 4_034];

impl Table {
    pub(crate) fn is_large(&self) -> bool {
        self.live.len() > ALL_MAX
    }

    /// As [`Table::pick`], but prefers this node's partners.
    pub(crate) fn pick_partners(&self, want: usize, not: &[Nid], rng: &mut dyn Rng) -> Vec<Nid> {
        // The live partners of a minority may not connect it.
        if !self.is_large() || 2 * self.live.len() < self.len() {
            return self.pick(want, not, rng);
        }
        let is_live = |nid: &Nid| self.get(*nid).is_some_and(|entry| entry.live_at != NOT_LIVE);
        let mut left = Vec::from_iter(self.partners().filter(|nid| !not.contains(nid)));
        let mut picked = Vec::with_capacity(want);
        while picked.len() < want && !left.is_empty() {
            let nid = left.swap_remove(below(rng, left.len()));
            if is_live(&nid) && !picked.contains(&nid) {
                picked.push(nid);
            }
        }
        if picked.len() < want {
            picked.extend(self.pick(want - picked.len(), &[not, &picked].concat(), rng));
        }
        picked
    }

    fn partners(&self) -> impl Iterator<Item = Nid> {
        let (count, own) = (self.len(), self.find(self.me).unwrap_or_else(|at| at));
        let steps = DISTANCES.into_iter().map(move |part| 1 + ((count * part) >> 16));
        let places = steps.flat_map(move |step| [own + step, own + count - step]);
        places.filter_map(move |at| Some(self.order.get(at % count)?.0))
    }

    /// Lets the nodes of a [`crate::rig`] take turns with one table.
    pub(crate) fn lend_to(&mut self, nid: Nid) {
        self.me = nid;
    }
}

#[cfg(test)]
mod tests {
    use compact::BTreeSet;
    use rand::SeedableRng as _;
    use rand::rngs::Xoshiro256PlusPlus;

    use super::super::tests::member;
    use super::*;
    use crate::member::State;

    fn table(count: usize) -> Table {
        let mut table = Table::new(member("n0"));
        for name in (1..count).map(|n| format!("n{n}")) {
            table.insert(Nid::of(&name), member(&name), false, 0);
        }
        table
    }

    fn partners_of(table: &mut Table, nid: Nid) -> BTreeSet<Nid> {
        table.lend_to(nid);
        table.partners().collect()
    }

    #[test]
    fn partnership_is_mutual_and_few_steps_reach_every_member() {
        for (count, steps_max) in [(34, 3), (128, 3), (250, 4), (1_000, 5)] {
            let mut table = table(count);
            let mut reached = BTreeSet::from([table.my_nid()]);
            for _ in 0..steps_max {
                for nid in reached.clone() {
                    for partner in partners_of(&mut table, nid) {
                        assert!(partner != nid && partners_of(&mut table, partner).contains(&nid));
                        reached.insert(partner);
                    }
                }
            }
            assert_eq!(reached.len(), count);
        }
    }

    #[test]
    fn others_are_picked_only_when_partners_are_dead() {
        let (mut table, mut rng) = (table(250), Xoshiro256PlusPlus::seed_from_u64(1));
        let mut picks = |table: &Table| {
            let rounds = (0..200).map(|_| table.pick_partners(3, &[], &mut rng));
            let rounds = rounds.inspect(|it| assert_eq!(BTreeSet::from_iter(it).len(), 3));
            BTreeSet::from_iter(rounds.flatten())
        };
        let mut partners = BTreeSet::from_iter(table.partners());
        assert_eq!((partners.len(), picks(&table)), (16, partners.clone()));
        let survivor = partners.pop_first().unwrap();
        for nid in &partners {
            table.update(*nid, |entry| entry.member.state = State::Dead);
        }
        let picked = picks(&table);
        assert!(picked.contains(&survivor) && picked.iter().all(|nid| !partners.contains(nid)));
    }
}
