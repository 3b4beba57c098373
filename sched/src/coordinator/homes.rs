//! A replica that may have changed a mounted file returns to the node that has saved the change.

use compact::BTreeMap;

use super::Slot;
use crate::app::{App, CoordinatorState};
use crate::spec::Spec;
use crate::turn::Turn;
use crate::view::{AppKey, ClaimView};

/// How soon a slot that waits for its node is looked at again.
const RECHECK_US: u64 = 1_000_000;

impl Turn<'_> {
    /// Prefers the node of each slot's last pod, and waits for it after a power cut of all nodes.
    pub(super) fn return_to_changed_files(
        &self,
        (key, app): (&AppKey, &App),
        coordination: &mut CoordinatorState,
        spec: &Spec,
        slots: &mut BTreeMap<u32, Slot>,
    ) {
        let containers = spec.containers.peek();
        if !containers.iter().flat_map(|c| c.secrets.iter().chain(&c.configs)).any(|it| it.writable)
        {
            return;
        }
        let is_cold_start = self.view.cold_start_share(app, spec).is_some();
        let is_due = |slot: &Slot| !slot.offered && slot.best().is_none_or(|pod| !pod.current);
        let mut newest = BTreeMap::new();
        for claim in self.view.claims_of(key) {
            let (number, created_ms) = (claim.record.slot, claim.record.created_ms);
            let is_older = |last: &ClaimView<'_>| last.record.created_ms <= created_ms;
            if slots.get(&number).is_some_and(is_due) && newest.get(&number).is_none_or(is_older) {
                newest.insert(number, claim);
            }
        }
        for (number, slot) in slots.iter_mut() {
            let Some(last) = newest.get(number) else { continue };
            if self.view.is_live(&last.record) {
                let history = coordination.slots.entry(*number).or_default();
                history.preferred.get_or_insert_with(|| last.record.node.clone());
            } else if is_cold_start {
                slot.wait_until = slot.wait_until.max(self.now_us + RECHECK_US);
            }
        }
    }
}
