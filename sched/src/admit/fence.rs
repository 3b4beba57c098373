//! Fencing: decides whether the pods of a node that was away go on, or their replacements do.
//!
//! The replacement's own node times it, because the clock of a paused machine may have stood still.

use super::{Admit, Phase};
use crate::api::Event;
use crate::app::Revision;
use crate::record::{ClaimRecord, ClaimState};
use crate::turn::Turn;
use crate::view::{AppKey, View};

impl Admit {
    /// Fences this node: no pod counts as ready until it knows which were replaced.
    pub(crate) fn away(&mut self, turn: &mut Turn<'_>) {
        self.fence_at = Some(turn.now_us);
        let named = |r: &ClaimRecord| r.ready || r.state == ClaimState::Running;
        let shown =
            self.local_pods.iter().filter(|(_, m)| named(&m.record)).map(|(id, _)| id.clone());
        for id in shown.collect::<Vec<_>>() {
            if let Some(local_pod) = self.local_pods.get_mut(&id) {
                local_pod.record.ready = false;
            }
            self.publish(turn, &id);
        }
    }

    pub(crate) fn fence_due(&self, now_us: u64) -> bool {
        self.fence_at.is_some_and(|at| at <= now_us)
    }

    pub(crate) fn schedule_fence_check(&mut self, at_us: u64) {
        self.fence_at = self.fence_at.map(|_| at_us);
    }

    /// Lifts the fence: replaced pods are stopped, the others carry on.
    pub(crate) fn back(&mut self, turn: &mut Turn<'_>) {
        self.fence_at = None;
        let ids: Vec<String> = self.local_pods.keys().cloned().collect();
        for id in ids {
            let Some(local_pod) = self.local_pods.get(&id) else { continue };
            if local_pod.phase != Phase::Active {
                continue;
            }
            if replaced(turn, &local_pod.record) {
                let (app, slot) =
                    (AppKey::of(&local_pod.record).to_string(), local_pod.record.slot);
                let node = turn.me().to_owned();
                turn.event(Event::Duplicate { app, slot, node });
                self.stop(turn, &id);
            } else if (local_pod.ready || local_pod.record.fenced)
                && let Some(local_pod) = self.local_pods.get_mut(&id)
            {
                local_pod.record.ready = local_pod.ready;
                self.publish(turn, &id);
            }
        }
    }

    /// Marks the replacements that have served for long enough as permanent.
    pub(super) fn confirm_replacements(&mut self, turn: &mut Turn<'_>) {
        let mut confirmed = Vec::new();
        for (id, local_pod) in &mut self.local_pods {
            if local_pod.confirm_at.take_if(|at| *at <= turn.now_us).is_some() {
                (local_pod.record.provisional, local_pod.record.replacement) = (false, true);
                confirmed.push(id.clone());
            }
        }
        confirmed.iter().for_each(|id| self.publish(turn, id));
    }
}

/// Whether a new pod of this slot replaces an equal one that may still run on a lost node. Which
/// copy of a volume counts is decided by its epoch instead.
pub(super) fn is_provisional(view: &View, key: &AppKey, revision: &Revision, slot: u32) -> bool {
    let is_original = |r: &ClaimRecord| {
        let is_equal = r.slot == slot && r.template == revision.template && !r.daemon;
        is_equal && r.state == ClaimState::Running && !view.is_live(r)
    };
    !revision.spec.is_bound_to_node() && view.claims_of(key).any(|claim| is_original(&claim.record))
}

/// Whether another live node has taken over the slot of this claim for good.
fn replaced(turn: &Turn<'_>, record: &ClaimRecord) -> bool {
    let serves = |r: &ClaimRecord| {
        let gives_way = r.provisional && r.template == record.template;
        let is_other = r.slot == record.slot && r.node != record.node;
        is_other && r.ready && r.state == ClaimState::Running && !gives_way
    };
    let mut others = turn.view.claims_of(&AppKey::of(record));
    !record.daemon && others.any(|c| serves(&c.record) && turn.view.is_live(&c.record))
}
