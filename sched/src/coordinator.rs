//! The coordinator of an app: offers empty slots, stops surplus pods, and moves those that cannot
//! stay.

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet, Sort as _};

use crate::admit::withheld::FIRST_SLOTS;
use crate::api::Event;
use crate::app::{App, CoordinatorState, PendingOffer, SlotHistory};
use crate::msg::{self, Message};
use crate::place::Tally;
use crate::reason::MoveReason;
use crate::record::ClaimState;
use crate::spec::{Kind, Spec};
use crate::turn::{Turn, backoff_ms};
use crate::view::AppKey;

mod answers;
mod cron;
mod fill;
mod homes;
pub(crate) mod order;
mod renew;
mod scale;
mod slots;
mod trial;

pub(crate) use cron::Runs;
pub(crate) use slots::{RankedClaim, Slot, gather, is_done};

/// Offers in flight from one node, over all apps. Further slots wait for answers.
pub(crate) const OFFERS_MAX: usize = 64;
/// Transmissions of an offer before its node counts as silent: about seven seconds. By then a dead
/// node is known to be dead; giving up sooner on a busy one would start a surplus pod.
const SENDS_MAX: u32 = 8;
/// Refusals of one slot before it backs off.
const TRIES_MAX: u32 = 6;
/// An app that is not at rest is reconciled this often even if nothing happens, microseconds.
const TICK_US: u64 = 1_000_000;
/// The same for one at rest: only a safety net, since every change wakes it. Milliseconds.
const RESYNC_MS: u64 = 120_000;
/// A node that did not answer an offer is not asked again for this long, milliseconds.
const SILENT_MS: u64 = 4_000;
/// A node that refused is not asked again for this long, milliseconds.
const REFUSED_MS: u64 = 1_000;
/// A node's own report on a claim is fresh for this long when a duplicate is to be stopped.
const ACK_FRESH_US: u64 = 10_000_000;
/// A claim that is missing from the map is queried after this long without a report.
const UNWRITTEN_ASK_US: u64 = 2_000_000;
/// The same for a claim that its node may be withholding.
const WITHHELD_ASK_US: u64 = 5_000_000;
/// Unanswered Stops that the coordinator's record repeats.
const UNANSWERED_STOPS_MAX: usize = 64;
/// An unanswered Stop or Ask is sent again after this, milliseconds.
const RESEND_MS: u64 = 1_000;
/// Two pods of one template of which neither gets ready: the younger is stopped after this.
const DOUBLE_US: u64 = 10_000_000;
/// If an old pod refuses to stop for this long although a new one serves its slot, the new one is
/// stopped and placed elsewhere.
const REFUSED_US: u64 = 10_000_000;
/// Resyncs are due at multiples of this, so that many apps share a wake-up.
const RESYNC_BATCH_US: u64 = 5_000_000;
/// A slot's failure count is reset after it has been ready for this long.
const STEADY_US: u64 = 30_000_000;
/// A node that keeps failing an app is avoided this many times longer at most.
const FLAP_FACTOR_MAX: u32 = 3;
/// A slot may lose this many pods in a row with their agents before that counts as a failure.
const INTERRUPTIONS_MAX: u32 = 3;

impl Turn<'_> {
    /// Reconciles an app that this node coordinates. `held`: starts are held; `trouble`: the quorum
    /// check is failing. Returns whether the app is at rest.
    pub(crate) fn coordinate(
        &mut self,
        key: &AppKey,
        app: &mut App,
        held: Option<&str>,
        trouble: Option<&str>,
    ) -> bool {
        let Some(mut coordination) = app.coordination.take() else { return true };
        coordination.wake = self.now_us + TICK_US;
        if self.now_us < coordination.settle_until {
            coordination.wake = coordination.settle_until;
            app.coordination = Some(coordination);
            return false;
        }
        if coordination.term == 0 {
            coordination.term = app.term_of(self.me()).saturating_add(1);
            app.terms.insert(self.me().to_owned(), coordination.term);
            self.event(Event::TookOver { app: key.to_string(), term: coordination.term });
        }
        let known = |id: &str| self.view.claim(id).is_some();
        coordination.stops.retain(|id, _| known(id));
        coordination.failed.retain(|id| known(id));
        let now_us = self.now_us;
        coordination.asks.retain(|_, at| *at > now_us);
        coordination.kept.retain(|_, at| *at > now_us);
        coordination.stayed.retain(|id, _| known(id));
        coordination.avoid.retain(|_, until| *until > now_us);
        self.ask_unwritten(key, &mut coordination);
        self.judge_update(key, app, &mut coordination);
        self.begin_runs(key, app, &mut coordination);
        self.autoscale(key, app, &mut coordination);
        let slots = match app.wanted().cloned() {
            None => {
                self.wind_down(key, app, &mut coordination);
                None
            }
            Some(_) if app.is_daemon() => None,
            Some(spec) => self.service(key, app, &mut coordination, &spec, held.is_some()),
        };
        let written = self.write_rollout(key, app, &mut coordination, held.or(trouble), slots);
        let at_rest = written && self.is_at_rest(key, app, &coordination);
        if at_rest {
            coordination.wake = self.after(RESYNC_MS).next_multiple_of(RESYNC_BATCH_US);
        }
        app.coordination = Some(coordination);
        at_rest
    }

    /// Whether the app has no timer-driven work: only an input can change it.
    fn is_at_rest(&self, key: &AppKey, app: &App, coordination: &CoordinatorState) -> bool {
        let Some(record) = &coordination.written else { return false };
        let done =
            matches!(&*record.phase, "steady" | "undone" | "stopped" | "completed" | "failed");
        let timed = app.wanted().is_some_and(|s| s.scale.is_some() || s.kind == Kind::Daemon);
        let waiting = coordination.offers.len()
            + coordination.stops.len()
            + coordination.asks.len()
            + coordination.kept.len()
            > 0;
        let recovering = |history: &SlotHistory| {
            history.ready_since.is_some() && history.tries + history.lost > 0
        };
        let mut slots = BTreeSet::new();
        let mut claims = self.view.claims_of(key).filter(|c| self.view.is_live(&c.record));
        done && !timed
            && !waiting
            && !app.on_trial()
            && coordination.rewrite_at.is_none()
            && !coordination.slots.values().any(recovering)
            && claims.all(|c| {
                let stays = !c.record.holds() || !self.view.must_leave(&c.record);
                c.in_map && stays && slots.insert(c.record.slot)
            })
    }

    /// Claims that the map does not show count only while their nodes confirm them.
    fn ask_unwritten(&mut self, key: &AppKey, coordination: &mut CoordinatorState) {
        let due: Vec<(String, String)> = self
            .view
            .claims_of(key)
            .filter(|c| {
                let may_be_withheld = c.record.slot >= FIRST_SLOTS && !c.record.ready;
                let wait_us = if may_be_withheld { WITHHELD_ASK_US } else { UNWRITTEN_ASK_US };
                !c.in_map
                    && c.acked_us.is_none_or(|at| at + wait_us < self.now_us)
                    && !coordination.asks.contains_key(&c.record.id)
            })
            .map(|c| (c.record.id.clone(), c.record.node.clone()))
            .collect();
        for (claim, node) in due {
            let again = self.after(RESEND_MS);
            coordination.asks.insert(claim.clone(), again);
            self.ask(&node, &claim);
        }
    }

    /// The app is stopped or deleted: nodes stop its pods by the spec itself; this repeats it for a
    /// node that has not got the spec.
    fn wind_down(&mut self, key: &AppKey, app: &App, coordination: &mut CoordinatorState) {
        self.cancel_offers(coordination);
        let all: Vec<(String, String)> = self
            .view
            .claims_of(key)
            .filter(|c| !order::stops_later(self.view, key, app, c.record.slot))
            .map(|c| (c.record.id.clone(), c.record.node.clone()))
            .collect();
        for (id, node) in all {
            self.stop(key, coordination, &id, &node);
        }
    }

    /// Reconciles the slots. Returns them, unless they changed after they were gathered.
    fn service(
        &mut self,
        key: &AppKey,
        app: &App,
        coordination: &mut CoordinatorState,
        spec: &Arc<Spec>,
        held: bool,
    ) -> Option<BTreeMap<u32, Slot>> {
        self.retry_offers(key, app, coordination);
        self.withdraw(key, app, coordination);
        let mut slots = gather(self, key, app, coordination);
        self.note_failures(key, coordination, &slots, spec);
        if slots.values().flat_map(|slot| &slot.live).any(|pod| pod.ready) {
            coordination.unready_since = None;
        }
        let stops = coordination.stops.len();
        // The old revision keeps serving until the newest has proved itself.
        let keep_old = app.on_trial() && !coordination.proven(spec);
        self.trim(key, app, coordination, &slots, keep_old);
        if coordination.stops.len() != stops {
            // Some were told to stop.
            slots = gather(self, key, app, coordination);
        }
        let tie_broken = self.tie_broken.filter(|_| spec.tolerates_duplicates());
        let starts_at_home = self.long_held && spec.is_pinned() && spec.kind == Kind::Service;
        if held && tie_broken.is_none() && !starts_at_home {
            coordination.yielding_since = None;
            return Some(slots);
        }
        let due = |s: &Slot| match s.best() {
            None => !s.offered,
            // Its node moves it, with its files.
            Some(best) => !best.current || (best.draining && !spec.is_bound_to_node()),
        };
        if !slots.range(app.slots()).any(|(_, s)| due(s)) {
            coordination.yielding_since = None;
            return Some(slots);
        }
        if !tie_broken.unwrap_or(self.has_quorum || held) {
            *self.needs_quorum_check = true;
            return Some(slots);
        }
        if self.defers(key, app, coordination, spec) {
            return Some(slots);
        }
        let stops = coordination.stops.clone();
        let mut tally = Tally::new(self.view, key, spec, &|id| stops.contains_key(id));
        for pending in coordination.offers.values() {
            tally.add(self.view, spec, &pending.node);
        }
        if tie_broken.is_some() && self.view.catalog.quotas.contains_key(key.namespace()) {
            // The other half may be spending the same quota: only replace.
            let known: BTreeSet<u32> = self.view.claims_of(key).map(|c| c.record.slot).collect();
            slots.retain(|slot, _| known.contains(slot));
        } else if held && tie_broken.is_none() {
            slots.retain(|slot, _| {
                self.view.homes(spec, *slot).is_some_and(|homes| !homes.is_empty())
            });
        }
        self.return_to_changed_files((key, app), coordination, spec, &mut slots);
        order::delay_lost(spec, coordination, &mut slots, self.now_us);
        self.fill(key, app, coordination, &slots, &mut tally);
        if !held {
            self.renew(key, app, coordination, &slots, &mut tally);
        }
        None
    }

    /// Drops offers that were answered through the map or whose node died; repeats the unanswered.
    fn retry_offers(&mut self, key: &AppKey, app: &App, coordination: &mut CoordinatorState) {
        let numbers: Vec<u32> = coordination.offers.keys().copied().collect();
        let claims = self.view.claims_of(key).filter(|c| numbers.contains(&c.record.slot));
        let answered: BTreeSet<u64> = claims.map(|c| c.record.offer).collect();
        for slot in numbers {
            let Some(p) = coordination.offers.get(&slot) else { continue };
            let (id, node) = (p.id, p.node.clone());
            let dead = !self.view.nodes.get(&node).is_some_and(|n| n.live());
            if answered.contains(&id) || dead || !app.slots().contains(&slot) {
                self.drop_offer(coordination, slot);
            } else if p.retry_at <= self.now_us {
                if p.sent >= SENDS_MAX {
                    self.drop_offer(coordination, slot);
                    let until = self.after(SILENT_MS);
                    coordination.avoid.insert(node, until);
                    continue;
                }
                // The first repeats are for lost datagrams, the later ones wait for a slow node.
                let first_ms = self.config.offer_retry_ms;
                let retry_at = self.after(backoff_ms(first_ms, 4 * first_ms, p.sent.div_ceil(2)));
                let retry_at = retry_at + 2 * self.view.delay_us;
                if let Some(p) = coordination.offers.get_mut(&slot) {
                    p.sent += 1;
                    p.retry_at = retry_at;
                    self.send(&node, offer_message(key, app, coordination.term, slot, p));
                }
            }
        }
        for p in coordination.offers.values() {
            coordination.wake = coordination.wake.min(p.retry_at);
        }
    }

    pub(crate) fn cancel_offers(&mut self, coordination: &mut CoordinatorState) {
        while let Some((slot, _)) = coordination.offers.first_key_value() {
            let slot = *slot;
            self.drop_offer(coordination, slot);
        }
    }

    fn drop_offer(&mut self, coordination: &mut CoordinatorState, slot: u32) {
        if let Some(p) = coordination.offers.remove(&slot) {
            self.view.release(&p.node, p.ask);
            *self.in_flight -= 1;
        }
    }

    /// Counts each failed claim once: backoff for its slot, avoidance of its node.
    fn note_failures(
        &mut self,
        key: &AppKey,
        coordination: &mut CoordinatorState,
        slots: &BTreeMap<u32, Slot>,
        spec: &Spec,
    ) {
        let (watch_us, bake_us) = (spec.update.watch_ms * 1000, spec.update.first().bake_ms * 1000);
        for (number, slot) in slots {
            for (id, node, reason) in &slot.failed {
                if !coordination.failed.insert(id.clone()) {
                    continue;
                }
                coordination.last_failure = format!("{node}: {reason}");
                let is_interrupted = self.view.claim(id).is_some_and(|c| c.record.interrupted);
                let history = coordination.slots.entry(*number).or_default();
                history.lost += u32::from(is_interrupted);
                // A power cut is not held against the node, unless the pod seems to cause it.
                if !is_interrupted || history.lost > INTERRUPTIONS_MAX {
                    self.count_failure(coordination, *number, node);
                }
                let (node, reason) = (node.clone(), MoveReason::Failed(reason.clone()));
                self.event(Event::Moving { app: key.to_string(), slot: *number, node, reason });
            }
            let history = coordination.slots.entry(*number).or_default();
            if let Some(best) = slot.best().filter(|h| h.ready && h.current) {
                if best.created_ms > coordination.failed_ms {
                    coordination.failures = 0;
                }
                let since = *history.ready_since.get_or_insert(self.now_us);
                history.served_before = false;
                history.proven |= self.now_us >= since + watch_us;
                history.baked |= self.now_us >= since + bake_us;
                if self.now_us > since + STEADY_US {
                    (history.tries, history.lost, history.refused) = (0, 0, 0);
                }
            } else {
                history.ready_since = None;
                history.served_before |= slot.best().is_some_and(|h| h.ready);
            }
        }
        coordination.slots.retain(|number, _| slots.contains_key(number));
    }

    fn count_failure(&mut self, coordination: &mut CoordinatorState, slot: u32, node: &str) {
        coordination.failures += 1;
        coordination.failed_ms = self.wall_ms;
        let ms =
            backoff_ms(self.config.backoff_ms, self.config.backoff_max_ms, coordination.failures);
        coordination.renew_at = self.now_us + self.jitter_us(ms);
        self.back_off(coordination, slot);
        self.flap(coordination, node);
    }

    fn back_off(&mut self, coordination: &mut CoordinatorState, slot: u32) {
        let history = coordination.slots.entry(slot).or_default();
        history.tries += 1;
        let ms = backoff_ms(self.config.backoff_ms, self.config.backoff_max_ms, history.tries);
        history.not_before = self.now_us + self.jitter_us(ms);
    }

    fn flap(&mut self, coordination: &mut CoordinatorState, node: &str) {
        let (until, count) = coordination.flaps.entry(node.to_owned()).or_default();
        *count += 1;
        let factor = 1 << (*count - 1).min(FLAP_FACTOR_MAX);
        *until = self.now_us + self.config.flap_ms * 1000 * factor;
    }

    /// Stops surplus slots, duplicates, and failed pods that have been replaced.
    fn trim(
        &mut self,
        key: &AppKey,
        app: &App,
        coordination: &mut CoordinatorState,
        slots: &BTreeMap<u32, Slot>,
        keep_old: bool,
    ) {
        for (number, slot) in slots {
            if !app.has_slot(*number) {
                let waits = order::stops_later(self.view, key, app, *number);
                for held in slot.live.iter().filter(|_| !waits) {
                    self.stop(key, coordination, &held.id, &held.node);
                }
                for (id, node, _) in &slot.failed {
                    self.stop(key, coordination, id, node);
                }
                continue;
            }
            let Some(best) = slot.best().cloned() else { continue };
            for (id, node, _) in &slot.failed {
                self.stop(key, coordination, id, node);
            }
            self.dedupe(key, coordination, *number, slot, &best, keep_old);
        }
        // A Stop that was lost is repeated even though its claim no longer counts.
        let due: Vec<String> = coordination
            .stops
            .iter()
            .filter(|(_, at)| **at <= self.now_us)
            .map(|(id, _)| id.clone())
            .collect();
        for id in due {
            if let Some(node) = self.view.claim(&id).map(|c| c.record.node.clone()) {
                self.stop(key, coordination, &id, &node);
            }
        }
        for at in coordination.stops.values().chain(coordination.asks.values()) {
            coordination.wake = coordination.wake.min((*at).max(self.now_us + 1));
        }
    }

    /// Withdraws an unanswered Stop whose reason has passed (the drain ended, the update was rolled
    /// back). Its pod is the slot's only one, and would be replaced by an equal one.
    fn withdraw(&self, key: &AppKey, app: &App, coordination: &mut CoordinatorState) {
        let due = coordination.stops.iter().filter(|(_, at)| **at <= self.now_us);
        let may_stay = |id: &String| {
            let r = &self.view.claim(id)?.record;
            let goes = matches!(r.state, ClaimState::Stopping | ClaimState::Failed);
            let wanted = app.has_slot(r.slot) && app.is_current(r) && !goes;
            let stays = self.view.is_live(r) && !self.view.must_leave(r);
            let done = is_done(self.view, app, r);
            (wanted && (stays || done)).then(|| (!r.ready, id.clone(), r.slot, done))
        };
        let mut unanswered_stops: Vec<_> = due.filter_map(|(id, _)| may_stay(id)).collect();
        if unanswered_stops.is_empty() {
            return;
        }
        // Of two in one slot the ready one stays.
        unanswered_stops.stable_sort();
        let slots = gather(self, key, app, coordination);
        let mut kept = BTreeSet::new();
        for (_, id, number, done) in unanswered_stops {
            // Nodes refuse every offer of a completed slot, so there is no answer to wait for.
            let alone =
                slots.get(&number).is_some_and(|s| s.live.is_empty() && (done || !s.offered));
            if alone && kept.insert(number) {
                coordination.stops.remove(&id);
            }
        }
    }

    fn dedupe(
        &mut self,
        key: &AppKey,
        coordination: &mut CoordinatorState,
        number: u32,
        slot: &Slot,
        best: &RankedClaim,
        keep_old: bool,
    ) {
        let history = coordination.slots.entry(number).or_default();
        let double = slot.live.iter().skip(1).any(|l| l.current == best.current);
        if !double || best.ready {
            history.double_since = None;
        }
        let double_for =
            if double { self.now_us - *history.double_since.get_or_insert(self.now_us) } else { 0 };
        for loser in slot.live.iter().skip(1) {
            if self.stops_new_pod_instead(coordination, best, loser) {
                self.stop(key, coordination, &best.id, &best.node);
                coordination.stayed.insert(loser.id.clone(), self.now_us);
                // A node does not cap its own promises, so a pod beside the old one releases that.
                coordination.slots.entry(number).or_default().preferred = Some(loser.node.clone());
                return;
            }
            // The original is back, but not ready while its node is fenced.
            let returns = best.provisional
                && loser.current == best.current
                && !loser.ready
                && !loser.draining
                && self
                    .view
                    .claim(&loser.id)
                    .is_some_and(|c| c.record.state == ClaimState::Running);
            // Its node takes no other node's word that the work is done, and lets it finish.
            let finishes = best.over && !loser.over && loser.ready && loser.current;
            if finishes
                || coordination.kept.contains_key(&loser.id)
                || (returns && best.ready)
                || (keep_old && best.current && !loser.current && loser.ready)
            {
                continue;
            }
            // On its way to replace the best, which has to leave its node.
            let replacement = best.draining && !loser.draining && (loser.current || !best.current);
            let fresh = best.acked_us.is_some_and(|at| at + ACK_FRESH_US > self.now_us);
            let neither = !best.ready && !loser.ready && loser.current == best.current;
            if replacement && (best.ready || !loser.ready) && double_for < DOUBLE_US * 6 {
                continue;
            }
            if (best.ready && fresh) || (neither && double_for > DOUBLE_US) {
                let (slot, node) = (number, loser.node.clone());
                self.stop(key, coordination, &loser.id, &loser.node);
                if loser.current == best.current {
                    self.event(Event::Duplicate { app: key.to_string(), slot, node });
                }
            } else if best.ready && !coordination.asks.contains_key(&best.id) {
                let again = self.after(RESEND_MS / 4);
                coordination.asks.insert(best.id.clone(), again);
                self.ask(&best.node, &best.id);
            }
        }
    }

    /// Whether to stop a slot's new pod instead of the old one. A node's promises are capped
    /// (`admit::leave`), so new pods that a partition crowded onto one node cannot release all old
    /// ones.
    fn stops_new_pod_instead(
        &self,
        coordination: &CoordinatorState,
        best: &RankedClaim,
        loser: &RankedClaim,
    ) -> bool {
        let refused = coordination.stayed.get(&loser.id);
        let serve = best.ready && loser.ready && !loser.draining && best.node != loser.node;
        serve
            && best.current
            && !loser.current
            && refused.is_some_and(|since| self.now_us > since + REFUSED_US)
    }

    fn stop(&mut self, key: &AppKey, coordination: &mut CoordinatorState, id: &str, node: &str) {
        let told = coordination.stops.get(id).is_some_and(|at| *at > self.now_us);
        if told || coordination.kept.contains_key(id) {
            return;
        }
        let again = self.after(RESEND_MS);
        let first = coordination.stops.insert(id.to_owned(), again).is_none();
        let (namespace, app) = key.to_names();
        let term = coordination.term;
        let message = Message::Stop { namespace, app, claim: id.to_owned(), term };
        if !first && coordination.unanswered_stops.len() < UNANSWERED_STOPS_MAX {
            coordination.unanswered_stops.insert(id.to_owned());
        }
        self.send(node, message);
    }
}

fn offer_message(key: &AppKey, app: &App, term: u64, slot: u32, pending: &PendingOffer) -> Message {
    let offer = msg::Offer {
        id: pending.id,
        namespace: key.namespace().to_owned(),
        app: key.app().to_owned(),
        slot,
        generation: app.generation,
        template: pending.template,
        term,
    };
    if pending.preempts { Message::Preempt(offer) } else { Message::Offer(offer) }
}
