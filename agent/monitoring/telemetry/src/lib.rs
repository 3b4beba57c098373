//! A node's metrics, history, alerts and log forwarding. `agent::monitor` feeds and drives them.

pub mod alerts;
pub mod exposition;
#[cfg(feature = "forwarder")]
pub mod forwarder;
pub mod ring;
pub mod sink;
