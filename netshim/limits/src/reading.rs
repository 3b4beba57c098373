//! The state of a limit, as its source reports it.

use std::net::{IpAddr, SocketAddrV4};

use crate::Limit;

/// Who fills a limit. The agent turns it into the names of pods and apps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A pod or an outside client.
    Address(IpAddr),
    /// An app's port, at its service address or at that of a pod. `client` is set if a single
    /// client has a large part of it. Port 0 stands for all.
    Port { port: SocketAddrV4, client: Option<IpAddr> },
    /// An app, as `NAMESPACE/APP`.
    App(String),
}

/// The state of one limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    pub limit: Limit,
    /// Tells several tables of one limit apart. Otherwise it is 0.
    pub instance: u32,
    pub used: u64,
    pub max: u64,
    /// Refusals and evictions since the source started.
    pub refused: u64,
    /// Who filled the limit at the last of those. It is read only when `refused` has risen.
    pub holder: Option<Holder>,
}

impl Reading {
    /// The reading of a limit that nobody has used yet.
    #[must_use]
    pub fn new(limit: Limit, max: usize) -> Self {
        Self { limit, instance: 0, used: 0, max: max as u64, refused: 0, holder: None }
    }

    /// Counts a refusal or an eviction.
    pub fn refuse(&mut self, holder: Holder) {
        self.refused += 1;
        self.holder = Some(holder);
    }
}

/// A limit that another thread than the agent's core thread enforces.
pub trait Source: Send + Sync {
    /// It is called every second, and must not block.
    fn reading(&self) -> Reading;
}

impl Source for std::sync::Mutex<Reading> {
    fn reading(&self) -> Reading {
        self.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }
}
