//! The state of one app on this node, and its coordinator's state.

use std::ops::Range;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};

use crate::autoscale::Autoscaler;
use crate::coordinator::Runs;
use crate::quota::ledger::Restriction;
use crate::record::{ClaimRecord, RolloutRecord};
use crate::rollouts::Rollouts;
use crate::spec::{Kind, Spec};
use crate::view::Amounts;

/// A release repeats a record within this many revisions.
const REPEAT_REVS: u64 = 8;

/// A version of an app: its spec and template hash.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Revision {
    pub(crate) spec: Arc<Spec>,
    pub(crate) template: u64,
}

impl Revision {
    pub(crate) fn new(spec: Arc<Spec>) -> Self {
        Self { template: spec.template(), spec }
    }
}

/// One app on one node.
#[derive(Debug, Default)]
pub(crate) struct App {
    /// Newest generation seen; 0 until a spec was.
    pub(crate) generation: u64,
    /// When it arrived here.
    pub(crate) received_us: u64,
    /// The autoscaler's last count; `spec` has it as its `replicas`.
    pub(crate) scaled: Option<u32>,
    /// The spec in effect: the newest, or the fallback after a rollback.
    pub(crate) spec: Option<Arc<Spec>>,
    pub(crate) stopped: bool,
    pub(crate) template: u64,
    /// The newest revision, as signed.
    pub(crate) newest: Option<Revision>,
    /// The one revision that may run instead until the newest has settled; signed with it.
    pub(crate) fallback: Option<Revision>,
    /// The update to the newest revision failed: the fallback applies.
    pub(crate) undone: bool,
    /// Why the newest revision failed, whether rolled back or paused; empty if it did not.
    pub(crate) fault: String,
    /// The newest revision has served in all slots: nothing older starts any more. Like `undone` it
    /// holds until an operator signs another.
    pub(crate) settled: bool,
    /// Nodes that reported it as settled.
    pub(crate) witnesses: BTreeSet<String>,
    /// Since when every slot has had a ready pod of the newest revision.
    pub(crate) whole_since: Option<u64>,
    /// The highest term of each coordinator. Each counts its own, so a liar exhausts only its own.
    pub(crate) terms: BTreeMap<String, u64>,
    /// The distribution of its pods when the current change began.
    pub(crate) spread: Option<Box<Spread>>,
    /// The rollout records of its current and recent coordinators.
    pub(crate) rollouts: Rollouts,
    /// The live node that ranks highest, with its rank.
    pub(crate) winner: Option<(u64, String)>,
    /// The slots of a job that are known to have completed in its present template.
    pub(crate) completed: BTreeSet<u32>,
    /// Of a cron app.
    pub(crate) runs: Runs,
    /// Set while this node is the coordinator.
    pub(crate) coordination: Option<Box<CoordinatorState>>,
}

/// Slots that each node served alone.
#[derive(Debug)]
pub(crate) struct Spread {
    pub(crate) generation: u64,
    pub(crate) taken_us: u64,
    pub(crate) alone: BTreeMap<String, usize>,
}

impl App {
    /// Applies a signed submission.
    pub(crate) fn apply_submission(
        &mut self,
        generation: u64,
        spec: Option<Arc<Spec>>,
        fallback: Option<Arc<Spec>>,
        stopped: bool,
    ) {
        let before = (self.generation, self.active());
        self.generation = generation;
        self.stopped = stopped || spec.is_none();
        self.scaled = self.scaled.filter(|_| spec.as_ref().is_some_and(|s| s.scale.is_some()));
        self.newest = spec.map(Revision::new);
        let template = self.newest.as_ref().map_or(0, |newest| newest.template);
        // Work that runs once is not rolled back: its old version would run again.
        let service = |spec: &Arc<Spec>| spec.kind == Kind::Service && !spec.runs_once();
        self.fallback = fallback
            .filter(|old| service(old) && self.newest.as_ref().is_some_and(|n| service(&n.spec)))
            .map(Revision::new)
            .filter(|old| old.template != template);
        (self.undone, self.settled) = (false, false);
        self.witnesses.clear();
        self.whole_since = None;
        self.fault.clear();
        self.choose();
        // If this node has missed a version, that may have asked for another run.
        let goes_on = before.1.zip(self.active()).is_some_and(|(old, new)| {
            let is_repeated =
                new.spec.version == old.spec.version && generation < before.0 + REPEAT_REVS;
            old.template == new.template
                && (is_repeated || new.spec.version == old.spec.version + 1)
        });
        let slots = self.slots();
        self.completed.retain(|slot| goes_on && slots.contains(slot));
    }

    /// Whether the newest revision could still be rolled back.
    pub(crate) fn on_trial(&self) -> bool {
        self.may_settle() && !self.undone
    }

    /// Whether the newest revision replaces another, and is not known to have settled.
    pub(crate) fn may_settle(&self) -> bool {
        self.fallback.is_some() && !self.settled && !self.stopped
    }

    /// Marks the newest revision as settled. Later reports of its failure are stale.
    pub(crate) fn settle(&mut self) {
        (self.settled, self.undone) = (true, false);
        self.fault.clear();
        self.choose();
    }

    /// Marks the update as failed. With `undo`, the fallback applies from now on.
    pub(crate) fn fail(&mut self, fault: &str, undo: bool) {
        if self.on_trial() {
            fault.clone_into(&mut self.fault);
            self.undone = undo;
            self.choose();
        }
    }

    /// The revision that applies, when it should run.
    pub(crate) fn active(&self) -> Option<Revision> {
        self.wanted().map(|spec| Revision { spec: spec.clone(), template: self.template })
    }

    fn choose(&mut self) {
        let revision = self.fallback.as_ref().filter(|_| self.undone).or(self.newest.as_ref());
        self.template = revision.map_or(0, |revision| revision.template);
        self.spec = revision.map(|revision| {
            let mut spec = revision.spec.clone();
            let replicas = self.replicas_of(&spec);
            if replicas != spec.replicas {
                Arc::make_mut(&mut spec).replicas = replicas;
            }
            spec
        });
    }

    /// The replicas that a revision has now. Its signed range bounds what any coordinator says.
    pub(crate) fn replicas_of(&self, spec: &Spec) -> u32 {
        let scaled = self.scaled.zip(spec.scale.as_ref());
        scaled.map_or(spec.replicas, |(count, scale)| count.clamp(scale.min, scale.max))
    }

    pub(crate) fn scale_to(&mut self, replicas: u32) {
        self.scaled = Some(replicas);
        self.choose();
    }

    /// The revision with this template, if a coordinator may start it: the newest until a rollback,
    /// the fallback until the newest has settled.
    pub(crate) fn permitted(&self, template: u64) -> Option<&Revision> {
        let newest = self.newest.as_ref().filter(|_| !self.undone);
        let old = self.fallback.as_ref().filter(|_| !self.settled);
        let mut both = newest.into_iter().chain(old).filter(|_| !self.stopped);
        both.find(|revision| revision.template == template)
    }

    /// The spec when it should run.
    pub(crate) fn wanted(&self) -> Option<&Arc<Spec>> {
        self.spec.as_ref().filter(|_| !self.stopped)
    }

    pub(crate) fn is_daemon(&self) -> bool {
        self.spec.as_ref().is_some_and(|s| s.kind == Kind::Daemon)
    }

    pub(crate) fn is_cron(&self) -> bool {
        self.spec.as_ref().is_some_and(|s| s.kind == Kind::Cron)
    }

    /// Slots wanted: of a cron app its last run.
    pub(crate) fn slots(&self) -> Range<u32> {
        match self.wanted() {
            None => 0..0,
            Some(spec) if spec.kind == Kind::Cron => {
                self.runs.last..self.runs.last + u32::from(self.runs.last > self.runs.done)
            }
            Some(spec) => 0..spec.replicas,
        }
    }

    /// Whether a slot is wanted. The last cron run is, even after its end, until another begins.
    pub(crate) fn has_slot(&self, slot: u32) -> bool {
        self.slots().contains(&slot) || (self.is_cron() && slot == self.runs.last)
    }

    /// Whether a claim has the revision in effect. A cron run that has begun keeps its version.
    pub(crate) fn is_current(&self, record: &ClaimRecord) -> bool {
        record.template == self.template || self.is_cron()
    }

    /// The rollout record of the node that this one considers the coordinator.
    pub(crate) fn rollout(&self) -> Option<RolloutRecord> {
        self.winner.as_ref().and_then(|(_, winner)| self.rollouts.get(winner))
    }

    pub(crate) fn term_of(&self, coordinator: &str) -> u64 {
        let told = self.rollouts.get(coordinator).map_or(0, |r| r.term);
        self.terms.get(coordinator).copied().unwrap_or(0).max(told)
    }

    /// Records a coordinator's term. Returns false for a stale one.
    pub(crate) fn observe_term(&mut self, term: u64, coordinator: &str) -> bool {
        if term < self.term_of(coordinator) {
            return false;
        }
        self.terms.insert(coordinator.to_owned(), term);
        true
    }
}

/// The coordinator's state for one app.
#[derive(Debug, Default)]
pub(crate) struct CoordinatorState {
    pub(crate) since_us: u64,
    pub(crate) settle_until: u64,
    /// 0 until settled.
    pub(crate) term: u64,
    pub(crate) offers: BTreeMap<u32, PendingOffer>,
    pub(crate) slots: BTreeMap<u32, SlotHistory>,
    /// Nodes that refused or did not answer, and until when they are skipped.
    pub(crate) avoid: BTreeMap<String, u64>,
    /// Nodes on which its pods failed: until when they are a last resort, and the failure count.
    pub(crate) flaps: BTreeMap<String, (u64, u32)>,
    /// Claims told to stop, and when they are told again.
    pub(crate) stops: BTreeMap<String, u64>,
    /// Those whose Stop had to be repeated.
    pub(crate) unanswered_stops: BTreeSet<String>,
    /// Claims whose nodes refused to stop them, and when the Stop is repeated.
    pub(crate) kept: BTreeMap<String, u64>,
    /// Claims that ever refused to stop, and since when. Of two pods of a slot, the other is then
    /// stopped.
    pub(crate) stayed: BTreeMap<String, u64>,
    /// Claims whose status was requested, and when the request is repeated.
    pub(crate) asks: BTreeMap<String, u64>,
    /// Failed claims already counted.
    pub(crate) failed: BTreeSet<String>,
    pub(crate) last_failure: String,
    /// The dependency (`before`) that the newest revision waits for; empty if none.
    pub(crate) waits: String,
    /// A slot has found no node since the app last had none pending.
    pub(crate) is_unplaceable: bool,
    /// How the namespace's quota holds it back.
    pub(crate) restriction: Option<Restriction>,
    /// Since when it has had slots to fill.
    pub(crate) yielding_since: Option<u64>,
    /// Since when it has wanted to start an ordered app of which no replica is ready.
    pub(crate) unready_since: Option<u64>,
    pub(crate) autoscaler: Option<Box<Autoscaler>>,
    /// Failures since a newer pod last became ready; the wall time of the last one; and when the
    /// next slot may be updated.
    pub(crate) failures: u32,
    pub(crate) failed_ms: u64,
    pub(crate) renew_at: u64,
    pub(crate) written: Option<RolloutRecord>,
    pub(crate) written_us: u64,
    /// When to rewrite `written`, if the map still has something else under its key.
    pub(crate) rewrite_at: Option<u64>,
    /// The next deadline.
    pub(crate) wake: u64,
}

impl CoordinatorState {
    pub(crate) fn preferred(&self, slot: u32) -> Option<&str> {
        self.slots.get(&slot)?.preferred.as_deref()
    }
}

/// An offer in flight.
#[derive(Debug)]
pub(crate) struct PendingOffer {
    pub(crate) id: u64,
    pub(crate) node: String,
    /// Of the revision that is offered.
    pub(crate) template: u64,
    pub(crate) ask: Amounts,
    pub(crate) retry_at: u64,
    pub(crate) sent: u32,
    /// The node has to evict pods for it.
    pub(crate) preempts: bool,
}

/// The coordinator's history of one slot.
#[derive(Debug, Default)]
pub(crate) struct SlotHistory {
    /// Failures since it was last steady.
    pub(crate) tries: u32,
    /// Times its pod vanished without being told to.
    pub(crate) lost: u32,
    /// Offers of it refused.
    pub(crate) refused: u32,
    pub(crate) not_before: u64,
    /// The node to offer it to first: it makes room by evictions, or an operator chose it.
    pub(crate) preferred: Option<String>,
    /// Since when it has had two pods of one template, neither ready.
    pub(crate) double_since: Option<u64>,
    pub(crate) ready_since: Option<u64>,
    /// A pod of the newest revision has served it for as long as its spec asks for.
    pub(crate) proven: bool,
    /// It has served for the canary's bake time.
    pub(crate) baked: bool,
    /// A pod of the previous revision served it and was not told to stop; if lost, it is restored
    /// in that revision.
    pub(crate) served_before: bool,
}
