//! `[scale]`: the range and the targets of autoscaling.

use serde::{Deserialize, Serialize};

/// Autoscaling of a service without local volumes. At least one target is set.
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
