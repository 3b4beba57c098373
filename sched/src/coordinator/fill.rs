//! Offers the empty slots of an app.

use std::collections::BTreeMap;

use super::{OFFERS_MAX, Slot, offer_message};
use crate::app::{App, Lead, Pending, Revision};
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
    pub(super) fn defers(&mut self, key: &AppKey, app: &App, lead: &mut Lead, spec: &Spec) -> bool {
        let catalog = &self.view.catalog;
        let competes = catalog.has_affinity(key) || catalog.quotas.contains_key(&key.namespace);
        if competes && self.now_us < app.received_us + COMPETE_US {
            lead.wake = lead.wake.min(app.received_us + COMPETE_US);
            return true;
        }
        let earlier = affinity::predecessors(self.view, key, spec).min(YIELDS_MAX) as u64;
        let since_us = *lead.yielding_since.get_or_insert(self.now_us);
        let yields = self.now_us < since_us + earlier * YIELD_US;
        if yields {
            lead.wake = lead.wake.min(self.after(100));
        }
        yields
    }

    /// Offers every slot that has nothing.
    pub(super) fn fill(
        &mut self,
        key: &AppKey,
        app: &App,
        lead: &mut Lead,
        slots: &BTreeMap<u32, Slot>,
        tally: &mut Tally,
    ) {
        let Some(active) = app.active() else { return };
        let before = app.fallback.as_ref().filter(|_| app.on_trial() && !lead.proven(&active.spec));
        let mut extra: u32 = slots.values().map(Slot::extra).sum();
        let under_way = slots.values().filter(|slot| slot.under_way()).count();
        let at_once = active.spec.parallelism.unwrap_or(u32::MAX) as usize;
        let mut budget = at_once.saturating_sub(under_way);
        let allowed = lead.restriction.as_ref().map_or(u32::MAX, |quota| quota.slots);
        let waits = !lead.waits.is_empty() && !lead.restriction.as_ref().is_some_and(|q| q.newest);
        let (mut new, mut old) = (Vec::new(), Vec::new());
        for (number, slot) in slots.range(app.slots()).filter(|(number, _)| **number < allowed) {
            if !slot.live.is_empty() || slot.offered {
                continue;
            }
            if slot.leaving > 0 {
                // Its old pod still runs: a new one beside it is a surge.
                if extra >= active.spec.surge() {
                    continue;
                }
                extra += 1;
            }
            let memo = lead.slots.get(number);
            let not_before = memo.map_or(0, |m| m.not_before).max(slot.wait_until);
            // Lost while the newest revision is on trial: it comes back as it was.
            let served = waits || memo.is_some_and(|memo| memo.served_before);
            if not_before > self.now_us {
                lead.wake = lead.wake.min(not_before);
            } else if before.is_some_and(|old| served && *number < old.spec.replicas_max()) {
                old.push(*number);
            } else if !waits {
                new.push(*number);
            }
        }
        let batches = before.map(|revision| (revision, old)).into_iter().chain([(&active, new)]);
        for (revision, numbers) in batches {
            budget -= self.offer_all(key, app, lead, tally, (revision, &numbers), budget);
        }
    }

    /// Offers at most `budget` of these slots and returns how many.
    fn offer_all(
        &mut self,
        key: &AppKey,
        app: &App,
        lead: &mut Lead,
        tally: &mut Tally,
        (revision, mut numbers): (&Revision, &[u32]),
        budget: usize,
    ) -> usize {
        let (spec, mut offered) = (&*revision.spec, 0);
        loop {
            let room = (budget - offered).min(OFFERS_MAX.saturating_sub(*self.in_flight));
            // Slots differ only in their files and in a preferred node.
            let alike = |n: &&u32| !spec.has_data() && lead.preferred(**n).is_none();
            let size = numbers.iter().take(room).take_while(alike).count().max(1);
            let Some(batch) = numbers.get(..size).filter(|_| room > 0) else { return offered };
            let mut nodes = self.pick_many(key, spec, lead, tally, batch, None);
            let preempts = nodes.is_empty();
            if preempts {
                nodes.extend(self.pick_by_preemption(key, spec, lead, tally, batch[0]));
            }
            if nodes.is_empty() && !spec.has_data() {
                return offered;
            }
            for (slot, node) in batch.iter().zip(&nodes) {
                self.offer(key, app, lead, (*slot, node), revision, preempts);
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
        lead: &Lead,
        tally: &Tally,
        slots: &[u32],
        except: Option<&str>,
    ) -> Vec<String> {
        let Some(&slot) = slots.first() else { return Vec::new() };
        let refused = |node: &str| lead.avoid.contains_key(node) || except == Some(node);
        let flapped = |node: &str| {
            refused(node) || lead.flaps.get(node).is_some_and(|(until, _)| *until > self.now_us)
        };
        let preferred = lead.preferred(slot);
        let other = |node: &str| flapped(node) || preferred != Some(node);
        // A node that failed it is better than none.
        let other: &dyn Fn(&str) -> bool = &other;
        let tiers =
            [(preferred.is_some(), other), (true, &flapped), (!lead.flaps.is_empty(), &refused)];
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
        lead: &Lead,
        tally: &Tally,
        slot: u32,
    ) -> Option<String> {
        let refused = |node: &str| lead.avoid.contains_key(node);
        let view = &*self.view;
        let placement = Placement { view, key, spec, slot, tally, avoid: &refused, moves: false };
        // Evictions need a majority, and a node that only refused a moment ago may have room.
        let node =
            placement.pick_by_preemption(lead.preferred(slot)).filter(|_| self.has_quorum)?;
        Placement { avoid: &|_| false, ..placement }.pick().is_none().then_some(node)
    }

    pub(super) fn offer(
        &mut self,
        key: &AppKey,
        app: &App,
        lead: &mut Lead,
        (slot, node): (u32, &str),
        revision: &Revision,
        preempts: bool,
    ) {
        let (ask, template) = (Amounts::of_spec(&revision.spec), revision.template);
        let id = self.rng.next_u64() | 1;
        let retry_at = self.after(self.config.offer_retry_ms);
        self.view.reserve(node, ask);
        *self.in_flight += 1;
        let pending =
            Pending { id, node: node.to_owned(), template, ask, retry_at, sent: 1, preempts };
        let offer = offer_message(key, app, lead.term, slot, &pending);
        lead.offers.insert(slot, pending);
        lead.wake = lead.wake.min(retry_at);
        self.send(node, offer);
    }
}
