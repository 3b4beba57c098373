//! Decides the next step of one release, from the records and pods that a node sees.

use compact::BTreeMap;
use gossip::Record;
use records::Submission;
use records::sealed::SealedValue;
use serde::{Deserialize, Serialize};

use crate::health::{AppFacts, Fault, Health, Observer};
use crate::{Condition, Gate, Script, Stage, Step, Watch, Write};

/// See [`Gate::Propagated`].
const PROPAGATION_MS: u64 = 300;
/// A failure must last this long. A watching client reads the failed pod's log meanwhile.
const FAILURE_MS: u64 = 1_500;
/// A refused record is retried for this long: the node may lack a record that it depends on.
const REFUSAL_MS: u64 = 5_000;

/// How far a release has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// All steps are taken, and its apps have yet to prove healthy.
    Watching,
    /// It has failed, and an operator has to decide. It goes on if the failure ends.
    Paused,
    Undoing,
    Undone,
    /// A later release has taken its apps.
    Superseded,
    Complete,
    /// Some steps are still to be taken.
    #[default]
    #[serde(other)]
    Applying,
}

impl Phase {
    #[must_use]
    pub fn is_over(self) -> bool {
        matches!(self, Self::Undone | Self::Superseded | Self::Complete)
    }

    /// Whether it is between two steps, where no other release should be planned.
    #[must_use]
    pub fn is_busy(self) -> bool {
        matches!(self, Self::Applying | Self::Undoing)
    }
}

/// The map's version of a key; all zeros for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyVersion {
    pub rev: u64,
    pub hash: u64,
    /// For an app, the last release that has changed it.
    pub release: u64,
    /// A release may have written this very record.
    pub is_from_release: bool,
    pub is_stopped: bool,
}

impl KeyVersion {
    /// `record` has its whole body.
    #[must_use]
    pub fn of(record: &Record) -> Self {
        let body = record.body.as_deref().filter(|_| record.key.starts_with("s/"));
        let app = body.and_then(|body| Submission::from_body(body).ok());
        let is_from_release = app.as_ref().is_none_or(|app| Stage::of(app, record.rev).is_some());
        let secret = record.body.as_deref().filter(|_| record.key.starts_with("x/"));
        let is_manual =
            secret.is_some_and(|body| SealedValue::decode(body).is_ok_and(|it| it.is_manual));
        let is_from_release = is_from_release && !is_manual;
        let (release, is_stopped) = app.map_or((0, false), |app| (app.release, app.stopped));
        Self { rev: record.rev, hash: record.hash, release, is_from_release, is_stopped }
    }
}

/// One node's view.
pub trait Flock {
    fn held(&self, key: &str) -> KeyVersion;
    /// By `NAMESPACE/APP`.
    fn app(&self, name: &str) -> AppFacts;
    fn has_majority(&self) -> bool;
}

/// The hashes of the writes to publish, in their order.
pub type StepId = Vec<u64>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub phase: Phase,
    /// What it waits for, or why it has failed. It quotes no pod's output.
    pub reason: String,
    pub publish: StepId,
    /// For how long the same step must have been due before it is published.
    pub delay_ms: u64,
}

impl Decision {
    fn wait(phase: Phase, reason: String) -> Self {
        Self { phase, reason, ..Self::default() }
    }
}

/// What a node remembers about a release. Losing it only restarts the timers.
#[derive(Debug, Default)]
pub struct Machine {
    since_ms: u64,
    observers: BTreeMap<String, Observer>,
    /// The step that is due, and since when.
    due: (StepId, u64),
    /// The writes that this node refuses, by hash: since when, and why.
    refusals: BTreeMap<u64, (u64, String)>,
    /// The failure for which it is undone, if this node has seen it.
    failure: String,
}

/// A script beside the map.
struct Position<'a> {
    script: &'a Script,
    flock: &'a dyn Flock,
    /// The releases that win against it.
    rivals: &'a [&'a Script],
    /// For each key, the map's version and whether that is one of the script's.
    held: BTreeMap<&'a str, (KeyVersion, bool)>,
    ignores_pods: bool,
}

impl Machine {
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        Self { since_ms: now_ms, ..Self::default() }
    }

    /// Decides, and returns writes only once they have been due for their delay and `standby_ms`.
    pub fn step(
        &mut self,
        now_ms: u64,
        (script, rivals): (&Script, &[&Script]),
        flock: &dyn Flock,
        standby_ms: u64,
    ) -> Decision {
        let mut held = BTreeMap::new();
        for write in script.writes() {
            let entry = held.entry(&*write.key).or_insert_with(|| (flock.held(&write.key), false));
            entry.1 |= entry.0.hash == write.hash;
        }
        let ignores_pods = script.stop_timeout_ms.is_some_and(|ms| now_ms - self.since_ms >= ms);
        let mut decision =
            self.decide(now_ms, &Position { script, flock, rivals, held, ignores_pods });

        if self.due.0 != decision.publish {
            self.due = (decision.publish.clone(), now_ms);
        }
        if now_ms < self.due.1 + decision.delay_ms + standby_ms {
            decision.publish.clear();
        }
        decision
    }

    /// This node's admission has refused the write with this hash.
    pub fn refused(&mut self, now_ms: u64, hash: u64, reason: String) {
        self.refusals.entry(hash).or_insert((now_ms, reason));
    }

    #[must_use]
    pub fn is_overdue(&self, now_ms: u64, script: &Script) -> bool {
        now_ms - self.since_ms >= script.deadline_ms
    }

    fn decide(&mut self, now_ms: u64, at: &Position<'_>) -> Decision {
        let Script { forward, back, confirm, undo_marker, confirm_marker, .. } = at.script;
        // One record of a direction commits all nodes to it, whoever has published that.
        if at.has_begun(confirm_marker, confirm) {
            let next = at.mark(confirm_marker, Phase::Applying);
            let next = next.or_else(|| at.next(forward, Phase::Applying));
            let next = next.or_else(|| at.next(confirm, Phase::Applying));
            let done = || Decision::wait(Phase::Complete, String::new());
            return next.map_or_else(done, |next| self.unless_refused(now_ms, next));
        }
        if at.has_begun(undo_marker, back) {
            let next = at.mark(undo_marker, Phase::Undoing);
            let next = next.or_else(|| at.next(back, Phase::Undoing)).or_else(|| at.defend());
            let done = || Decision::wait(Phase::Undone, self.failure.clone());
            return next.map_or_else(done, |next| self.unless_refused(now_ms, next));
        }
        if at.has_lost() {
            let reason = "another release has changed the same apps".to_owned();
            return match at.has_remains() {
                true => self.fail(at, reason, &at.script.obstacle),
                false => Decision::wait(Phase::Superseded, reason),
            };
        }
        if let Some(start) = at.mark(&at.script.start_marker, Phase::Applying) {
            return Decision { reason: "no second node has it yet".into(), ..start };
        }

        match at.next(forward, Phase::Applying).map(|next| self.unless_refused(now_ms, next)) {
            Some(next) if next.phase == Phase::Paused && at.script.obstacle.is_empty() => {
                self.fail(at, next.reason, "")
            }
            Some(next) => next,
            None => self.watch(now_ms, at),
        }
    }

    /// A step that keeps being refused pauses the release, and is still retried.
    fn unless_refused(&self, now_ms: u64, next: Decision) -> Decision {
        let mut refusals = next.publish.iter().filter_map(|hash| self.refusals.get(hash));
        match refusals.find(|(since_ms, _)| now_ms >= since_ms + REFUSAL_MS) {
            Some((_, reason)) => Decision { phase: Phase::Paused, reason: reason.clone(), ..next },
            None => next,
        }
    }

    fn watch(&mut self, now_ms: u64, at: &Position<'_>) -> Decision {
        let is_late = now_ms - self.since_ms >= at.script.crash_timeout_ms;
        let (mut pending, mut failed, mut paused) = (None, None::<&Watch>, None);
        for watch in &at.script.watches {
            // After a `scale` or `restart`, the app still runs what this release has brought.
            let (held, is_own) = at.get(&format!("s/{}", watch.app));
            let facts = Some(at.flock.app(&watch.app)).filter(|facts| facts.rev == held.rev);
            if !is_own && (held.release != at.script.id || held.is_stopped) {
                continue;
            }
            let (facts, observer) =
                (facts.unwrap_or_default(), self.observers.entry(watch.app.clone()));
            match observer.or_default().observe(now_ms, watch, &facts, is_late) {
                Health::Healthy => {}
                Health::Pending => pending = Some(&watch.app),
                Health::Failed if facts.fault == Some(Fault::Paused) => paused = Some(&watch.app),
                Health::Failed => {
                    failed = failed.filter(|it| it.obstacle.is_empty()).or(Some(watch))
                }
            }
        }

        if let Some(app) = paused {
            return Decision::wait(Phase::Paused, format!("the update of {app} is paused"));
        }
        if let Some(Watch { app, obstacle, .. }) = failed {
            let own = at.script.changes().filter(|write| write.condition == Condition::Always);
            let taken = own.filter(|write| at.is_taken(&write.key)).find_map(Write::app);
            let taken = taken.map(|app| format!("another command has changed {app} meanwhile"));
            return self.fail(at, format!("{app} has failed"), taken.as_ref().unwrap_or(obstacle));
        }
        if let Some(app) = pending {
            return Decision::wait(Phase::Watching, format!("{app} is not healthy yet"));
        }
        let verdict = at.mark(&at.script.confirm_marker, Phase::Watching);
        let verdict = verdict.unwrap_or_else(|| Decision::wait(Phase::Complete, String::new()));
        if at.script.watches.is_empty() { verdict } else { at.with_majority(verdict) }
    }

    fn fail(&mut self, at: &Position<'_>, reason: String, obstacle: &str) -> Decision {
        match at.mark(&at.script.undo_marker, Phase::Undoing).filter(|_| obstacle.is_empty()) {
            Some(verdict) => {
                self.failure.clone_from(&reason);
                at.with_majority(Decision { reason, delay_ms: FAILURE_MS, ..verdict })
            }
            None => Decision::wait(Phase::Paused, format!("{reason}, and {obstacle}")),
        }
    }
}

impl Position<'_> {
    fn get(&self, key: &str) -> (KeyVersion, bool) {
        self.held.get(key).copied().unwrap_or_default()
    }

    fn has(&self, write: &Write) -> bool {
        self.get(&write.key).0.hash == write.hash
    }

    fn has_begun(&self, marker: &Option<Write>, steps: &[Step]) -> bool {
        steps.iter().flat_map(|step| &step.writes).chain(marker).any(|write| self.has(write))
    }

    /// Whether a later change has this key, or is about to.
    fn is_taken(&self, key: &str) -> bool {
        let ((held, is_own), id) = (self.get(key), self.script.id);
        let takes =
            |rival: &&Script| rival.id > id && (rival.follows.contains(&id) || rival.sets(key));
        (!is_own && held.rev >= id) || self.rivals.iter().any(takes)
    }

    /// The winner's commit may be deleted already, but its apps name it.
    fn has_lost(&self) -> bool {
        !self.rivals.is_empty() || self.held.values().any(|(it, _)| it.release > self.script.id)
    }

    /// Whether it has changed something that no later change replaces.
    fn has_remains(&self) -> bool {
        let mut changes = self.script.changes().filter(|it| it.condition == Condition::Always);
        changes.any(|write| {
            let is_history = records::Internal::of_key(&write.key).is_some();
            !is_history && self.has(write) && !self.is_taken(&write.key)
        })
    }

    /// Only a majority decides, so that two sides of a partition do not disagree.
    fn with_majority(&self, verdict: Decision) -> Decision {
        match self.flock.has_majority() {
            true => verdict,
            false => Decision::wait(Phase::Watching, "most nodes are unreachable".into()),
        }
    }

    fn mark(&self, marker: &Option<Write>, phase: Phase) -> Option<Decision> {
        let marker = marker.as_ref().filter(|write| self.is_due(write))?;
        Some(Decision { phase, publish: vec![marker.hash], ..Decision::default() })
    }

    /// What it keeps as it was is part of the old state too.
    fn defend(&self) -> Option<Decision> {
        let kept = self.script.changes().filter(|write| write.condition == Condition::IfContested);
        let publish = Vec::from_iter(kept.filter(|it| self.is_due(it)).map(|write| write.hash));
        (!publish.is_empty()).then(|| Decision {
            phase: Phase::Undoing,
            publish,
            ..Decision::default()
        })
    }

    fn is_due(&self, write: &Write) -> bool {
        let (held, is_own) = self.get(&write.key);
        if held.rev >= write.rev || self.is_taken(&write.key) {
            return false;
        }
        let is_changed = held.hash != write.base;
        match write.condition {
            Condition::Always => true,
            Condition::IfContested => is_changed && held.is_from_release,
            Condition::IfChanged => is_changed,
            Condition::UnlessCompleted | Condition::UnlessRolledBack => {
                let facts = self.flock.app(write.app().unwrap_or_default());
                let is_back = write.condition == Condition::UnlessRolledBack
                    && facts.fault == Some(Fault::RolledBack);
                is_changed && !(is_own && (facts.is_completed || is_back))
            }
        }
    }

    /// The first step that is not taken; `None` if all are.
    fn next(&self, steps: &[Step], phase: Phase) -> Option<Decision> {
        let (mut delay_ms, mut stopping) = (0, None);
        for step in steps {
            let due = step.writes.iter().filter(|write| self.is_due(write));
            let publish = Vec::from_iter(due.map(|write| write.hash));
            if !publish.is_empty() {
                return Some(match stopping {
                    Some(app) => Decision::wait(phase, format!("the pods of {app} have not ended")),
                    None => Decision { phase, reason: String::new(), publish, delay_ms },
                });
            }
            delay_ms = if step.gate == Gate::Propagated { PROPAGATION_MS } else { 0 };
            if step.gate == Gate::PodsGone && !self.ignores_pods {
                let mut apps = step.writes.iter().filter(|it| self.has(it)).filter_map(Write::app);
                stopping = stopping.or_else(|| apps.find(|app| self.flock.app(app).has_pods));
            }
        }
        None
    }
}
