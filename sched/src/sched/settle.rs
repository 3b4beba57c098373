//! The outcome of an update: it settles, and nothing older starts again, or it is rolled back.
//! Either holds until an operator signs another revision.
//!
//! The coordinator decides, and only with a majority, so that two never decide at once. It records
//! a failure in its rollout record; each node records a settled revision in its own claims. Both
//! are on all disks, so they outlive agents, coordinators and a power cut of the whole flock. A new
//! or reconnected coordinator adopts what any other node reports. If the pods that recorded it have
//! ended, a node that remembers the settlement tells a coordinator that rolls back.

use compact::BTreeSet;
use rand::Rng;

use super::Sched;
use crate::api::Output;
use crate::app::Revision;
use crate::hash;
use crate::msg::Message;
use crate::record::{ClaimRecord, ClaimState, RolloutRecord};
use crate::turn::Turn;
use crate::view::{AppKey, View};

/// The interval of checks on apps whose pods have changed.
const CHECK_US: u64 = 1_000_000;
/// Witnesses needed when this node has seen nothing itself.
const WITNESSES_MIN: usize = 2;
/// For this long a coordinator accepts a single witness: an earlier decision may still be in
/// flight.
const LEARN_US: u64 = 60_000_000;
/// Other nodes conclude this much later than the coordinator that a revision has settled, so it
/// decides unless it is stolen.
const LATE_US: u64 = 5_000_000;

impl Sched {
    /// Schedules a check whether an app's newest revision has settled.
    pub(super) fn settle_later(&mut self, now_us: u64, key: &AppKey) {
        if self.apps.get(key).is_some_and(|app| app.may_settle()) {
            self.trials.insert(key.clone());
            self.settle_at.get_or_insert(now_us + CHECK_US);
        }
    }

    pub(super) fn settle(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if self.settle_at.is_none_or(|at| at > now_us) {
            return;
        }
        self.settle_at = None;
        for key in std::mem::take(&mut self.trials) {
            self.learn_outcome(now_us, wall_ms, &key, rng, out);
            if self.served(now_us, &key) {
                self.settled(now_us, wall_ms, &key, rng, out);
            }
        }
    }

    /// Whether all slots have served the newest revision for long enough. Schedules another check
    /// if they soon may have.
    fn served(&mut self, now_us: u64, key: &AppKey) -> bool {
        let fresh = self.contact.is_fresh(now_us, self.live);
        let Some(app) = self.apps.get_mut(key).filter(|app| app.may_settle()) else { return false };
        let leads = app.coordination.is_some();
        let replicas = app.newest.as_ref().map_or(0, |newest| app.replicas_of(&newest.spec));
        let whole =
            app.newest.as_ref().is_some_and(|newest| is_whole(&self.view, key, newest, replicas));
        if !whole || (leads && app.undone) {
            app.whole_since = None;
            return false;
        }
        let since = *app.whole_since.get_or_insert(now_us);
        let watch_us = app.newest.as_ref().map_or(0, |newest| newest.spec.update.watch_ms * 1000);
        let due = now_us >= since + watch_us + if leads { 0 } else { LATE_US };
        if due && self.hold.is_none() && (fresh || !leads) {
            return true;
        }
        self.needs_quorum_check |= due && self.hold.is_none();
        self.settle_later(now_us, key);
        false
    }

    fn settled(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        key: &AppKey,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        let Some(app) = self.apps.get_mut(key) else { return };
        if let Some(coordination) = app.coordination.as_mut().filter(|_| app.undone) {
            turn.reset_failures(coordination);
        }
        app.settle();
        let generation = app.generation;
        self.admit.settled(&mut turn, key, generation);
        self.view.changes.touch(key);
        self.catalog(now_us, key);
        if self.is_coordinator(key) {
            self.mark(key, now_us);
        }
    }

    /// Tells a coordinator that has undone the newest revision that it has settled, if this node
    /// knows that.
    pub(super) fn contradict(&self, key: &AppKey, coordinator: &str, out: &mut Vec<Output>) {
        let Some(app) = self.apps.get(key).filter(|app| app.settled) else { return };
        let undone = |said: &RolloutRecord| said.undone == app.generation;
        if coordinator == self.config.node || app.rollouts.get(coordinator).filter(undone).is_none()
        {
            return;
        }
        let (namespace, name, generation) =
            (key.namespace().to_owned(), key.app().to_owned(), app.generation);
        let settled = Message::Settled { namespace, app: name, generation };
        // Names always fit.
        if let Ok(bytes) = settled.encode() {
            out.push(Output::Send { to: coordinator.to_owned(), bytes });
        }
    }

    /// Adopts the outcome of the newest revision from other nodes, and from this node's records
    /// before its restart.
    pub(super) fn learn_outcome(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        key: &AppKey,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let Some(app) = self.apps.get(key).filter(|app| app.may_settle()) else { return };
        let me = self.config.node.as_str();
        let coordinator = app.winner.as_ref().map_or(me, |(_, winner)| winner.as_str());
        let now = |said: &RolloutRecord| said.generation == app.generation;
        let learns = if coordinator == me {
            let since =
                app.coordination.as_ref().map_or(now_us, |coordination| coordination.since_us);
            now_us < since.max(self.held_us).max(self.joined_us) + LEARN_US
        } else {
            app.rollouts.get(coordinator).filter(now).is_none()
        };
        // Claims of dead nodes count too: they record the past.
        let claims = self.view.claims_of(key).map(|claim| claim.record);
        let told = claims.filter(|r| r.settled == app.generation).map(|r| r.node.clone());
        let told: BTreeSet<String> = told.chain(app.witnesses.iter().cloned()).collect();
        let heard = |node: &str| learns || node == me || self.may_coordinate(node, key);
        if told.len() >= WITNESSES_MIN || told.iter().any(|node| heard(node)) {
            return self.settled(now_us, wall_ms, key, rng, out);
        }
        if !app.fault.is_empty() {
            return;
        }
        let said = app.rollouts.iter().filter(|(_, said)| now(said) && !said.fault.is_empty());
        // The highest-ranked reporter wins.
        let rank = |(node, _): &(&str, _)| hash::rank(key.namespace(), key.app(), node);
        let said = said.filter(|(node, _)| heard(node)).max_by_key(rank);
        let Some((_, said)) = said else { return };
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        if let Some(app) = self.apps.get_mut(key) {
            app.fail(&said.fault, said.undone == said.generation);
            if let Some(coordination) = app.coordination.as_mut().filter(|_| app.undone) {
                turn.reset_failures(coordination);
            }
        }
        self.view.changes.touch(key);
        self.catalog(now_us, key);
        if self.is_coordinator(key) {
            self.mark(key, now_us);
        }
    }
}

/// Whether each slot has a ready pod of a revision.
fn is_whole(view: &View, key: &AppKey, revision: &Revision, replicas: u32) -> bool {
    let ready = |r: &ClaimRecord| {
        r.template == revision.template
            && r.ready
            && r.state == ClaimState::Running
            && view.is_live(r)
    };
    let claims = view.claims_of(key).map(|claim| claim.record);
    let slots: BTreeSet<u32> = claims.filter(|r| ready(r)).map(|r| r.slot).collect();
    slots.range(..replicas).count() >= replicas as usize
}
