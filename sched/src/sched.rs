//! One node's scheduler: the coordinator of some apps, and admission for itself.

use std::collections::VecDeque;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use rand::Rng;

use crate::admit::Admit;
use crate::api::{Config, Event, Input, Output, SMALL_FLOCK};
use crate::app::App;
use crate::contact::{QuorumCheck, RollCall};
use crate::guard::{Guard, Hold};
use crate::hash;
use crate::msg::Message;
use crate::paths::Prober;
use crate::record::RolloutRecord;
use crate::spec::Spec;
use crate::tiebreaker::Tiebreaker;
use crate::turn::Turn;
use crate::view::{AppKey, View};
use crate::volume::creation::Polls;

/// Answers that arrive within this time are handled together.
const COALESCE_ANSWERS_US: u64 = 1_000;
/// Messages of a node to itself handled within one step; more mean a loop between the two halves.
const LOCAL_MAX: usize = 10_000;
/// Apps reconciled within one step; the others follow in the next, after other input.
const RECONCILES_MAX: usize = 512;
/// The interval of checks whether a fence may be lifted.
const FENCE_CHECK_US: u64 = 100_000;

/// Both halves of scheduling on one node.
pub struct Sched {
    config: Config,
    pub(crate) view: View,
    guard: Guard,
    pub(crate) apps: BTreeMap<AppKey, Box<App>>,
    /// The apps that this node coordinates.
    coordinated: BTreeSet<AppKey>,
    /// The coordinated apps that are not at rest. Only these react to free room and lifted holds.
    active: BTreeSet<AppKey>,
    pub(crate) admit: Admit,
    agenda: agenda::Agenda,
    quotas: quotas::Quotas,
    spreads: spreads::Spreads,
    tiebreaker: Tiebreaker,
    prober: Prober,
    roll_call: Option<RollCall>,
    pub(crate) polls: Polls,
    daemons_dirty: bool,
    is_replaying: bool,
    /// When to forget deleted apps that have nothing left.
    retire_at: Option<u64>,
    /// When to check the claims that the map does not have.
    unconfirmed_at: Option<u64>,
    /// When to check local pods for surplus duplicates.
    trim_at: Option<u64>,
    /// Apps on trial whose pods changed, and when they are checked.
    trials: BTreeSet<AppKey>,
    settle_at: Option<u64>,
    /// Orders that wait for probes.
    deferred: Vec<obey::DeferredOrder>,
    /// Dropped orders by sender.
    disobeyed: BTreeMap<String, u64>,
    /// Apps that this node no longer coordinates, and may still have a record of.
    stepped_down: BTreeSet<AppKey>,
    /// Records that the map refused, by key.
    unwritten: BTreeMap<String, unwritten::RefusedWrite>,
    in_flight: usize,
    contact: QuorumCheck,
    needs_quorum_check: bool,
    /// Nodes alive, this one included, as of the last step.
    live: usize,
    local: VecDeque<Message>,
    /// The current hold on starts, and its text.
    hold: Option<Hold>,
    held: Option<String>,
    held_until: Option<u64>,
    held_since: Option<u64>,
    /// Another node was alive since this one started.
    met: bool,
    /// Since when this node has known the flock.
    joined_us: u64,
    /// When starts were held last: until then this node may have been cut off.
    held_us: u64,
    due: Option<u64>,
}

/// An app as this node sees it.
#[derive(Clone, Debug)]
pub struct AppStatus {
    pub namespace: String,
    pub app: String,
    pub generation: u64,
    /// Its spec; `None` when deleted.
    pub spec: Option<Arc<Spec>>,
    pub stopped: bool,
    /// Slots (for a daemon: nodes) wanted.
    pub desired: u32,
    /// Slots ready on the newest template.
    pub ready: u32,
    /// Slots ready on any template.
    pub available: u32,
    /// Claims on live nodes that hold resources.
    pub running: u32,
    /// The node that coordinates it, as seen from here; empty when there is none.
    pub coordinator: String,
    /// It is being updated, and would be undone if the newest generation failed.
    pub on_trial: bool,
    /// Why the newest generation failed; empty if it did not.
    pub fault: String,
    /// It was rolled back because of that.
    pub undone: bool,
    /// Its coordinator's last rollout record.
    pub rollout: Option<RolloutRecord>,
}

/// The parts of a [`Sched`] that a step works on, borrowed apart.
macro_rules! turn {
    ($self:ident, $now:expr, $wall:expr, $rng:expr, $out:expr) => {
        Turn {
            config: &$self.config,
            now_us: $now,
            wall_ms: $wall,
            rng: $rng,
            view: &mut $self.view,
            out: $out,
            in_flight: &mut $self.in_flight,
            has_quorum: $self.hold.is_none() && $self.contact.is_fresh($now, $self.live),
            is_held: $self.hold.is_some(),
            tie_broken: $self
                .hold
                .is_some_and(|hold| hold.permits_duplicates())
                .then(|| $self.contact.is_fresh($now, $self.live)),
            long_held: $self.held_since.is_some_and(|at| $now >= at + $crate::turn::LONG_HELD_US),
            needs_quorum_check: &mut $self.needs_quorum_check,
            local: &mut $self.local,
        }
    };
}

mod agenda;
mod apps;
mod daemons;
mod disk_quota;
mod inbox;
mod jobs;
mod members;
mod obey;
mod quotas;
mod records;
mod retire;
mod settle;
mod spreads;
mod unwritten;
mod volumes;

pub use disk_quota::DiskAccount;
pub use quotas::NamespaceStatus;

impl Sched {
    /// A node's scheduler. Feed what was on disk, [`Input::SelfRecord`], [`Input::Adopt`]s and
    /// [`Input::Recovered`] first; until the last it refuses all offers.
    #[must_use]
    pub fn new(config: Config, now_us: u64) -> Self {
        let view = View::new(&config.node);
        Self {
            config,
            view,
            guard: Guard::default(),
            apps: BTreeMap::new(),
            coordinated: BTreeSet::new(),
            admit: Admit::default(),
            active: BTreeSet::new(),
            agenda: agenda::Agenda::default(),
            quotas: quotas::Quotas::default(),
            spreads: spreads::Spreads::default(),
            tiebreaker: Tiebreaker::default(),
            prober: Prober::default(),
            roll_call: None,
            polls: Polls::default(),
            daemons_dirty: false,
            is_replaying: false,
            retire_at: None,
            unconfirmed_at: None,
            trim_at: None,
            trials: BTreeSet::new(),
            settle_at: None,
            deferred: Vec::new(),
            disobeyed: BTreeMap::new(),
            stepped_down: BTreeSet::new(),
            unwritten: BTreeMap::new(),
            in_flight: 0,
            contact: QuorumCheck::default(),
            needs_quorum_check: false,
            live: 1,
            local: VecDeque::new(),
            hold: None,
            held: None,
            held_until: None,
            held_since: None,
            met: false,
            joined_us: now_us,
            held_us: now_us,
            due: None,
        }
    }

    /// Handles one input and appends the resulting outputs.
    ///
    /// `now_us` is monotonic; `wall_ms` is written into records and breaks ties, nothing else.
    pub fn step(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        input: Input<'_>,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if let Input::Delay(delay_us) = input {
            self.view.delay_us = delay_us;
            return;
        }
        if self.due.is_some_and(|due| now_us > due + self.config.stall_ms * 1000) {
            // This node was stalled: others may have taken over meanwhile.
            self.settle_again(now_us);
        }
        (self.view.now_us, self.view.wall_ms) = (now_us, wall_ms);
        let foreign =
            matches!(input, Input::Record { key, .. } if !key.contains(&self.config.node));
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        match input {
            Input::Member { name, state } => self.member(now_us, wall_ms, name, state, rng, out),
            Input::Unreachable { name } => self.unreachable(now_us, wall_ms, name, rng, out),
            Input::Flapping { name } => self.view.heard(name),
            Input::Path { name, port, signal } => self.prober.signal(now_us, name, port, signal),
            Input::Record { key, body, writer } => {
                self.record(now_us, wall_ms, key, body, writer, rng, out);
            }
            Input::Spec { namespace, app, generation, spec, fallback, stopped } => {
                let key = AppKey::new(namespace, app);
                self.view.changes.touch(&key);
                let signed = (spec, fallback, stopped);
                self.spec(now_us, wall_ms, key, generation, signed, rng, out);
            }
            Input::Void { namespace, app } => {
                let key = AppKey::new(namespace, app);
                self.view.changes.touch(&key);
                self.void(&key);
            }
            Input::Message { from, bytes } => match Message::decode(bytes) {
                Ok(message) => self.message(now_us, wall_ms, from, message, rng, out),
                Err(error) => {
                    let event = Event::Malformed { from: from.to_owned(), key: None, error };
                    out.push(Output::Event(event));
                }
            },
            Input::Pod { claim, observed } => self.admit.observed(&mut turn, claim, observed),
            Input::Adopt { claim, record, observed } => {
                let key = AppKey::of(&record);
                self.admit.adopt(&mut turn, claim, record, observed);
                if let Some(app) = self.apps.get(&key) {
                    self.admit.find_specs(&key, app);
                }
            }
            Input::Leave { claim } => self.admit.stop(&mut turn, claim),
            Input::Unwritten { key, reason } => {
                self.refused_write(now_us, wall_ms, key, reason, rng, out);
            }
            Input::Replaying(is_replaying) => {
                self.is_replaying = is_replaying;
                if !is_replaying {
                    self.view.end_replay();
                }
                for key in self.apps.keys().cloned().collect::<Vec<_>>() {
                    self.update_coordination(now_us, &key, now_us);
                }
                self.settle_again(now_us);
            }
            Input::Recovered => {
                // Claims of pods that ended with the machine still record what has settled.
                for key in self.apps.keys().cloned().collect::<Vec<_>>() {
                    self.learn_outcome(now_us, wall_ms, &key, rng, out);
                }
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                self.admit.recover(&mut turn);
                for owner in turn.view.volumes.records.keys().cloned().collect::<Vec<_>>() {
                    self.admit.obey_volume(&mut turn, &owner);
                }
                self.settle_again(now_us);
                self.stepped_down.extend(self.apps.keys().cloned());
                self.daemons_dirty = true;
                for key in self.apps.keys().cloned().collect::<Vec<_>>() {
                    self.settle_later(now_us, &key);
                }
            }
            Input::SelfRecord(record) => {
                let before = turn.view.nodes[turn.me()].standing();
                self.admit.set_record(&mut turn, record);
                self.node_changed(now_us, &self.config.node.clone(), before);
                self.watch_spreads(now_us, None);
            }
            Input::Drain(drain) => {
                self.admit.set_drain(&mut turn, drain);
                self.review_spreads_soon(now_us);
                self.wake_all(now_us);
            }
            Input::Depart(departure) => self.admit.set_departure(&mut turn, departure),
            Input::AskToMove { group } => self.admit.ask_to_move(now_us, group),
            Input::Away => {
                self.admit.away(&mut turn);
                self.settle_again(now_us);
            }
            Input::Move { claim, to } => self.admit.request_move(&mut turn, claim, to),
            Input::Devices(devices) => {
                self.admit.set_devices(&mut turn, devices);
                self.wake_active(now_us);
            }
            Input::Quota { namespace, quota } => self.set_quota(now_us, namespace, quota),
            Input::Load { namespace, app, load } => {
                let key = AppKey::new(namespace, app);
                if let Some((_, coordinator)) = self.apps.get(&key).and_then(|a| a.winner.as_ref())
                {
                    let (namespace, app) = key.to_names();
                    turn.send(coordinator, Message::Load { namespace, app, load });
                }
            }
            Input::Volume { owner, record } => {
                self.set_volume((now_us, wall_ms), owner, record, rng, out);
            }
            Input::CreateVolume { owner, abandon } => {
                let epoch = if abandon { self.next_epoch(owner) } else { self.signed_epoch(owner) };
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                self.polls.begin(&mut turn, owner, epoch.max(1), abandon);
            }
            Input::EndCreation { owner } => self.polls.end(owner),
            Input::LogSynced { ticket } => self.polls.log_synced(ticket),
            Input::LostSites(sites) => self.view.lost_sites = sites,
            Input::TiebreakerReplied => self.tiebreaker.replied(now_us),
            Input::Timer | Input::Delay(_) => {}
        }
        if foreign && self.idle(now_us) {
            self.due = self.due.into_iter().chain(self.record_deadline()).min();
            return;
        }
        self.work(now_us, wall_ms, rng, out);
    }

    /// Whether there is nothing to do before the next deadline. Most records concern pods that this
    /// node neither runs nor coordinates.
    fn idle(&self, now_us: u64) -> bool {
        let waits = |at: &u64| *at > now_us;
        self.due.as_ref().is_none_or(waits)
            && self.agenda.next_deadline().as_ref().is_none_or(waits)
            && !self.daemons_dirty
            && !self.needs_quorum_check
            && self.local.is_empty()
            && self.stepped_down.is_empty()
            && self.admit.idle()
    }

    /// The deadlines that a record can change.
    fn record_deadline(&self) -> impl Iterator<Item = u64> {
        let looks = [self.retire_at, self.unconfirmed_at, self.trim_at, self.settle_at];
        let reviews = [self.quotas.review_at, self.admit.review_at, self.agenda.next_deadline()];
        looks.into_iter().chain(reviews).chain([self.spreads.review_at]).flatten()
    }

    /// Does the work that is due after any input.
    fn work(&mut self, now_us: u64, wall_ms: u64, rng: &mut dyn Rng, out: &mut Vec<Output>) {
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        self.admit.timers(&mut turn);
        self.contact.timer(&mut turn);
        for (key, id) in self.admit.leaves_due(now_us) {
            let mut turn = turn!(self, now_us, wall_ms, rng, out);
            if let Some(app) = self.apps.get_mut(&key) {
                self.admit.leave_timer(&mut turn, &key, app, &id);
            }
        }
        self.retire(now_us);
        self.expire_unconfirmed(now_us, wall_ms, rng, out);
        self.write_again(now_us, wall_ms, rng, out);
        self.trim_duplicates(now_us, wall_ms, rng, out);
        self.settle(now_us, wall_ms, rng, out);
        self.delete_own_rollouts(now_us, out);
        self.hold(now_us, out);
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        self.admit.set_reaches_tiebreaker(&mut turn, self.tiebreaker.is_reachable());
        let failed = self.prober.poll(turn.view, turn.out);
        self.admit.set_failed_probes(&mut turn, failed);
        self.fence(now_us, wall_ms, rng, out);
        self.review_quotas(now_us, wall_ms, rng, out);
        self.review_spreads(now_us, wall_ms, rng, out);
        self.advance_polls((now_us, wall_ms), rng, out);
        let mut reconciles = 0..if self.is_replaying { 0 } else { RECONCILES_MAX };
        for _ in 0..LOCAL_MAX {
            self.report_changes(now_us, wall_ms, rng, out);
            if let Some(message) = self.local.pop_front() {
                let me = self.config.node.clone();
                self.message(now_us, wall_ms, &me, message, rng, out);
            } else if self.daemons_due(now_us) {
                self.run_daemons(now_us, wall_ms, rng, out);
            } else if let Some(key) = reconciles.next().and_then(|_| self.agenda.pop_due(now_us)) {
                self.coordinate(now_us, wall_ms, &key, rng, out);
            } else {
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                self.admit.advance_gate(&mut turn, &mut self.apps);
                if self.local.is_empty() && self.admit.changed.is_empty() {
                    break;
                }
            }
        }
        if std::mem::take(&mut self.needs_quorum_check) {
            let mut turn = turn!(self, now_us, wall_ms, rng, out);
            self.contact.want(&mut turn);
        }
        // A backlog is no stall.
        self.due = self.deadline().map(|at| at.max(now_us));
    }

    /// Ends the fence of a node that was away, once it has heard enough of the flock for long
    /// enough.
    fn fence(&mut self, now_us: u64, wall_ms: u64, rng: &mut dyn Rng, out: &mut Vec<Output>) {
        if !self.admit.fence_due(now_us) {
            return;
        }
        let heard = now_us >= self.joined_us + self.settle_us();
        if heard && self.contact.is_fresh(now_us, self.live) {
            let mut turn = turn!(self, now_us, wall_ms, rng, out);
            self.admit.back(&mut turn);
        } else {
            self.needs_quorum_check |= !self.contact.is_fresh(now_us, self.live);
            self.admit.schedule_fence_check(now_us + FENCE_CHECK_US);
        }
    }

    /// When [`Input::Timer`] is due, microseconds on the clock of `now_us`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.due
    }

    fn deadline(&self) -> Option<u64> {
        let timers = [self.admit.next_deadline(), self.held_until, self.polls.next_deadline()];
        let probes = [
            self.contact.next_deadline(),
            self.tiebreaker.next_deadline(),
            self.prober.next_deadline(),
        ];
        let rewrites = self.unwritten.values().map(|u| u.at);
        timers
            .into_iter()
            .chain(probes)
            .flatten()
            .chain(rewrites)
            .chain(self.record_deadline())
            .min()
    }

    fn mark(&mut self, key: &AppKey, at: u64) {
        self.agenda.schedule(key, at);
    }

    /// For changes that can disturb an app at rest.
    fn wake_all(&mut self, at: u64) {
        self.coordinated.iter().for_each(|key| self.agenda.schedule(key, at));
        self.daemons_dirty = true;
    }

    /// For changes that only matter to apps with something to do.
    fn wake_active(&mut self, at: u64) {
        self.active.iter().for_each(|key| self.agenda.schedule(key, at));
        self.daemons_dirty = true;
    }

    fn settle_us(&self) -> u64 {
        let small = self.view.roster() <= SMALL_FLOCK;
        1000 * if small { self.config.settle_small_ms } else { self.config.settle_ms }
    }

    /// This node's view may be stale: all its apps wait for gossip to catch up.
    fn settle_again(&mut self, now_us: u64) {
        self.joined_us = now_us;
        self.contact.forget();
        let until = now_us + self.settle_us();
        for (key, app) in &mut self.apps {
            if let Some(coordination) = &mut app.coordination {
                coordination.settle_until = coordination.settle_until.max(until);
                self.agenda.schedule(key, until);
            }
        }
    }

    /// Why starts are held on this node.
    #[must_use]
    pub fn held(&self) -> Option<&str> {
        self.held.as_deref()
    }

    /// A failing quorum check, as the coordinator published it in its rollout record.
    pub(crate) fn trouble(app: &App) -> String {
        app.rollout().map(|r| r.held).unwrap_or_default()
    }

    /// Whether at most half of the flock is alive, as seen from here. The other nodes may then know
    /// newer records.
    #[must_use]
    pub fn lacks_majority(&self) -> bool {
        self.view.live() * 2 <= self.view.voters()
    }

    /// Whether a pod of this node may use a replicated or network volume. Those of a deleted app
    /// count until they have stopped.
    #[must_use]
    pub fn is_mounted_here(&self, owner: &crate::Owner) -> bool {
        self.admit.local_pods.values().any(|pod| pod.mounts(owner))
    }

    #[must_use]
    pub fn node(&self) -> &str {
        &self.config.node
    }

    pub(crate) fn roster(&self) -> usize {
        self.view.roster()
    }
}

/// The live node that ranks highest for an app.
pub(crate) fn winner(view: &View, key: &AppKey) -> Option<(u64, String)> {
    let live = view.nodes.iter().filter(|(_, n)| n.live());
    let rank = hash::ranks(key.namespace(), key.app());
    let best = live.map(|(name, _)| (rank(name), name)).max();
    best.map(|(rank, name)| (rank, name.clone()))
}
