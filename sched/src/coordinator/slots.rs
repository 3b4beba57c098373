//! An app's claims, grouped by slot.

use compact::{BTreeMap, Sort as _};

use super::REFUSED_US;
use crate::api::MemberState;
use crate::app::{App, CoordinatorState};
use crate::hash;
use crate::record::{ClaimRecord, ClaimState};
use crate::spec::Kind;
use crate::turn::Turn;
use crate::view::{Amounts, AppKey, View};

/// A claim that is not being stopped, with what the coordinator ranks it by.
#[derive(Clone, Debug, Default)]
pub(crate) struct RankedClaim {
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) amounts: Amounts,
    pub(crate) current: bool,
    pub(crate) ready: bool,
    pub(crate) draining: bool,
    /// It has completed or failed for good.
    pub(crate) over: bool,
    /// It is a recent replacement, which gives way to the original.
    pub(super) provisional: bool,
    replacement: bool,
    pub(crate) acked_us: Option<u64>,
    pub(super) created_ms: u64,
}

/// The claims of one slot.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    /// On live nodes, not leaving, best first.
    pub(crate) live: Vec<RankedClaim>,
    /// Told to stop but not gone.
    pub(crate) leaving: u32,
    /// Those of them that a new pod has to wait for, unless the surge allows both.
    pub(crate) in_the_way: u32,
    /// Its pod has failed, or is on a dead node.
    pub(crate) is_lost: bool,
    /// Reported failed: `(id, node, reason)`.
    pub(crate) failed: Vec<(String, String, String)>,
    /// Replacement has to wait until then.
    pub(crate) wait_until: u64,
    pub(crate) offered: bool,
}

impl Slot {
    /// Pods beyond the one it should have.
    pub(super) fn extra(&self) -> u32 {
        let all = self.live.len() as u32 + self.in_the_way + u32::from(self.offered);
        all.saturating_sub(1)
    }

    /// Whether one of its pods is running or starting.
    pub(crate) fn under_way(&self) -> bool {
        self.offered || self.leaving > 0 || self.live.iter().any(|held| !held.over)
    }

    pub(super) fn best(&self) -> Option<&RankedClaim> {
        self.live.first()
    }
}

/// Whether a claim has completed its slot or failed for good. A dead node's claim counts until the
/// app changes.
pub(crate) fn is_done(view: &View, app: &App, r: &ClaimRecord) -> bool {
    let heard = view.is_live(r) || r.generation == app.generation;
    let may_end = app.spec.as_ref().is_some_and(|spec| spec.ends());
    r.state.is_over() && app.is_current(r) && heard && may_end
}

/// Sorts an app's claims by slot.
pub(crate) fn gather(
    turn: &Turn<'_>,
    key: &AppKey,
    app: &App,
    coordination: &CoordinatorState,
) -> BTreeMap<u32, Slot> {
    let mut slots: BTreeMap<u32, Slot> = app.slots().map(|n| (n, Slot::default())).collect();
    let replace_us = app.spec.as_ref().map_or(0, |s| s.partition.replace_after_ms) * 1000;
    let is_job = app.spec.as_ref().is_some_and(|s| matches!(s.kind, Kind::Job | Kind::Cron));
    for claim in turn.view.claims_of(key) {
        let (r, id) = (&*claim.record, claim.record.id.as_str());
        let slot = slots.entry(r.slot).or_default();
        let node = turn.view.nodes.get(&r.node);
        if r.state.is_over() && !coordination.stops.contains_key(id) {
            let done = is_done(turn.view, app, r);
            if done || turn.view.is_live(r) {
                slot.live.push(RankedClaim {
                    id: id.to_owned(),
                    node: r.node.clone(),
                    amounts: Amounts::default(),
                    current: done,
                    // A completed pod serves no traffic, so an update need not spare it.
                    ready: done,
                    draining: false,
                    over: true,
                    provisional: false,
                    replacement: false,
                    acked_us: Some(turn.now_us),
                    created_ms: r.created_ms,
                });
            }
        } else if !turn.view.is_live(r) {
            slot.is_lost = true;
            if let Some(n) = node.filter(|n| n.state == Some(MemberState::Dead)) {
                // A job can finish on a node that flaps, while a service is of no use there.
                let since_us = if is_job { n.heard_us } else { n.died_us };
                slot.wait_until = slot.wait_until.max(since_us + replace_us);
            }
            if let Some(until_us) = node.and_then(|n| n.stays_until_us()) {
                // Its agent starts anew and its pods run on.
                slot.wait_until = slot.wait_until.max(until_us);
            }
        } else if r.state == ClaimState::Failed {
            slot.is_lost = true;
            slot.failed.push((id.to_owned(), r.node.clone(), r.reason.clone()));
        } else if r.state == ClaimState::Stopping || coordination.stops.contains_key(id) {
            slot.leaving += 1;
            // Until its node has agreed, it may stay.
            let waits = || app.spec.as_ref().is_none_or(|spec| spec.waits_for_stops());
            slot.in_the_way += u32::from(r.state != ClaimState::Stopping || waits());
        } else {
            slot.live.push(RankedClaim {
                id: id.to_owned(),
                node: r.node.clone(),
                amounts: Amounts::of(r),
                current: app.is_current(r),
                ready: turn.view.is_ready(r),
                draining: turn.view.must_leave(r),
                over: false,
                provisional: r.provisional,
                replacement: r.replacement,
                acked_us: if r.node == turn.view.me {
                    Some(turn.now_us)
                } else {
                    // A report from before its node's death is stale.
                    claim.acked_us.filter(|at| node.is_none_or(|n| *at >= n.since_us))
                },
                created_ms: r.created_ms,
            });
        }
    }
    for (number, slot) in &mut slots {
        slot.offered = coordination.offers.contains_key(number);
        if slot.live.is_empty() && app.completed.contains(number) {
            slot.live.push(RankedClaim {
                current: true,
                ready: true,
                over: true,
                ..RankedClaim::default()
            });
        }
        // Best first: right template, ready, finished, not draining, not provisional, one whose
        // node has refused to end it, the latest replacement, oldest; the hash only breaks ties.
        if slot.live.len() > 1 {
            // A node that has just returned refuses until it has the replacement's record.
            let grace_us = if slot.live.iter().any(|h| h.replacement) { REFUSED_US } else { 0 };
            slot.live.stable_sort_by_key(|h| {
                let tie = hash::stable(&[h.id.as_bytes()]);
                let refused_us = coordination.stayed.get(&h.id);
                let leaves = refused_us.is_none_or(|since_us| turn.now_us < since_us + grace_us);
                let age = if h.replacement { (0, !h.created_ms) } else { (1, h.created_ms) };
                (
                    !h.current,
                    !h.ready,
                    !(h.over && h.current),
                    h.draining,
                    h.provisional,
                    leaves,
                    age,
                    tie,
                )
            });
        }
    }
    slots
}
