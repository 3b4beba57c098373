//! Forgets deleted apps once nothing of them is left, which bounds memory by what exists.

use super::Sched;
use crate::app::App;
use crate::view::AppKey;

/// The delay before the first check of a deleted app, and between checks.
const RETIRE_US: u64 = 10_000_000;

impl Sched {
    /// An app was deleted.
    pub(super) fn retire_later(&mut self, now_us: u64) {
        self.retire_at.get_or_insert(now_us + RETIRE_US);
    }

    /// Forgets apps that have neither a spec nor a claim nor a coordinator's record.
    pub(super) fn retire(&mut self, now_us: u64) {
        if self.retire_at.is_none_or(|at| at > now_us) {
            return;
        }
        // Before recovery is complete, no local pod is known to be gone.
        let recovered = self.admit.recovered;
        let busy = |app: &App| {
            app.coordination.as_ref().is_some_and(|coordination| !coordination.offers.is_empty())
        };
        let view = &self.view;
        let left = |key: &AppKey, app: &App| {
            busy(app) || !app.rollouts.is_empty() || view.claims_of(key).next().is_some()
        };
        let (mut gone, mut waiting) = (Vec::new(), false);
        for (key, app) in self.apps.iter().filter(|(_, app)| app.spec.is_none()) {
            if !recovered || left(key, app) {
                waiting = true;
            } else {
                gone.push(key.clone());
            }
        }
        for key in gone {
            self.apps.remove(&key);
            self.coordinated.remove(&key);
            self.active.remove(&key);
            self.agenda.cancel(&key);
        }
        self.retire_at = waiting.then_some(now_us + RETIRE_US);
    }

    /// Apps in memory, those included that are deleted and not forgotten yet.
    #[must_use]
    pub fn remembered(&self) -> usize {
        self.apps.len()
    }
}
