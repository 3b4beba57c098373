//! Offers: accepted, refused, or parked until their spec arrives.

use std::collections::VecDeque;

use super::{Admit, LocalPod, ParkedOffer, Phase, fence};
use crate::api::{Claim, Output};
use crate::app::{App, Revision};
use crate::coordinator::is_done;
use crate::msg::{Message, Offer, Refusal, brief};
use crate::place::{Misfit, affinity, fits, has_room};
use crate::quota::ledger;
use crate::record::{ClaimRecord, ClaimState, claim_id};
use crate::turn::Turn;
use crate::view::{AppKey, RECENT_US};

/// Answered offers that are remembered. A retransmission older than these counts as new, and its
/// pod as a duplicate.
const ANSWERED_MAX: usize = 1024;
/// Offers waiting for their spec; beyond it they are refused at once.
const PARKED_MAX: usize = 64;
/// How long an offer waits for its spec, or for the news that its slot is free, milliseconds.
const PARKED_MS: u64 = 800;

/// Recently accepted offers, oldest first: the offer's id, its claim's id, and the time.
#[derive(Debug, Default)]
pub(super) struct Answers(VecDeque<(u64, String, u64)>);

impl Answers {
    fn claim_of(&self, offer: u64) -> Option<&String> {
        self.0.iter().find(|(id, ..)| *id == offer).map(|(_, claim, _)| claim)
    }

    fn push(&mut self, now_us: u64, offer: u64, claim: String) {
        while let Some((.., at_us)) = self.0.front()
            && (self.0.len() >= ANSWERED_MAX || at_us + RECENT_US < now_us)
        {
            self.0.pop_front();
        }
        self.0.push_back((offer, claim, now_us));
    }
}

impl Admit {
    /// Takes or refuses an offer. With `preempts` it evicts pods if room is all that is lacking.
    pub(crate) fn offer(
        &mut self,
        turn: &mut Turn<'_>,
        from: &str,
        app: &mut App,
        offer: Offer,
        preempts: bool,
    ) {
        let is_copy = || self.answered.claim_of(offer.id).is_some();
        if preempts
            && !is_copy()
            && offer.term >= app.term_of(from)
            && offer.generation == app.generation
            && let Err(Refusal::Cpu | Refusal::Memory | Refusal::Pods | Refusal::Devices) =
                self.judge(turn, app, &offer)
            && let Some(revision) = app.permitted(offer.template)
            && self.preempt(turn, &revision.spec, &offer)
        {
            return self.refuse(turn, from, &offer, Refusal::Preempting);
        }
        let until = turn.now_us + PARKED_MS * 1000;
        self.offered(turn, from, app, offer, until);
    }

    /// As [`offer`](Self::offer), for one that may be parked until a deadline.
    fn offered(
        &mut self,
        turn: &mut Turn<'_>,
        from: &str,
        app: &mut App,
        offer: Offer,
        until: u64,
    ) {
        if let Some(id) = self.answered.claim_of(offer.id) {
            // A retransmission gets the same answer, if that still holds.
            let id = id.clone();
            if self.local_pods.contains_key(&id) {
                self.accept(turn, from, offer.id, &id);
            }
            return;
        }
        if !app.observe_term(offer.term, from) {
            let reason = Refusal::StaleTerm { term: app.term_of(from) };
            return self.refuse(turn, from, &offer, reason);
        }
        if app.generation < offer.generation {
            return self.park(turn, from, offer, until, Refusal::NoSpec);
        }
        match self.judge(turn, app, &offer) {
            Ok(Some(id)) => self.accept(turn, from, offer.id, &id),
            Ok(None) => {
                let Some(revision) = app.permitted(offer.template).cloned() else { return };
                let id = self.admit(turn, &revision, app, offer.slot, offer.id, offer.term);
                self.accept(turn, from, offer.id, &id);
            }
            Err(Refusal::Taken) if turn.now_us < until => {
                self.park(turn, from, offer, until, Refusal::Taken);
            }
            Err(reason) => self.refuse(turn, from, &offer, reason),
        }
    }

    fn park(&mut self, turn: &mut Turn<'_>, from: &str, offer: Offer, until: u64, reason: Refusal) {
        if self.parked.iter().any(|p| p.offer.id == offer.id) {
            return;
        }
        if self.parked.len() >= PARKED_MAX {
            return self.refuse(turn, from, &offer, reason);
        }
        self.parked.push(ParkedOffer { from: from.to_owned(), offer, until, reason });
    }

    /// `Ok(None)`: admit; `Ok(Some)`: this claim already is what is offered.
    fn judge(&self, turn: &Turn<'_>, app: &App, offer: &Offer) -> Result<Option<String>, Refusal> {
        if !self.recovered {
            return Err(Refusal::Recovering);
        }
        if app.generation > offer.generation {
            return Err(Refusal::StaleGeneration);
        }
        let spec = match app.permitted(offer.template) {
            Some(revision) => &revision.spec,
            None if app.stopped => return Err(Refusal::NotWanted),
            None => return Err(Refusal::StaleGeneration),
        };
        let wanted = match &spec.schedule {
            Some(schedule) => schedule.allows(offer.slot, turn.wall_ms),
            None => offer.slot < spec.replicas_max(),
        };
        if !wanted {
            return Err(Refusal::NotWanted);
        }
        let of_app = |m: &&LocalPod| {
            m.record.app == offer.app && m.record.namespace == offer.namespace && m.record.holds()
        };
        let over = |m: &LocalPod| {
            spec.ends()
                && m.phase == Phase::Over
                && m.record.app == offer.app
                && m.record.namespace == offer.namespace
        };
        let same = self.local_pods.iter().find(|(_, m)| {
            (of_app(m) || over(m))
                && m.record.slot == offer.slot
                && m.record.template == offer.template
                && !matches!(m.phase, Phase::Stopping(_))
        });
        if let Some((id, _)) = same {
            return Ok(Some(id.clone()));
        }
        let record = self.record.as_ref().ok_or(Refusal::Recovering)?;
        let key = AppKey::new(&offer.namespace, &offer.app);
        let homes = turn.view.homes(spec, offer.slot);
        let is_home = homes.as_ref().is_some_and(|homes| homes.contains(turn.me()));
        let is_only_copy = |owner| turn.view.serving_nodes(&owner).len() == 1;
        let must_stay = spec.is_pinned() || spec.replicated_volumes(offer.slot).any(is_only_copy);
        if self.gate.is_vacated() || (self.drain && !(is_home && must_stay)) {
            return Err(Refusal::Draining);
        }
        if record.cordoned() && !is_home {
            return Err(Refusal::Cordoned);
        }
        fits(spec, record).map_err(|misfit| match misfit {
            Misfit::Tiebreaker => Refusal::Pods,
            Misfit::Architecture | Misfit::Require(_) | Misfit::Taint => Refusal::Require,
            Misfit::Lacks(_) => Refusal::Lacks,
        })?;
        if spec.place.unique_host && self.local_pods.values().any(|m| of_app(&m)) {
            return Err(Refusal::UniqueHost);
        }
        if taken(turn, app, offer) {
            return Err(Refusal::Taken);
        }
        if homes.is_some() && !is_home {
            return Err(Refusal::Data);
        }
        if turn.view.local_homes(spec, offer.slot).is_none() && !has_room(spec, record) {
            return Err(Refusal::Disk);
        }
        // The last pod of the slot still writes.
        let has_pod =
            || self.local_pods.values().any(|m| of_app(&m) && m.record.slot == offer.slot);
        if spec.is_exclusive() && has_pod() {
            return Err(Refusal::Taken);
        }
        if homes.is_none() && affinity::is_repelled(turn.view, &key, spec, turn.me()) {
            return Err(Refusal::Affinity);
        }
        self.room(turn.view, spec).map(|()| None)
    }

    pub(super) fn admit(
        &mut self,
        turn: &mut Turn<'_>,
        revision: &Revision,
        app: &App,
        slot: u32,
        offer: u64,
        term: u64,
    ) -> String {
        let spec = &revision.spec;
        // Failed claims of this slot are removed.
        let failed: Vec<String> = self
            .local_pods
            .iter()
            .filter(|(_, m)| {
                matches!(m.phase, Phase::Failed | Phase::Over)
                    && m.record.slot == slot
                    && m.record.app == spec.app
                    && m.record.namespace == spec.namespace
            })
            .map(|(id, _)| id.clone())
            .collect();
        for id in failed {
            self.remove(turn, &id);
        }
        let key = AppKey::new(&spec.namespace, &spec.app);
        let quota_revision = ledger::revision_for(turn.view, &key, slot, app.is_daemon());
        let provisional = fence::is_provisional(turn.view, &key, revision, slot);
        self.redeem_nomination(key, slot);
        let id = new_id(turn);
        let record = ClaimRecord {
            namespace: spec.namespace.clone(),
            app: spec.app.clone(),
            slot,
            generation: app.generation,
            template: revision.template,
            version: spec.version,
            settled: if app.settled { app.generation } else { 0 },
            state: ClaimState::Admitted,
            created_ms: turn.wall_ms,
            cpu_milli: spec.cpu_milli(),
            memory_bytes: spec.memory_bytes(),
            offer,
            term,
            unique_host: spec.place.unique_host,
            node: turn.me().to_owned(),
            daemon: app.is_daemon(),
            id: id.clone(),
            seat: self.free_seat(turn.view),
            device_counts: spec.devices(),
            devices: self.assign_devices(spec),
            quota_revision,
            provisional,
            volumes: match spec.has_disk_volumes() {
                true => spec.owners(slot).map(|owner| owner.hash()).collect(),
                false => Vec::new(),
            },
            attachments: spec.attachments(slot).map(|(owner, _)| owner.hash()).collect(),
            ..ClaimRecord::default()
        };
        let withheld = self.withhold(turn, spec, &record);
        let pod = LocalPod::new(turn.now_us, record, Some(spec.clone()), Phase::Active);
        self.local_pods.insert(id.clone(), LocalPod { withheld, ..pod });
        self.publish(turn, &id);
        self.start(turn, &id);
        if offer != 0 {
            self.answered.push(turn.now_us, offer, id.clone());
        }
        id
    }

    pub(super) fn start(&mut self, turn: &mut Turn<'_>, id: &str) {
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        let Some(spec) = local_pod.spec.clone() else { return };
        if !local_pod.record.attachments.iter().all(|volume| self.attached.contains_key(volume)) {
            local_pod.phase = Phase::RetryAt(turn.now_us + super::attach::CHECK_US);
            return;
        }
        let record = local_pod.record.clone();
        turn.out.push(Output::Start(Claim { id: id.to_owned(), spec, record }));
    }

    fn accept(&mut self, turn: &mut Turn<'_>, to: &str, offer: u64, id: &str) {
        let Some(local_pod) = self.local_pods.get(id) else { return };
        let body = brief(&local_pod.record);
        let free = self.free();
        turn.send(to, Message::Accept { offer, body, free });
    }

    fn refuse(&mut self, turn: &mut Turn<'_>, to: &str, offer: &Offer, reason: Refusal) {
        let message = Message::Refuse {
            offer: offer.id,
            namespace: offer.namespace.clone(),
            app: offer.app.clone(),
            slot: offer.slot,
            reason,
            free: self.free(),
        };
        turn.send(to, message);
    }

    pub(crate) fn parked_apps(&self) -> Vec<AppKey> {
        self.parked.iter().map(|p| AppKey::new(&p.offer.namespace, &p.offer.app)).collect()
    }

    /// Retries the offers that waited for this app's spec, and refuses those that timed out.
    pub(crate) fn unpark(&mut self, turn: &mut Turn<'_>, app: Option<(&AppKey, &mut App)>) {
        let now_us = turn.now_us;
        if let Some((key, app)) = app {
            let ready = |p: &ParkedOffer| {
                p.offer.namespace == key.namespace()
                    && p.offer.app == key.app()
                    && p.offer.generation <= app.generation
            };
            let (go, stay) = std::mem::take(&mut self.parked).into_iter().partition(ready);
            self.parked = stay;
            for p in go {
                self.offered(turn, &p.from, app, p.offer, p.until);
            }
        }
        let (late, stay) = std::mem::take(&mut self.parked)
            .into_iter()
            .partition::<Vec<_>, _>(|p| p.until <= now_us);
        self.parked = stay;
        for p in late {
            self.refuse(turn, &p.from, &p.offer, p.reason);
        }
    }
}

/// Whether another node serves the slot and has no reason to stop. Such a slot gets no second pod,
/// whoever offers it.
fn taken(turn: &Turn<'_>, app: &App, offer: &Offer) -> bool {
    let key = AppKey::new(&offer.namespace, &offer.app);
    turn.view.claims_of(&key).any(|c| {
        let r = &c.record;
        if is_done(turn.view, app, r) && r.slot == offer.slot {
            return true;
        }
        let serves = r.slot == offer.slot && r.template == offer.template && r.holds();
        let other = serves && r.state != ClaimState::Stopping && r.node != turn.me();
        other && turn.view.is_live(r) && !turn.view.must_leave(r)
    })
}

/// An id that no current or recent pod of this node has; late messages about that one would hit the
/// new one.
fn new_id(turn: &mut Turn<'_>) -> String {
    loop {
        let random = turn.rng.next_u64();
        let id = claim_id(turn.me(), random);
        if !turn.view.knew_claim(&id) {
            return id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_bounded_by_age_and_by_count() {
        let mut answers = Answers::default();
        for minute in 0..100 {
            answers.push(minute * 60_000_000, minute, minute.to_string());
        }
        assert_eq!((answers.claim_of(88), answers.claim_of(89)), (None, Some(&"89".into())));
        (100..5_000).for_each(|offer| answers.push(100 * 60_000_000, offer, String::new()));
        assert_eq!(answers.0.len(), ANSWERED_MAX);
    }
}
