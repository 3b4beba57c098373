//! Decides whether an update has failed, while it can still be rolled back.

use crate::api::Event;
use crate::app::{App, CoordinatorState, Revision};
use crate::reason::{FaultCause, UpdateFault};
use crate::record::ClaimState;
use crate::spec::{OnFailure, Order, Spec};
use crate::turn::Turn;
use crate::view::AppKey;

/// Pods that could not run at all before the revision is blamed: one may be the fault of its node.
const FAILED_MIN: u32 = 2;
/// Restarts after which an unready pod counts as being in a crash loop.
const RESTARTS_MIN: u32 = 2;

/// The number of canary pods.
pub(super) fn first(spec: &Spec) -> usize {
    spec.update.first().replicas.min(spec.replicas).max(1) as usize
}

impl CoordinatorState {
    /// Whether the first pods of the newest revision have served for long enough for others to
    /// follow.
    pub(super) fn proven(&self, spec: &Spec) -> bool {
        let baked = self.slots.values().filter(|history| history.baked).count();
        baked >= first(spec)
    }
}

impl Turn<'_> {
    /// Rolls back or pauses an update whose pods fail.
    pub(super) fn judge_update(
        &mut self,
        key: &AppKey,
        app: &mut App,
        coordination: &mut CoordinatorState,
    ) {
        if !app.on_trial() || !app.fault.is_empty() {
            return;
        }
        let Some(newest) = app.newest.clone() else { return };
        let Some(fault) = self.fault(key, &newest, coordination) else { return };
        if !self.has_quorum {
            // Another may coordinate by now, and have decided otherwise.
            *self.needs_quorum_check = true;
            return;
        }
        let undo = newest.spec.update.on_failure == OnFailure::Undo;
        app.fail(&fault.to_string(), undo);
        if undo {
            self.reset_failures(coordination);
            self.event(Event::Undone { app: key.to_string(), reason: fault });
        }
    }

    /// Resets the failure history when another revision takes effect.
    pub(crate) fn reset_failures(&mut self, coordination: &mut CoordinatorState) {
        self.cancel_offers(coordination);
        coordination.slots.clear();
        coordination.flaps.clear();
        coordination.failures = 0;
    }

    /// The failure of a revision on trial, if any. A dead node does not count.
    fn fault(
        &self,
        key: &AppKey,
        newest: &Revision,
        coordination: &CoordinatorState,
    ) -> Option<UpdateFault> {
        // A long start that the probe allows, such as a migration, must not be cut short.
        let probes = newest.spec.containers.iter().filter_map(|it| it.ready.as_ref());
        let grace_ms = probes.map(|probe| probe.start_grace_ms).max().unwrap_or(0);
        let within_us = (newest.spec.update.ready_within_ms + grace_ms) * 1000;
        let may_exit = newest.spec.ends() || newest.spec.ordered != Order::Never;
        for claim in self.view.claims_of(key) {
            let r = &claim.record;
            let proven = coordination.slots.get(&r.slot).is_some_and(|history| history.proven);
            if r.template != newest.template || !self.view.is_live(r) || r.ready || proven {
                continue;
            }
            // A lack of addresses says nothing about the revision.
            let deadline_us = claim.seen_us + within_us + u64::from(r.address_wait_s) * 1_000_000;
            let cause = match r.state {
                _ if r.awaits_address => continue,
                ClaimState::Stopping | ClaimState::Completed => continue,
                // It may have completed, or have waited for its peers; if not, it will exit again.
                ClaimState::Exited if may_exit && r.restarts < RESTARTS_MIN => continue,
                ClaimState::Failed if coordination.failures >= FAILED_MIN => {
                    FaultCause::CannotStart
                }
                ClaimState::Failed => continue,
                ClaimState::Exited => FaultCause::Exited,
                _ if r.restarts >= RESTARTS_MIN => FaultCause::CrashLoop,
                _ if deadline_us <= self.now_us => FaultCause::NotReady,
                _ => continue,
            };
            let (pod, node) = (r.pod_name(), r.node.clone());
            return Some(UpdateFault { pod, node, cause, detail: r.said() });
        }
        None
    }
}
