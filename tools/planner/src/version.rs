//! What a new version of an app inherits from the one that it replaces.

use compact::BTreeMap;
use records::Submission;

/// What has become of a version, for its successor's record.
#[derive(Clone, Debug, Default)]
pub struct Fate {
    /// All replicas are ready, which makes it the rollback target.
    pub serves: bool,
    /// See [`Submission::ended`].
    pub ended: String,
    pub fault: String,
}

/// Returns `submission` as the generation after `before`. It keeps its own address only if
/// `before` has none. Without `may_fall_back`, a failed update is not rolled back.
#[must_use]
pub fn successor(
    submission: Submission,
    before: Option<&Submission>,
    fate: Fate,
    may_fall_back: bool,
) -> Submission {
    let Fate { serves, ended, fault } = fate;
    let stopped = submission.stopped;
    let mut next = Submission {
        generation: before.map_or(0, |before| before.generation) + 1,
        retired: submission.retired && stopped,
        restore_sources_ms: if stopped { submission.restore_sources_ms } else { 0 },
        stopped_for_restore: submission.stopped_for_restore && stopped,
        ended,
        fault,
        ..submission
    };
    let Some(before) = before else { return next.or_else(None) };

    if !before.address.is_empty() {
        (next.address, next.since_ms) = (before.address.clone(), before.since_ms);
    }
    // An operator's decisions about volumes carry over until they are replaced.
    next.files = before.files.clone().into_iter().chain(next.files).collect();
    // Otherwise the next spec change would replace all pods once more.
    next.restarted_ms = next.restarted_ms.max(before.restarted_ms);
    next.release = next.release.max(before.release);
    if before.revision >= next.revision {
        (next.revision, next.revision_ms) = (before.revision, before.revision_ms);
        next.restores = before.restores;
    }

    let fallback = if serves { Some(before.clone()) } else { before.fallback().ok().flatten() };
    next.or_else(fallback.filter(|_| may_fall_back))
}

/// Returns an earlier version with the state that belongs to the app, not to a version.
#[must_use]
pub fn restored(before: Submission, now: &Submission) -> Submission {
    let Submission { generation, stopped, retired, run, revision, revision_ms, restores, .. } =
        *now;
    // The newest decisions about volumes are inherited when it is signed.
    let (origin, files) = (original(&before), BTreeMap::new());
    // Its file may have been renamed since.
    let project = if now.has_project() { &now.project } else { &before.project }.clone();
    let before = Submission {
        revision,
        revision_ms,
        restores,
        project,
        stopped_for_restore: now.stopped_for_restore,
        restore_sources_ms: now.restore_sources_ms,
        ..before
    };
    Submission { generation, stopped, retired, run, paused: false, origin, files, ..before }
}

/// Whether both have the same spec and images.
#[must_use]
pub fn is_same_version(one: &Submission, two: &Submission) -> bool {
    one.document == two.document && one.digests() == two.digests()
}

/// Returns the generation in which this version first appeared; a rollback restores an older one.
#[must_use]
pub fn original(submission: &Submission) -> u64 {
    match submission.origin {
        0 => submission.generation,
        origin => origin,
    }
}
