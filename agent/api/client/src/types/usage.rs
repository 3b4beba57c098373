//! Resource usage of nodes and pods.

use serde::{Deserialize, Serialize};

/// Resource usage of a node and its pods. Counters are cumulative: two samples give a rate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The answering node.
    pub node: String,
    /// The time of the sample, in microseconds of the node's monotonic clock.
    pub at_us: u64,
    pub machine: NodeUsage,
    pub pods: Vec<PodUsage>,
}

/// Usage of the whole machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeUsage {
    /// The number of CPUs, in thousandths.
    pub cpus_milli: u64,
    /// Cumulative, over all CPUs.
    pub cpu_us: u64,
    /// Total minus available memory.
    pub memory_bytes: u64,
    pub memory_total_bytes: u64,
    pub pressure: Stall,
    /// Cumulative.
    pub net: Option<Traffic>,
    /// Cumulative.
    pub agent_cpu_us: u64,
    /// The agent's resident memory.
    pub agent_rss_bytes: u64,
    /// The file system of the state directory.
    pub disk_total_bytes: u64,
    /// What is free there beyond the node's reserve.
    pub disk_free_bytes: u64,
}

/// Usage of one pod. A field is absent if the machine does not report it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodUsage {
    pub namespace: String,
    pub app: String,
    /// `APP.SLOT`, or `APP.NODE` for a daemon.
    pub name: String,
    /// The id of its claim.
    pub claim: String,
    /// Its CPU request, in thousandths.
    pub cpu_milli: u64,
    /// Its memory limit; 0 for none.
    pub memory_limit_bytes: u64,
    /// Cumulative.
    pub cpu_us: Option<u64>,
    /// Memory, page cache included.
    pub memory_bytes: Option<u64>,
    pub pids: Option<u64>,
    pub pressure: Stall,
    /// Cumulative disk reads.
    pub read_bytes: Option<u64>,
    /// Cumulative disk writes.
    pub written_bytes: Option<u64>,
    /// Cumulative.
    pub net: Option<Traffic>,
}

/// Pressure stall information (`some`, over 10 s), in hundredths of a percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stall {
    pub cpu_permyriad: Option<u32>,
    pub memory_permyriad: Option<u32>,
    pub io_permyriad: Option<u32>,
}

/// Network traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub received_bytes: u64,
    pub sent_bytes: u64,
}
