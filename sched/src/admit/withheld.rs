//! Withholding the record of a pod that is only starting (ADR 042).
//!
//! Each version of a record costs every node a signature check and more. So in a large flock, most
//! replicas of a large, stateless app enter the map when they are ready. Until then only their
//! coordinator knows them, by messages, as it does when gossip is slow.

use super::{Admit, LocalPod};
use crate::api::SMALL_FLOCK;
use crate::record::{ClaimRecord, ClaimState};
use crate::spec::Spec;
use crate::turn::Turn;

/// A pod that takes longer to become ready is published as it is.
const WITHHELD_US: u64 = 8_000_000;
/// An overloaded flock starts pods slowly, and more records would slow it further. So the time is
/// extended, at most this many times.
const EXTENSIONS_MAX: u8 = 3;
/// These slots are always published, so that dependents and operators see the app start.
pub(crate) const FIRST_SLOTS: u32 = 16;
/// A restarted agent withholds nothing for this long. If a pod crashes it again, the next agent
/// finds the record and reports the failure.
const AFTER_RESTART_US: u64 = 60_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Withheld {
    pub(super) until_us: u64,
    /// The number of live nodes. With another, the app may have a new coordinator.
    live: usize,
    extensions: u8,
}

impl Admit {
    /// Decides about a new pod. No rule that other nodes enforce may depend on it.
    pub(super) fn withhold(
        &self,
        turn: &Turn<'_>,
        spec: &Spec,
        pod: &ClaimRecord,
    ) -> Option<Withheld> {
        let is_one_of_many = turn.view.roster() > SMALL_FLOCK && pod.slot >= FIRST_SLOTS;
        let is_plain = spec.tolerates_duplicates() && spec.is_movable() && !spec.is_exclusive();
        let is_needed = spec.serve.unready
            || spec.serve.headless
            || spec.named_volumes().next().is_some()
            || pod.provisional
            || pod.quota_revision != 0
            || !pod.device_counts.is_empty()
            || turn.view.catalog.with_affinity().next().is_some();
        let has_restarted = self.record.as_ref().is_some_and(|node| node.boot > 1)
            && turn.now_us < self.recovered_us + AFTER_RESTART_US;
        (is_one_of_many && is_plain && !is_needed && !has_restarted).then(|| Withheld {
            until_us: turn.now_us + WITHHELD_US,
            live: turn.view.live(),
            extensions: 0,
        })
    }

    pub(super) fn extend_withholding(&mut self, turn: &Turn<'_>) {
        for it in self.local_pods.values_mut().filter_map(|pod| pod.withheld.as_mut()) {
            if turn.view.delay_us > 0
                && turn.now_us >= it.until_us
                && it.extensions < EXTENSIONS_MAX
            {
                (it.until_us, it.extensions) = (it.until_us + WITHHELD_US, it.extensions + 1);
            }
        }
    }
}

impl LocalPod {
    /// Whether its record is withheld, and must not be any longer.
    pub(super) fn must_appear(&self, turn: &Turn<'_>) -> bool {
        use ClaimState::{Admitted, Pulling, Running, Starting};

        self.withheld.is_some_and(|Withheld { until_us, live, .. }| {
            let is_starting = matches!(self.record.state, Admitted | Pulling | Starting | Running)
                && !self.ready
                && self.tries == 0;
            let node = turn.view.nodes.get(turn.me()).and_then(|node| node.record.as_ref());
            // An operator is about to ask whether this node is empty.
            let is_cordoned = node.is_some_and(|node| node.cordoned());
            !is_starting || is_cordoned || turn.now_us >= until_us || turn.view.live() != live
        })
    }
}
