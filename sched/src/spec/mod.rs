//! The app spec: what an operator writes in TOML.
//!
//! [`Spec::parse`] reports all errors at once, each with its line, column and the nearest known
//! key. Reserved keys that this version does not implement are refused by name, so nothing is
//! silently ignored.
//!
//! [`keys`] lists every key with its meaning and an example; `docs/reference/spec.md` is printed
//! from it.
//!
//! `io`, `cpuset`, `hugepages`, `devices`, `exec` and custom `seccomp` filters are hard
//! requirements ([`Demand`]): a node that lacks one refuses the pod, and `quelea why` says so. CPU,
//! memory and process limits are hard only with `limits = "required"`; otherwise a node that cannot
//! enforce them runs the pod and reports a condition.

use std::net::IpAddr;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

pub mod bounds;
mod build_feature;
pub mod container;
mod containers;
pub mod defaults;
pub mod demand;
pub mod diag;
mod disruption;
pub mod expr;
mod fields;
mod hook;
pub mod host_access;
mod identity;
pub mod keys;
mod network;
mod parse;
pub use expr::selector::{SOURCE_APP_LABEL, Selector};
pub use parse::{explained, is_cap_without_effect, is_capability};
mod placement;
mod scale;
pub mod schedule;
mod shape;
pub mod template;
pub mod units;
mod value_error;

pub use build_feature::BuildFeature;
pub use container::{
    Backoff, Check, Container, Copies, DEFAULT_CAPS, Io, Log, MEMORY_AT_FIRST, Mount,
    NetworkAccess, Probe, Profile, READY_AFTER_MS, Restart, Rlimit, Role, Stdin, Stop, Tmpfs,
    ValueMount, Volume, VolumeKind,
};
pub use containers::Containers;
pub use demand::{
    Demand, Features, PODS_LEVEL, REPLICATION_LEVEL, SCHEDULING_LEVEL, VOLUMES_LEVEL,
    built_in_features, node_set, scoped_feature,
};
pub use diag::Diagnostic;
pub use disruption::Disruption;
pub use expr::Expr;
pub use hook::{HOOKS_MAX, Hook};
pub use network::{
    Allow, ForwardAuth, IpRange, Lan, PUBLISH_MAX, PathMatch, PeerSelector, Publish, RouteOptions,
    SITE_LABEL, Scheme, Serve, Tls, Web, ip_range,
};
pub use placement::{AFFINITIES_MAX, Affinity, PRIORITY_MAX, Place, Spread, TAINT_PREFIX};
pub use scale::{Scale, ScaleMetric};
pub use schedule::{Overlap, Schedule};
pub use value_error::ValueError;

/// Replicas of one app.
pub const REPLICAS_MAX: u32 = 10_000;
/// Containers of one pod.
pub const CONTAINERS_MAX: usize = 16;
/// Entries of one table or list. Variables and arguments have their own [`bounds`].
pub const ENTRIES_MAX: usize = 128;
/// Volumes of one pod.
pub const VOLUMES_MAX: usize = 64;
/// Mounts and tmpfs entries of one container, each.
pub const MOUNTS_MAX: usize = 128;
/// Secrets and configs of one container, each.
pub const VALUES_MAX: usize = 512;
/// Entries in `devices` of one container.
pub const DEVICE_NAMES_MAX: usize = 32;
/// Counted devices of one pod.
pub const DEVICES_MAX: u32 = 64;
/// Kinds of counted devices of one pod.
pub const DEVICE_KINDS_MAX: usize = 4;
/// The label behind [`Spec::runs_as`].
pub const RUNS_AS_LABEL: &str = "quelea/runs-as";
/// System call filters that every node has.
pub const SECCOMP_BUILT_IN: [&str; 3] = ["default", "compat", "i386"];

/// A valid app spec.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spec {
    /// Namespace, `[a-z0-9-]{1,63}`.
    pub namespace: String,
    /// App name, `[a-z0-9-]{1,63}`.
    pub app: String,
    pub kind: Kind,
    /// The number of slots, up to [`REPLICAS_MAX`]. A daemon has 1, on each node.
    pub replicas: u32,
    /// Without the implicit `app` and `namespace`; see [`label`](Self::label).
    pub labels: BTreeMap<String, String>,
    /// At least one, unless [`serve`](Self::serve) names other backends.
    pub containers: Containers,
    pub place: Place,
    /// The rollout policy.
    pub update: Update,
    /// Whether its replicas take turns.
    #[serde(default)]
    pub ordered: Order,
    /// Names resolve as in Kubernetes and Docker: a pod's own only to its IPv4 address, and
    /// headless ones only to ready replicas.
    #[serde(default)]
    pub strict_names: bool,
    /// See [`disruption_budget`](Self::disruption_budget).
    #[serde(default)]
    pub disruption: Option<Disruption>,
    /// What happens when nodes cannot be reached.
    pub partition: Partition,
    /// Volumes that the containers may mount.
    #[serde(default)]
    pub volumes: Vec<Volume>,
    /// A node that cannot enforce the limits on CPU, memory and processes may not run it.
    #[serde(default)]
    pub limits_required: bool,
    /// Its containers see and may signal each other's processes.
    #[serde(default)]
    pub share_pid: bool,
    /// All [`host_access`] of its containers, `hosts` and volumes, sorted.
    #[serde(default)]
    pub host_access: Box<[String]>,
    /// The group that owns its writable volumes and that every container is a member of, as
    /// Kubernetes' `fsGroup`.
    #[serde(default)]
    pub fs_group: Option<u32>,
    /// Kernel parameters of the pod's network and IPC namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Extra entries of `/etc/hosts`.
    #[serde(default)]
    pub hosts: BTreeMap<String, IpAddr>,
    /// The pods' host name, with [`template`]s; `None` is the pod's name with a dash.
    #[serde(default)]
    pub hostname: Option<Box<str>>,
    /// The domain of that name.
    #[serde(default)]
    pub domainname: Option<Box<str>>,
    /// How long a leaving replica may finish its connections.
    #[serde(default)]
    pub drain_ms: u64,
    /// Published ports and host names.
    #[serde(default)]
    pub publish: Vec<Publish>,
    /// A link on a network of the node.
    #[serde(default)]
    pub lan: Option<Box<Lan>>,
    /// Jobs: the most pods at a time.
    #[serde(default)]
    pub parallelism: Option<u32>,
    /// Set for cron apps only.
    #[serde(default)]
    pub schedule: Option<Box<Schedule>>,
    /// Apps that must be ready, or jobs that must have succeeded, before a new version begins.
    #[serde(default)]
    pub before: Vec<String>,
    /// The network policy.
    #[serde(default)]
    pub allow: Allow,
    /// The backends of the app's address.
    #[serde(default)]
    pub serve: Serve,
    /// Autoscaling. With it, `replicas` is only the count to start with.
    #[serde(default)]
    pub scale: Option<Box<Scale>>,
    /// By slot. Set by the submission, not by a spec key.
    #[serde(default)]
    pub files: BTreeMap<u32, EpochOverride>,
    /// Unix time of the last `quelea restart`, or 0. Set by the submission.
    #[serde(default)]
    pub restarted_ms: u64,
    /// The generation shown to people, or 0 if unknown. Set by the submission.
    #[serde(default)]
    pub version: u64,
}

/// An operator's choice among the copies of a slot's volumes: older epochs are abandoned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochOverride {
    /// See [`Files`](crate::record::Files).
    pub epoch: u64,
    /// The node that has the chosen copy; empty if the slot starts without files.
    pub node: String,
}

/// The kind of workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// N equal replicas that are kept running.
    #[default]
    Service,
    /// One pod on every node that `place.require` admits.
    Daemon,
    /// N pods that run to completion.
    Job,
    /// One pod at each time that its schedule names. Its slot is the minute, counted since 1970.
    Cron,
}

impl Kind {
    /// The value of `kind` in a spec.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Service => "service",
            Kind::Daemon => "daemon",
            Kind::Job => "job",
            Kind::Cron => "cron",
        }
    }

    /// Whether it is a job or cron app: its pods end by themselves and must not run twice.
    #[must_use]
    pub fn is_work(self) -> bool {
        matches!(self, Kind::Job | Kind::Cron)
    }
}

/// When the replicas of a service take turns. With any order, a replica never has two pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    #[default]
    Never,
    /// Updates go from the highest slot down.
    Updates,
    /// They also start from the lowest slot up, and stop from the highest down.
    Always,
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
    /// The absolute number, given `replicas`.
    #[must_use]
    pub fn of(self, replicas: u32) -> u32 {
        match self {
            Amount::Count(n) => n,
            // Fits: 10,000 replicas × 1,000 %.
            Amount::Percent(p) => (replicas.saturating_mul(p)).div_ceil(100),
        }
    }
}

/// The budget and health checks of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// Replicas that the rollout may take down.
    pub max_unavailable: Amount,
    /// Extra replicas beyond `replicas`.
    pub max_surge: Amount,
    /// How long a new pod must serve before others follow.
    pub watch_ms: u64,
    /// How long a new pod may take to become ready, including the image pull.
    pub ready_within_ms: u64,
    pub on_failure: OnFailure,
    #[serde(default)]
    pub canary: Option<Canary>,
    /// Set by `quelea app pause` in the submission, not by a spec key.
    #[serde(default)]
    pub paused: bool,
}

/// The first pods of a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// At least 1.
    pub replicas: u32,
    /// How long they must serve.
    pub bake_ms: u64,
}

impl Update {
    /// The configured canary, or else one pod for `watch`.
    #[must_use]
    pub fn first(&self) -> Canary {
        self.canary.unwrap_or(Canary { replicas: 1, bake_ms: self.watch_ms })
    }
}

/// What to do when a rollout's pods fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// Roll back to the previous version.
    #[default]
    Undo,
    /// Stop the rollout where it is.
    Pause,
}

/// What happens when nodes cannot be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The least delay from a node's known death to the replacement of its pods.
    pub replace_after_ms: u64,
    /// How long connections to a pod of a dead node are kept, unless it is replaced.
    #[serde(default)]
    pub reset_after_ms: u64,
    /// In an even split, replicas without local volumes may start on both sides.
    #[serde(default = "container::yes")]
    pub duplicates: bool,
}

impl Spec {
    /// Whether it has local volumes. Each slot then runs where its files are, never twice at once.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.kind == Kind::Service && self.volumes.iter().any(Volume::is_local)
    }

    /// The total size of its local volumes.
    #[must_use]
    pub fn volume_bytes(&self) -> u64 {
        let local = self.volumes.iter().filter(|v| v.is_local());
        local.map(|v| v.size_bytes).fold(0, u64::saturating_add)
    }

    /// Whether its pods can complete: no main container has `restart = "always"`.
    #[must_use]
    pub fn ends(&self) -> bool {
        self.all_mains(|c| c.restart != Restart::Always)
    }

    /// Whether every main container has `restart = "never"`.
    #[must_use]
    pub fn runs_once(&self) -> bool {
        self.all_mains(|c| c.restart == Restart::Never)
    }

    /// False without containers.
    fn all_mains(&self, holds: impl Fn(&Container) -> bool) -> bool {
        let all = self.containers.peek();
        !all.is_empty() && all.iter().filter(|c| c.role == Role::Main).all(holds)
    }

    /// Extra pods allowed during a rollout. Two pods on the same files would corrupt them.
    pub(crate) fn surge(&self) -> u32 {
        match self.update.max_surge.of(self.replicas) {
            _ if self.is_exclusive() || self.kind.is_work() => 0,
            0 => 0,
            // No old pod stops before all canaries have served.
            surge => surge.max(self.update.first().replicas),
        }
    }

    /// Whether a pod counts against the surge until it has ended. Otherwise its successor does not
    /// wait while it stops.
    pub(crate) fn waits_for_stops(&self) -> bool {
        let has_devices = self.containers.peek().iter().any(|c| !c.devices.is_empty());
        self.surge() == 0 || !self.tolerates_duplicates() || has_devices
    }

    /// Slots that may be down during a rollout.
    pub(crate) fn unavailable(&self) -> u32 {
        if self.kind.is_work() {
            return self.replicas;
        }
        self.update.max_unavailable.of(self.replicas).max(u32::from(self.is_exclusive()))
    }

    /// Parses an operator's file with the current defaults. `file_name` appears only in
    /// diagnostics.
    ///
    /// # Errors
    /// All errors, in the order of the text.
    pub fn parse(text: &str, file_name: &str) -> Result<Spec, Vec<Diagnostic>> {
        parse::parse(text, file_name, fields::Origin::File, defaults::LEVEL)
    }

    /// Parses a submitted spec, without the lints of [`parse`](Self::parse): older clients do not
    /// apply them, and `stop`, `start` and `rollback` resubmit the stored text.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn read_submitted(text: &str, level: u32) -> Result<Spec, Vec<Diagnostic>> {
        parse::parse(text, "spec", fields::Origin::Submission, level)
    }

    /// Parses a stored spec, possibly of a newer build, and skips unknown keys. It applies the
    /// current defaults; `records::Submission::spec` applies containers of the submission.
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

    /// The peak CPU request of one pod.
    #[must_use]
    pub fn cpu_milli(&self) -> u64 {
        self.peak(|c| c.cpu_milli)
    }

    /// The peak memory limit of one pod. A container without one counts as [`MEMORY_AT_FIRST`].
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.peak(|c| c.memory_bytes.unwrap_or(MEMORY_AT_FIRST))
    }

    /// Init containers run one after the other and before the main ones; sidecars run beside them
    /// all.
    fn peak(&self, of: impl Fn(&Container) -> u64) -> u64 {
        let all = self.containers.peek();
        let sum = |role: Role| {
            let containers = all.iter().filter(|c| c.role == role);
            containers.fold(0_u64, |sum, c| sum.saturating_add(of(c)))
        };
        let init = all.iter().filter(|c| c.role == Role::Init).map(&of).max();
        sum(Role::Sidecar).saturating_add(sum(Role::Main).max(init.unwrap_or(0)))
    }

    /// How long a stop may take: the main containers together, then each sidecar in turn.
    #[must_use]
    pub fn grace_ms(&self) -> u64 {
        let all = self.containers.peek();
        let graces = |sidecar: bool| {
            let containers = all.iter().filter(move |c| (c.role == Role::Sidecar) == sidecar);
            containers.map(|c| c.stop.grace_ms)
        };
        graces(true).fold(graces(false).max().unwrap_or(0), u64::saturating_add)
    }

    /// Counted devices of one pod, by CDI kind: the sum over all its containers.
    #[must_use]
    pub fn devices(&self) -> BTreeMap<String, u32> {
        let mut sum = BTreeMap::new();
        for (kind, count) in self.containers.peek().iter().flat_map(Container::counted_devices) {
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

    /// For the job of `quelea app run-once`, the app whose network rules apply to it.
    #[must_use]
    pub fn runs_as(&self) -> Option<&str> {
        self.labels.get(RUNS_AS_LABEL).filter(|_| self.kind == Kind::Job).map(String::as_str)
    }

    /// Its `[[publish]]` entries with host names.
    pub fn webs(&self) -> impl Iterator<Item = &Web> + Clone {
        self.publish.iter().filter_map(|publish| publish.web.as_ref())
    }

    /// Ports of all containers.
    #[must_use]
    pub fn ports(&self) -> BTreeMap<String, u16> {
        self.containers.peek().iter().flat_map(|c| c.ports.clone()).collect()
    }
}
