//! The order in which the replicas of an app with `ordered` start and stop. `renew` has that of
//! updates.

use compact::BTreeMap;

use super::Slot;
use crate::app::{App, CoordinatorState};
use crate::record::ClaimRecord;
use crate::spec::{Order, Spec};
use crate::view::{AppKey, View};

/// How long the first replica may start alone after all were lost, besides its `start_grace`.
const HEAD_START_US: u64 = 30_000_000;

/// The first slot that must not get a new pod yet, because a lower one is not ready.
///
/// A slot whose pod was lost is exempt, and waits only for [`delay_lost`].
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

/// Lets the first replica start alone while none is ready, so that members which found a cluster
/// when they see no other found only one. The time is bounded, because a member of a quorum needs
/// the others to become ready.
pub(super) fn delay_lost(
    spec: &Spec,
    coordination: &mut CoordinatorState,
    slots: &mut BTreeMap<u32, Slot>,
    now_us: u64,
) {
    if spec.ordered != Order::Always || slots.values().flat_map(|it| &it.live).any(|it| it.ready) {
        return;
    }
    let containers = spec.containers.peek();
    let probes = containers.iter().filter_map(|it| it.ready.as_ref());
    let grace_us = probes.map(|probe| probe.start_grace_ms * 1000).max().unwrap_or(0);
    let until_us = *coordination.unready_since.get_or_insert(now_us) + HEAD_START_US + grace_us;
    for slot in slots.values_mut().skip(1) {
        slot.wait_until = slot.wait_until.max(until_us);
    }
}
