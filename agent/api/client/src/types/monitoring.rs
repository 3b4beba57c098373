//! The events of the whole flock, and its alerts.

use serde::{Deserialize, Serialize};

use super::Event;

/// The reasons of events that every node records about the same fact.
const OBSERVATIONS: [&str; 12] = [
    "AppDeleted",
    "GossipKeyChanged",
    "NodeAlive",
    "NodeDead",
    "NodeEvicted",
    "NodeForgotten",
    "NodeLeft",
    "NodeSuspect",
    "SiteReachable",
    "SiteUnreachable",
    "SpecIgnored",
    "SpecSignerRevoked",
];

impl Event {
    /// Whether every node records it, as it does the death of a node.
    #[must_use]
    pub fn is_observation(&self) -> bool {
        OBSERVATIONS.contains(&self.reason.as_str())
    }
}

/// One node's part of the flock's events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Timeline {
    /// Its own, and the latest of the nodes that send it copies.
    pub events: Vec<FlockEvent>,
    /// The node's clock, milliseconds since 1970.
    pub now_ms: u64,
    /// The time of its oldest event, if it has dropped older ones; else 0.
    pub oldest_ms: u64,
}

/// An event with its origin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlockEvent {
    #[serde(flatten)]
    pub event: Event,
    /// The node that recorded it.
    #[serde(default)]
    pub node: String,
    /// Absent if it concerns the whole flock.
    #[serde(default)]
    pub namespace: Option<String>,
}

/// A current problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alert {
    /// Its name, such as `AppDegraded`.
    pub alert: String,
    /// A node, a host name, or an app or volume with its namespace.
    pub subject: String,
    /// `firing`; `silenced`; or `pending` while there is a webhook that has not been told yet.
    pub state: String,
    pub summary: String,
    /// The error behind it, if there is one.
    pub detail: String,
}
