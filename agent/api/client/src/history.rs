//! The samples that a node keeps of its last day.

use serde::{Deserialize, Serialize};

/// Times are seconds since 1970.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Range {
    pub since: u64,
    /// Default: now.
    pub until: Option<u64>,
    /// Seconds per point, at least; the node widens it to bound the response.
    pub step: u64,
    /// Only series whose name begins so.
    pub prefix: String,
}

impl Range {
    #[must_use]
    pub fn path(&self) -> String {
        let until = self.until.map(|until| format!("&until={until}")).unwrap_or_default();
        format!(
            "{}?since={}{until}&step={}&prefix={}",
            crate::routes::history(),
            self.since,
            self.step,
            crate::escape(&self.prefix)
        )
    }
}

/// The name of the machine's own series.
pub const MACHINE: &str = "@machine";
/// Stands in place of a slot for an app's requests through the node's ingress.
pub const INGRESS: &str = "@ingress";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Series {
    pub node: String,
    /// `NAMESPACE/APP.SLOT`, `NAMESPACE/APP.@ingress` or `@machine`.
    pub name: String,
    pub points: Vec<Point>,
}

/// One interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Point {
    pub at_s: u64,
    /// How much of the interval was sampled.
    pub seconds: u64,
    pub cpu_ms: u64,
    /// The highest rate of any sample, in thousandths of a CPU.
    pub cpu_peak_milli: u64,
    /// The peak; 0 where the machine does not tell.
    pub memory_bytes: u64,
    pub restarts: u64,
    pub unready_s: u64,
    pub requests: u64,
    /// Responses with status 5xx.
    pub errors: u64,
    /// Summed over all requests.
    pub latency_ms: u64,
}

impl Point {
    /// Extends the interval by a later one.
    pub fn merge(&mut self, later: &Self) {
        self.seconds += later.seconds;
        self.cpu_ms += later.cpu_ms;
        self.cpu_peak_milli = self.cpu_peak_milli.max(later.cpu_peak_milli);
        self.memory_bytes = self.memory_bytes.max(later.memory_bytes);
        self.restarts += later.restarts;
        self.unready_s += later.unready_s;
        self.requests += later.requests;
        self.errors += later.errors;
        self.latency_ms += later.latency_ms;
    }
}
