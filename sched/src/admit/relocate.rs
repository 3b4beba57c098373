//! Single pods that should run elsewhere: an operator rebalances, or an affinity rule is broken.
//!
//! The pod's own node marks its claim as `moving`, and the coordinator replaces it as in a drain.
//! So no coordinator can move a healthy pod by itself.

use super::{Admit, Phase};
use crate::place::affinity;
use crate::turn::Turn;
use crate::view::AppKey;

/// A requested move that has not happened by then is dropped, microseconds.
const REQUEST_US: u64 = 300_000_000;
/// Affinity is reviewed this long after a change, when moves of other pods have shown,
/// microseconds.
const REVIEW_US: u64 = 5_000_000;

impl Admit {
    /// An operator wants a pod on another node.
    pub(crate) fn request_move(&mut self, turn: &mut Turn<'_>, id: &str, to: &str) {
        let movable = |key| turn.view.catalog.get(&key).is_some_and(|e| e.spec.is_movable());
        let Some(local_pod) =
            self.local_pods.get_mut(id).filter(|m| movable(AppKey::of(&m.record)))
        else {
            return;
        };
        local_pod.move_until_us = turn.now_us + REQUEST_US;
        local_pod.record.moving = true;
        to.clone_into(&mut local_pod.record.move_to);
        self.publish(turn, id);
        self.review_later(turn.now_us);
    }

    pub(crate) fn review_later(&mut self, now_us: u64) {
        self.review_at.get_or_insert(now_us + REVIEW_US);
    }

    /// Marks the pods that break an affinity rule, and unmarks those that no longer have to move.
    pub(super) fn review_placement(&mut self, turn: &mut Turn<'_>) {
        if self.review_at.take_if(|at| *at <= turn.now_us).is_none() {
            return;
        }
        let mut changed = Vec::new();
        for (id, local_pod) in self.local_pods.iter_mut().filter(|(_, m)| m.phase == Phase::Active)
        {
            let entry = turn.view.catalog.get(&AppKey::of(&local_pod.record));
            let spec = entry.map(|entry| &entry.spec).filter(|spec| spec.is_movable());
            let requested = turn.now_us < local_pod.move_until_us;
            let moving = spec.is_some_and(|spec| {
                requested || affinity::is_misplaced(turn.view, spec, &local_pod.record)
            });
            if moving {
                self.review_at = Some(turn.now_us + REVIEW_US);
            }
            if std::mem::replace(&mut local_pod.record.moving, moving) != moving {
                local_pod.record.move_to.clear();
                changed.push(id.clone());
            }
        }
        changed.iter().for_each(|id| self.publish(turn, id));
    }
}
