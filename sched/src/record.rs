//! The bodies of map records. Unknown tagged fields are skipped and missing ones default, so old
//! and new builds share one map.
//!
//! | key | body | writer |
//! |---|---|---|
//! | `n/<node>` | [`NodeRecord`] | the node |
//! | `a/<node>/<seat>` | [`ClaimRecord`] | the node; a seat is a small, reused number |
//! | `r/<ns>/<app>/<node>` | [`RolloutRecord`] | the node, while it coordinates the app |
//!
//! Of several rollout records, a reader uses that of the node that it considers the coordinator.

mod reach;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use compact::BTreeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) use self::reach::are_direct;
pub use self::reach::{NEIGHBOURS_MAX, Reach};
use crate::image_set::ImageSet;
use crate::{hash, tags::tagged};

/// The largest body the map carries.
pub const BODY_MAX: usize = 16 * 1024;
/// Images that a node's record names by whole hashes; [`NodeRecord::more_images`] has the others.
pub const IMAGES_MAX: usize = 512;

/// [`NodeRecord::availability`]: no new pods; those here stay.
pub const CORDON: &str = "cordon";
/// [`NodeRecord::availability`]: no new pods; those here are moved away, also after the agent
/// started anew.
pub const DRAIN: &str = "drain";
/// [`NodeRecord::availability`]: as [`DRAIN`], but volumes stay, and it ends with the agent.
pub const REBOOT: &str = "reboot";
/// How long pods of a node whose agent left without them are taken for running, milliseconds.
pub const STAYS_MS: u64 = 60_000;
/// How long a replacement must have been ready before it is kept in favour of the original pod.
/// After a short outage the original has nearly all of the state that exists only in memory.
pub const PROVISIONAL_MS: u64 = 20_000;

tagged! {
    /// A node's capacity, labels and state.
    pub struct NodeRecord("node record", max BODY_MAX) {
        /// Boot counter of the agent that wrote this.
        1 => boot: u64,
        /// Thousandths of a CPU that pods may use.
        2 => cpu_milli: u64,
        /// Bytes of memory that pods may use.
        3 => memory_bytes: u64,
        4 => pods: u32,
        /// `row`, `rack`, `power`, `arch`, and whatever the operator added.
        5 => labels: BTreeMap<String, String>,
        /// No new pods; those here are moved away.
        6 => drain: bool,
        /// [`image_hash`] of the digests of images held, sorted. Earlier builds add those of
        /// `name@digest`.
        7 => images: Vec<u64>,
        /// `host:port` of the HTTPS API.
        8 => api: String,
        /// `host:port` of the overlay's UDP socket.
        9 => overlay: String,
        /// The pods' IPv4 prefix, `100.64.3.0/24`; empty until claimed.
        11 => v4_prefix: String,
        /// The pods' IPv6 prefix.
        12 => v6_prefix: String,
        /// Node conditions for operators: `no cgroup controllers`.
        13 => conditions: Vec<String>,
        14 => version: String,
        /// The machine's SMBIOS UUID, or what stands in for it; empty where unknown.
        15 => uuid: String,
        16 => kernel: String,
        /// Where its state is stored: `disk` or `memory`; empty if unknown.
        17 => state: String,
        /// Wall clock when the kernel started, milliseconds since 1970.
        18 => booted_ms: u64,
        /// Set by an operator: empty, [`CORDON`], [`DRAIN`] or [`REBOOT`].
        19 => availability: String,
        /// Its agent left, its pods run on: they are not replaced for [`STAYS_MS`].
        20 => stays: bool,
        /// The state of PID 1: `running`, `degraded: ...`; empty under another init.
        21 => phase: String,
        /// Where each label came from.
        22 => label_from: Arc<BTreeMap<String, String>>,
        /// What boot image it runs, as an upgrade named it; empty for another.
        23 => image: String,
        /// It has been healthy for long enough since its boot to stay with this kernel.
        24 => kernel_confirmed: bool,
        /// Its features and their amounts: see [`Demand`](crate::spec::Demand).
        40 => features: Arc<BTreeMap<String, u64>>,
        /// [`data_hash`] of each slot whose files are on its disk, sorted.
        41 => data: Vec<u64>,
        /// The epoch of each entry of `data`: see [`Files`].
        46 => epochs: Vec<u64>,
        /// The entries of `data` that are old copies left by a move; no pod starts from them.
        47 => old_copies: Vec<u64>,
        /// The target node of each entry of `old_copies`.
        48 => moved_to: Vec<String>,
        /// Disk space available to new volumes; `None` from older builds.
        49 => volume_bytes: Option<u64>,
        /// The IPv4 addresses of its machine, for ports that are published at one of them.
        50 => addresses: Vec<Ipv4Addr>,
        /// Images held that are not in `images`: usually all, unless the flock has earlier builds.
        51 => more_images: ImageSet,
        /// Counted devices by kind, such as `nvidia.com/gpu`.
        52 => devices: BTreeMap<String, u32>,
        /// A tiebreaker address answers it; probed only while the flock has an even size.
        53 => reaches_tiebreaker: bool,
        /// It is a member for the majority's sake and runs no pods, not even daemons.
        54 => tiebreaker: bool,
        /// The UDP port of its links to other sites; 0 in a flock that is no site, and for builds
        /// that cannot be a gateway.
        60 => site_port: u16,
        /// The reason code of each entry of `conditions`; empty from older builds.
        61 => condition_reasons: Vec<String>,
        /// Why this node cannot publish an app, by `namespace/app`; the agent bounds its size.
        62 => port_conflicts: BTreeMap<String, String>,
        /// The named volumes that it is about to create or attach, by [`data_hash`].
        63 => creating: BTreeMap<u64, Intent>,
        /// The entries of `data` on which no pod may start for now: a move or a restore needs them
        /// unchanged.
        64 => frozen: Vec<u64>,
        /// Its log began recently, and may lack a volume that it agreed to before it lost its disk.
        65 => new_log: bool,
        /// The network volumes that no other node may mount now, by [`data_hash`].
        66 => attached: BTreeMap<u64, Intent>,
        /// Its memberships in replicated volumes, by their `replica_set`.
        67 => replicas: BTreeMap<u64, crate::volume::ReplicaReport>,
        /// See [`copy_obstacle`](Self::copy_obstacle); 0 for none.
        68 => no_copies: u8,
        /// Its part in each of the flock's floating addresses.
        69 => floating: BTreeMap<IpAddr, FloatingReport>,
        /// The IPv6 addresses of its machine, while pods may use IPv6 outside the flock, or it has
        /// further addresses.
        70 => addresses6: Vec<Ipv6Addr>,
        /// The id of its boot image's contents.
        71 => build: String,
        /// It has a boot partition on its disk.
        72 => installed: bool,
        /// The slot of that disk which runs; empty if it has booted from elsewhere.
        73 => slot: String,
        /// That slot is not yet the default.
        74 => on_trial: bool,
        /// It can boot the machines of `rack.toml`.
        75 => boots_peers: bool,
        /// The DHCP server that it needs at a boot; empty if none.
        76 => dhcp_server: String,
        /// Its firmware has no UEFI, and cannot boot its disk.
        77 => bios: bool,
        /// It tries new network settings: if it falls silent, its pods are not replaced for
        /// twice [`STAYS_MS`].
        78 => tries_network: bool,
        /// The switches that carry its traffic, by LLDP.
        79 => switches: Vec<String>,
        /// Its state disk predicts its failure, so `volume_bytes` is 0.
        80 => disk_failing: bool,
        /// The abbreviated git commit of its `quelead`; empty before release 0.4.
        81 => commit: String,
        /// By namespace with a disk quota: the data on its disk that no volume's size covers.
        82 => retained_bytes: BTreeMap<String, u64>,
        /// By the class of its pools: the most that one of them has for new volumes.
        83 => pool_bytes: BTreeMap<String, u64>,
        /// The volumes that wait for a pool that is offline, by [`data_hash`].
        84 => offline_volumes: Vec<u64>,
        /// The ports of other nodes that do not answer it. `None` if it takes no part in probing.
        85 => probes: Option<Vec<crate::paths::FailedProbe>>,
        /// The ports on which its ingress listens.
        86 => ingress_ports: Vec<u16>,
        /// By replica set, when it last compared its copy with the other one.
        87 => compared_ms: BTreeMap<u64, u64>,
        88 => reach: Reach,
        // This is the 64th field. New ones go into it, with the tags 90 to 95 and from 128 on.
        extension 89 {
            /// The wall clock at which its planned absence ends, in milliseconds; 0 without one.
            90 => away_until_ms: u64,
            /// Its build asks the disruption gate and repairs spreads. Set by the scheduler.
            91 => has_gate: bool,
            /// Set by the scheduler: see [`Departure`](crate::Departure).
            92 => is_cleared: bool,
            /// Why it is not cleared yet; empty if it does not ask.
            93 => waits_for: String,
            /// It is drained in order to be removed, so its failure domain may go with it.
            94 => is_retiring: bool,
            /// It also moves replicas with volumes, and for soft spreads: `auto_rebalance`.
            95 => auto_rebalance: bool,
            /// The part of `away_until_ms` that its cordon or drain has planned, not a reboot.
            140 => planned_until_ms: u64,
            /// A planned drain has stopped its pods, and none starts there. Set by the scheduler.
            141 => is_vacated: bool,
        }
    }
}

/// A node's part in one floating address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingReport {
    pub role: FloatingRole,
    /// Of its interface on the address's link; zero if it has none.
    pub mac: [u8; 6],
    /// Why it would rather not hold the address. The lower the better.
    pub penalty: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloatingRole {
    /// It has no working interface in the address's subnet.
    #[default]
    OffLink,
    /// The machine with this MAC address has the address as its own.
    InUse([u8; 6]),
    Standby,
    Holder,
    /// It holds the address only until another node has taken it.
    Releasing,
}

impl FloatingRole {
    /// Its name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::OffLink => "off-link",
            Self::InUse(_) => "in-use",
            Self::Standby => "standby",
            Self::Holder | Self::Releasing => "holder",
        }
    }
}

tagged! {
    /// The authoritative state of one pod, written by its node.
    pub struct ClaimRecord("pod record", max BODY_MAX) {
        /// Namespace of the app.
        1 => namespace: String,
        2 => app: String,
        /// Slot, from 0; for a daemon always 0.
        3 => slot: u32,
        /// Generation of the spec it was admitted for.
        4 => generation: u64,
        /// [`Spec::template`](crate::Spec::template) of that spec: same template, same pod.
        5 => template: u64,
        6 => state: ClaimState,
        7 => ready: bool,
        /// IPv4 (or IPv6) address as text; empty until known.
        8 => ip: String,
        /// Container restarts so far.
        10 => restarts: u32,
        /// Last exit or failure, for people.
        11 => reason: String,
        /// Wall clock when it was admitted, milliseconds since 1970.
        12 => created_ms: u64,
        /// Wall clock when it last started, milliseconds since 1970; 0 until it did.
        13 => started_ms: u64,
        14 => cpu_milli: u64,
        15 => memory_bytes: u64,
        /// Rises with each change of this claim; it orders copies that came by message and by the
        /// map.
        16 => seq: u64,
        /// The offer it was admitted for; 0 for a daemon.
        17 => offer: u64,
        /// Term of the coordinator that offered it.
        18 => term: u64,
        /// Admitted under `unique = "host"`.
        19 => unique_host: bool,
        /// The node that runs it, as in the key.
        20 => node: String,
        /// A daemon's pod: named after its node.
        21 => daemon: bool,
        /// A note for operators while it runs, such as a limit that it has hit; usually empty.
        22 => note: String,
        /// Unique in the flock for ever: see [`claim_id`]. Messages, paths and cgroups name the pod
        /// by it, never by its seat.
        23 => id: String,
        /// The number in its key: the lowest that was free on its node.
        24 => seat: u32,
        /// The highest generation of its app that its node has seen settled: nothing older starts
        /// after it.
        25 => settled: u64,
        /// Its `primary` probe passes.
        26 => primary: bool,
        /// It was ready when it was told to stop: it accepts connections until its `drain` is over.
        27 => serving: bool,
        /// Its node was away and does not know yet whether another pod has taken its place.
        28 => fenced: bool,
        /// The [`Spec::version`](crate::Spec::version) that it runs; 0 if unknown.
        29 => version: u64,
        /// Its node wants it replaced elsewhere, as in a drain.
        30 => moving: bool,
        /// The node that an operator chose for that; empty for any.
        31 => move_to: String,
        /// Counted devices that it holds, by kind.
        32 => device_counts: BTreeMap<String, u32>,
        /// Their qualified names, such as `nvidia.com/gpu=0`. Messages leave them out.
        33 => devices: Vec<String>,
        /// The revision of its namespace's quota when its slot was taken; 0 without a quota.
        34 => quota_revision: u64,
        /// It replaces a pod of a lost node, and gives way if that pod returns: see
        /// [`PROVISIONAL_MS`].
        35 => provisional: bool,
        /// If it mounts a named volume: the [`data_hash`] of all its volume data. Messages leave
        /// them out.
        36 => volumes: Vec<u64>,
        /// The [`data_hash`] of its network volumes that only one node may mount at a time.
        /// Messages leave them out.
        37 => attachments: Vec<u64>,
        /// It failed because its machine or agent had stopped, which says nothing about its app.
        38 => interrupted: bool,
        /// It was provisional and has outlasted that, so the pod that it replaces gives way.
        39 => replacement: bool,
        /// Its node has no address for it yet.
        40 => awaits_address: bool,
        /// The seconds from its admission to the end of that wait; 0 if it has not waited.
        41 => address_wait_s: u32,
    }
}

/// The 8 bytes by which [`NodeRecord::data`] names the files of a slot.
#[must_use]
pub fn data_hash(namespace: &str, app: &str, slot: u32) -> u64 {
    hash::stable(&[b"data", namespace.as_bytes(), app.as_bytes(), &slot.to_le_bytes()])
}

/// A node's announcement that it is creating a named volume, or attaching a network volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    pub epoch: u64,
    /// Random, so that an announcement that was withdrawn does not count for a later one.
    pub nonce: u64,
}

/// The files of a slot on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Files {
    /// Rises with each move and each choice by an operator. Of two copies, the one with the higher
    /// epoch is newer.
    pub epoch: u64,
    /// An old copy left by a move; no pod starts from it.
    pub old_copy: bool,
}

impl NodeRecord {
    /// Takes over the other record's copies of what machines of one kind have in common.
    pub(crate) fn share_with(&mut self, other: &Self) {
        if self.features == other.features {
            self.features = other.features.clone();
        }
        if self.label_from == other.label_from {
            self.label_from = other.label_from.clone();
        }
    }

    /// What this node has of the slot with this [`data_hash`].
    #[must_use]
    pub fn files(&self, data: u64) -> Option<Files> {
        let at = self.data.binary_search(&data).ok()?;
        let epoch = self.epochs.get(at).copied().unwrap_or(0);
        Some(Files { epoch, old_copy: self.old_copies.contains(&data) })
    }

    /// Whether this node says that it has all of an image, named by its digest.
    #[must_use]
    pub fn has_image(&self, digest: &str) -> bool {
        self.images.binary_search(&image_hash(digest)).is_ok() || self.more_images.has(digest)
    }

    /// Whether it may have images that it does not announce; peers then ask it anyway. Earlier
    /// builds have only the first list.
    #[must_use]
    pub fn may_have_more_images(&self) -> bool {
        let first = self.images.len() >= IMAGES_MAX;
        first && (self.more_images.is_full() || self.more_images == ImageSet::default())
    }

    /// The node to which the files of the slot with this [`data_hash`] were moved.
    #[must_use]
    pub fn moved_to(&self, data: u64) -> Option<&str> {
        let at = self.old_copies.iter().position(|old| *old == data)?;
        self.moved_to.get(at).map(String::as_str)
    }

    /// Its agent runs no pods and forwards no packets, so its former pods are unreachable.
    #[must_use]
    pub fn in_maintenance(&self) -> bool {
        // Older builds send no reason codes, only the text with its prefix.
        self.condition_reasons.iter().any(|reason| reason == MAINTENANCE_REASON)
            || self.conditions.iter().any(|condition| condition.starts_with(MAINTENANCE))
    }

    /// Whether its absence is planned: its volumes, copies and votes stay where they are.
    #[must_use]
    pub fn is_away(&self, wall_ms: u64) -> bool {
        wall_ms < self.away_until_ms
    }

    /// Whether it has a hardware alert, and so gets new pods and copies last.
    #[must_use]
    pub fn is_sick(&self) -> bool {
        self.condition_reasons.iter().any(|reason| HARDWARE_REASONS.contains(&reason.as_str()))
    }

    /// It takes no new pods but daemons.
    #[must_use]
    pub fn cordoned(&self) -> bool {
        self.drain || !self.availability.is_empty()
    }
}

/// The reason codes of the conditions that report failing hardware.
pub const HARDWARE_REASONS: [&str; 9] = [
    "BondDegraded",
    "DiskFailing",
    "HardwareFault",
    "LinkFlapping",
    "MemoryErrors",
    "MirrorDegraded",
    "PoolDegraded",
    "StateDiskFailing",
    "TemperatureHigh",
];
/// The reason code of a node's maintenance condition.
pub const MAINTENANCE_REASON: &str = "Maintenance";
/// The prefix of that condition's text, by which older builds recognise it.
pub const MAINTENANCE: &str = "maintenance: ";

/// The status of a running, unready pod without a more specific reason. Released clients compare
/// these words.
pub const UNREADY_TEXT: &str = "its probes have not passed";
/// The status of a running pod on a fenced node.
const FENCED_TEXT: &str =
    "its node was paused or declared dead, and waits to hear from a majority of the flock";
/// The status of a pod that is being stopped.
const STOPPING_WORDS: &str =
    "the pod is stopping, and is killed if it still runs after its grace period (`stop`)";

impl ClaimRecord {
    /// `<app>.<slot>`, for a daemon `<app>.<node>`.
    #[must_use]
    pub fn pod_name(&self) -> String {
        if self.daemon {
            format!("{}.{}", self.app, self.node)
        } else {
            format!("{}.{}", self.app, self.slot)
        }
    }

    /// A one-line status: why a running pod is not ready, or else its node's note.
    #[must_use]
    pub fn said(&self) -> String {
        let now = match self.state {
            ClaimState::Running if !self.ready && self.fenced => FENCED_TEXT,
            ClaimState::Running if !self.ready => UNREADY_TEXT,
            ClaimState::Stopping => STOPPING_WORDS,
            _ => "",
        };
        let mut said = match (now, self.reason.as_str()) {
            ("", reason) => reason.to_owned(),
            (now, "") => now.to_owned(),
            (now, before) => format!("{now}; before that: {before}"),
        };
        if !self.note.is_empty() {
            said.push_str(if said.is_empty() { "" } else { "; " });
            said.push_str(&self.note);
        }
        said
    }

    /// True while it holds resources on its node.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.state != ClaimState::Failed && !self.state.is_over()
    }
}

tagged! {
    /// An app's rollout status, written by its coordinator.
    pub struct RolloutRecord("rollout record", max BODY_MAX) {
        /// Generation being rolled out or at rest.
        1 => generation: u64,
        /// How often this node has taken the app over; its messages of earlier terms are ignored.
        2 => term: u64,
        /// `placing`, `rolling`, `steady`, `held`, `stopping`.
        4 => phase: String,
        /// Why starts are held; empty when they are not.
        5 => held: String,
        /// Why slots are pending: reason → nodes rejected for it.
        6 => rejected: BTreeMap<String, u32>,
        7 => desired: u32,
        /// Slots ready on the generation's template.
        8 => ready: u32,
        /// Slots without a running pod.
        9 => pending: u32,
        /// The last failure a node reported for this generation.
        10 => last_failure: String,
        /// Claims whose Stop went unanswered: the record may get through where messages do not.
        11 => stop: Vec<String>,
        /// The generation whose update failed and was undone; 0 for none.
        12 => undone: u64,
        /// Why the newest revision failed; empty if it did not.
        13 => fault: String,
        /// Of a cron app: its last run that began, as the minute that it was due at, since 1970.
        14 => run: u32,
        /// The last that was decided on: it began, or was left out.
        15 => decided: u32,
        /// The last that ended.
        16 => done: u32,
        /// The autoscaler's replica count.
        17 => scaled: Option<u32>,
        /// The slots of a job that have completed. Their claims go with their nodes.
        18 => completed: Vec<u32>,
        /// The last run of a cron app that failed, was cut off by the next, or was missed.
        130 => failed: u32,
    }
}

/// A claim's state, stored as one byte. An unknown value from a newer build reads as
/// [`ClaimState::Unknown`], which holds resources and is not ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ClaimState {
    /// A state of a newer build.
    Unknown,
    /// Admitted, but not started yet.
    #[default]
    Admitted,
    /// Its image is being fetched.
    Pulling,
    Starting,
    Running,
    /// A container exited; its shim restarts it after a backoff.
    Exited,
    /// The node cannot run it. Holds nothing; the coordinator moves the slot.
    Failed,
    /// Told to stop; holds what it had until it is gone.
    Stopping,
    /// Its program succeeded and is not restarted (`restart`). Holds nothing; its slot is filled.
    Completed,
    /// Its program failed and is not retried. Holds nothing; its slot is filled.
    Broken,
}

impl ClaimState {
    /// Lower-case word for people.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            ClaimState::Unknown => "unknown",
            ClaimState::Admitted => "admitted",
            ClaimState::Pulling => "pulling",
            ClaimState::Starting => "starting",
            ClaimState::Running => "running",
            ClaimState::Exited => "exited",
            ClaimState::Failed => "failed",
            ClaimState::Stopping => "stopping",
            ClaimState::Completed => "completed",
            ClaimState::Broken => "failed",
        }
    }

    /// It has ended for good, and its slot with it, until the app is changed or started anew.
    #[must_use]
    pub fn is_over(self) -> bool {
        matches!(self, ClaimState::Completed | ClaimState::Broken)
    }

    fn code(self) -> u8 {
        match self {
            ClaimState::Unknown => 255,
            ClaimState::Admitted => 1,
            ClaimState::Pulling => 2,
            ClaimState::Starting => 3,
            ClaimState::Running => 4,
            ClaimState::Exited => 5,
            ClaimState::Failed => 6,
            ClaimState::Stopping => 7,
            ClaimState::Completed => 8,
            ClaimState::Broken => 9,
        }
    }

    fn from_code(code: u8) -> Self {
        match code {
            1 => ClaimState::Admitted,
            2 => ClaimState::Pulling,
            3 => ClaimState::Starting,
            4 => ClaimState::Running,
            5 => ClaimState::Exited,
            6 => ClaimState::Failed,
            7 => ClaimState::Stopping,
            8 => ClaimState::Completed,
            9 => ClaimState::Broken,
            _ => ClaimState::Unknown,
        }
    }
}

impl Serialize for ClaimState {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() {
            s.serialize_str(self.as_str())
        } else {
            s.serialize_u8(self.code())
        }
    }
}

impl<'de> Deserialize<'de> for ClaimState {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        if d.is_human_readable() {
            let word = String::deserialize(d)?;
            let all = (1..=9).map(ClaimState::from_code);
            Ok(all.into_iter().find(|s| s.as_str() == word).unwrap_or(ClaimState::Unknown))
        } else {
            Ok(ClaimState::from_code(u8::deserialize(d)?))
        }
    }
}

/// The 8 bytes by which [`NodeRecord::images`] names an image: a hash of its digest, or of its name
/// with the digest behind it.
#[must_use]
pub fn image_hash(reference: &str) -> u64 {
    hash::stable(&[b"image", reference.as_bytes()])
}

/// `n/<node>`.
#[must_use]
pub fn node_key(node: &str) -> String {
    format!("n/{node}")
}

/// `a/<node>/<seat>`.
#[must_use]
pub fn claim_key(node: &str, seat: u32) -> String {
    format!("a/{node}/{seat}")
}

/// A claim's id: 12 hex digits, fit for paths. The first four come from the node's name, so that a
/// node cannot take the ids of another; the others from `random`.
#[must_use]
pub fn claim_id(node: &str, random: u64) -> String {
    format!("{:04x}{:08x}", id_prefix(node), random & 0xffff_ffff)
}

/// Whether a node may have given this id.
#[must_use]
pub fn owns_id(node: &str, id: &str) -> bool {
    let digits = id.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    let prefix = id.get(..4).and_then(|four| u64::from_str_radix(four, 16).ok());
    id.len() == 12 && digits && prefix == Some(id_prefix(node))
}

pub(crate) fn id_prefix(node: &str) -> u64 {
    hash::stable(&[b"claim", node.as_bytes()]) & 0xffff
}

/// `r/<ns>/<app>/<node>`.
#[must_use]
pub fn rollout_key(namespace: &str, app: &str, node: &str) -> String {
    format!("r/{namespace}/{app}/{node}")
}

/// `s/<ns>/<app>`.
#[must_use]
pub fn spec_key(namespace: &str, app: &str) -> String {
    format!("s/{namespace}/{app}")
}
