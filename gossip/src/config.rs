//! A node's configuration: keys, timing, seeds, limits.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::frame::KeyRing;
use crate::map::Codec;
use crate::trust::{Trust, TrustAll};

/// Largest UDP payload on a path of unknown MTU: 1,280 bytes (the IPv6 minimum, RFC 8200 section 5)
/// minus 48 bytes of headers.
pub const PACKET_SAFE_BYTES: usize = 1232;
/// Largest UDP payload: a jumbo frame minus 48 bytes of headers. Used only on paths whose MTU has
/// been confirmed.
pub const PACKET_MAX_BYTES: usize = 8952;
pub const UNICAST_MAX_BYTES: usize = 1100;
pub const BODY_MAX_BYTES: usize = 16 * 1024;
pub(crate) const KEY_MAX_BYTES: usize = 255;
pub(crate) const NAME_MAX_BYTES: usize = 63;
/// Size of the member table, dead members included. When it is full, the longest-dead member is
/// evicted; if all are alive, the new member is ignored.
pub const MEMBERS_MAX: usize = 16 * 1024;
/// Seeds beyond this number are ignored.
pub const SEEDS_MAX: usize = 64;

/// A preset for [`Timing`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Profile {
    /// One site: round trips well below 50 ms. A failure is detected in two to three seconds.
    #[default]
    Lan,
    /// Between sites: memberlist's 1 s / 500 ms / 3 indirect.
    Wan,
}

/// The protocol's intervals and timeouts, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Probe interval at a local health score of 0.
    pub probe_us: u64,
    /// Minimum ack timeout before indirect probes start. A measured RTT can only lengthen it.
    pub ack_min_us: u64,
    /// Minimum suspicion timeout, reached with all confirmations.
    pub suspicion_min_us: u64,
    /// Maximum suspicion timeout, used without confirmations.
    pub suspicion_max_us: u64,
    /// Added to both suspicion timeouts for each power of ten of members above ten.
    pub suspicion_decade_us: u64,
    /// Interval between gossip rounds while updates are queued.
    pub gossip_us: u64,
    /// Delay before a new update is first broadcast.
    pub eager_us: u64,
    /// Minimum interval between anti-entropy rounds that this node starts.
    pub sync_us: u64,
    /// Interval between join attempts while no peer is alive.
    pub join_us: u64,
    /// Flock-wide interval between attempts to reconnect to a dead member. Each node multiplies it
    /// by the number of live members.
    pub reconnect_us: u64,
    /// A timer that fires this late counts as a local stall.
    pub stall_us: u64,
    /// Retry time of a map pull.
    pub pull_us: u64,
    /// Timeouts and intervals grow with the observed delay of timers and acks, up to this delay.
    /// With 0 they are fixed, and no work is put off.
    pub delay_max_us: u64,
    /// How long a flapping member must stay up to be listed as alive; 0 turns damping off.
    pub damping_us: u64,
}

impl Timing {
    pub const fn of(profile: Profile) -> Timing {
        match profile {
            Profile::Lan => Timing {
                probe_us: 300_000,
                ack_min_us: 100_000,
                suspicion_min_us: 1_000_000,
                suspicion_max_us: 2_000_000,
                suspicion_decade_us: 100_000,
                gossip_us: 200_000,
                eager_us: 10_000,
                sync_us: 200_000,
                join_us: 500_000,
                reconnect_us: 50_000,
                stall_us: 400_000,
                pull_us: 250_000,
                damping_us: 10_000_000,
                delay_max_us: 2_000_000,
            },
            Profile::Wan => Timing {
                probe_us: 1_000_000,
                ack_min_us: 500_000,
                suspicion_min_us: 4_000_000,
                suspicion_max_us: 12_000_000,
                suspicion_decade_us: 2_000_000,
                gossip_us: 200_000,
                eager_us: 20_000,
                sync_us: 1_000_000,
                join_us: 1_000_000,
                reconnect_us: 100_000,
                stall_us: 1_000_000,
                pull_us: 1_000_000,
                damping_us: 30_000_000,
                delay_max_us: 2_000_000,
            },
        }
    }
}

impl Timing {
    /// How long a helper waits for an ack before it sends a nack. The last helpers are asked when
    /// half of `probe_us - ack_min_us` remains: half of that is for waiting, half for the round
    /// trip.
    pub(crate) const fn nack_us(&self) -> u64 {
        self.probe_us.saturating_sub(self.ack_min_us) / 4
    }
}

/// Quotas of the map. A local write beyond them fails; a remote one is ignored and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Total records, tombstones included.
    pub records: usize,
    /// Total bytes of keys and bodies.
    pub bytes: usize,
    /// Records of one writer.
    pub writer_records: usize,
    /// Bytes of keys and bodies of one writer.
    pub writer_bytes: usize,
    /// Tombstones of one writer. They have their own quota, so they never displace live records.
    pub writer_tombstones: usize,
    /// Tombstone lifetime. It must exceed the longest partition that is expected to heal.
    pub tombstone_ms: u64,
    /// Key prefixes whose tombstones never expire and count against no quota, so that an old copy
    /// can never resurrect a record that an operator deleted.
    pub permanent_tombstones: &'static [&'static str],
    /// Key prefixes whose tombstones expire, but are held for as long as a member may have missed
    /// them. They count against no quota, and no absence makes a node drop these records.
    pub held_tombstones: &'static [&'static str],
    /// Key prefixes under which each key has one possible writer. With no concurrent write to
    /// detect, their records omit [`crate::Record::prev`] and take less memory.
    pub single_writer: &'static [&'static str],
}

impl Limits {
    /// Whether the key is under [`Limits::single_writer`].
    pub fn has_single_writer(&self, key: &str) -> bool {
        self.single_writer.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether tombstones of this key never expire.
    pub(crate) fn has_permanent_tombstone(&self, key: &str) -> bool {
        self.permanent_tombstones.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether the key is under [`Limits::held_tombstones`].
    pub(crate) fn has_held_tombstone(&self, key: &str) -> bool {
        self.held_tombstones.iter().any(|prefix| key.starts_with(prefix))
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            records: 65_536,
            bytes: 64 << 20,
            writer_records: 8_192,
            writer_bytes: 16 << 20,
            writer_tombstones: 8_192,
            tombstone_ms: 30 * 24 * 3600 * 1000,
            permanent_tombstones: &[],
            held_tombstones: &[],
            single_writer: &[],
        }
    }
}

/// Configuration of a node's gossip.
#[derive(Debug, Clone)]
pub struct Config {
    pub keys: KeyRing,
    /// Timing, usually [`Timing::of`] a profile.
    pub timing: Timing,
    /// Addresses to join through, at most [`SEEDS_MAX`]. This node's own address is ignored.
    pub seeds: Vec<SocketAddr>,
    pub limits: Limits,
    /// The multicast group for discovery without seeds; `None` disables it. All nodes on a link
    /// must use the same group.
    pub discover: Option<SocketAddr>,
    pub trust: Arc<dyn Trust>,
    /// Packs similar records in memory; `None` keeps all whole.
    pub codec: Option<&'static dyn Codec>,
}

impl Config {
    /// A configuration with the profile's timing, default limits, no seeds, no discovery, and
    /// [`TrustAll`].
    pub fn new(keys: KeyRing, profile: Profile) -> Config {
        let (timing, limits) = (Timing::of(profile), Limits::default());
        Config {
            keys,
            timing,
            seeds: Vec::new(),
            limits,
            discover: None,
            trust: Arc::new(TrustAll),
            codec: None,
        }
    }
}
