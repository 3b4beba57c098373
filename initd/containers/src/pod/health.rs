//! Health checks and lifecycle hooks of a container.

use serde::{Deserialize, Serialize};

/// A health check, made from inside the pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub check: Check,
    /// Time between the end of a check and the start of the next.
    pub every_ms: u32,
    /// A check that takes longer has failed.
    pub timeout_ms: u32,
    /// Time after the start in which failures do not count.
    pub start_grace_ms: u32,
    /// Time before the first check.
    #[serde(default)]
    pub delay_ms: u32,
    /// The number of consecutive failures that make it fail.
    pub failures: u32,
    /// The number of consecutive successes that make it pass.
    pub successes: u32,
}

impl Probe {
    /// Every second, one second long, three failures, one success.
    #[must_use]
    pub fn new(check: Check) -> Self {
        Self {
            check,
            every_ms: 1000,
            timeout_ms: 1000,
            start_grace_ms: 0,
            delay_ms: 0,
            failures: 3,
            successes: 1,
        }
    }
}

/// What is done once after a container's start, or before its stop signal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleHook {
    /// `None` only waits for `sleep_ms`.
    pub action: Option<Check>,
    pub sleep_ms: u32,
    /// For a command; empty is the container's.
    pub user: String,
    /// For a command; empty is the container's.
    pub workdir: String,
    /// Added to the container's environment, for a command.
    pub env: Vec<(String, String)>,
}

/// The kind of check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    /// `GET path` on a port; a status of 200..=399 is good.
    Http { port: u16, path: String },
    /// A connection is accepted.
    Tcp { port: u16 },
    /// `grpc.health.v1.Health/Check` answers `SERVING`.
    Grpc {
        /// A port without TLS.
        port: u16,
        /// The service that is asked for; empty for the server as a whole.
        service: String,
    },
    /// A command inside the container ends with 0.
    Exec { argv: Vec<String> },
    /// As [`Check::Http`], with headers or over TLS.
    Request { port: u16, path: String, tls: bool, headers: Vec<(String, String)> },
}
