//! Offers the empty slots of an app.

use compact::{BTreeMap, BTreeSet};

use super::{OFFERS_MAX, Slot, offer_message, order};
use crate::app::{App, CoordinatorState, PendingOffer, Revision};
use crate::paths::{BrokenPath, Port};
use crate::place::{Placement, Tally, affinity};
use crate::spec::Spec;
use crate::turn::Turn;
use crate::view::{Amounts, AppKey};

/// A spec that competes with others waits this long for those submitted elsewhere at the same time,
/// microseconds.
const COMPETE_US: u64 = 1_000_000;
/// An app yields this long to each related app that was submitted before it, microseconds. That one
/// may have no place at all.
const YIELD_US: u64 = 3_000_000;
/// Apps that it yields to at most.
const YIELDS_MAX: usize = 10;

impl Turn<'_> {
    /// Whether an app waits for others with which it shares a quota or an affinity rule.
    pub(super) fn defers(
        &mut self,
        key: &AppKey,
        app: &App,
        coordination: &mut CoordinatorState,
        spec: &Spec,
    ) -> bool {
        let catalog = &self.view.catalog;
        let competes = catalog.has_affinity(key) || catalog.quotas.contains_key(key.namespace());
        if competes && self.now_us < app.received_us + COMPETE_US {
            coordination.wake = coordination.wake.min(app.received_us + COMPETE_US);
            return true;
        }
        let earlier = affinity::predecessors(self.view, key, spec).min(YIELDS_MAX) as u64;
        let since_us = *coordination.yielding_since.get_or_insert(self.now_us);
        let yields = self.now_us < since_us + earlier * YIELD_US;
        if yields {
            coordination.wake = coordination.wake.min(self.after(100));
        }
        yields
    }

    /// Offers every slot without a pod.
    pub(super) fn fill(
        &mut self,
        key: &AppKey,
        app: &App,
        coordination: &mut CoordinatorState,
        slots: &BTreeMap<u32, Slot>,
        tally: &mut Tally,
    ) {
        let Some(active) = app.active() else { return };
        let before =
            app.fallback.as_ref().filter(|_| app.on_trial() && !coordination.proven(&active.spec));
        let mut extra: u32 = slots.values().map(Slot::extra).sum();
        let under_way = slots.values().filter(|slot| slot.under_way()).count();
        let at_once = active.spec.parallelism.unwrap_or(u32::MAX) as usize;
        let share = self.view.cold_start_share(app, &active.spec).map(|share| share as usize);
        let mut budget = at_once.min(share.unwrap_or(usize::MAX)).saturating_sub(under_way);
        let quota = coordination.restriction.as_ref();
        let allowed = |number: &u32| quota.is_none_or(|quota| quota.slots.contains(number));
        let waits = !coordination.waits.is_empty() && !quota.is_some_and(|quota| quota.newest);
        let (mut new, mut old) = (Vec::new(), Vec::new());
        let first_waiting = order::first_waiting(&active.spec, slots);
        for (number, slot) in slots.range(app.slots()).filter(|(number, _)| allowed(number)) {
            if !slot.live.is_empty() || slot.offered || (*number >= first_waiting && !slot.is_lost)
            {
                continue;
            }
            if slot.in_the_way > 0 {
                // Its old pod still runs: a new one beside it is a surge.
                if extra >= active.spec.surge() {
                    continue;
                }
                extra += 1;
            }
            let history = coordination.slots.get(number);
            let not_before = history.map_or(0, |m| m.not_before).max(slot.wait_until);
            // Lost while the newest revision is on trial: it comes back as it was.
            let served = waits || history.is_some_and(|history| history.served_before);
            if not_before > self.now_us {
                coordination.wake = coordination.wake.min(not_before);
            } else if before.is_some_and(|old| served && *number < old.spec.replicas_max()) {
                old.push(*number);
            } else if !waits {
                new.push(*number);
            }
        }
        let batches = before.map(|revision| (revision, old)).into_iter().chain([(&active, new)]);
        for (revision, numbers) in batches {
            budget -= self.offer_all(key, app, coordination, tally, (revision, &numbers), budget);
        }
    }

    /// Offers at most `budget` of these slots and returns how many.
    fn offer_all(
        &mut self,
        key: &AppKey,
        app: &App,
        coordination: &mut CoordinatorState,
        tally: &mut Tally,
        (revision, mut numbers): (&Revision, &[u32]),
        budget: usize,
    ) -> usize {
        let (spec, mut offered) = (&*revision.spec, 0);
        loop {
            let room = (budget - offered).min(OFFERS_MAX.saturating_sub(*self.in_flight));
            // Slots differ only in their files and in a preferred node.
            let alike =
                |n: &&u32| !spec.has_data_per_slot() && coordination.preferred(**n).is_none();
            let size = numbers.iter().take(room).take_while(alike).count().max(1);
            let Some(batch) = numbers.get(..size).filter(|_| room > 0) else { return offered };
            let mut nodes = self.pick_many(key, spec, coordination, tally, batch, None);
            let preempts = nodes.is_empty();
            if preempts {
                nodes.extend(self.pick_by_preemption(key, spec, coordination, tally, batch[0]));
            }
            coordination.is_unplaceable |= preempts;
            if nodes.is_empty() && !spec.has_data_per_slot() {
                return offered;
            }
            for (slot, node) in batch.iter().zip(&nodes) {
                self.offer(key, app, coordination, (*slot, node), revision, preempts);
                tally.add(self.view, spec, node);
            }
            offered += nodes.len();
            numbers = &numbers[nodes.len().max(1)..];
        }
    }

    /// Nodes for the first of these slots, as many as fit; never `except`.
    pub(super) fn pick_many(
        &self,
        key: &AppKey,
        spec: &Spec,
        coordination: &CoordinatorState,
        tally: &Tally,
        slots: &[u32],
        except: Option<&str>,
    ) -> Vec<String> {
        let Some(&slot) = slots.first() else { return Vec::new() };
        let refused = |node: &str| coordination.avoid.contains_key(node) || except == Some(node);
        let flapped = |node: &str| {
            refused(node)
                || coordination.flaps.get(node).is_some_and(|(until, _)| *until > self.now_us)
        };
        let preferred = coordination.preferred(slot);
        let other = |node: &str| flapped(node) || preferred != Some(node);
        let paths = self.view.broken_paths.iter().filter(|path| path.port == Port::Overlay);
        let faulty = BTreeSet::from_iter(paths.map(BrokenPath::faulty_node));
        let cut_off = |node: &str| flapped(node) || faulty.contains(node);
        // A node with a broken path, or one that failed it, is better than none.
        let other: &dyn Fn(&str) -> bool = &other;
        let tiers = [
            (preferred.is_some(), other),
            // Crowding a few nodes would be the greater risk.
            (!faulty.is_empty() && faulty.len() * 2 <= self.view.live(), &cut_off),
            (true, &flapped),
            (!coordination.flaps.is_empty(), &refused),
        ];
        let view = &*self.view;
        let tiers = tiers.into_iter().filter(|(applies, _)| *applies);
        let mut picks = tiers.map(|(_, avoid)| {
            Placement { view, key, spec, slot, tally, avoid, moves: false }.pick_many(slots)
        });
        picks.find(|nodes| !nodes.is_empty()).unwrap_or_default()
    }

    fn pick_by_preemption(
        &self,
        key: &AppKey,
        spec: &Spec,
        coordination: &CoordinatorState,
        tally: &Tally,
        slot: u32,
    ) -> Option<String> {
        let refused = |node: &str| coordination.avoid.contains_key(node);
        let view = &*self.view;
        let placement = Placement { view, key, spec, slot, tally, avoid: &refused, moves: false };
        // Evictions need a majority, and a node that only refused a moment ago may have room.
        let node = placement
            .pick_by_preemption(coordination.preferred(slot))
            .filter(|_| self.has_quorum)?;
        Placement { avoid: &|_| false, ..placement }.pick().is_none().then_some(node)
    }

    pub(super) fn offer(
        &mut self,
        key: &AppKey,
        app: &App,
        coordination: &mut CoordinatorState,
        (slot, node): (u32, &str),
        revision: &Revision,
        preempts: bool,
    ) {
        let (ask, template) = (Amounts::of_spec(&revision.spec), revision.template);
        // Every node stores it with the claim; it need only differ from the slot's other offers.
        let id = self.rng.next_u64() >> 32 | 1;
        let retry_at = self.after(self.config.offer_retry_ms) + 2 * self.view.delay_us;
        self.view.reserve(node, ask);
        *self.in_flight += 1;
        let pending =
            PendingOffer { id, node: node.to_owned(), template, ask, retry_at, sent: 1, preempts };
        let offer = offer_message(key, app, coordination.term, slot, &pending);
        coordination.offers.insert(slot, pending);
        coordination.wake = coordination.wake.min(retry_at);
        self.send(node, offer);
    }
}
