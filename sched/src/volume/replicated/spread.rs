//! The spread of a replicated volume's voters over failure domains, and its repair (ADR 051).
//!
//! A move must increase a distance: that between the copies, or else that of the witness from the
//! nearer copy. So moves end, and none goes back and forth between equal nodes.

use compact::BTreeSet;

use super::can_vote;
use crate::paths::Port;
use crate::record::NodeRecord;
use crate::sched::Sched;

/// The labels of failure domains, widest first.
const DOMAINS: [&str; 3] = ["row", RACK, "power"];
const RACK: &str = "rack";
/// Volumes take turns of this length, by the wall clock. Otherwise all would move in the moment
/// when the flock becomes calm, before any has seen another's report.
const TURN_MS: u64 = 20_000;
/// About this many volumes may move their witness in one turn. More could overfill a node's record.
const WITNESSES_PER_TURN: usize = 16;

/// For each of [`DOMAINS`], whether two nodes are known to be in different ones.
type Distance = [bool; 3];
/// A node's name and record.
pub(super) type Candidate<'a> = (&'a str, &'a NodeRecord);

/// A move of one member to this node, after which a volume's voters are further apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpreadMove {
    Witness(String),
    /// The volume has only one current copy until the new one is complete.
    Secondary(String),
}

impl SpreadMove {
    /// The new member's node.
    #[must_use]
    pub fn node(&self) -> &String {
        let (Self::Witness(node) | Self::Secondary(node)) = self;
        node
    }
}

/// How far apart two nodes are. A node without a label is in no domain of its own.
pub(super) fn distance(one: &NodeRecord, other: Option<&NodeRecord>) -> Distance {
    let labels = |key| one.labels.get(key).zip(other?.labels.get(key));
    let [row, rack, power] = DOMAINS.map(|key| labels(key).is_some_and(|(a, b)| a != b));
    // Each row may number its racks from one.
    [row, row || rack, power]
}

/// The rack in which both nodes are known to be.
pub(super) fn common_rack<'a>(one: &'a NodeRecord, other: Option<&NodeRecord>) -> Option<&'a str> {
    let rack = one.labels.get(RACK).filter(|_| !distance(one, other)[1])?;
    other?.labels.contains_key(RACK).then_some(rack)
}

impl Sched {
    /// The record of a live node that is not due to go down.
    fn staying(&self, name: &str) -> Option<&NodeRecord> {
        let node = self.view.nodes.get(name).filter(|node| node.live())?.record.as_deref()?;
        (!node.is_cleared && node.waits_for.is_empty() && !node.cordoned()).then_some(node)
    }

    /// The move that may begin now. The candidates are sorted, best first.
    pub(super) fn spread_move(
        &self,
        set: u64,
        layout: [&str; 3],
        (witnesses, copies): (&[Candidate<'_>], &[Candidate<'_>]),
        wall_ms: u64,
    ) -> Option<SpreadMove> {
        let [primary, secondary, witness] = layout.map(|name| self.staying(name));
        let (primary, secondary, witness) = (primary?, secondary?, witness?);
        if !self.is_calm() {
            return None;
        }
        let is_usable = |name: &str| {
            let is_reached = |copy: &&str| !self.is_path_broken(copy, name, Port::Api);
            self.staying(name).is_some() && layout[..2].iter().all(is_reached)
        };
        let turn = wall_ms / TURN_MS;
        let apart = |node| distance(node, Some(primary)).min(distance(node, Some(secondary)));
        if let Some((name, _)) =
            witnesses.iter().find(|(name, node)| apart(node) > apart(witness) && is_usable(name))
        {
            let groups = self.named_volumes().count().div_ceil(WITNESSES_PER_TURN).max(1) as u64;
            return (set % groups == turn % groups).then(|| SpreadMove::Witness((*name).into()));
        }
        let apart = |node| distance(node, Some(primary));
        let (name, target) = copies.iter().find(|(name, node)| {
            apart(node) > apart(secondary) && !node.is_sick() && is_usable(name)
        })?;
        // With a damaged or failing copy, the one that would be dropped may be the better one.
        let is_sound =
            |node: &NodeRecord| node.replicas.get(&set).is_some_and(|it| it.error.is_empty());
        let is_busy = |name: &str, node: &NodeRecord| {
            node.replicas.values().any(|it| it.has_copy_on(name) && !it.is_redundant)
        };
        let may_start = is_sound(primary)
            && is_sound(secondary)
            && !primary.is_sick()
            && !is_busy(layout[0], primary)
            && !is_busy(name, target);
        (may_start && self.next_copy_to_move(primary, turn) == Some(set))
            .then(|| SpreadMove::Secondary((*name).into()))
    }

    /// The set whose turn it is, of those whose copies are closer than this node is to another.
    fn next_copy_to_move(&self, from: &NodeRecord, turn: u64) -> Option<u64> {
        let live = self.view.nodes.iter().filter(|(_, node)| node.live());
        let live = live.filter_map(|(name, node)| Some((name, node.record.as_deref()?)));
        let widest = live.clone().map(|(_, node)| distance(from, Some(node))).max()?;
        let mut sets = BTreeSet::new();
        for (name, node) in live {
            for (set, report) in &node.replicas {
                let secondary = self.record_of(&report.secondary).map(|record| &**record);
                if report.primary == *name && distance(node, secondary) < widest {
                    sets.insert(*set);
                }
            }
        }
        sets.iter().nth(turn.checked_rem(sets.len() as u64)? as usize).copied()
    }

    /// For each voter of a set that is in no rack of its own, the rack that it shares; empty if it
    /// has no label. All are `None` unless the flock has three racks that could vote, dead or not.
    #[must_use]
    pub fn shared_racks(&self, set: u64, layout: [&str; 3]) -> [Option<&str>; 3] {
        let voters = layout.map(|name| self.record_of(name).map(|record| &**record));
        let shared = [0, 1, 2].map(|at| {
            let node = voters[at]?;
            let mut others = [1, 2].into_iter().map(|step| voters[(at + step) % 3]);
            match node.labels.contains_key(RACK) {
                true => others.find_map(|other| common_rack(node, other)),
                false => Some(""),
            }
        });
        let has_three_racks = || {
            let nodes = self.view.nodes.values().filter_map(|node| node.record.as_deref());
            let mut racks: Vec<&NodeRecord> = Vec::new();
            nodes.filter(|node| node.labels.contains_key(RACK) && can_vote(node, set)).any(|node| {
                if racks.iter().all(|other| distance(node, Some(other))[1]) {
                    racks.push(node);
                }
                racks.len() == 3
            })
        };
        if shared != [None; 3] && has_three_racks() { shared } else { [None; 3] }
    }
}
