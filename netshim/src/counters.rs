//! The overlay's counters.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use limits::Limit;

use crate::gauges::{Gauge, LIMITS, Owner};

macro_rules! counters {
    ($(#[$doc:meta])* $kind:ident { $($(#[$vdoc:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum $kind { $($(#[$vdoc])* $variant,)* }

        impl $kind {
            /// All of them, in counter order.
            pub const ALL: &[$kind] = &[$($kind::$variant,)*];

            /// The name in metrics.
            pub fn name(self) -> &'static str {
                match self { $($kind::$variant => $name,)* }
            }
        }
    };
}

counters! {
    /// Why a packet was dropped.
    DropReason {
        /// Not IPv4 or IPv6, or a header that contradicts the length.
        Malformed = "malformed",
        /// A pod or the host sent with a source that is not its own.
        SpoofedSource = "spoofed_source",
        /// A peer sent with a source outside of its prefixes.
        PeerSource = "peer_source",
        /// A peer sent to an address that is not on this node. Such packets are never relayed.
        NotMine = "not_mine",
        /// Multicast, broadcast, link-local, loopback or unspecified addresses.
        Martian = "martian",
        /// No node has the destination's prefix.
        NoPeer = "no_peer",
        /// The destination is ours, but no pod has it.
        NoPod = "no_pod",
        /// Outside of the overlay, and egress is off or there is no host interface.
        NoEgress = "no_egress",
        /// A pod sent to another node's host address, which pods may not reach.
        Machine = "machine",
        /// The service has no backend, or the packet belongs to no known connection. The sender is
        /// notified at once.
        NoBackend = "no_backend",
        /// A new connection of a pod or port that has used up its share of the connection table.
        FlowsFull = "flows_full",
        /// Denied by the network policy of the sender or the receiver.
        Policy = "policy",
        /// TTL or hop limit used up.
        TtlExceeded = "ttl_exceeded",
        /// Larger than the MTU.
        TooBig = "too_big",
        /// An invalid offload header from a TUN or a peer.
        BadOffload = "bad_offload",
        /// An outer datagram that is too short, too long, or of no known type or version.
        OuterMalformed = "outer_malformed",
        /// A data packet for a session we do not have.
        UnknownSession = "unknown_session",
        Unauthenticated = "unauthenticated",
        /// A counter seen before or too old.
        Replayed = "replayed",
        /// A handshake without the flock's key, or from no known peer. Never answered.
        BadHandshake = "bad_handshake",
        /// The handshake rate limit was exceeded.
        HandshakeLimit = "handshake_limit",
        /// A session that is too old to send or receive with.
        Expired = "expired",
        /// The queue before a session is up was full.
        PendingFull = "pending_full",
        /// No session came up in time.
        NoSession = "no_session",
        /// A piece or a fragment of a packet was lost.
        Incomplete = "incomplete",
        /// The datagram is larger than the MTU of this machine's own link, which has just shrunk.
        UnderlayMtu = "underlay_mtu",
        /// The UDP socket refused the datagram.
        SendFailed = "send_failed",
        /// A TUN refused the packet (interface down, bad packet).
        TunFailed = "tun_failed",
        /// A pod has exceeded its rate of DNS queries.
        DnsLimit = "dns_limit",
        /// It waited in the longest queue, when the overlay or the link could not keep up.
        QueueFull = "queue_full",
        /// Its pod must not run twice, and the agent has been silent for so long that the flock may
        /// have replaced it.
        Fenced = "fenced",
    }
}

counters! {
    Count {
        /// Packets read from pods and the host (a large packet counts once).
        TunRxPackets = "tun_rx_packets",
        /// Their bytes.
        TunRxBytes = "tun_rx_bytes",
        /// Packets written to pods and the host.
        TunTxPackets = "tun_tx_packets",
        /// Their bytes.
        TunTxBytes = "tun_tx_bytes",
        /// Datagrams received from peers.
        UdpRxDatagrams = "udp_rx_datagrams",
        /// Their bytes.
        UdpRxBytes = "udp_rx_bytes",
        /// Datagrams sent to peers.
        UdpTxDatagrams = "udp_tx_datagrams",
        /// Their bytes.
        UdpTxBytes = "udp_tx_bytes",
        /// System calls that sent them.
        UdpTxCalls = "udp_tx_calls",
        /// Handshakes completed, rekeys included.
        Handshakes = "handshakes",
        IcmpSent = "icmp_sent",
        /// ICMP errors not sent because of their rate limit.
        IcmpLimited = "icmp_limited",
    }
}

/// One thread at a time writes these, so it needs no locked instructions; any may read them.
#[derive(Debug)]
#[repr(C, align(128))]
pub(crate) struct Counters {
    locked_ns: AtomicU64,
    drops: [AtomicU64; DropReason::ALL.len()],
    counts: [AtomicU64; Count::ALL.len()],
    limits: [Gauge; LIMITS.len()],
}

impl Counters {
    /// The gauge of one of [`LIMITS`].
    #[inline]
    pub(crate) fn limit(&self, limit: Limit) -> &Gauge {
        &self.limits[LIMITS.iter().position(|it| *it == limit).unwrap_or(0)]
    }

    /// Notes that a limit has refused or evicted something of `owner`.
    pub(crate) fn refuse(&self, limit: Limit, owner: Option<Owner>) {
        self.limit(limit).refuse(owner);
    }

    pub(crate) fn dropped(&self, why: DropReason) {
        self.dropped_many(why, 1);
    }

    pub(crate) fn dropped_many(&self, why: DropReason, packets: u64) {
        if let Some(cell) = self.drops.get(why as usize) {
            cell.store(cell.load(Relaxed).wrapping_add(packets), Relaxed);
        }
    }

    pub(crate) fn add(&self, what: Count, value: u64) {
        if let Some(cell) = self.counts.get(what as usize) {
            cell.store(cell.load(Relaxed).wrapping_add(value), Relaxed);
        }
    }

    pub(crate) fn add_locked_ns(&self, time_ns: u64) {
        self.locked_ns.store(self.locked_ns.load(Relaxed).wrapping_add(time_ns), Relaxed);
    }

    #[cfg(test)]
    pub(crate) fn snapshot(&self) -> Stats {
        Stats::sum(&[self])
    }
}

/// Counters of an overlay since it was spawned.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Dropped packets by reason.
    pub drops: Vec<(DropReason, u64)>,
    pub counts: Vec<(Count, u64)>,
    /// Peers with a session that can carry data now.
    pub sessions: u64,
    /// Whether UDP segmentation offload is in use.
    pub gso: bool,
    /// The threads that carry packets.
    pub threads: u64,
    /// The time that they have waited for locks or held them. The latter is from samples.
    pub locked_ns: u64,
}

impl Stats {
    pub(crate) fn sum(all: &[&Counters]) -> Self {
        let sum = |cell: &dyn Fn(&Counters) -> Option<&AtomicU64>| {
            let values = all.iter().filter_map(|it| cell(it)).map(|it| it.load(Relaxed));
            values.fold(0, u64::wrapping_add)
        };
        let drops = |why: &DropReason| (*why, sum(&|it| it.drops.get(*why as usize)));
        let counts = |what: &Count| (*what, sum(&|it| it.counts.get(*what as usize)));
        Self {
            drops: DropReason::ALL.iter().map(drops).collect(),
            counts: Count::ALL.iter().map(counts).collect(),
            locked_ns: sum(&|it| Some(&it.locked_ns)),
            ..Self::default()
        }
    }

    /// How many packets were dropped for this reason.
    pub fn drops(&self, why: DropReason) -> u64 {
        self.drops.iter().find(|(d, _)| *d == why).map_or(0, |(_, v)| *v)
    }

    /// The value of one counter.
    pub fn count(&self, what: Count) -> u64 {
        self.counts.iter().find(|(c, _)| *c == what).map_or(0, |(_, v)| *v)
    }
}
