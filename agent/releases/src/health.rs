//! Judges one app of a release over time.

use crate::Watch;

/// Crashes that fail a first version. One may be due to a late dependency.
const CRASHES_MAX: u32 = 2;

/// How a version has failed for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The scheduler has gone back to the app's fallback.
    RolledBack,
    /// Its spec asks for a pause instead.
    Paused,
    /// A pod has failed and is not restarted, as when a job has used up its retries.
    Ended,
}

/// What a node knows about an app's newest version.
#[derive(Clone, Debug, Default)]
pub struct AppFacts {
    /// The revision of that version's record.
    pub rev: u64,
    /// Whether live nodes have pods of any version.
    pub has_pods: bool,
    /// All replicas are ready or have completed.
    pub is_ready: bool,
    pub is_completed: bool,
    pub is_on_trial: bool,
    pub fault: Option<Fault>,
    /// The most restarts of one pod.
    pub restarts: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Pending,
    Healthy,
    Failed,
}

#[derive(Debug, Default)]
pub(crate) struct Observer {
    ready_since_ms: Option<u64>,
    restarts: u32,
    /// The restarts when it was first ready.
    baseline: Option<u32>,
}

impl Observer {
    /// With `is_late`, crashes count although the app has never been ready.
    pub(crate) fn observe(
        &mut self,
        now_ms: u64,
        watch: &Watch,
        facts: &AppFacts,
        is_late: bool,
    ) -> Health {
        if !facts.is_ready || facts.restarts > self.restarts {
            self.ready_since_ms = None;
        }
        self.restarts = facts.restarts;
        if facts.fault.is_some() {
            return Health::Failed;
        }

        if facts.is_ready {
            self.baseline.get_or_insert(facts.restarts);
            let ready_ms = now_ms - *self.ready_since_ms.get_or_insert(now_ms);
            let is_settled = facts.is_completed || !(watch.is_first || facts.is_on_trial);
            if is_settled || ready_ms >= watch.watch_ms {
                return Health::Healthy;
            }
        }

        let baseline = if is_late && !facts.is_ready { Some(0) } else { self.baseline };
        let crashes = baseline.map_or(0, |before| facts.restarts.saturating_sub(before));
        if watch.is_first && crashes >= CRASHES_MAX { Health::Failed } else { Health::Pending }
    }
}
