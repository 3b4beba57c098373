//! Undoes a restore, an abandonment or a conversion whose command has ended without signing it.
//!
//! Only a signature stops the pods on the old data, but the next pod would start on the new data.
//! All that was written in between would be left behind without notice.

use compact::BTreeMap;
use sched::volume::CHOICE_STEP;

use super::{Action, LocalVolume, Order, Owner, SlotError, Slots, View};

const SIGNATURE_TIMEOUT_US: u64 = 30_000_000;
/// A replica's epoch does not tell a restore from a move, so only a restore of this age counts.
const RESTORE_AGE_MS_MAX: u64 = 24 * 3_600_000;

impl LocalVolume {
    /// Whether these files are from a conversion that can never be signed any more.
    pub(super) fn is_lost_conversion(&self, view: &impl View) -> bool {
        let record = view.sched().volume_record(&self.owner);
        self.history.conversion.as_ref().zip(record).is_some_and(|(own, it)| own.has_lost_to(it))
    }
}

/// Whether these files replace ones that are still valid, and in use.
fn is_ignored(
    LocalVolume { owner, epoch, history, moved, .. }: &LocalVolume,
    view: &impl View,
) -> bool {
    let (sched, signed) = (view.sched(), view.sched().signed_epoch(owner));
    let is_choice = match owner.is_named() {
        true => epoch.saturating_sub(signed) >= CHOICE_STEP,
        false => {
            *epoch > signed
                && !history.began_empty()
                && history.began_ms.abs_diff(view.now_ms()) < RESTORE_AGE_MS_MAX
        }
    };
    let has_pod = |node: &str| {
        let runs = |namespace: &str, app: &str| {
            sched
                .claims_of(namespace, app, None)
                .any(|it| it.node == node && it.holds() && it.uses(owner))
        };
        runs(&owner.namespace, &owner.app)
            || sched.volume_users(owner).any(|it| runs(&it.namespace, &it.app))
    };
    is_choice
        && moved.is_none()
        && view.pod(owner).is_none()
        && sched.holders(owner).any(|(node, old)| {
            !old.old_copy
                && (signed..*epoch).contains(&old.epoch)
                && view.is_live(node)
                && has_pod(node)
        })
}

impl Slots<'_> {
    /// Keeps unsigned data out of backups, exports, copies and moves while pods use the old data.
    /// It has the highest epoch, so it would pass for the volume's data.
    pub(super) fn check_signed(&self, owner: &Owner, view: &impl View) -> Result<(), SlotError> {
        if self.files.get(&owner.hash()).is_some_and(|local| is_ignored(local, view)) {
            let status = "a restore or an abandonment is unfinished".into();
            return Err(SlotError::Busy { owner: owner.clone(), status });
        }
        Ok(())
    }

    pub(super) fn withdraw_unsigned(&mut self, view: &impl View) -> Vec<Order> {
        let (now_us, before) = (view.now_us(), &self.moves.unsigned);
        let free = self.files.iter().filter(|(hash, _)| !self.moves.leaving.contains_key(hash));
        let ignored = free.clone().filter(|(_, it)| is_ignored(it, view));
        let lost = free.filter(|(_, it)| {
            it.moved.is_none() && it.is_lost_conversion(view) && view.pod(&it.owner).is_none()
        });
        let mut late = Vec::from_iter(lost.map(|(hash, _)| *hash));
        let since = BTreeMap::from_iter(
            ignored.map(|(hash, _)| (*hash, *before.get(hash).unwrap_or(&now_us))),
        );
        // An order that waited behind a transfer could hit the files of a repeated command.
        let is_idle = self.moves.leaving.is_empty();
        let expired =
            since.iter().filter(|(_, since_us)| now_us >= *since_us + SIGNATURE_TIMEOUT_US);
        late.extend(expired.map(|(hash, _)| *hash));
        let what = Action::Supersede {
            reason: "its command was interrupted, and the pods have kept their data",
        };
        let late = late.iter().filter(|_| is_idle).filter_map(|hash| self.files.remove(hash));
        let orders = late.map(|it| Order { owner: it.owner, what: what.clone() }).collect();
        self.moves.unsigned = since;
        orders
    }
}
