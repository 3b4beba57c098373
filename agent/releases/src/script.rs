//! The content of a release: signed records, and when to publish them.

use gossip::Record;
use records::Submission;
use serde::{Deserialize, Serialize};

/// The revisions that one release reserves.
const SPAN: u64 = 8;
/// Releases through different nodes get different ids, in a flock of up to this many nodes.
const LANES: u64 = 16;

/// The part of a release that a record belongs to. Its revision is the release's id plus the
/// stage, so the map itself refuses a record once it has one of a later stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Stops an app that has to make way.
    Stop,
    Forward,
    /// Stops an app that has to make way for the old version.
    StopForUndo,
    Undo,
    /// Repeats the new state, which makes the way back useless to a stolen node.
    Confirm,
}

impl Stage {
    #[must_use]
    pub fn rev(self, id: u64) -> u64 {
        id.saturating_add(self as u64)
    }

    /// Whether `new` is a later stage of the release of `old`. It then names the same predecessor,
    /// as a concurrent write does.
    #[must_use]
    pub fn follows(old: &Record, new: &Record) -> bool {
        old.writer == new.writer && old.rev < new.rev && old.rev / SPAN == new.rev / SPAN
    }

    /// The stage of an app's record; `None` if no release has written it.
    #[must_use]
    pub fn of(submission: &Submission, rev: u64) -> Option<Self> {
        let all = [Self::Stop, Self::Forward, Self::StopForUndo, Self::Undo, Self::Confirm];
        all.into_iter()
            .find(|stage| submission.release != 0 && stage.rev(submission.release) == rev)
    }
}

/// Removes from an app's history the records in which a release has only repeated a version.
pub fn drop_repetitions(history: &mut Vec<Record>) {
    let read = |record: &Record| Submission::from_body(record.body.as_deref()?).ok();
    history.dedup_by(|later, earlier| match read(later).zip(read(earlier)) {
        Some((new, old)) => {
            Stage::of(&new, later.rev).is_some()
                && later.writer == earlier.writer
                && Submission { release: old.release, person: old.person.clone(), ..new } == old
        }
        None => later.is_tombstone() && earlier.is_tombstone(),
    });
}

/// An id near the clock and above `last_rev`. `lane` is the position of the connected node.
#[must_use]
pub fn next_id(now_ms: u64, last_rev: u64, lane: usize) -> u64 {
    let period = SPAN * LANES;
    let least = now_ms.saturating_sub(period + SPAN).max(last_rev + 1);
    let offset = lane as u64 % LANES * SPAN;
    least.saturating_sub(offset).next_multiple_of(period) + offset
}

/// When a record is published, given that nothing newer has its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    Always,
    /// The release leaves this app as it is, unless a simultaneous one changes it.
    IfContested,
    /// The key is no longer as the release has found it.
    IfChanged,
    /// As `IfChanged`, but an app that has completed keeps its version.
    UnlessCompleted,
    /// As `UnlessCompleted`, and the app's own automatic rollback does as well.
    UnlessRolledBack,
}

/// One version of one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    pub key: String,
    pub rev: u64,
    pub hash: u64,
    /// The hash of the key's record before the release; 0 for none.
    pub base: u64,
    pub condition: Condition,
    /// Encoded and signed: any chunks, and then the record.
    pub records: Vec<Vec<u8>>,
}

impl Write {
    /// Its records. Nodes verify the signatures when they merge them.
    pub fn decode(&self) -> impl Iterator<Item = Record> {
        let all = self.records.iter().filter_map(|bytes| Record::decode(bytes));
        all.filter(|record| record.key.starts_with(&self.key))
    }

    /// `NAMESPACE/APP`, if it is an app's.
    #[must_use]
    pub fn app(&self) -> Option<&str> {
        self.key.strip_prefix("s/")
    }
}

/// What must happen between a step and the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gate {
    Open,
    /// The pods of the step's apps have ended.
    PodsGone,
    /// Its secrets and configs have had time to reach the nodes that start pods with them.
    Propagated,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub writes: Vec<Write>,
    pub gate: Gate,
}

/// An app that must be healthy before the release is complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Watch {
    /// `NAMESPACE/APP`.
    pub app: String,
    /// For how long all replicas must be ready.
    pub watch_ms: u64,
    /// The scheduler does not judge this version, because it has none to compare it with.
    pub is_first: bool,
    /// Why a failure of this app pauses the release; empty if it undoes it.
    pub obstacle: String,
}

sched::tagged! {
    /// Everything that a release may do.
    pub struct Script("release", max records::chunks::BODY_MAX_BYTES) {
        /// See [`Stage`]. Of two simultaneous releases, the higher one wins.
        1 => id: u64,
        /// The project's revision that it makes; 0 for none.
        2 => revision: u64,
        /// The node that it was submitted to, which acts first.
        3 => node: String,
        4 => forward: Vec<Step>,
        5 => back: Vec<Step>,
        6 => confirm: Vec<Step>,
        /// Published before the way back, so that the decision lasts. `None` without a way back.
        7 => undo_marker: Option<Write>,
        /// The same for the confirmation. It has the same key.
        8 => confirm_marker: Option<Write>,
        9 => watches: Vec<Watch>,
        /// Why a failure that is no app's pauses the release; empty if it undoes it.
        10 => obstacle: String,
        /// After this time, pods that do not end hold up no step. `None` if an app starts.
        11 => stop_timeout_ms: Option<u64>,
        /// After this time, a first version that has crashed and is not ready has failed.
        12 => crash_timeout_ms: u64,
        /// After this time, an unfinished release raises an alert.
        13 => deadline_ms: u64,
        /// The releases that it was planned on top of. They end where they are.
        14 => follows: Vec<u64>,
        /// Published first, by a second node: the release then outlives the one that leads it.
        15 => start_marker: Option<Write>,
        /// The person that its signer acted for, for the audit log.
        16 => person: String,
        /// The last revision that has worked; 0 if none is known.
        17 => last_good: u64,
    }
}

impl Script {
    /// The writes of the way forward.
    pub fn changes(&self) -> impl Iterator<Item = &Write> {
        self.forward.iter().flat_map(|step| &step.writes)
    }

    /// All writes, the markers included.
    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        let steps = [&self.forward, &self.back, &self.confirm].into_iter().flatten();
        let markers = [&self.start_marker, &self.undo_marker, &self.confirm_marker];
        steps.flat_map(|step| &step.writes).chain(markers.into_iter().flatten())
    }

    /// Whether it sets this key, whatever other releases do.
    pub(crate) fn sets(&self, key: &str) -> bool {
        self.changes().any(|write| write.key == key && write.condition == Condition::Always)
    }

    /// Whether both are about one app.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let mut apps = self.changes().filter_map(Write::app);
        apps.any(|app| other.changes().any(|write| write.app() == Some(app)))
    }

    /// Frees the records. Every node follows every release, and few publish anything.
    pub(crate) fn without_records(mut self) -> Self {
        for step in [&mut self.forward, &mut self.back, &mut self.confirm].into_iter().flatten() {
            step.writes.iter_mut().for_each(|write| write.records = Vec::new());
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_follow_what_they_replace_and_differ_between_nodes() {
        for now_ms in 10_000..10_200 {
            let id = next_id(now_ms, 0, 3);
            assert!(
                Stage::Confirm.rev(id) < now_ms,
                "the next command must have a higher revision"
            );
            assert!(next_id(now_ms, 20_000 + now_ms, 3) > 20_000 + now_ms);
            assert!(id.abs_diff(next_id(now_ms, 0, 4)) >= SPAN);
        }
    }
}
