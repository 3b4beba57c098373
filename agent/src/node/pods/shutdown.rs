//! Stops all pods before the machine goes down. Each waits for the pods that depend on it, drains
//! its connections, and then gets its grace period.

use compact::BTreeMap;
use events::Event;
use sched::PodObservation;

use super::{LocalPod, LocalPods};
use crate::node::{Cluster, Outbox};

/// The grace period of a pod whose spec is gone.
const DEFAULT_GRACE_MS: u64 = 10_000;
/// Each pod's time for the news that it drains, and for its shim to exit.
const SLACK_MS: u64 = 1_000;
/// The time to tear down the last pod, in which a network volume takes its unsynced writes.
const TEARDOWN_MS: u64 = 10_000;
/// A longer chain of `before`, or a cycle, gets no more time: its pods stop side by side.
const CHAIN_MAX: usize = 8;

/// How one pod stops.
pub(super) struct LastStop {
    /// The claims that stop before it.
    dependents: Vec<String>,
    drain_ms: u64,
    grace_ms: u64,
    /// The containers that get less than their grace period.
    cut_short: Vec<String>,
}

impl LocalPod {
    /// Whether the limit of a shutdown has shortened a container's grace period.
    pub(super) fn is_cut_short(&self, container: &str) -> bool {
        self.last_stop.iter().flat_map(|stop| &stop.cut_short).any(|name| name == container)
    }
}

impl LocalPods {
    /// The longest that [`Self::stop_all`] can take if no pod is cut short.
    pub(in crate::node) fn shutdown_ms(&self, cluster: &Cluster) -> u64 {
        longest_chain_ms(&wanted_stops(self, cluster)) + TEARDOWN_MS
    }

    /// Stops all pods within `left_ms`. If that is too short, a pod first loses its wait for others
    /// and its drain, and only then a part of its grace period.
    pub(in crate::node) fn stop_all(&mut self, left_ms: u64, cluster: &Cluster, out: &mut Outbox) {
        out.event("machine", Event::PodsStopping { pods: self.count() });
        for (claim, mut stop) in wanted_stops(self, cluster) {
            let Some(pod) = self.pods.get_mut(&claim) else { continue };
            let is_late = pod.is_stopping && pod.has_shim() && stop.grace_ms > left_ms;
            let spare_ms = left_ms.saturating_sub(stop.grace_ms + SLACK_MS);
            if let Some(spec) = cluster.sched.spec_of(&pod.record().namespace, &pod.record().app) {
                let containers = spec.containers.iter().filter(|it| it.stop.grace_ms > left_ms);
                stop.cut_short = containers.map(|it| it.name.clone()).collect();
            }
            // A pod that has a successor is on its way out already.
            if pod.is_stopping || spare_ms == 0 {
                stop.dependents.clear();
            }
            (stop.drain_ms, stop.grace_ms) =
                (stop.drain_ms.min(spare_ms), stop.grace_ms.min(left_ms));
            let (waits, grace_ms) = (!stop.dependents.is_empty(), stop.grace_ms);
            pod.last_stop = Some(Box::new(stop));
            if waits {
                self.stop(claim, grace_ms, (spare_ms, 0), out);
                continue;
            }
            drain_and_stop(self, &claim, out);
            if is_late {
                // Its shim may be counting down the whole grace period.
                self.stop_shim(claim, left_ms, out);
            }
        }
    }
}

/// Whether a pod still had to wait for its dependents. Its drain begins once they have gone.
pub(super) fn awaits_dependents(pods: &mut LocalPods, claim: &str, out: &mut Outbox) -> bool {
    let stop = pods.get(claim).and_then(|pod| pod.last_stop.as_ref());
    let Some(stop) = stop.filter(|stop| !stop.dependents.is_empty()) else { return false };
    if !stop.dependents.iter().any(|other| pods.get(other).is_some_and(LocalPod::has_shim)) {
        drain_and_stop(pods, claim, out);
    }
    true
}

fn drain_and_stop(pods: &mut LocalPods, claim: &str, out: &mut Outbox) {
    let Some(pod) = pods.pods.get_mut(claim) else { return };
    let Some(stop) = &mut pod.last_stop else { return };
    stop.dependents.clear();
    let (grace_ms, drain_ms) = (stop.grace_ms, stop.drain_ms);
    if drain_ms > 0 {
        // The scheduler has not stopped it, so it would still get new connections.
        let ip = pod.checkpoint.addr.ip4.to_string();
        out.observe(claim, PodObservation::Running { ip, ready: false });
    }
    pods.stop(claim.to_owned(), grace_ms, (drain_ms, 0), out);
}

/// What each pod asks for, by claim.
fn wanted_stops(pods: &LocalPods, cluster: &Cluster) -> BTreeMap<String, LastStop> {
    let spec_of =
        |pod: &LocalPod| cluster.sched.spec_of(&pod.record().namespace, &pod.record().app);
    let stops = pods.iter().map(|(claim, pod)| {
        let own = pod.record();
        let dependents = pods.iter().filter(|(_, other)| {
            other.record().namespace == own.namespace
                && spec_of(other).is_some_and(|spec| spec.before.contains(&own.app))
        });
        // The pod may run an older version than the spec. Earlier releases recorded nothing.
        let grace_ms = match pod.checkpoint.grace_ms {
            0 => spec_of(pod).map_or(DEFAULT_GRACE_MS, |spec| spec.grace_ms()),
            own_ms => own_ms,
        };
        let stop = LastStop {
            dependents: dependents.map(|(claim, _)| claim.clone()).collect(),
            drain_ms: pod.drain_ms(cluster),
            grace_ms,
            cut_short: Vec::new(),
        };
        (claim.clone(), stop)
    });
    stops.collect()
}

/// The time until the last pod has stopped, if each takes all that it may.
fn longest_chain_ms(stops: &BTreeMap<String, LastStop>) -> u64 {
    let mut ends: BTreeMap<&String, u64> = BTreeMap::new();
    for _ in 0..CHAIN_MAX {
        let end_ms = |stop: &LastStop| {
            let begin_ms = stop.dependents.iter().filter_map(|claim| ends.get(claim)).max();
            begin_ms.unwrap_or(&0) + stop.drain_ms + stop.grace_ms + SLACK_MS
        };
        ends = stops.iter().map(|(claim, stop)| (claim, end_ms(stop))).collect();
    }
    ends.into_values().max().unwrap_or(0)
}
