//! An app's status: the coordinator's rollout record, and the counts that any node computes.

use std::ops::Bound;
use std::sync::Arc;

use compact::BTreeMap;

use crate::api::{Event, Output};
use crate::app::{App, CoordinatorState};
use crate::coordinator::{Slot, gather, is_done, order};
use crate::place::{Placement, Reject, Tally, fits};
use crate::record::{ClaimState, RolloutRecord, rollout_key};
use crate::sched::{AppStatus, Sched};
use crate::spec::{Kind, Spec};
use crate::turn::Turn;
use crate::view::{AppKey, ClaimRef, View};

/// Changes of the counts alone are written at most this often, microseconds.
const COUNTS_US: u64 = 1_000_000;
/// The completed slots that fit into a rollout record. Further ones are known by their claims.
const COMPLETED_MAX: usize = 4096;

/// Slots wanted, ready on the newest template, and claims that hold resources on live nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) desired: u32,
    pub(crate) ready: u32,
    /// Slots ready on any template.
    pub(crate) available: u32,
    pub(crate) running: u32,
    /// Slots that are done, and those of them that failed.
    pub(crate) over: (u32, u32),
}

pub(crate) fn counts(view: &View, key: &AppKey, app: &App) -> Counts {
    // For each slot that is ready, whether it is so on the newest template.
    let mut slots: BTreeMap<(u32, String), bool> = BTreeMap::new();
    // For each slot that is over, whether one of its pods has completed.
    let mut over: BTreeMap<(u32, String), bool> = BTreeMap::new();
    let mut counts = Counts { desired: app.slots().len() as u32, ..Counts::default() };
    let daemon = app.is_daemon();
    let job = app.spec.as_ref().is_some_and(|spec| spec.kind == Kind::Job);
    if let Some(spec) = app.wanted().filter(|s| s.kind == Kind::Daemon) {
        counts.desired = daemon_nodes(view, spec);
    }
    for claim in view.claims_of(key) {
        let r = &claim.record;
        let slot = || (r.slot, if daemon { r.node.clone() } else { String::new() });
        if is_done(view, app, r) && (daemon || app.has_slot(r.slot)) {
            let is_completed = r.state != ClaimState::Broken;
            *over.entry(slot()).or_default() |= is_completed;
            if is_completed {
                slots.insert(slot(), true);
            }
        }
        if !r.holds() || !view.is_live(r) {
            continue;
        }
        counts.running += 1;
        // A job is ready when it is done.
        let serves = view.is_ready(r) && r.state != ClaimState::Stopping && !job;
        if serves && (daemon || app.has_slot(r.slot)) {
            *slots.entry(slot()).or_default() |= app.is_current(r);
        }
    }
    for slot in &app.completed {
        over.insert((*slot, String::new()), true);
        slots.insert((*slot, String::new()), true);
    }
    counts.over =
        (over.len() as u32, over.values().filter(|completed| !**completed).count() as u32);
    counts.available = slots.len() as u32;
    counts.ready = slots.values().filter(|ready| **ready).count() as u32;
    counts
}

/// The live nodes that a daemon runs on.
pub(crate) fn daemon_nodes(view: &View, spec: &Spec) -> u32 {
    let fits = |n: &&crate::view::Node| {
        n.live() && n.record.as_ref().is_some_and(|r| fits(spec, r).is_ok())
    };
    view.nodes.values().filter(fits).count() as u32
}

/// A rejection's word for people.
pub(crate) fn reject_text(reject: &Reject, spec: &Spec, tally: &Tally) -> String {
    match reject {
        Reject::Dead => "dead".into(),
        Reject::Suspect => "suspect".into(),
        Reject::NoRecord => "node has not reported its capacity yet".into(),
        Reject::Draining => "draining".into(),
        Reject::Cordoned => "cordoned".into(),
        Reject::Tiebreaker => "runs no pods".into(),
        Reject::Architecture => {
            format!("no image for {}", spec.place.no_image_for.map_or("", abi::Arch::name))
        }
        Reject::Taint => "taint".into(),
        Reject::Affinity(at) => tally.rule(*at).into(),
        Reject::Devices(at) => spec.devices().into_keys().nth(*at).unwrap_or_default(),
        Reject::Require(at) => {
            let expr = spec.place.require.get(*at).map(ToString::to_string).unwrap_or_default();
            format!("require {expr}")
        }
        Reject::Lacks(at) => match spec.demands().get(*at) {
            Some(demand) => format!("lacks {demand}"),
            None => "lacks a required feature".into(),
        },
        Reject::Data => "volume is on another node".into(),
        Reject::Disk => "disk".into(),
        Reject::Unique => "unique host".into(),
        Reject::Cpu => "cpu".into(),
        Reject::Memory => "memory".into(),
        Reject::Pods => "pods".into(),
        Reject::Unlabelled(at) => {
            format!("lacks the label {}", spec.place.spread.get(*at).map_or("", |s| s.by.as_str()))
        }
        Reject::Skew(at) => {
            format!("{} skew", spec.place.spread.get(*at).map_or("", |s| s.by.as_str()))
        }
        Reject::Avoided => "node refused the pod recently".into(),
    }
}

impl Turn<'_> {
    /// Writes the rollout record when it says something new. `slots` if they were gathered just
    /// now. True: the map has the present state.
    pub(crate) fn write_rollout(
        &mut self,
        key: &AppKey,
        app: &mut App,
        coordination: &mut CoordinatorState,
        held: Option<&str>,
        slots: Option<BTreeMap<u32, Slot>>,
    ) -> bool {
        let slots = slots.unwrap_or_else(|| gather(self, key, app, coordination));
        coordination.unanswered_stops.retain(|id| coordination.stops.contains_key(id));
        let record = self.rollout(key, app, coordination, held, &slots);
        coordination.is_unplaceable &= record.pending > 0;
        let me = self.me().to_owned();
        let map_key = rollout_key(key.namespace(), key.app(), &me);
        if app.spec.is_none() && self.view.claims_of(key).next().is_none() {
            // Deleted, with nothing left to report.
            if app.rollouts.remove(&me).is_some() {
                self.view.changes.touch(key);
                coordination.written = None;
                self.out.push(Output::Delete { key: map_key });
            }
            return false;
        }
        if coordination.rewrite_at.is_some_and(|at| at <= self.now_us) {
            coordination.written = None;
        }
        if let Some(at) = coordination.rewrite_at {
            coordination.wake = coordination.wake.min(at.max(self.now_us + 1));
        }
        if coordination.written.as_ref() == Some(&record) {
            return true;
        }
        let counts_only = coordination.written.as_ref().is_some_and(|w| {
            let (ready, pending, rejected) =
                (record.ready, record.pending, record.rejected.clone());
            let completed = record.completed.clone();
            RolloutRecord { ready, pending, rejected, completed, ..w.clone() } == record
        });
        if counts_only && self.now_us < coordination.written_us + COUNTS_US {
            coordination.wake = coordination.wake.min(coordination.written_us + COUNTS_US);
            return false;
        }
        if coordination.written.as_ref().is_none_or(|w| w.phase != record.phase) {
            let (app, phase) = (key.to_string(), record.phase.clone());
            self.event(Event::Phase { app, phase });
        }
        self.out.push(Output::Put { key: map_key, body: record.encode() });
        coordination.written_us = self.now_us;
        coordination.rewrite_at = None;
        self.view.changes.touch(key);
        app.rollouts.insert(&me, &record);
        coordination.written = Some(record);
        true
    }

    fn rollout(
        &self,
        key: &AppKey,
        app: &App,
        coordination: &CoordinatorState,
        held: Option<&str>,
        slots: &BTreeMap<u32, Slot>,
    ) -> RolloutRecord {
        let counts = counts(self.view, key, app);
        // A slot that waits for its turn is not pending yet.
        let first_waiting = app.wanted().map_or(u32::MAX, |it| order::first_waiting(it, slots));
        let is_due =
            |(n, s): &(&u32, &Slot)| s.live.is_empty() && (**n < first_waiting || s.is_lost);
        let pending = slots.range(app.slots()).filter(is_due).count() as u32;
        let pending =
            if app.is_daemon() { counts.desired.saturating_sub(counts.ready) } else { pending };
        // A job's slots beyond `parallelism` are not pending yet.
        let at_once = app.wanted().and_then(|spec| spec.parallelism).unwrap_or(u32::MAX);
        let full = slots.values().filter(|s| s.under_way()).count() >= at_once as usize;
        let pending = if full { 0 } else { pending };
        let old = |s: &Slot| s.live.iter().any(|h| !h.current);
        // A quota that running replicas exceed, or that only caps the autoscaler, holds nothing
        // yet.
        let changing = pending > 0 || slots.values().any(old);
        let waits =
            !coordination.waits.is_empty() && (changing || coordination.restriction.is_none());
        let replaces =
            self.tie_broken.is_some() && app.wanted().is_some_and(|s| s.tolerates_duplicates());
        let held = held.filter(|_| !replaces);
        let phase = if app.wanted().is_none() {
            if counts.running > 0 { "stopping" } else { "stopped" }
        } else if (pending > 0 && held.is_some()) || waits {
            "held"
        } else if (!app.fault.is_empty() && !app.undone)
            || app.wanted().is_some_and(|spec| spec.update.paused)
        {
            "paused"
        } else if slots.values().any(old) {
            if app.undone { "undoing" } else { "rolling" }
        } else if pending > 0 {
            "placing"
        } else if app.is_cron() {
            if counts.running > 0 { "running" } else { "scheduled" }
        } else if counts.over.0 >= counts.desired && counts.desired > 0 {
            if counts.over.1 > 0 { "failed" } else { "completed" }
        } else if app.spec.as_ref().is_some_and(|spec| spec.kind == Kind::Job) {
            "running"
        } else if counts.ready < counts.desired {
            "starting"
        } else if app.undone {
            "undone"
        } else {
            "steady"
        };
        let mut record = RolloutRecord {
            generation: app.generation,
            term: coordination.term,
            phase: phase.to_owned(),
            held: if phase == "held" {
                held.unwrap_or(&coordination.waits).to_owned()
            } else {
                String::new()
            },
            desired: counts.desired,
            ready: counts.ready,
            pending,
            last_failure: coordination.last_failure.clone(),
            undone: if app.undone { app.generation } else { 0 },
            fault: app.fault.clone(),
            run: app.runs.last,
            decided: app.runs.decided,
            done: app.runs.done,
            failed: app.runs.failed,
            scaled: app.wanted().filter(|s| s.scale.is_some()).map(|spec| spec.replicas),
            completed: app.completed.iter().copied().take(COMPLETED_MAX).collect(),
            stop: coordination.unanswered_stops.iter().cloned().collect(),
            ..RolloutRecord::default()
        };
        let unoffered = |n: &u32| slots.get(n).is_some_and(|s| s.live.is_empty() && !s.offered);
        if phase == "placing"
            && coordination.is_unplaceable
            && let Some(spec) = app.wanted()
            && let Some(slot) = slots.keys().copied().find(unoffered)
        {
            let tally = Tally::new(self.view, key, spec, &|id| coordination.stops.contains_key(id));
            let avoid = |node: &str| coordination.avoid.contains_key(node);
            let placement = Placement {
                view: self.view,
                key,
                spec,
                slot,
                tally: &tally,
                avoid: &avoid,
                moves: false,
            };
            let (feasible, rejected) = placement.filter();
            if feasible.is_empty() {
                for (reject, nodes) in rejected {
                    record.rejected.insert(reject_text(&reject, spec, &tally), nodes.len() as u32);
                }
            }
        }
        record
    }
}

impl Sched {
    /// All apps with a spec seen, in order of `(namespace, app)`. Deleted ones stay while pods of
    /// them run.
    pub fn apps(&self) -> impl Iterator<Item = AppStatus> {
        self.apps_after(None)
    }

    /// The same from the first app after this one on, `(namespace, app)`: a long list can be made
    /// in pieces.
    pub fn apps_after(&self, after: Option<(&str, &str)>) -> impl Iterator<Item = AppStatus> {
        let after = after.map(|(namespace, app)| AppKey::new(namespace, app));
        let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let apps = self.apps.range((from, Bound::Unbounded));
        apps.filter_map(|(key, app)| self.status_of(key, app))
    }

    /// Apps without a spec whose pods are not all gone, `(namespace, app)`, from the first one
    /// after this one on.
    pub fn leftovers_after(
        &self,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = (&str, &str)> {
        let after = after.map(|(namespace, app)| AppKey::new(namespace, app));
        let has_spec = |key: &AppKey| self.apps.get(key).is_some_and(|app| app.spec.is_some());
        let left = self.view.apps_after(after.as_ref()).filter(move |key| !has_spec(key));
        left.map(AppKey::names)
    }

    /// One app, as [`Sched::apps`] tells of it.
    #[must_use]
    pub fn status(&self, namespace: &str, app: &str) -> Option<AppStatus> {
        let key = AppKey::new(namespace, app);
        self.status_of(&key, self.apps.get(&key)?)
    }

    /// The running apps that have `[scale]`, with their present `replicas`.
    pub fn autoscaled(&self) -> impl Iterator<Item = &Spec> {
        self.view.catalog.autoscaled()
    }

    /// The specs of the apps that should run and publish ports or host names, by name.
    pub fn publishing(&self) -> impl Iterator<Item = &Spec> {
        self.view.catalog.publishing()
    }

    /// The spec of an app.
    #[must_use]
    pub fn spec_of(&self, namespace: &str, app: &str) -> Option<&Spec> {
        self.apps.get(&AppKey::new(namespace, app))?.spec.as_deref()
    }

    /// The version that a pod runs, as shown to people; 0 if unknown. A newer version with the same
    /// template counts as running.
    #[must_use]
    pub fn version_of(&self, record: &crate::ClaimRecord) -> u64 {
        self.spec_of_pod(record).map_or(record.version, |spec| spec.version)
    }

    /// The spec that a pod runs, if that is its app's newest one or the fallback.
    #[must_use]
    pub fn spec_of_pod(&self, record: &crate::ClaimRecord) -> Option<&Spec> {
        let app = self.apps.get(&AppKey::new(&record.namespace, &record.app))?;
        let mut known = app.newest.iter().chain(&app.fallback);
        known.find(|revision| revision.template == record.template).map(|it| &*it.spec)
    }

    /// The priority of a pod's app, within its namespace's quota; 0 if the app is unknown.
    #[must_use]
    pub fn priority_of(&self, record: &crate::ClaimRecord) -> i32 {
        let spec = self.spec_of(&record.namespace, &record.app);
        spec.map_or(0, |spec| self.view.catalog.priority(spec))
    }

    fn status_of(&self, key: &AppKey, app: &App) -> Option<AppStatus> {
        if app.generation == 0 {
            return None;
        }
        let counts = counts(&self.view, key, app);
        let there = app.spec.is_some() || counts.running > 0;
        there.then(|| AppStatus {
            namespace: key.namespace().to_owned(),
            app: key.app().to_owned(),
            generation: app.generation,
            spec: app.spec.clone(),
            stopped: app.stopped,
            on_trial: app.on_trial(),
            fault: app.fault.clone(),
            undone: app.undone,
            desired: counts.desired,
            ready: counts.ready,
            available: counts.available,
            running: counts.running,
            coordinator: app.winner.as_ref().map(|(_, w)| w.clone()).unwrap_or_default(),
            rollout: app.rollout(),
        })
    }

    /// All claims known, in order of id: those of dead nodes too.
    pub fn claims(&self) -> impl Iterator<Item = ClaimRef<'_>> {
        self.view.claims().map(|claim| claim.record)
    }

    /// Whether a pod serves: it is ready, and its node is not in maintenance.
    pub fn is_ready(&self, record: &crate::ClaimRecord) -> bool {
        self.view.is_ready(record) && record.state == ClaimState::Running
    }

    /// Whether a pod was told to stop while it served, and its node is not in maintenance.
    pub fn is_terminating(&self, record: &crate::ClaimRecord) -> bool {
        let stopping = record.state == ClaimState::Stopping;
        stopping && record.serving && self.view.carries_packets(&record.node)
    }

    /// Whether a pod's containers run, ready or not: it is not about to end, and no other may have
    /// taken its place.
    pub fn is_running(&self, record: &crate::ClaimRecord) -> bool {
        let running = record.state == ClaimState::Running && !record.fenced;
        running && self.view.carries_packets(&record.node)
    }

    /// All claims in order of namespace, app and id, from the first after this one on: a long list
    /// can be made in pieces.
    pub fn claims_by_app<'a>(
        &'a self,
        after: Option<(&str, &str, &str)>,
    ) -> impl Iterator<Item = ClaimRef<'a>> + use<'a> {
        let after = after.map(|(namespace, app, id)| (AppKey::new(namespace, app), id));
        let rest = after.as_ref().map(|(key, id)| self.view.claims_of_after(key, id));
        let later = self.view.apps_after(after.as_ref().map(|(key, _)| key));
        let later = later.flat_map(|key| self.view.claims_of(key));
        rest.into_iter().flatten().chain(later).map(|claim| claim.record)
    }

    /// One claim, by its id.
    #[must_use]
    pub fn claim(&self, id: &str) -> Option<ClaimRef<'_>> {
        self.view.claim(id).map(|claim| claim.record)
    }

    /// The claims of one app, from the first id after this one on.
    pub fn claims_of(
        &self,
        namespace: &str,
        app: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = ClaimRef<'_>> {
        let claims =
            self.view.claims_of_after(&AppKey::new(namespace, app), after.unwrap_or_default());
        claims.map(|claim| claim.record)
    }

    /// The claims of one app on one node. Their ids begin alike, so no others are unpacked.
    pub fn claims_at<'a>(
        &'a self,
        namespace: &str,
        app: &str,
        node: &'a str,
    ) -> impl Iterator<Item = ClaimRef<'a>> + use<'a> {
        self.view.claims_at(&AppKey::new(namespace, app), node)
    }

    /// The claims that the map has of one node.
    pub fn claims_on(&self, node: &str) -> impl Iterator<Item = ClaimRef<'_>> {
        self.view.claims_on(node)
    }

    /// Whether two of [`Sched::claims_on`] have one address. It is much quicker than reading them.
    #[must_use]
    pub fn repeats_an_address(&self, node: &str) -> bool {
        self.view.repeats_an_address(node)
    }

    /// A node's record, for callers that would otherwise keep a copy.
    #[must_use]
    pub fn record_of(&self, node: &str) -> Option<&Arc<crate::NodeRecord>> {
        self.view.nodes.get(node)?.record.as_ref()
    }

    /// The counted devices that the claims of a node hold, by kind.
    #[must_use]
    pub fn devices_used(&self, node: &str) -> BTreeMap<String, u32> {
        self.view.nodes.get(node).map(|n| n.devices_used.clone()).unwrap_or_default()
    }

    /// What the claims of a node hold: `(cpu_milli, memory_bytes, pods)`.
    #[must_use]
    pub fn used(&self, node: &str) -> (u64, u64, u32) {
        let used = self.view.nodes.get(node).map(|n| n.used).unwrap_or_default();
        (used.cpu_milli, used.memory_bytes, used.pods)
    }
}
