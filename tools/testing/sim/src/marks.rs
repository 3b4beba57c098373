//! Coverage marks: events that a set of runs must reach at least once.

use compact::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(pub BTreeMap<&'static str, u64>);

impl Marks {
    pub fn hit(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    pub fn merge(&mut self, other: &Marks) {
        for (name, n) in &other.0 {
            *self.0.entry(name).or_default() += n;
        }
    }

    /// The required ones that never happened.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        REQUIRED.into_iter().filter(|name| !self.0.contains_key(name)).collect()
    }

    /// As [`missing`](Self::missing), for runs with named volumes.
    #[must_use]
    pub fn missing_volumes(&self) -> Vec<&'static str> {
        let faults = REQUIRED.into_iter().filter(|name| name.starts_with("fault "));
        faults.chain(REQUIRED_VOLUMES).filter(|name| !self.0.contains_key(name)).collect()
    }

    /// As [`missing`](Self::missing), for runs with a replicated volume.
    #[must_use]
    pub fn missing_replicated(&self) -> Vec<&'static str> {
        REQUIRED_REPLICATED.into_iter().filter(|name| !self.0.contains_key(name)).collect()
    }

    /// As [`missing`](Self::missing), for runs with racks.
    #[must_use]
    pub fn missing_racks(&self) -> Vec<&'static str> {
        REQUIRED_RACKS.iter().copied().filter(|name| !self.0.contains_key(name)).collect()
    }

    /// As [`missing`](Self::missing), for runs with silent agents.
    #[must_use]
    pub fn missing_hangs(&self, has_volumes: bool) -> Vec<&'static str> {
        let kinds = REQUIRED_FENCED.into_iter().filter(|_| !has_volumes);
        kinds.chain(REQUIRED_HANGS).filter(|name| !self.0.contains_key(name)).collect()
    }

    /// As [`missing`](Self::missing), for runs with releases.
    #[must_use]
    pub fn missing_releases(&self) -> Vec<&'static str> {
        REQUIRED_RELEASES.into_iter().filter(|name| !self.0.contains_key(name)).collect()
    }

    /// The missing marks of gossip-only runs, given the number of small faults and whether every
    /// flock-wide kind has been injected.
    #[must_use]
    pub fn missing_gossip(&self, few: u64, wide: bool) -> Vec<&'static str> {
        let few = REQUIRED_GOSSIP.into_iter().filter(|_| few >= GOSSIP_FAULTS_MIN);
        let wide = REQUIRED_GOSSIP_WIDE.into_iter().filter(|_| wide);
        few.chain(wide).filter(|name| !self.0.contains_key(name)).collect()
    }
}

/// A set of at least [`SEEDS_MIN`] runs fails if one of these is missing.
pub const REQUIRED: [&str; 57] = [
    "fault agent quit",
    "fault agent restart",
    "fault amnesia",
    "fault blackout",
    "fault bridge",
    "fault clock drift",
    "fault clock jump",
    "fault crash",
    "fault delay burst",
    "fault disk full",
    "fault forget",
    "fault isolate",
    "fault loss burst",
    "fault mass crash",
    "fault one way",
    "fault overload",
    "fault partition",
    "fault pause",
    "fault pod trouble",
    "fault reboot",
    "fault slow disk",
    "fault swizzle clog",
    "fault thief",
    "fault torn write",
    "net corrupt",
    "net duplicate",
    "net loss",
    "clock a second off",
    "disk lost an unsynced record",
    "disk tore a record",
    "image copied",
    "image let go",
    "keys rotated",
    "operator image",
    "operator bad version",
    "operator new",
    "operator update",
    "operator scale",
    "operator stop",
    "operator delete",
    "operator drain",
    "operator daemon",
    "sched message of a later build",
    "sched update undone",
    "sched took over",
    "sched held minority",
    "sched held mass loss",
    "sched held recent loss",
    "sched held rejoin",
    "sched disobeyed",
    "sched duplicate stopped",
    "sched refused",
    "sched refused stale term",
    "sched moved failed",
    "sched moved drain",
    "sched moved update",
    "sched adopted",
];

/// Required of runs with named volumes, beside every kind of fault.
pub const REQUIRED_VOLUMES: [&str; 25] = [
    "client died before signing",
    "creator isolated before it announced the volume",
    "group half moved",
    "job succeeded",
    "mount local beside named",
    "mount read-only",
    "mount read-write",
    "move for a drain",
    "move of a group",
    "move of the rest of a group",
    "old copy deleted",
    "power cut at a file operation",
    "race",
    "race across a partition",
    "refused: contended",
    "refused: exists",
    "refused: no majority",
    "volume abandoned",
    "volume created",
    "volume created again",
    "volume created during a partition",
    "volume deleted",
    "volume resized",
    "volume restored",
    "write acknowledged",
];

/// Required of runs with a replicated volume.
pub const REQUIRED_REPLICATED: [&str; 11] = [
    "app started during a conversion",
    "converted to a directory",
    "converted to replicated",
    "failover",
    "override carried out",
    "pod of a deposed primary killed",
    "replicated volume deleted",
    "replicated volume undeleted",
    "replicated write acknowledged",
    "retired copy deleted",
    "switchover",
];

/// Required of runs with racks.
pub const REQUIRED_RACKS: &[&str] = &[
    "command timed out",
    "drained",
    "fault blackout",
    "forced stop",
    "lost voter replaced",
    "move for a drain",
    "move within a hard spread",
    "node drained as planned",
    "node powered off",
    "operator update",
    "power button",
    "rack drained as planned",
    "rack power",
    "rack powered off",
    "rack switch",
    "rack uplink",
    "rebooted",
    "sched moved spread",
    "shutdown of a voter",
    "stop with a volume",
    "stop without volumes",
    "two operators at once",
    "voter kept beyond replace-after",
    "voter moved",
];

/// Required of runs with releases.
pub const REQUIRED_RELEASES: [&str; 10] = [
    "client died before the commit",
    "fault partition",
    "leader died while applying",
    "leader died while undoing",
    "leader died while watching",
    "one of two releases won",
    "project all new",
    "project all old",
    "project paused",
    "thief published a record",
];

/// A pod of a silent agent had lost its network when its replacement started.
pub const FENCED: &str = "fenced before its replacement";

/// Required of runs with silent agents.
pub const REQUIRED_HANGS: [&str; 5] =
    ["agent hung", "agent killed", "agent stopped", FENCED, "overlay exited"];

/// Required of those of them that have no volumes.
pub const REQUIRED_FENCED: [&str; 3] = ["fenced: job", "fenced: no duplicates", "fenced: unique"];

/// A violation: two usable copies of one volume exist.
pub const DUPLICATE_VOLUME: &str = "two live volumes of one name";
/// A violation: a pod has an empty or older volume in place of the full one.
pub const LOST_WRITE: &str = "a pod on a volume that lacks a write";
/// A violation: two pods of a replica can write the same files without `max_surge`.
pub const TWO_WRITERS: &str = "two writers of one replica";

/// A violation: a voluntary stop exceeds a budget, or waits although the flock is healthy.
pub const GATE: &str = "gate";
/// A violation: a hard spread is broken by a move or stays broken, or pods keep moving.
pub const SPREAD: &str = "spread";
/// A violation: a voter is replaced without a cause, or two stay in one rack.
pub const VOTERS: &str = "voters";
/// A violation: racks that have all returned do not run all replicas.
pub const NOT_WHOLE: &str = "not whole";

/// Runs from which the marks are required.
pub const SEEDS_MIN: u64 = 50;

/// Those of [`REQUIRED`] that only a set of [`RARE_NODE_HOURS_MIN`] must have.
pub const RARE: [&str; 1] = ["image let go"];
pub const RARE_NODE_HOURS_MIN: f64 = 500.0;

/// A set of gossip-only runs with at least [`GOSSIP_FAULTS_MIN`] small faults fails if one of these
/// is missing.
pub const REQUIRED_GOSSIP: [&str; 9] = [
    "fault clock drift",
    "fault clock jump",
    "fault crash",
    "fault isolate",
    "fault one way",
    "fault pause",
    "fault swizzle clog",
    "member dead",
    "net loss",
];

/// Required once every flock-wide fault kind has been injected.
pub const REQUIRED_GOSSIP_WIDE: [&str; 6] = [
    "fault delay burst",
    "fault loss burst",
    "fault mass clog",
    "fault mass crash",
    "fault mass pause",
    "fault partition",
];

/// From this many small faults on, the gossip marks are required: one of seven kinds is then missed
/// once in 10^9 sets.
pub const GOSSIP_FAULTS_MIN: u64 = 150;
