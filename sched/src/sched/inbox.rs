//! Handles incoming messages, and reports local changes to coordinators.

use rand::Rng;

use super::{COALESCE_ANSWERS_US, Sched};
use crate::api::Output;
use crate::msg::Message;
use crate::record::{ClaimRecord, owns_id};
use crate::turn::Turn;
use crate::view::{AppKey, Node};
use crate::volume::Owner;

/// A pod that has to stay is told to stop again after this, microseconds.
const KEPT_US: u64 = 500_000;
/// After a duplicate has refused to stop for this long, its twin is asked instead, microseconds.
const TWIN_RETRY_US: u64 = 2_000_000;

impl Sched {
    pub(super) fn message(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        from: &str,
        message: Message,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        match message {
            Message::Offer(ref offer) | Message::Preempt(ref offer) => {
                let key = AppKey::new(&offer.namespace, &offer.app);
                if self.app(&key).is_none() || !self.obeys(now_us, from, &key, &message, out) {
                    return;
                }
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                if let Some(app) = self.apps.get_mut(&key) {
                    let preempts = matches!(message, Message::Preempt(_));
                    self.admit.offer(&mut turn, from, app, offer.clone(), preempts);
                }
            }
            Message::Accept { offer, body, free: _ } => {
                let Some(record) = decode_own_claim(from, &body) else { return };
                let key = AppKey::of(&record);
                let at = now_us + COALESCE_ANSWERS_US;
                self.claim_changed(now_us, record.clone(), Some(now_us), at);
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                if let Some(app) = self.apps.get_mut(&key) {
                    turn.accepted(&key, app, offer, &record);
                }
            }
            Message::Refuse { offer, namespace, app, slot: _, reason, free } => {
                let key = AppKey::new(&namespace, &app);
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                if let Some(app) = self.apps.get_mut(&key) {
                    turn.refused(&key, app, from, offer, &reason, free);
                    self.mark(&key, now_us + COALESCE_ANSWERS_US);
                }
            }
            Message::Status { body } => {
                let Some(record) = decode_own_claim(from, &body) else { return };
                self.claim_changed(now_us, record, Some(now_us), now_us + COALESCE_ANSWERS_US);
            }
            Message::Gone { claim } => {
                let its = self.view.claim(&claim).is_some_and(|c| c.record.node == from);
                if its && from != self.config.node {
                    self.claim_gone(now_us, wall_ms, &claim, true, now_us, rng, out);
                }
            }
            Message::Stop { ref namespace, ref app, ref claim, term } => {
                let key = AppKey::new(namespace, app);
                if !self.obeys(now_us, from, &key, &message, out) {
                    return;
                }
                self.stop_message(now_us, wall_ms, from, &key, claim, term, rng, out);
            }
            Message::Ask { claim } => {
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                let answer = match self.admit.local_pods.get(&claim) {
                    Some(m) => Message::Status { body: crate::msg::brief(&m.shown()) },
                    None => Message::Gone { claim },
                };
                if self.admit.recovered {
                    turn.send(from, answer);
                }
            }
            Message::Forward { origin, to, bytes } if to == self.config.node => {
                // The relay may have forged it, so only a status request is answered.
                if let Ok(ask @ Message::Ask { .. }) = Message::decode(&bytes) {
                    self.message(now_us, wall_ms, &origin, ask, rng, out);
                }
            }
            Message::Forward { origin, to, bytes } => {
                if origin == from && self.view.nodes.get(&to).is_some_and(Node::live) {
                    let mut turn = turn!(self, now_us, wall_ms, rng, out);
                    turn.send(&to, Message::Forward { origin, to: to.clone(), bytes });
                }
            }
            Message::Leave { namespace, app, slot, claim, round } => {
                let key = AppKey::new(&namespace, &app);
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                self.admit.handle_leave_request(&mut turn, &key, from, (slot, &claim), round);
            }
            Message::Stay { claim, round, slots } => {
                let Some(local_pod) = self.admit.local_pods.get(&claim) else { return };
                let key = AppKey::of(&local_pod.record);
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                if let Some(app) = self.apps.get_mut(&key) {
                    self.admit.handle_promise(&mut turn, &key, app, from, (&claim, round), slots);
                }
            }
            Message::Left { claim } => {
                // Only its own node can say so.
                if self.view.claim(&claim).is_none_or(|c| c.record.node == from) {
                    self.admit.handle_leave_decided(now_us, &claim);
                }
            }
            Message::Stays { claim } => self.claim_stays(now_us, from, &claim),
            Message::Depart { round } => {
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                self.admit.handle_departure(&mut turn, from, round);
            }
            Message::Remains { round, stays } => self.admit.handle_remains(from, round, stays),
            Message::Ping { nonce } => {
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                turn.send(from, Message::Pong { nonce });
            }
            Message::Pong { nonce } => {
                if let Some(call) = &mut self.roll_call {
                    call.answered(from, nonce);
                }
                if self.contact.answered(&self.view, from, nonce, self.guard.tie_broken) {
                    self.wake_active(now_us);
                }
            }
            Message::VolumePoll { namespace, name, intent } => {
                let owner = Owner::named(&namespace, &name);
                if self.is_informed(now_us) {
                    let mut turn = turn!(self, now_us, wall_ms, rng, out);
                    self.polls.vote(&mut turn, from, &owner, intent);
                }
            }
            Message::VolumeVote { nonce, new_log } => self.polls.agreed(from, nonce, new_log),
            Message::Load { namespace, app, load } => {
                self.load(now_us, from, &AppKey::new(&namespace, &app), load);
            }
            Message::Term { namespace, app, term } => {
                let key = AppKey::new(&namespace, &app);
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                if let Some(app) = self.apps.get_mut(&key) {
                    turn.outranked(app, term);
                }
            }
            Message::Settled { namespace, app, generation } => {
                let key = AppKey::new(&namespace, &app);
                let known = self.view.nodes.get(from).is_some_and(Node::on_roster);
                let app = self.apps.get_mut(&key).filter(|app| app.generation == generation);
                if let Some(app) = app.filter(|_| known) {
                    app.witnesses.insert(from.to_owned());
                    self.learn_outcome(now_us, wall_ms, &key, rng, out);
                }
            }
        }
    }

    #[allow(clippy::too_many_arguments)]
    fn stop_message(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        from: &str,
        key: &AppKey,
        claim: &str,
        term: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if !self.admit.recovered || self.app(key).is_none() {
            return;
        }
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        let Some(app) = self.apps.get_mut(key) else { return };
        let (namespace, name) = key.to_names();
        match self.admit.local_pods.get(claim) {
            None => turn.send(from, Message::Gone { claim: claim.to_owned() }),
            Some(m) if AppKey::of(&m.record) != *key => {}
            Some(_) if !app.observe_term(term, from) => {
                let term = app.term_of(from);
                turn.send(from, Message::Term { namespace, app: name, term });
            }
            Some(_) => self.admit.handle_stop(&mut turn, key, app, claim, from),
        }
    }

    /// A pod was told to stop and has to stay for now.
    fn claim_stays(&mut self, now_us: u64, from: &str, claim: &str) {
        let Some(c) = self.view.claim(claim).filter(|c| c.record.node == from) else { return };
        let key = AppKey::of(&c.record);
        let coordination = self.apps.get_mut(&key).and_then(|a| a.coordination.as_mut());
        if let Some(coordination) = coordination
            && coordination.stops.remove(claim).is_some()
        {
            coordination.kept.insert(claim.to_owned(), now_us + KEPT_US);
            let since_us = *coordination.stayed.entry(claim.to_owned()).or_insert(now_us);
            if now_us > since_us + TWIN_RETRY_US {
                // Both pods of a slot have refused. The other one's reason may have passed.
                let place = |r: &ClaimRecord| (r.slot, r.template);
                let is_twin = |id: &str| {
                    let other = self.view.claim(id).filter(|_| id != claim);
                    other.is_some_and(|other| place(&other.record) == place(&c.record))
                };
                if coordination.stayed.extract_if(.., |id, _| is_twin(id)).count() > 0 {
                    coordination.stayed.insert(claim.to_owned(), now_us);
                }
            }
            self.mark(&key, now_us + KEPT_US);
        }
    }

    /// Reports local changes to their coordinators.
    pub(super) fn report_changes(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let changed = std::mem::take(&mut self.admit.changed);
        for id in changed {
            let Some(local_pod) = self.admit.local_pods.get(&id) else { continue };
            let key = AppKey::of(&local_pod.record);
            self.daemons_dirty |= local_pod.record.daemon;
            let body = crate::msg::brief(&local_pod.shown());
            self.admit.gate.check_again(now_us);
            self.review_affinity(now_us);
            self.watch_spreads(now_us, Some(&key));
            self.settle_later(now_us, &key);
            self.report_to_coordinator(now_us, &key, Message::Status { body }, out);
        }
        for record in std::mem::take(&mut self.admit.gone) {
            self.claim_left(now_us, wall_ms, &record, now_us, rng, out);
            let gone = Message::Gone { claim: record.id.clone() };
            self.report_to_coordinator(now_us, &AppKey::of(&record), gone, out);
        }
    }

    fn report_to_coordinator(
        &mut self,
        now_us: u64,
        key: &AppKey,
        message: Message,
        out: &mut Vec<Output>,
    ) {
        let winner = self.apps.get(key).and_then(|a| a.winner.as_ref()).map(|(_, w)| w.clone());
        match winner {
            Some(w) if w == self.config.node => self.mark(key, now_us),
            Some(to) => {
                // A brief record always fits; the map carries it as well.
                if let Ok(bytes) = message.encode() {
                    out.push(Output::Send { to, bytes });
                }
            }
            None => {}
        }
    }
}

/// Decodes a claim record from a message, if the sender is its node.
fn decode_own_claim(from: &str, body: &[u8]) -> Option<ClaimRecord> {
    ClaimRecord::decode(body).ok().filter(|r| r.node == from && owns_id(from, &r.id))
}
