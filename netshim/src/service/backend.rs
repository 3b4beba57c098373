//! A service's backends. Every node has one for each pod of the flock, in lists that the service
//! table shares with the DNS [directory](crate::names::directory).

use std::net::Ipv4Addr;
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

/// The distance of the nearest other site; replicas of the own flock are nearer.
pub const REMOTE: u8 = 5;
/// The greatest distance of a replica.
pub const FAR: u8 = 11;

/// A replica or an external address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub ip: Ipv4Addr,
    /// Its slot, or the index of its DNS label.
    pub slot: u32,
    /// Its port, if that differs from the requested one.
    pub port: Option<NonZeroU16>,
    /// Its distance, up to [`FAR`]; nearer replicas are preferred. It is 0 if locality does not
    /// matter.
    pub distance: u8,
    pub conditions: Conditions,
}

const _: () = assert!(size_of::<Backend>() == 12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// It passes its probes and is not about to leave.
    Ready,
    /// It is terminating but still accepts connections. It gets new ones if no replica is ready.
    Terminating,
    /// It is running, if not ready. It gets new connections as a last resort, because two apps may
    /// need each other to become ready.
    Running,
    /// Its `primary` probe succeeds.
    Primary,
    /// Gossip suspects its node, or the path to that is broken.
    Suspect,
    /// It was ready when its node's agent stopped, and still runs.
    Unattended,
}

/// One bit for each [`Condition`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions(u8);

impl Backend {
    /// A backend with default settings.
    #[must_use]
    pub fn new(ip: Ipv4Addr, is_ready: bool) -> Self {
        let conditions = Conditions::default();
        Self { ip, slot: 0, port: None, distance: 0, conditions }.with(Condition::Ready, is_ready)
    }

    #[must_use]
    pub fn is(&self, condition: Condition) -> bool {
        self.conditions.0 >> condition as u8 & 1 != 0
    }

    #[must_use]
    pub fn with(self, condition: Condition, holds: bool) -> Self {
        let others = self.conditions.0 & !(1 << condition as u8);
        Self { conditions: Conditions(others | u8::from(holds) << condition as u8), ..self }
    }

    /// 0 if it is ready, 1 if terminating, 2 if running. Clients get the backends of the lowest
    /// rank, and none without one.
    #[must_use]
    pub fn rank(&self) -> Option<u8> {
        let ranks = [Condition::Ready, Condition::Terminating, Condition::Running];
        ranks.into_iter().zip(0..).find(|(condition, _)| self.is(*condition)).map(|(_, rank)| rank)
    }
}
