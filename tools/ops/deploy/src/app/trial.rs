//! Watches the first version of an app. It has no rollback target, so no node watches it; the
//! client does, for as long as the flock would watch an update.

use std::time::Duration;

use client::types::Pod;
use compact::BTreeMap;
use gossip::Record;
use records::Submission;
use sched::Spec;
use sched::spec::Kind;

/// Crashes after becoming ready that fail the version. One may be due to a late dependency.
pub(super) const CRASHES_MAX: u32 = 2;

#[derive(Debug)]
pub(super) enum Watch<'a> {
    /// Not all replicas are ready, or not yet for long enough.
    Pending,
    /// This pod keeps crashing.
    CrashLoop(&'a Pod),
    Passed,
}

#[derive(Debug, Default)]
pub struct Trial {
    pub(super) watch: Duration,
    /// The time since the submission at which all replicas became ready.
    pub(super) ready_since: Option<Duration>,
    /// By claim: the last restart count, and the crashes since the pod was first ready.
    seen: BTreeMap<String, (u32, Option<u32>)>,
}

impl Trial {
    /// Starts a trial. It passes at once for a job, if the flock watches the update, or if no pod
    /// is replaced.
    #[must_use]
    pub fn of(record: &Record) -> Self {
        let watch = record.body.as_ref().and_then(|body| {
            let submission = Submission::from_body(body).ok()?;
            let spec = Spec::parse(&submission.document, "").ok()?;
            let same = |old: &Submission| {
                (&old.document, &old.images) == (&submission.document, &submission.images)
            };
            let watched = match submission.fallback().ok()? {
                Some(old) => spec.kind != Kind::Daemon || same(&old),
                None => false,
            };
            // A job fails only when it has used up its retries.
            (!watched && spec.kind != Kind::Job)
                .then_some(Duration::from_millis(spec.update.watch_ms))
        });
        Self { watch: watch.unwrap_or_default(), ..Self::default() }
    }

    /// For an observer that comes late, on the wall clock: pods that are ready now count as ready
    /// since their start.
    #[must_use]
    pub fn resumed(record: &Record, pods: &[Pod]) -> Self {
        let started = pods.iter().filter(|pod| !pod.over).map(|pod| pod.started_ms).max();
        let seen = |pod: &Pod| (pod.claim.clone(), (pod.restarts, None));
        Self {
            ready_since: started.map(Duration::from_millis),
            seen: pods.iter().map(seen).collect(),
            ..Self::of(record)
        }
    }

    /// Updates the state. `all_ready` means that all replicas are ready or have completed.
    pub(super) fn observe<'a>(
        &mut self,
        now: Duration,
        all_ready: bool,
        pods: &'a [Pod],
    ) -> Watch<'a> {
        let mut crashed = None;
        for pod in pods.iter().filter(|pod| !pod.over) {
            let (restarts, crashes) = self.seen.entry(pod.claim.clone()).or_default();
            // Crashes count only after the pod has been ready.
            let new = pod.restarts.saturating_sub(*restarts);
            *restarts = pod.restarts;
            *crashes = match *crashes {
                Some(before) => Some(before.saturating_add(new)),
                None => pod.ready.then_some(0),
            };
            if new > 0 {
                self.ready_since = None;
            }
            if crashes.is_some_and(|crashes| crashes >= CRASHES_MAX) {
                crashed = Some(pod);
            }
        }
        self.seen.retain(|claim, _| pods.iter().any(|pod| pod.claim == *claim && !pod.over));
        if let Some(pod) = crashed.filter(|_| !self.watch.is_zero()) {
            return Watch::CrashLoop(pod);
        }
        if !all_ready {
            self.ready_since = None;
            return Watch::Pending;
        }
        let since = *self.ready_since.get_or_insert(now);
        let served = pods.iter().all(|pod| pod.over) || now >= since + self.watch;
        if served { Watch::Passed } else { Watch::Pending }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(ready: bool, restarts: u32) -> Pod {
        Pod { claim: "c".into(), ready, restarts, ..Pod::default() }
    }

    fn passed(verdict: &Watch<'_>) -> bool {
        matches!(verdict, Watch::Passed)
    }

    fn watched() -> Trial {
        Trial { watch: Duration::from_secs(10), ..Trial::default() }
    }

    #[test]
    fn repeated_crashes_after_readiness_fail_the_version() {
        let mut trial = watched();
        let mut observe = |s, ready, restarts| {
            let pods = [pod(ready, restarts)];
            matches!(trial.observe(Duration::from_secs(s), ready, &pods), Watch::CrashLoop(_))
        };
        // Its dependencies were not up yet.
        assert!(!observe(0, false, 3));
        assert!(!observe(1, true, 3));
        assert!(!observe(2, false, 4));
        assert!(!observe(3, true, 4));
        assert!(observe(4, false, 5));
    }

    #[test]
    fn version_passes_after_an_uninterrupted_watch_period() {
        let mut trial = watched();
        let mut observe = |s, restarts| {
            passed(&trial.observe(Duration::from_secs(s), true, &[pod(true, restarts)]))
        };
        assert!(!observe(1, 0) && !observe(9, 0));
        // It crashed and recovered between two observations.
        assert!(!observe(10, 1) && !observe(19, 1));
        assert!(observe(20, 1));
    }

    #[test]
    fn completed_or_unwatched_version_passes_at_once() {
        let done = Pod { over: true, ..pod(false, 0) };
        assert!(passed(&watched().observe(Duration::ZERO, true, &[done])));
        let mut unwatched = Trial::default();
        assert!(!passed(&unwatched.observe(Duration::ZERO, false, &[pod(false, 9)])));
        assert!(passed(&unwatched.observe(Duration::ZERO, true, &[pod(true, 9)])));
    }
}
