//! The coordinator of an app: offers its empty slots, stops what is too much, moves what cannot stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::api::Event;
use crate::app::{App, Lead, Memo, Pending};
use crate::msg::{self, Message};
use crate::place::Tally;
use crate::record::ClaimState;
use crate::spec::{Kind, Spec};
use crate::turn::{Turn, backoff_ms};
use crate::view::AppKey;

mod answers;
mod cron;
mod fill;
mod renew;
mod scale;
mod slots;
mod trial;

pub(crate) use cron::Runs;
pub(crate) use slots::{Held, Slot, gather, is_done};

/// Offers in flight from one node, over all apps. Further slots wait for answers.
pub(crate) const OFFERS_MAX: usize = 64;
/// Copies of one offer sent before the node counts as not answering: three seconds. One that is dead is known to be by then, and who is only
/// busy would start a pod too many.
const SENDS_MAX: u32 = 10;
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
/// A claim's own word counts for this long when a loser is to be stopped, microseconds.
const ACK_FRESH_US: u64 = 10_000_000;
/// The node of a claim that is not in the map is asked for it when it was silent for this long, microseconds.
const UNWRITTEN_ASK_US: u64 = 2_000_000;
/// Unanswered Stops that the coordinator's record repeats.
const UNHEARD_MAX: usize = 64;
/// An unanswered Stop or Ask is sent again after this, milliseconds.
const RESEND_MS: u64 = 1_000;
/// Two pods of one template of which neither gets ready: the younger is stopped after this.
const DOUBLE_US: u64 = 10_000_000;
/// Where an old pod is not let go for this long, though a new one serves its slot, the new one goes and is placed elsewhere.
const REFUSED_US: u64 = 10_000_000;
/// A slot ready for this long has no failures behind it.
const STEADY_US: u64 = 30_000_000;
/// A node that keeps failing an app is avoided this many times longer at most.
const FLAP_FACTOR_MAX: u32 = 3;

impl Turn<'_> {
    /// Looks at an app that this node leads and does what is due. `held`: no starts now;
    /// `trouble`: starts wait for others to answer. True: the app is at rest.
    pub(crate) fn coordinate(
        &mut self,
        key: &AppKey,
        app: &mut App,
        held: Option<&str>,
        trouble: Option<&str>,
    ) -> bool {
        let Some(mut lead) = app.lead.take() else { return true };
        lead.wake = self.now_us + TICK_US;
        if self.now_us < lead.settle_until {
            lead.wake = lead.settle_until;
            app.lead = Some(lead);
            return false;
        }
        if lead.term == 0 {
            lead.term = app.term_of(self.me()).saturating_add(1);
            app.terms.insert(self.me().to_owned(), lead.term);
            self.event(Event::TookOver { app: key.to_string(), term: lead.term });
        }
        let known = |id: &str| self.view.claim(id).is_some();
        lead.stops.retain(|id, _| known(id));
        lead.failed.retain(|id| known(id));
        let now_us = self.now_us;
        lead.asks.retain(|_, at| *at > now_us);
        lead.kept.retain(|_, at| *at > now_us);
        lead.stayed.retain(|id, _| known(id));
        lead.avoid.retain(|_, until| *until > now_us);
        self.ask_unwritten(key, &mut lead);
        self.judge_update(key, app, &mut lead);
        self.begin_runs(key, app, &mut lead);
        self.autoscale(key, app, &mut lead);
        let slots = match app.wanted().cloned() {
            None => {
                self.wind_down(key, &mut lead);
                None
            }
            Some(_) if app.is_daemon() => None,
            Some(spec) => self.service(key, app, &mut lead, &spec, held.is_some()),
        };
        let written = self.write_rollout(key, app, &mut lead, held.or(trouble), slots);
        let at_rest = written && self.is_at_rest(key, app, &lead);
        if at_rest {
            lead.wake = self.after(RESYNC_MS);
        }
        app.lead = Some(lead);
        at_rest
    }

    /// Whether nothing about an app depends on time: only news can give it work.
    fn is_at_rest(&self, key: &AppKey, app: &App, lead: &Lead) -> bool {
        let Some(record) = &lead.written else { return false };
        let done =
            matches!(&*record.phase, "steady" | "undone" | "stopped" | "completed" | "failed");
        let timed = app.wanted().is_some_and(|s| s.scale.is_some() || s.kind == Kind::Daemon);
        let waiting = lead.offers.len() + lead.stops.len() + lead.asks.len() + lead.kept.len() > 0;
        let recovering = |memo: &Memo| memo.ready_since.is_some() && memo.tries + memo.lost > 0;
        let mut slots = BTreeSet::new();
        let mut claims = self.view.claims_of(key).filter(|(_, c)| self.view.is_live(&c.record));
        done && !timed
            && !waiting
            && !app.on_trial()
            && lead.rewrite_at.is_none()
            && !lead.slots.values().any(recovering)
            && claims.all(|(_, c)| {
                let stays = !c.record.holds() || !self.view.must_leave(&c.record);
                c.in_map && stays && slots.insert(c.record.slot)
            })
    }

    /// Claims that the map does not show count only while their nodes confirm them.
    fn ask_unwritten(&mut self, key: &AppKey, lead: &mut Lead) {
        let since = self.now_us.saturating_sub(UNWRITTEN_ASK_US);
        let due: Vec<(String, String)> = self
            .view
            .claims_of(key)
            .filter(|(id, c)| {
                !c.in_map && c.acked_us.is_none_or(|at| at < since) && !lead.asks.contains_key(*id)
            })
            .map(|(id, c)| (id.to_owned(), c.record.node.clone()))
            .collect();
        for (claim, node) in due {
            let again = self.after(RESEND_MS);
            lead.asks.insert(claim.clone(), again);
            self.ask(&node, &claim);
        }
    }

    /// The app is stopped or deleted: nodes stop its pods by the spec itself; this repeats it for a node
    /// that has not got the spec.
    fn wind_down(&mut self, key: &AppKey, lead: &mut Lead) {
        self.cancel_offers(lead);
        let all: Vec<(String, String)> = self
            .view
            .claims_of(key)
            .map(|(id, c)| (id.to_owned(), c.record.node.clone()))
            .collect();
        for (id, node) in all {
            self.stop(key, lead, &id, &node);
        }
    }

    /// Does what is due. The slots, unless something was done after they were gathered.
    fn service(
        &mut self,
        key: &AppKey,
        app: &App,
        lead: &mut Lead,
        spec: &Arc<Spec>,
        held: bool,
    ) -> Option<BTreeMap<u32, Slot>> {
        self.chase_offers(key, app, lead);
        self.withdraw(key, app, lead);
        let mut slots = gather(self, key, app, lead);
        self.note_failures(key, lead, &slots, spec);
        let stops = lead.stops.len();
        // What it replaces serves on until the newest revision has shown that it can.
        let keep_old = app.on_trial() && !lead.proven(spec);
        self.trim(key, app, lead, &slots, keep_old);
        if lead.stops.len() != stops {
            // Some were told to stop.
            slots = gather(self, key, app, lead);
        }
        let tie_broken = self.tie_broken.filter(|_| spec.tolerates_duplicates());
        if held && tie_broken.is_none() && !(self.long_held && spec.has_data()) {
            lead.yielding_since = None;
            return Some(slots);
        }
        let due = |s: &Slot| match s.best() {
            None => !s.offered,
            // Its node moves it, with its files.
            Some(best) => !best.current || (best.draining && !spec.has_data()),
        };
        if !slots.range(app.slots()).any(|(_, s)| due(s)) {
            lead.yielding_since = None;
            return Some(slots);
        }
        if !tie_broken.unwrap_or(self.has_quorum || held) {
            *self.needs_quorum_check = true;
            return Some(slots);
        }
        if self.defers(key, app, lead, spec) {
            return Some(slots);
        }
        let stops = lead.stops.clone();
        let mut tally = Tally::new(self.view, key, spec, &|id| stops.contains_key(id));
        for pending in lead.offers.values() {
            tally.add(self.view, spec, &pending.node);
        }
        if tie_broken.is_some() && self.view.catalog.quotas.contains_key(&key.namespace) {
            // The other half may be spending the same quota: only replace.
            let known: BTreeSet<u32> =
                self.view.claims_of(key).map(|(_, c)| c.record.slot).collect();
            slots.retain(|slot, _| known.contains(slot));
        } else if held && tie_broken.is_none() {
            slots.retain(|slot, _| {
                self.view.homes(key, spec, *slot).is_some_and(|homes| !homes.is_empty())
            });
        }
        self.fill(key, app, lead, &slots, &mut tally);
        if !held {
            self.renew(key, app, lead, &slots, &mut tally);
        }
        None
    }

    /// Drops offers that were answered through the map or whose node died; repeats the unanswered.
    fn chase_offers(&mut self, key: &AppKey, app: &App, lead: &mut Lead) {
        let numbers: Vec<u32> = lead.offers.keys().copied().collect();
        let claims = self.view.claims_of(key).filter(|(_, c)| numbers.contains(&c.record.slot));
        let answered: BTreeSet<u64> = claims.map(|(_, c)| c.record.offer).collect();
        for slot in numbers {
            let Some(p) = lead.offers.get(&slot) else { continue };
            let (id, node) = (p.id, p.node.clone());
            let dead = !self.view.nodes.get(&node).is_some_and(|n| n.live());
            if answered.contains(&id) || dead || !app.slots().contains(&slot) {
                self.drop_offer(lead, slot);
            } else if p.retry_at <= self.now_us {
                if p.sent >= SENDS_MAX {
                    self.drop_offer(lead, slot);
                    let until = self.after(SILENT_MS);
                    lead.avoid.insert(node, until);
                    continue;
                }
                let retry_at = self.after(self.config.offer_retry_ms);
                if let Some(p) = lead.offers.get_mut(&slot) {
                    p.sent += 1;
                    p.retry_at = retry_at;
                    self.send(&node, offer_message(key, app, lead.term, slot, p));
                }
            }
        }
        for p in lead.offers.values() {
            lead.wake = lead.wake.min(p.retry_at);
        }
    }

    pub(crate) fn cancel_offers(&mut self, lead: &mut Lead) {
        while let Some((slot, _)) = lead.offers.first_key_value() {
            let slot = *slot;
            self.drop_offer(lead, slot);
        }
    }

    fn drop_offer(&mut self, lead: &mut Lead, slot: u32) {
        if let Some(p) = lead.offers.remove(&slot) {
            self.view.release(&p.node, p.ask);
            *self.in_flight -= 1;
        }
    }

    /// Counts each failed claim once: backoff for its slot, avoidance of its node.
    fn note_failures(
        &mut self,
        key: &AppKey,
        lead: &mut Lead,
        slots: &BTreeMap<u32, Slot>,
        spec: &Spec,
    ) {
        let (watch_us, bake_us) = (spec.update.watch_ms * 1000, spec.update.first().bake_ms * 1000);
        for (number, slot) in slots {
            for (id, node, reason) in &slot.failed {
                if !lead.failed.insert(id.clone()) {
                    continue;
                }
                lead.last_failure = format!("{node}: {reason}");
                lead.failures += 1;
                lead.failed_ms = self.wall_ms;
                let ms =
                    backoff_ms(self.config.backoff_ms, self.config.backoff_max_ms, lead.failures);
                lead.renew_at = self.now_us + self.jitter_us(ms);
                self.back_off(lead, *number);
                self.flap(lead, node);
                let (node, reason) = (node.clone(), reason.clone());
                self.event(Event::Moving { app: key.to_string(), slot: *number, node, reason });
            }
            let memo = lead.slots.entry(*number).or_default();
            if let Some(best) = slot.best().filter(|h| h.ready && h.current) {
                if best.created_ms > lead.failed_ms {
                    lead.failures = 0;
                }
                let since = *memo.ready_since.get_or_insert(self.now_us);
                memo.served_before = false;
                memo.proven |= self.now_us >= since + watch_us;
                memo.baked |= self.now_us >= since + bake_us;
                if self.now_us > since + STEADY_US {
                    (memo.tries, memo.lost, memo.refused) = (0, 0, 0);
                }
            } else {
                memo.ready_since = None;
                memo.served_before |= slot.best().is_some_and(|h| h.ready);
            }
        }
        lead.slots.retain(|number, _| slots.contains_key(number));
    }

    fn back_off(&mut self, lead: &mut Lead, slot: u32) {
        let memo = lead.slots.entry(slot).or_default();
        memo.tries += 1;
        let ms = backoff_ms(self.config.backoff_ms, self.config.backoff_max_ms, memo.tries);
        memo.not_before = self.now_us + self.jitter_us(ms);
    }

    fn flap(&mut self, lead: &mut Lead, node: &str) {
        let (until, count) = lead.flaps.entry(node.to_owned()).or_default();
        *count += 1;
        let factor = 1 << (*count - 1).min(FLAP_FACTOR_MAX);
        *until = self.now_us + self.config.flap_ms * 1000 * factor;
    }

    /// Stops surplus slots, losers of doubled slots, and what failed where another now runs.
    fn trim(
        &mut self,
        key: &AppKey,
        app: &App,
        lead: &mut Lead,
        slots: &BTreeMap<u32, Slot>,
        keep_old: bool,
    ) {
        for (number, slot) in slots {
            if !app.has_slot(*number) {
                for held in &slot.live {
                    self.stop(key, lead, &held.id, &held.node);
                }
                for (id, node, _) in &slot.failed {
                    self.stop(key, lead, id, node);
                }
                continue;
            }
            let Some(best) = slot.best().cloned() else { continue };
            for (id, node, _) in &slot.failed {
                self.stop(key, lead, id, node);
            }
            self.dedupe(key, lead, *number, slot, &best, keep_old);
        }
        // A Stop that was lost is repeated even though its claim no longer counts.
        let due: Vec<String> = lead
            .stops
            .iter()
            .filter(|(_, at)| **at <= self.now_us)
            .map(|(id, _)| id.clone())
            .collect();
        for id in due {
            if let Some(node) = self.view.claim(&id).map(|c| c.record.node.clone()) {
                self.stop(key, lead, &id, &node);
            }
        }
        for at in lead.stops.values().chain(lead.asks.values()) {
            lead.wake = lead.wake.min((*at).max(self.now_us + 1));
        }
    }

    /// Forgets a Stop that went unheard until its reason had passed (the drain has ended, the update is
    /// taken back): its pod is all there is of its slot, and one like it would only start anew.
    fn withdraw(&self, key: &AppKey, app: &App, lead: &mut Lead) {
        let due = lead.stops.iter().filter(|(_, at)| **at <= self.now_us);
        let may_stay = |id: &String| {
            let r = &self.view.claim(id)?.record;
            let goes = matches!(r.state, ClaimState::Stopping | ClaimState::Failed);
            let wanted = app.has_slot(r.slot) && app.is_current(r) && !goes;
            let stays = self.view.is_live(r) && !self.view.must_leave(r);
            (wanted && stays).then(|| (!r.ready, id.clone(), r.slot))
        };
        let mut unheard: Vec<_> = due.filter_map(|(id, _)| may_stay(id)).collect();
        if unheard.is_empty() {
            return;
        }
        // Of two in one slot the ready one stays.
        unheard.sort();
        let slots = gather(self, key, app, lead);
        let mut kept = BTreeSet::new();
        for (_, id, number) in unheard {
            let alone = slots.get(&number).is_some_and(|s| s.live.is_empty() && !s.offered);
            if alone && kept.insert(number) {
                lead.stops.remove(&id);
            }
        }
    }

    fn dedupe(
        &mut self,
        key: &AppKey,
        lead: &mut Lead,
        number: u32,
        slot: &Slot,
        best: &Held,
        keep_old: bool,
    ) {
        let memo = lead.slots.entry(number).or_default();
        let double = slot.live.iter().skip(1).any(|l| l.current == best.current);
        if !double || best.ready {
            memo.double_since = None;
        }
        let double_for =
            if double { self.now_us - *memo.double_since.get_or_insert(self.now_us) } else { 0 };
        for loser in slot.live.iter().skip(1) {
            if self.goes_instead(lead, best, loser) {
                self.stop(key, lead, &best.id, &best.node);
                lead.stayed.insert(loser.id.clone(), self.now_us);
                return;
            }
            if lead.kept.contains_key(&loser.id)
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
                self.stop(key, lead, &loser.id, &loser.node);
                if loser.current == best.current {
                    self.event(Event::Duplicate { app: key.to_string(), slot, node });
                }
            } else if best.ready && !lead.asks.contains_key(&best.id) {
                let again = self.after(RESEND_MS / 4);
                lead.asks.insert(best.id.clone(), again);
                self.ask(&best.node, &best.id);
            }
        }
    }

    /// Whether the new pod of a slot ends in place of the old one. A node's word counts for its share of an app only
    /// (`admit::leave`), so no old pod is let go for one of many new ones that crowd on a node: a partition had left no other.
    fn goes_instead(&self, lead: &Lead, best: &Held, loser: &Held) -> bool {
        let refused = lead.stayed.get(&loser.id);
        let serve = best.ready && loser.ready && !loser.draining && best.node != loser.node;
        serve
            && best.current
            && !loser.current
            && refused.is_some_and(|since| self.now_us > since + REFUSED_US)
    }

    fn stop(&mut self, key: &AppKey, lead: &mut Lead, id: &str, node: &str) {
        let told = lead.stops.get(id).is_some_and(|at| *at > self.now_us);
        if told || lead.kept.contains_key(id) {
            return;
        }
        let again = self.after(RESEND_MS);
        let first = lead.stops.insert(id.to_owned(), again).is_none();
        let (namespace, app) = (key.namespace.clone(), key.app.clone());
        let term = lead.term;
        let message = Message::Stop { namespace, app, claim: id.to_owned(), term };
        if !first && lead.unheard.len() < UNHEARD_MAX {
            lead.unheard.insert(id.to_owned());
        }
        self.send(node, message);
    }
}

fn offer_message(key: &AppKey, app: &App, term: u64, slot: u32, pending: &Pending) -> Message {
    let offer = msg::Offer {
        id: pending.id,
        namespace: key.namespace.clone(),
        app: key.app.clone(),
        slot,
        generation: app.generation,
        template: pending.template,
        term,
    };
    if pending.preempts { Message::Preempt(offer) } else { Message::Offer(offer) }
}
