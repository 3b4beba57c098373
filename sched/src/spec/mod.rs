//! The app spec: what an operator writes in TOML.
//!
//! [`Spec::parse`] reads it and reports every mistake at once, each with its line, its column and the nearest known key. A key
//! of the full design on which this version does not act yet is refused by name: nothing an operator writes is ignored.
//!
//! [`keys`] lists every key with its meaning and an example; `docs/spec.md` is printed from it.
//!
//! `io`, `cpuset`, `hugepages`, `devices`, `exec` and own `seccomp` filters are insisted on: a node that lacks them refuses the pod
//! and `quelea why` says what is lacking. Limits on CPU, memory and processes are insisted on with `limits = "required"`; else a
//! node that cannot enforce them says so in its conditions and runs the pod.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub mod bounds;
pub mod container;
pub mod defaults;
pub mod demand;
pub mod diag;
pub mod expr;
mod fields;
mod identity;
pub mod keys;
mod network;
mod parse;
pub use parse::explained;
mod placement;
mod scale;
pub mod schedule;
mod shape;
pub mod template;
pub mod units;

pub use container::{
    Backoff, Check, Container, Copies, DEFAULT_CAPS, Io, Log, MEMORY_AT_FIRST, Mount, Probe,
    Profile, READY_AFTER_MS, RLIMITS, Restart, Rlimit, Role, Stdin, Stop, Tmpfs, ValueMount,
    Volume, VolumeKind,
};
pub use demand::{Demand, Features, SCHEDULING_LEVEL, built_in_features};
pub use diag::Diagnostic;
pub use expr::Expr;
pub use network::{Allow, PUBLISH_MAX, PeerSelector, Publish, Serve, Tls, Web};
pub use placement::{AFFINITIES_MAX, Affinity, PRIORITY_MAX, Place, Spread, TAINT_PREFIX};
pub use scale::{Scale, ScaleMetric};
pub use schedule::{Overlap, Schedule};

/// Replicas of one app.
pub const REPLICAS_MAX: u32 = 10_000;
/// Containers of one pod.
pub const CONTAINERS_MAX: usize = 16;
/// Ports, labels and the like: entries of one table or list. For variables and arguments see [`bounds`].
pub const ENTRIES_MAX: usize = 128;
/// Volumes of one pod.
pub const VOLUMES_MAX: usize = 16;
/// Volumes, tmpfs and devices of one container, each.
pub const MOUNTS_MAX: usize = 32;
/// Counted devices of one pod.
pub const DEVICES_MAX: u32 = 64;
/// Kinds of counted devices of one pod.
pub const DEVICE_KINDS_MAX: usize = 4;
/// System call filters that every node has.
pub const SECCOMP_BUILT_IN: [&str; 3] = ["default", "compat", "i386"];

/// A valid app spec.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spec {
    /// Namespace, `[a-z0-9-]{1,63}`.
    pub namespace: String,
    /// App name, `[a-z0-9-]{1,63}`.
    pub app: String,
    /// What the slots mean.
    pub kind: Kind,
    /// Slots wanted, 0..=[`REPLICAS_MAX`]. 1 for a daemon: one on each node.
    pub replicas: u32,
    /// The app's own labels.
    pub labels: BTreeMap<String, String>,
    /// At least one, unless the app is an address for others.
    pub containers: Vec<Container>,
    pub place: Place,
    /// How a new generation replaces an old one.
    pub update: Update,
    /// What happens when nodes cannot be reached.
    pub partition: Partition,
    /// Shared by its containers, gone with the pod.
    #[serde(default)]
    pub volumes: Vec<Volume>,
    /// A node that cannot enforce the limits on CPU, memory and processes may not run it.
    #[serde(default)]
    pub limits_required: bool,
    /// Its containers see and may signal each other's processes.
    #[serde(default)]
    pub share_pid: bool,
    /// Kernel parameters of the pod's network and IPC namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Names for `/etc/hosts`, and what they mean.
    #[serde(default)]
    pub hosts: BTreeMap<String, IpAddr>,
    /// How long a replica that leaves may go on with its connections, milliseconds.
    #[serde(default)]
    pub drain_ms: u64,
    /// Ports of nodes that lead to it.
    #[serde(default)]
    pub publish: Vec<Publish>,
    /// Of a job: pods at a time at most.
    #[serde(default)]
    pub parallelism: Option<u32>,
    /// Of a cron app: when it runs.
    #[serde(default)]
    pub schedule: Option<Schedule>,
    /// Jobs that must have ended well before its newest version begins.
    #[serde(default)]
    pub before: Vec<String>,
    /// Whom its pods may speak with.
    #[serde(default)]
    pub allow: Allow,
    /// Who answers at its own address.
    #[serde(default)]
    pub serve: Serve,
    /// Autoscaling. With it, `replicas` is only the count to start with.
    #[serde(default)]
    pub scale: Option<Scale>,
    /// Which files of a slot count. No key of the spec: an operator says so beside it.
    #[serde(default)]
    pub files: BTreeMap<u32, EpochOverride>,
    /// When an operator last had all pods replaced, milliseconds since 1970; 0 for never. No key of the spec, as above.
    #[serde(default)]
    pub restarted_ms: u64,
    /// The app's generation as people count it; 0 where nobody said. No key of the spec, as above.
    #[serde(default)]
    pub version: u64,
}

/// An operator's word on the files of one slot: older ones than these are given up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochOverride {
    /// Their epoch: see [`Files`](crate::record::Files).
    pub epoch: u64,
    /// The node that has them; empty where the slot begins without any.
    pub node: String,
}

/// What an app's slots mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// N equal replicas that are kept running.
    #[default]
    Service,
    /// One pod on every node that `place.require` admits.
    Daemon,
    /// N pods that do their part and end.
    Job,
    /// One pod at each time that its schedule names. Its slot is the minute, counted since 1970.
    Cron,
}

impl Kind {
    /// Lower-case word for people.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Service => "service",
            Kind::Daemon => "daemon",
            Kind::Job => "job",
            Kind::Cron => "cron",
        }
    }

    /// Its pods end by themselves, and none is to be there twice.
    #[must_use]
    pub fn is_work(self) -> bool {
        matches!(self, Kind::Job | Kind::Cron)
    }
}

/// A number of replicas, or a share of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Amount {
    Count(u32),
    /// Percent of `replicas`, rounded up.
    Percent(u32),
}

impl Amount {
    /// How many of `replicas`.
    #[must_use]
    pub fn of(self, replicas: u32) -> u32 {
        match self {
            Amount::Count(n) => n,
            // Fits: 10,000 replicas × 1,000 %.
            Amount::Percent(p) => (replicas.saturating_mul(p)).div_ceil(100),
        }
    }
}

/// Budget of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// Replicas that may be missing on purpose.
    pub max_unavailable: Amount,
    /// Replicas that may be there beyond `replicas`.
    pub max_surge: Amount,
    /// How long a new pod has to serve before others follow it, milliseconds.
    pub watch_ms: u64,
    /// How long a new pod may take to get ready, its image included, milliseconds.
    pub ready_within_ms: u64,
    /// What becomes of an update that fails.
    pub on_failure: OnFailure,
    /// The first pods of a new version, before others follow.
    #[serde(default)]
    pub canary: Option<Canary>,
    /// It goes no further for now. No key of the spec: an operator says so beside it.
    #[serde(default)]
    pub paused: bool,
}

/// The first pods of a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// How many, from 1.
    pub replicas: u32,
    /// How long they have to serve, milliseconds.
    pub bake_ms: u64,
}

impl Update {
    /// How many pods of a new version have to serve, and for how long, before others follow.
    #[must_use]
    pub fn first(&self) -> Canary {
        self.canary.unwrap_or(Canary { replicas: 1, bake_ms: self.watch_ms })
    }
}

/// What becomes of an update whose pods fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// What was there before comes back.
    #[default]
    Undo,
    /// It goes no further.
    Pause,
}

/// What happens when nodes cannot be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Milliseconds from a node's known death to the replacement of its pods.
    pub replace_after_ms: u64,
    /// In an even split, replicas without local volumes may start on both sides.
    #[serde(default = "container::yes")]
    pub duplicates: bool,
}

impl Spec {
    /// Whether its slots keep files on their nodes: each then runs where its files are, and never twice at a time.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.kind == Kind::Service && self.volumes.iter().any(|v| v.kind == VolumeKind::Local)
    }

    /// What its local volumes may hold together.
    #[must_use]
    pub fn volume_bytes(&self) -> u64 {
        let local = self.volumes.iter().filter(|v| v.kind == VolumeKind::Local);
        local.map(|v| v.size_bytes).fold(0, u64::saturating_add)
    }

    /// Whether its pods may end for good: no main container is started again whatever became of it.
    #[must_use]
    pub fn ends(&self) -> bool {
        let mut mains = self.containers.iter().filter(|c| c.role == Role::Main);
        !self.containers.is_empty() && mains.all(|c| c.restart != Restart::Always)
    }

    /// Whether it is a job: no main container is started twice.
    #[must_use]
    pub fn runs_once(&self) -> bool {
        let mut mains = self.containers.iter().filter(|c| c.role == Role::Main);
        !self.containers.is_empty() && mains.all(|c| c.restart == Restart::Never)
    }

    /// Pods beyond `replicas` while it changes. Two that write the same files would destroy them.
    pub(crate) fn surge(&self) -> u32 {
        if self.has_data() || self.kind.is_work() {
            0
        } else {
            self.update.max_surge.of(self.replicas)
        }
    }

    /// Slots that may be down while it changes.
    pub(crate) fn unavailable(&self) -> u32 {
        if self.kind.is_work() {
            return self.replicas;
        }
        self.update.max_unavailable.of(self.replicas).max(u32::from(self.has_data()))
    }

    /// Reads a spec that an operator wrote, by today's defaults. `file_name` is only named in the diagnostics.
    ///
    /// # Errors
    /// Every mistake found, in the order of the text.
    pub fn parse(text: &str, file_name: &str) -> Result<Spec, Vec<Diagnostic>> {
        parse::parse(text, file_name, fields::Origin::File, defaults::LEVEL)
    }

    /// Reads a spec that is submitted. What can only be a slip is refused where the file is, by [`parse`](Self::parse): clients
    /// of earlier versions do not, and an app that is stopped, started or undone keeps the spec that it has.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn read_submitted(text: &str, level: u32) -> Result<Spec, Vec<Diagnostic>> {
        parse::parse(text, "spec", fields::Origin::Submission, level)
    }

    /// Reads a spec that was accepted once, maybe by a newer version: keys that this one does not know are passed over. What it leaves
    /// out is as today; `records::Submission::spec` reads a submission's as it was meant.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn read_stored(text: &str) -> Result<Spec, Vec<Diagnostic>> {
        Self::read_by(text, defaults::LEVEL)
    }

    /// As [`read_stored`](Self::read_stored), by the [defaults] of a level.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn read_by(text: &str, level: u32) -> Result<Spec, Vec<Diagnostic>> {
        parse::parse(text, "spec", fields::Origin::Record, level)
    }

    /// CPU of one pod, thousandths: what it holds at once at most.
    #[must_use]
    pub fn cpu_milli(&self) -> u64 {
        self.at_once(|c| c.cpu_milli)
    }

    /// Memory of one pod, bytes: what it holds at once at most, or begins with where it has no limit.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.at_once(|c| c.memory_bytes.unwrap_or(MEMORY_AT_FIRST))
    }

    /// Init containers run one after the other and before the main ones; sidecars run beside them all.
    fn at_once(&self, of: impl Fn(&Container) -> u64) -> u64 {
        let sum = |role: Role| {
            let those = self.containers.iter().filter(|c| c.role == role);
            those.fold(0_u64, |sum, c| sum.saturating_add(of(c)))
        };
        let init = self.containers.iter().filter(|c| c.role == Role::Init).map(&of).max();
        sum(Role::Sidecar).saturating_add(sum(Role::Main).max(init.unwrap_or(0)))
    }

    /// How long a stop may take, milliseconds: the main containers at once, then each sidecar.
    #[must_use]
    pub fn grace_ms(&self) -> u64 {
        let graces = |sidecar: bool| {
            let those =
                self.containers.iter().filter(move |c| (c.role == Role::Sidecar) == sidecar);
            those.map(|c| c.stop.grace_ms)
        };
        graces(true).fold(graces(false).max().unwrap_or(0), u64::saturating_add)
    }

    /// Counted devices of one pod, by CDI kind: the sum over all its containers.
    #[must_use]
    pub fn devices(&self) -> BTreeMap<String, u32> {
        let mut sum = BTreeMap::new();
        for (kind, count) in self.containers.iter().flat_map(Container::counted_devices) {
            *sum.entry(kind.to_owned()).or_default() += count;
        }
        sum
    }

    /// The value of one of the app's labels. Every app has `app` and `namespace`.
    #[must_use]
    pub fn label(&self, key: &str) -> Option<&str> {
        match key {
            "app" => Some(&self.app),
            "namespace" => Some(&self.namespace),
            _ => self.labels.get(key).map(String::as_str),
        }
    }

    /// Ports of all containers.
    #[must_use]
    pub fn ports(&self) -> BTreeMap<String, u16> {
        self.containers.iter().flat_map(|c| c.ports.clone()).collect()
    }
}
