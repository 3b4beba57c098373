//! The reasons that [`Event`](crate::Event)s carry. Each has a stable code and a text.

use std::fmt;

/// Why a replica leaves its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveReason {
    /// Its pod failed; the text is the failure that the pod's node recorded.
    Failed(String),
    /// `with` or `apart` no longer holds on that node.
    Affinity,
    Rebalance,
    Drain,
    /// A new version replaces the pod.
    Update,
}

impl MoveReason {
    /// A name for scripts that does not change between releases.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Failed(_) => "Failed",
            Self::Affinity => "Affinity",
            Self::Rebalance => "Rebalance",
            Self::Drain => "Drain",
            Self::Update => "Update",
        }
    }
}

impl fmt::Display for MoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Failed(failure) => failure,
            Self::Affinity => "the pod violates an affinity rule",
            Self::Rebalance => "replicas are being rebalanced",
            Self::Drain => "the node is draining",
            Self::Update => "the app is being updated",
        })
    }
}

/// What decided a replica count. Of two targets that ask for the same count, the greater is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScaleReason {
    Cpu,
    Latency,
    Memory,
    Metric,
    Requests,
    /// `spill_over` raised the minimum.
    SiteLost,
    /// `spill_over` is the only target, and no longer applies.
    SitesReachable,
    /// An app with `min = 0` gets no requests.
    Idle,
    /// A request arrived for an app without replicas.
    Request,
}

impl ScaleReason {
    /// A name for scripts that does not change between releases.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Cpu => "Cpu",
            Self::Latency => "Latency",
            Self::Memory => "Memory",
            Self::Metric => "Metric",
            Self::Requests => "Requests",
            Self::SiteLost => "SiteLost",
            Self::SitesReachable => "SitesReachable",
            Self::Idle => "Idle",
            Self::Request => "Request",
        }
    }
}

impl fmt::Display for ScaleReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "to meet the cpu target",
            Self::Latency => "to meet the latency target",
            Self::Memory => "to meet the memory target",
            Self::Metric => "to meet the metric target",
            Self::Requests => "to meet the requests target",
            Self::SiteLost => "a site is unreachable",
            Self::SitesReachable => "all sites are reachable",
            Self::Idle => "the app gets no requests",
            Self::Request => "a request arrived for the idle app",
        })
    }
}

/// The pod that made an update fail. Its text is stored in the rollout record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateFault {
    /// `<app>.<slot>`
    pub pod: String,
    pub node: String,
    pub cause: FaultCause,
    /// The pod's status line; may be empty.
    pub detail: String,
}

/// How a pod of a new version failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultCause {
    CannotStart,
    Exited,
    CrashLoop,
    /// It was not ready within `ready_within`.
    NotReady,
}

impl FaultCause {
    /// A name for scripts that does not change between releases.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::CannotStart => "CannotStart",
            Self::Exited => "Exited",
            Self::CrashLoop => "CrashLoop",
            Self::NotReady => "NotReady",
        }
    }
}

impl fmt::Display for FaultCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CannotStart => "could not run",
            Self::Exited => "ended",
            Self::CrashLoop => "keeps restarting",
            Self::NotReady => "did not become ready in time",
        })
    }
}

impl fmt::Display for UpdateFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {} {}", self.pod, self.node, self.cause)?;
        if self.detail.is_empty() { Ok(()) } else { write!(f, ": {}", self.detail) }
    }
}
