//! The overlay's limits that pods and outside clients can fill: how full each is, and who fills it.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use limits::{Holder, Limit, Reading};

use crate::service::Place;

pub(crate) const LIMITS: [Limit; 7] = [
    Limit::Connections,
    Limit::Handshakes,
    Limit::Conntrack,
    Limit::ReceiveQueue,
    Limit::SendQueue,
    Limit::Fragments,
    Limit::DnsRate,
];

/// Who has a share of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Pod(Ipv4Addr),
    /// The clients of a port of a service or a pod. Port 0 stands for any.
    Port(Place),
}

impl Owner {
    /// Never 0.
    fn to_bits(self) -> u64 {
        match self {
            Self::Pod(ip) => 1 << 48 | u64::from(ip.to_bits()),
            Self::Port((ip, port)) => 2 << 48 | u64::from(port) << 32 | u64::from(ip.to_bits()),
        }
    }

    fn from_bits(bits: u64) -> Option<Self> {
        let ip = Ipv4Addr::from_bits(bits as u32);
        match bits >> 48 {
            1 => Some(Self::Pod(ip)),
            2 => Some(Self::Port((ip, (bits >> 32) as u16))),
            _ => None,
        }
    }
}

/// One thread at a time counts; any may read.
#[derive(Debug, Default)]
pub(crate) struct Gauge {
    used: AtomicU64,
    max: AtomicU64,
    refused: AtomicU64,
    owner: AtomicU64,
}

impl Gauge {
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    pub(crate) fn set_used(&self, used: u64) {
        self.used.store(used, Relaxed);
    }

    pub(crate) fn max(&self) -> u64 {
        self.max.load(Relaxed)
    }

    pub(crate) fn set_max(&self, max: u64) {
        self.max.store(max, Relaxed);
    }

    /// What has been refused, evicted or dropped since the overlay started.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Whose the last of those was.
    pub(crate) fn owner(&self) -> Option<Owner> {
        Owner::from_bits(self.owner.load(Relaxed))
    }

    pub(crate) fn reading(&self, limit: Limit) -> Reading {
        let holder = self.owner().map(|owner| match owner {
            Owner::Pod(ip) => Holder::Address(ip.into()),
            Owner::Port((ip, port)) => {
                Holder::Port { port: SocketAddrV4::new(ip, port), client: None }
            }
        });
        let (used, max, refused) = (self.used(), self.max(), self.refused());
        Reading { limit, instance: 0, used, max, refused, holder }
    }

    /// Takes the reading of a limit whose holders are pods.
    pub(crate) fn set(&self, reading: &Reading) {
        if let Some(Holder::Address(IpAddr::V4(ip))) = reading.holder {
            self.owner.store(Owner::Pod(ip).to_bits(), Relaxed);
        }
        self.set_used(reading.used);
        self.set_max(reading.max);
        self.refused.store(reading.refused, Relaxed);
    }

    pub(crate) fn refuse(&self, owner: Option<Owner>) {
        self.owner.store(owner.map_or(0, Owner::to_bits), Relaxed);
        self.refused.store(self.refused().wrapping_add(1), Relaxed);
    }
}
