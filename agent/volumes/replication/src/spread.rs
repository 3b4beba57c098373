//! The primary's decision to carry out a move that puts the voters further apart (ADR 051).
//!
//! The scheduler offers the move, from gossip that may lag. It is made with the same swaps as the
//! replacement of a lost member, so a wrong offer costs time, never data.

use crate::repair::{Repair, secondary_on, witness_on};
use crate::replica::Input;
use crate::{Layout, Member, SpreadMove};

/// An offer must stand for this long, so that the reports of other volumes' moves have arrived.
const OFFER_US: u64 = 5_000_000;
/// The pause between moves of a copy. A target whose disk fails is replaced, and offered again.
const COPY_PAUSE_US: u64 = 3_600_000_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Spread {
    /// An offer, the epoch to which it applies, and since when nothing has spoken against it.
    offer: Option<(SpreadMove, u64, u64)>,
    /// The target of a copy's move, and the epoch in which the primary is alone for it.
    moving: Option<(String, u64)>,
    copy_pause_until_us: u64,
}

/// Whether a node is alive, works, and knows this layout.
fn follows(node: &str, layout: &Layout, input: &Input<'_>) -> bool {
    let report = input.peer(node).filter(|peer| peer.is_live).and_then(|peer| peer.report.as_ref());
    report.is_some_and(|report| report.epoch == layout.epoch && !report.is_broken)
}

/// Whether the volume has two current copies and a witness, and nothing else to do.
fn is_healthy(layout: &Layout, input: &Input<'_>) -> bool {
    let stays = |member: &Member| {
        let peer = input.peer(&member.node).filter(|peer| !peer.is_away);
        peer.is_some_and(|peer| peer.report_of(member).is_some())
            && follows(&member.node, layout, input)
    };
    let resource = input.device.resource;
    resource.is_some_and(|own| own.is_in_sync() && own.attach == layout.primary.attach)
        && layout.is_redundant()
        && layout.witness.is_some()
        && layout.voters().skip(1).all(stays)
        && input.size_bytes <= layout.size_bytes
}

impl Spread {
    /// The next step of a move.
    pub(crate) fn next(&mut self, layout: &Layout, input: &Input<'_>) -> Option<Repair> {
        // The first swap of a copy's move has ended the volume's health, and with it the offer.
        if let Some((node, epoch)) = &self.moving
            && *epoch == layout.epoch
            && !layout.is_paired
        {
            let is_live = input.peer(node).is_some_and(|peer| peer.is_live);
            return is_live.then(|| secondary_on(node, layout, input));
        }
        let last = self.offer.take();
        let offer = input.spread_move.filter(|_| is_healthy(layout, input))?;
        let (node, is_copy) = (offer.node(), matches!(offer, SpreadMove::Secondary(_)));
        let has_copy = layout.copies().any(|copy| copy.member.node == *node);
        if has_copy || (is_copy && input.now_us < self.copy_pause_until_us) {
            return None;
        }
        let last = last.filter(|(last, epoch, _)| last == offer && *epoch == layout.epoch);
        let since_us = last.map_or(input.now_us, |(.., since_us)| since_us);
        self.offer = Some((offer.clone(), layout.epoch, since_us));
        // A working member is given up only for one that has shown that it hears the primary.
        if !follows(node, layout, input) {
            return Some(Repair::Invite(node.clone()));
        }
        if input.now_us < since_us + OFFER_US {
            return None;
        }
        if !is_copy {
            return witness_on(node, layout, input);
        }
        self.moving = Some((node.clone(), layout.epoch + 1));
        self.copy_pause_until_us = input.now_us + COPY_PAUSE_US;
        Some(secondary_on(node, layout, input))
    }
}
