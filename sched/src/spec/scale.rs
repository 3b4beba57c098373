//! `[scale]`: the range and the targets of autoscaling.

use compact::{BTreeMap, BTreeSet};
use serde::{Deserialize, Serialize};

/// Autoscaling of a service without local volumes. It has a target, or `spill_over`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scale {
    /// Fewest replicas. 0 only for an app that publishes a host name: a request wakes it.
    pub min: u32,
    /// Most replicas; at least 1 and at least `min`.
    pub max: u32,
    /// Target CPU use, in percent of the pod's `cpu`.
    pub cpu_percent: Option<u32>,
    /// Target memory use, in percent of the pod's limit.
    pub memory_percent: Option<u32>,
    /// Target request rate at the ingress, in thousandths per second and replica.
    pub requests_milli: Option<u64>,
    /// Target mean latency at the ingress.
    pub latency_ms: Option<u64>,
    pub metric: Option<ScaleMetric>,
    /// How long the load must stay low before replicas are removed.
    pub down_after_ms: u64,
    /// By site, the replicas that are added to `min` while that site is unreachable.
    #[serde(default)]
    pub spill_over: BTreeMap<String, u32>,
}

impl Scale {
    /// The fewest replicas while these sites are unreachable.
    pub(crate) fn floor(&self, lost_sites: &BTreeSet<String>) -> u32 {
        let spilled = self.spill_over.iter().filter(|(site, _)| lost_sites.contains(*site));
        spilled.fold(self.min, |sum, (_, count)| sum.saturating_add(*count)).min(self.max)
    }
}

/// A metric that each pod exports in the Prometheus text format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScaleMetric {
    /// Port on the pod's address.
    pub port: u16,
    /// Path and query, starting with `/`.
    pub path: String,
    /// The metric's name, without labels.
    pub name: String,
    /// Target mean over the replicas, in thousandths.
    pub target_milli: u64,
}
