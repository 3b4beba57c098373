//! Replaces pods that have an old template or a draining node.

use compact::BTreeMap;

use super::trial::first;
use super::{OFFERS_MAX, RankedClaim, Slot};
use crate::api::Event;
use crate::app::{App, CoordinatorState};
use crate::budget;
use crate::place::Tally;
use crate::reason::MoveReason;
use crate::spec::{Order, Spec};
use crate::turn::Turn;
use crate::view::AppKey;

impl Turn<'_> {
    /// Replaces pods of an old template or on a draining node, within the budget.
    pub(super) fn renew(
        &mut self,
        key: &AppKey,
        app: &App,
        coordination: &mut CoordinatorState,
        slots: &BTreeMap<u32, Slot>,
        tally: &mut Tally,
    ) {
        let Some(active) = app.active() else { return };
        let spec = active.spec.clone();
        let trial = app.on_trial();
        let goes_no_further = spec.update.paused
            || (trial && !app.fault.is_empty())
            || !coordination.waits.is_empty();
        let wanted = app.slots();
        let replicas = wanted.len() as u32;
        let mut surge = spec.surge();
        let unavailable = spec.unavailable();
        if surge == 0 && unavailable == 0 {
            surge = 1;
        }
        let mut extra: u32 = slots.values().map(Slot::extra).sum::<u32>()
            + coordination
                .offers
                .keys()
                .filter(|n| slots.get(n).is_some_and(|s| !s.offered && s.in_the_way > 0))
                .count() as u32;
        // A template that fails in one slot after another backs off as a whole.
        let renew_at = if coordination.failures > 0 { coordination.renew_at } else { 0 };
        let ready = |s: &Slot| s.live.iter().any(|h| h.ready);
        let mut available = slots.range(wanted.clone()).filter(|(_, s)| ready(s)).count() as u32;
        // No further pods follow until the first of a revision have served for a while.
        let canary = spec.update.canary.is_some();
        let tried =
            |s: &&Slot| s.offered || s.live.iter().any(|h| h.current) || (canary && s.leaving > 0);
        let mut tried = slots.values().filter(tried).count();
        let unproven = trial && !coordination.proven(&spec);
        let waits = unproven && tried >= first(&spec);
        let is_ordered = spec.ordered != Order::Never;
        // Scaling down comes first, or two members would be away at once.
        let is_shrinking =
            super::order::stops_later(self.view, key, app, wanted.end.saturating_sub(1));
        let mut range = slots.range(wanted);
        // With an order, the highest slot that has to be updated and is not yet under way.
        let mut next = None;
        while let Some((number, slot)) = if is_ordered { range.next_back() } else { range.next() } {
            let [old] = slot.live.as_slice() else { continue };
            let is_outdated = is_ordered && !old.current && old.ready && !old.draining;
            if is_outdated && (is_shrinking || *next.get_or_insert(number) != number) {
                continue;
            }
            let stays = coordination.kept.contains_key(&old.id);
            // A draining node moves pods with volumes itself.
            let leaves = old.draining && !spec.is_bound_to_node();
            if (old.current && !leaves) || slot.offered || stays {
                continue;
            }
            let held = goes_no_further && !old.current;
            // A drain does not let the update go on: its pod moves in its old version.
            let before = app.fallback.as_ref().filter(|before| {
                let of = self.view.claim(&old.id).map(|claim| claim.record.template);
                held && leaves && !app.settled && of == Some(before.template)
            });
            if held && before.is_none() {
                continue;
            }
            let (revision, unproven) = (before.unwrap_or(&active), unproven && before.is_none());
            // The canary count is a limit, even if the surge allows more.
            if canary && unproven && tried >= first(&spec) && old.ready {
                continue;
            }
            let not_before =
                coordination.slots.get(number).map_or(0, |m| m.not_before).max(renew_at);
            if not_before > self.now_us {
                coordination.wake = coordination.wake.min(not_before);
                continue;
            }
            let moved = self.view.claim(&old.id).filter(|c| c.record.moving);
            let moved = moved.map(|c| c.record.move_to.clone());
            if let Some(to) = moved.as_ref().filter(|to| !to.is_empty()) {
                coordination.slots.entry(*number).or_default().preferred = Some(to.clone());
            }
            let except = moved.map(|_| old.node.as_str());
            if extra < surge && *self.in_flight < OFFERS_MAX {
                tally.remove(self.view, &spec, &old.node);
                let mut nodes =
                    self.pick_many(key, &revision.spec, coordination, tally, &[*number], except);
                if let Some(node) = nodes.pop() {
                    self.moving(key, *number, old);
                    self.offer(key, app, coordination, (*number, &node), revision, false);
                    tally.add(self.view, &spec, &node);
                    extra += 1;
                    tried += 1;
                    continue;
                }
                tally.restore(self.view, &spec, &old.node);
            } else if surge > 0 && ((trial && old.ready) || coordination.restriction.is_some()) {
                // New ones start beside the old while there is room for that. At its quota, an app
                // might not get an emptied slot back.
                continue;
            }
            // It was started in the version that serves, because the newest has not proved itself.
            let stands_in = coordination.slots.get(number).is_some_and(|it| it.served_before)
                && self.wall_ms < old.created_ms.saturating_add(spec.update.ready_within_ms);
            if waits && before.is_none() && (old.ready || stands_in) {
                continue;
            }
            let is_update = !old.current && before.is_none();
            let budget = if is_update { unavailable } else { budget::of_moves(&spec, replicas) };
            let affordable = !old.ready || available > replicas.saturating_sub(budget);
            if affordable && self.would_fit(key, &spec, coordination, tally, *number, old) {
                self.moving(key, *number, old);
                self.stop(key, coordination, &old.id, &old.node);
                if let Some(history) = coordination.slots.get_mut(number) {
                    history.served_before = before.is_some();
                }
                tried += 1;
                next.take_if(|next| *next == number);
                available -= u32::from(old.ready);
                extra += 1;
            }
        }
    }

    fn moving(&mut self, key: &AppKey, slot: u32, old: &RankedClaim) {
        let drains = old.current || old.draining;
        let reason = match self.view.claim(&old.id).map(|claim| claim.record) {
            Some(r) if r.moving && r.move_to.is_empty() => MoveReason::Affinity,
            Some(r) if r.moving => MoveReason::Rebalance,
            _ if drains => MoveReason::Drain,
            _ => MoveReason::Update,
        };
        let node = old.node.clone();
        self.event(Event::Moving { app: key.to_string(), slot, node, reason });
    }

    /// Whether the slot could be placed once its old pod is gone.
    fn would_fit(
        &mut self,
        key: &AppKey,
        spec: &Spec,
        coordination: &CoordinatorState,
        tally: &Tally,
        slot: u32,
        old: &RankedClaim,
    ) -> bool {
        let mut tally = tally.clone();
        tally.vacate(self.view, spec, &old.node);
        let used = self.view.nodes.get(&old.node).map(|n| n.used);
        if let Some(node) = self.view.nodes.get_mut(&old.node) {
            node.used = node.used.minus(old.amounts);
        }
        let except = old.draining.then_some(old.node.as_str());
        let fits = !self.pick_many(key, spec, coordination, &tally, &[slot], except).is_empty();
        if let (Some(node), Some(used)) = (self.view.nodes.get_mut(&old.node), used) {
            node.used = used;
        }
        fits
    }
}
