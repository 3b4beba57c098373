//! The primary's choice of a new secondary or witness.

use compact::BTreeMap;

use crate::replica::{Input, Peer};
use crate::spread::Spread;
use crate::{DataCopy, Layout, Member};

/// By default, a member whose node is down for this long is replaced. A server reboots in less.
const DOWN_US: u64 = 300_000_000;
/// So is one whose node is up for this long, but has lost its files or cannot use them.
const BROKEN_US: u64 = 20_000_000;
/// A planned absence counts for this much longer. The record in which a node has ended it can
/// arrive before the news that the node is alive.
const RETURN_US: u64 = 10_000_000;

/// The next step of a repair.
pub(crate) enum Repair {
    /// This node has to announce a membership first.
    Invite(String),
    /// It needs a layout that is not paired.
    Secondary(Layout),
    Witness(Layout),
}

/// By token and liveness, the members that are down or broken.
type Absences = BTreeMap<(u64, bool), Absence>;

#[derive(Clone, Copy, Debug)]
struct Absence {
    since_us: u64,
    planned_until_us: u64,
}

/// Watches the other members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Repairs {
    absent: Absences,
    /// The secondary's files. New ones get new time.
    files: u64,
    spread: Spread,
}

/// The membership that a node announces.
fn member_on(node: &str, input: &Input<'_>) -> Option<Member> {
    let Peer { report, .. } = input.peer(node)?;
    report.as_ref().map(|own| Member { node: node.to_owned(), token: own.member, port: own.port })
}

impl Repairs {
    /// Whether a member is due to be replaced. It is noted in `absent` if it is of no use now.
    fn is_lost(&self, member: &Member, input: &Input<'_>, absent: &mut Absences) -> bool {
        // A node that was forgotten does not return.
        let Some(peer) = input.peer(&member.node) else { return true };
        if peer.is_live && peer.report_of(member).is_some_and(|report| !report.is_broken) {
            return false;
        }
        let key = (member.token, peer.is_live);
        let new = Absence { since_us: input.now_us, planned_until_us: 0 };
        let absence = absent.entry(key).or_insert(*self.absent.get(&key).unwrap_or(&new));
        if peer.is_away && !peer.is_live {
            absence.planned_until_us = input.now_us + RETURN_US;
        }
        let down_us = peer.replace_after_ms.map_or(DOWN_US, |ms| ms.saturating_mul(1000));
        let due_us =
            absence.since_us.saturating_add(if peer.is_live { BROKEN_US } else { down_us });
        input.now_us >= due_us.max(absence.planned_until_us)
    }

    /// What the primary of this layout should change.
    pub(crate) fn next(&mut self, layout: &Layout, input: &Input<'_>) -> Option<Repair> {
        let files = layout.secondary.as_ref().map_or(0, |copy| copy.files);
        if std::mem::replace(&mut self.files, files) != files {
            self.absent.retain(|(_, is_live), _| !is_live);
        }
        let mut absent = BTreeMap::new();
        let mut is_lost = |member| self.is_lost(member, input, &mut absent);
        let secondary = layout.secondary.as_ref().map(|copy| &copy.member);
        let is_away = secondary.and_then(|it| input.peer(&it.node)).is_some_and(|it| it.is_away);
        let needs_copy = secondary.is_none_or(&mut is_lost) || (input.is_misplaced && !is_away);
        let needs_witness = layout.witness.as_ref().is_none_or(is_lost);
        self.absent = absent;
        let secondary = needs_copy.then(|| new_secondary(layout, input)).flatten();
        let witness = || needs_witness.then(|| new_witness(layout, input)).flatten();
        secondary.or_else(witness).or_else(|| self.spread.next(layout, input))
    }
}

fn new_secondary(layout: &Layout, input: &Input<'_>) -> Option<Repair> {
    let old = layout.secondary.as_ref().map(|copy| &copy.member);
    let is_old = |node: &&String| old.is_some_and(|old| old.node == **node);
    let mut nodes = input.copy_nodes.iter().filter(|node| **node != layout.primary.member.node);
    let node = match input.is_misplaced {
        // Only the best node is known to be a better place.
        true => nodes.next().filter(|node| !is_old(node)),
        // The same node starts over only if there is no other.
        false => nodes.clone().find(|node| !is_old(node)).or_else(|| nodes.next()),
    }?;
    Some(secondary_on(node, layout, input))
}

/// The next step towards a blank secondary on this node.
pub(crate) fn secondary_on(node: &str, layout: &Layout, input: &Input<'_>) -> Repair {
    let old = layout.secondary.as_ref().map(|copy| &copy.member);
    let Some(member) = member_on(node, input) else { return Repair::Invite(node.to_owned()) };
    // In a flock of three, the witness and the lost copy change places.
    let witness = match &layout.witness {
        Some(witness) if witness.node == node => old.cloned(),
        witness => witness.clone(),
    };
    let secondary = Some(DataCopy { member, files: layout.epoch + 1, attach: 0 });
    Repair::Secondary(Layout { secondary, witness, ..layout.clone() })
}

fn new_witness(layout: &Layout, input: &Input<'_>) -> Option<Repair> {
    layout.secondary.as_ref()?;
    let is_free = |node: &&String| layout.copies().all(|copy| copy.member.node != **node);
    witness_on(input.witness_nodes.iter().find(is_free)?, layout, input)
}

/// The next step towards a witness on this node.
pub(crate) fn witness_on(node: &str, layout: &Layout, input: &Input<'_>) -> Option<Repair> {
    let Some(member) = member_on(node, input) else { return Some(Repair::Invite(node.to_owned())) };
    let witness = Some(member);
    (witness != layout.witness).then(|| Repair::Witness(Layout { witness, ..layout.clone() }))
}

#[cfg(test)]
mod tests;
