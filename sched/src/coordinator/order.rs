//! The order in which the replicas of an app with `ordered` start and stop. `renew` has that of
//! updates.

use compact::BTreeMap;

use super::Slot;
use crate::app::App;
use crate::record::ClaimRecord;
use crate::spec::{Order, Spec};
use crate::view::{AppKey, View};

/// The first slot that must not get a new pod yet, because a lower one is not ready.
///
/// A slot whose pod was lost is exempt. After a power cut a member may need all others to become
/// ready, and Kubernetes then restarts them together as well.
pub(crate) fn first_waiting(spec: &Spec, slots: &BTreeMap<u32, Slot>) -> u32 {
    let is_unready = |slot: &Slot| !slot.live.iter().any(|pod| pod.ready);
    let mut unready = slots.iter().filter(|(_, slot)| is_unready(slot));
    let first = unready.next().filter(|_| spec.ordered == Order::Always);
    first.map_or(u32::MAX, |(number, _)| number + 1)
}

/// Whether a pod that is no longer wanted has to stay until a higher one has gone.
pub(crate) fn stops_later(view: &View, key: &AppKey, app: &App, slot: u32) -> bool {
    let is_later = |pod: &ClaimRecord| pod.slot > slot && pod.holds() && view.is_live(pod);
    app.spec.as_ref().is_some_and(|spec| spec.ordered == Order::Always)
        && view.claims_of(key).any(|claim| is_later(&claim.record))
}
