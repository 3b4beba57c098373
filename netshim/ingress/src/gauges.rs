//! The readings of the ingress's limits in shared memory, where the agent reads them without waking
//! the process.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use limits::{Holder, Limit, Reading};

/// The limit of each gauge in the file. Different builds share this order.
pub(crate) const LIMITS: [Limit; 5] = [
    Limit::IngressConnections,
    Limit::IngressClientConnections,
    Limit::IngressStreams,
    Limit::IngressRateClients,
    Limit::IngressPasswordChecks,
];

#[derive(Debug)]
#[repr(C)]
pub(crate) struct Gauge {
    used: AtomicU64,
    /// It is 0 until a process has written the gauge.
    max: AtomicU64,
    refused: AtomicU64,
    /// The holder's address, shifted left by 16, and its port; 0 for none.
    port: AtomicU64,
    /// The holder's client as an IPv6 address, the high half first; 0 for none.
    client: [AtomicU64; 2],
    _spare: [AtomicU64; 2],
}

impl Gauge {
    /// `refused` is the increase since the last call, so that the sum outlasts a process.
    pub(crate) fn write(&self, reading: &Reading, refused: u64) {
        self.used.store(reading.used, Relaxed);
        self.max.store(reading.max, Relaxed);
        if refused == 0 {
            return;
        }
        let (port, client) = match reading.holder {
            Some(Holder::Port { port, client }) => (Some(port), client),
            Some(Holder::Address(client)) => (None, Some(client)),
            _ => (None, None),
        };
        let port = port.map_or(0, |it| u64::from(it.ip().to_bits()) << 16 | u64::from(it.port()));
        let client = match client {
            Some(IpAddr::V4(ip)) => ip.to_ipv6_mapped().to_bits(),
            Some(IpAddr::V6(ip)) => ip.to_bits(),
            None => 0,
        };
        self.port.store(port, Relaxed);
        self.client[0].store((client >> 64) as u64, Relaxed);
        self.client[1].store(client as u64, Relaxed);
        self.refused.fetch_add(refused, Release);
    }

    pub(crate) fn read(&self, limit: Limit) -> Option<Reading> {
        let refused = self.refused.load(Acquire);
        let [high, low] = self.client.each_ref().map(|half| u128::from(half.load(Relaxed)));
        let client = Some(Ipv6Addr::from_bits(high << 64 | low)).filter(|ip| !ip.is_unspecified());
        let client = client.map(|ip| ip.to_canonical());
        let holder = match self.port.load(Relaxed) {
            0 => client.map(Holder::Address),
            bits => {
                let port = SocketAddrV4::new(Ipv4Addr::from_bits((bits >> 16) as u32), bits as u16);
                Some(Holder::Port { port, client })
            }
        };
        let (used, max) = (self.used.load(Relaxed), self.max.load(Relaxed));
        (max > 0).then_some(Reading { limit, instance: 0, used, max, refused, holder })
    }

    pub(crate) fn reset(&self) {
        self.refused.store(0, Relaxed);
    }
}
