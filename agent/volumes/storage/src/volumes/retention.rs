//! Schedule and retention of backup copies.
//!
//! One copy from before an accident always survives, however many follow. A restore, a newly
//! created volume, or a copy much smaller than the previous one is taken as a sign of an accident
//! and starts a new history. A move does not: the time of the last copy travels with the files.

use compact::{BTreeMap, BTreeSet, Sort as _};
use serde::{Deserialize, Serialize};

/// Earlier histories whose newest copy is kept.
const HISTORIES_MAX: usize = 8;

/// JSON written by a later version, preserved verbatim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnknownFields(serde_json::Value);

impl Ord for UnknownFields {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.to_string().cmp(&other.to_string())
    }
}

impl PartialOrd for UnknownFields {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl std::fmt::Display for UnknownFields {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Backup state that moves with a slot's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct History {
    /// When the files were created or restored, milliseconds since 1970; 0 if by an earlier
    /// version.
    #[serde(default)]
    pub began_ms: u64,
    /// The next scheduled copy waits one period from this time; 0: it is due at once.
    #[serde(default)]
    pub rests_ms: u64,
    /// The last copy of each volume; the empty name stands for all volumes.
    #[serde(default)]
    pub copied: BTreeMap<String, LastCopy>,
    /// The local volumes that became named volumes, each with its new name. No pod may create them
    /// again, since it would start without its data.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub adopted: BTreeMap<String, String>,
    /// The volumes whose last dump command has begun, but has not succeeded.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unfinished_dumps: BTreeSet<String>,
    /// Set if the files were copied from a replicated volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
    /// Fields of a later build.
    #[serde(flatten)]
    pub unknown: BTreeMap<String, UnknownFields>,
}

/// The record that makes the copy of a replicated volume that volume. Without it the copy lacks
/// all later writes, although its epoch is the highest.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Conversion {
    /// The epoch of the replicated volume's record.
    pub from_epoch: u64,
    pub epoch: u64,
    pub node: String,
}

impl Conversion {
    /// Whether an operator has signed this record in place of the conversion's.
    #[must_use]
    pub fn has_lost_to(&self, record: &sched::volume::VolumeRecord) -> bool {
        let is_directory = !record.deleted && !record.kind().is_mounted();
        let is_own = is_directory && record.epoch == self.epoch && record.node == self.node;
        !is_own && record.epoch > self.from_epoch && record.epoch <= self.epoch
    }
}

/// The last copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastCopy {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// A node, or a directory of the host.
    pub to: String,
    /// Fields of a later build.
    #[serde(flatten)]
    pub unknown: BTreeMap<String, UnknownFields>,
}

impl History {
    /// The state of newly created files.
    #[must_use]
    pub fn begin(now_ms: u64) -> Self {
        Self { began_ms: now_ms, ..Self::default() }
    }

    /// The state after a restore. The next copy waits a full period, in case the restore was a
    /// mistake.
    #[must_use]
    pub fn restore(self, now_ms: u64) -> Self {
        Self { began_ms: now_ms, rests_ms: now_ms, conversion: None, ..self }
    }

    /// Whether the files began as a new volume, and not by a restore or an import.
    #[must_use]
    pub fn began_empty(&self) -> bool {
        self.began_ms != self.rests_ms
    }

    /// The state of a replicated or network volume.
    #[must_use]
    pub fn of_record(record: &sched::volume::VolumeRecord) -> Self {
        let new = Self::begin(record.created_ms);
        if record.replaced_ms > record.created_ms { new.restore(record.replaced_ms) } else { new }
    }

    /// The state after a move. Earlier versions send none, but have made copies on their own
    /// schedule.
    #[must_use]
    pub fn arrive(self, now_ms: u64) -> Self {
        let unknown = self == Self::default();
        Self { rests_ms: if unknown { now_ms } else { self.rests_ms }, ..self }
    }

    /// Whether the next copy of a volume is due.
    #[must_use]
    pub fn is_due(&self, volume: &str, every_ms: u64, now_ms: u64) -> bool {
        let last_ms = self.copied.get(volume).map_or(0, |last| last.at_ms).max(self.rests_ms);
        // If the clock was set back, this waits at most one extra period.
        last_ms == 0 || now_ms.abs_diff(last_ms) >= every_ms
    }

    /// Whether a volume has gone two periods without a copy.
    #[must_use]
    pub fn is_overdue(&self, volume: &str, every_ms: u64, now_ms: u64) -> bool {
        let last_ms = self.copied.get(volume).map_or(0, |last| last.at_ms);
        let since_ms = last_ms.max(self.rests_ms).max(self.began_ms);
        now_ms.saturating_sub(since_ms) >= every_ms.saturating_mul(2)
    }
}

/// Describes a backup copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CopySource {
    /// The only volume that was copied, empty for all; `None` where an earlier build took it.
    #[serde(default)]
    pub volume: Option<String>,
    /// A manual copy; it does not count towards the retention of scheduled ones.
    #[serde(default)]
    pub by_hand: bool,
    /// Bytes in its files.
    #[serde(default)]
    pub bytes: Option<u64>,
}

/// The facts about a copy that retention depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedCopy {
    /// See [`History::began_ms`].
    pub began_ms: u64,
    pub bytes: Option<u64>,
}

/// The indexes of the copies to prune; `copies` is sorted oldest first. A copy is pruned once
/// `keep` newer ones exist in its own history or in later ones, but the newest of each history
/// stays.
#[must_use]
pub fn outdated(copies: &[RetainedCopy], keep: usize) -> Vec<usize> {
    let mut histories: Vec<Vec<usize>> = Vec::new();
    for (at, copy) in copies.iter().enumerate() {
        let before = at.checked_sub(1).map(|before| copies[before]);
        match histories.last_mut() {
            Some(history) if before.is_some_and(|before| before.continues(copy)) => {
                history.push(at);
            }
            _ => histories.push(vec![at]),
        }
    }
    let (mut later, mut gone) = (0, Vec::new());
    for (age, history) in histories.iter().rev().enumerate() {
        let most = if later >= keep { usize::from(age <= HISTORIES_MAX) } else { keep.max(1) };
        gone.extend(&history[..history.len().saturating_sub(most)]);
        later += history.len().min(most);
    }
    gone.stable_sort();
    gone
}

impl RetainedCopy {
    /// Whether a later copy shows no accident since this one.
    fn continues(&self, later: &Self) -> bool {
        let shrank = self.bytes.zip(later.bytes).is_some_and(|(before, now)| now < before / 2);
        self.began_ms == later.began_ms && !shrank
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_overdue_two_periods_after_the_last_one_or_the_beginning() {
        let mut history = History::begin(1_000);
        assert!(!history.is_overdue("data", 100, 1_199) && history.is_overdue("data", 100, 1_200));
        history.copied.insert("data".into(), LastCopy { at_ms: 1_150, ..LastCopy::default() });
        assert!(!history.is_overdue("data", 100, 1_349) && history.is_overdue("data", 100, 1_350));
        assert!(history.is_overdue("other", 100, 1_200));
        assert!(!history.restore(2_000).is_overdue("data", 100, 2_199));
    }

    fn of(copies: &[(u64, u64)]) -> Vec<RetainedCopy> {
        copies
            .iter()
            .map(|(began_ms, bytes)| RetainedCopy { began_ms: *began_ms, bytes: Some(*bytes) })
            .collect()
    }

    #[test]
    fn the_newest_copies_stay() {
        let copies = of(&[(1, 10), (1, 11), (1, 12), (1, 9)]);
        assert_eq!(outdated(&copies, 2), [0, 1]);
        assert!(outdated(&copies, 4).is_empty() && outdated(&[], 2).is_empty());
        let unknown = [RetainedCopy { began_ms: 0, bytes: None }; 3];
        assert_eq!(outdated(&unknown, 1), [0, 1], "as an earlier build left them");
    }

    #[test]
    fn copies_from_before_a_restore_stay_until_as_many_are_made() {
        let mut copies = of(&[(1, 10), (1, 11), (7, 10)]);
        assert!(outdated(&copies, 2).is_empty());
        copies.extend(of(&[(7, 10)]));
        assert_eq!(outdated(&copies, 2), [0], "the newest from before stays even then");
        copies.extend(of(&[(7, 10); 20]));
        assert!(!outdated(&copies, 2).contains(&1));
    }

    #[test]
    fn dumps_of_an_emptied_database_do_not_evict_the_last_good_copy() {
        let copies = of(&[(1, 7_000_000), (1, 852), (1, 852), (1, 852)]);
        assert_eq!(outdated(&copies, 1), [1, 2]);
        // A database that was emptied on purpose gives its room back but for one copy.
        let copies = of(&[(1, 9000), (1, 9000), (1, 9000), (1, 9), (1, 9), (1, 9)]);
        assert_eq!(outdated(&copies, 3), [0, 1]);
    }

    #[test]
    fn copies_are_bounded_whatever_happens() {
        for keep in [1, 3, 14] {
            let mut copies: Vec<RetainedCopy> = Vec::new();
            for n in 0..1000_u64 {
                copies.extend(of(&[(n / 5, if n % 7 == 0 { 1000 } else { 10 })]));
                for gone in outdated(&copies, keep).into_iter().rev() {
                    copies.remove(gone);
                }
                assert!(copies.len() < 2 * keep + HISTORIES_MAX, "{keep}: {}", copies.len());
            }
        }
    }

    #[test]
    fn a_conversion_loses_to_any_other_record_that_does_not_outdate_its_files() {
        use sched::volume::VolumeRecord;

        let conversion = Conversion { from_epoch: 1001, epoch: 2001, node: "n1".into() };
        let own = VolumeRecord { epoch: 2001, node: "n1".into(), ..VolumeRecord::default() };
        let replicated = VolumeRecord { on_network: true, replica_set: 7, ..own.clone() };
        for (record, has_lost) in [
            (VolumeRecord { epoch: 1001, ..replicated.clone() }, false),
            (VolumeRecord { epoch: 1, ..own.clone() }, false),
            (own.clone(), false),
            (VolumeRecord { epoch: 3001, deleted: true, ..own.clone() }, false),
            (replicated, true),
            (VolumeRecord { deleted: true, ..own.clone() }, true),
            (VolumeRecord { node: "n2".into(), ..own.clone() }, true),
            (VolumeRecord { epoch: 2000, ..own }, true),
        ] {
            assert_eq!(conversion.has_lost_to(&record), has_lost, "{record:?}");
        }
        let history = History { conversion: Some(conversion), ..History::default() };
        assert_eq!(history.restore(5).conversion, None);
    }

    #[test]
    fn the_next_copy_is_due_a_period_after_the_last_or_a_restore() {
        let copied = |at_ms| {
            [("d".to_owned(), LastCopy { at_ms, to: "n2".into(), ..LastCopy::default() })].into()
        };
        let new = History::begin(1_000);
        assert!(new.is_due("d", 500, 1_000), "whether copies work is seen at once");
        let old = History { copied: copied(1_000), ..new };
        assert!(!old.is_due("d", 500, 1_499) && old.is_due("d", 500, 1_500));
        let restored = old.clone().restore(9_000);
        assert!(!restored.is_due("d", 500, 9_499) && restored.is_due("d", 500, 9_500));
        assert_eq!(old.clone().arrive(7_000), old);
        let unknown = History::default().arrive(7_000);
        assert!(!unknown.is_due("d", 500, 7_100), "an earlier build has copied it");
    }
}
