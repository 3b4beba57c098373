//! The types and defaults of a container and of a pod's volumes.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

/// One container of a pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Container {
    /// `[a-z0-9-]{1,63}`, unique in the pod.
    pub name: String,
    /// The image reference as written; empty with [`exec`](Self::exec).
    pub image: String,
    /// Replaces the image's entrypoint and cmd.
    pub command: Option<Vec<String>>,
    /// Replaces the image's cmd.
    pub args: Option<Vec<String>>,
    /// The CPU request, at least 1.
    pub cpu_milli: u64,
    /// The memory limit, at least 1 MiB.
    pub memory_bytes: Option<u64>,
    pub pids: u32,
    /// Environment; values may hold [`template`](super::template)s.
    pub env: BTreeMap<String, String>,
    /// Name → port inside the pod.
    pub ports: BTreeMap<String, u16>,
    /// The readiness probe. Without one, a container is ready after `ready_after_ms`.
    pub ready: Option<Probe>,
    /// Applies without `ready` and `start`; `None` is [`READY_AFTER_MS`].
    #[serde(default)]
    pub ready_after_ms: Option<u64>,
    pub stop: Stop,
    /// Capabilities to keep, without `CAP_`; `None` is the profile's.
    pub caps: Option<Vec<String>>,
    /// `user[:group]`, names or numbers; `None` is the image's.
    pub user: Option<String>,
    /// Absolute; `None` is the image's.
    pub workdir: Option<String>,
    /// Supplementary groups, by name or number.
    pub groups: Vec<String>,
    /// The root file system is mounted read-only.
    pub read_only: bool,
    pub restart: Restart,
    /// Jobs: restarts after a failure; `None` is unlimited.
    #[serde(default)]
    pub retries: Option<u32>,
    /// Jobs: exit codes that are not retried.
    #[serde(default)]
    pub no_retry: Vec<u8>,
    /// Jobs: the time limit, counted from the first start.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
    #[serde(default)]
    pub role: Role,
    #[serde(default)]
    pub backoff: Backoff,
    /// The liveness probe: a container that fails it is restarted.
    #[serde(default)]
    pub live: Option<Probe>,
    /// The startup probe: `ready` and `live` wait until it has passed.
    #[serde(default)]
    pub start: Option<Probe>,
    /// Passes on the primary replica. Its result never stops the pod.
    #[serde(default)]
    pub primary: Option<Probe>,
    /// The CPU limit, even on an idle node.
    #[serde(default)]
    pub cpu_max_milli: Option<u64>,
    /// Above this the kernel throttles the container and reclaims memory.
    #[serde(default)]
    pub memory_high_bytes: Option<u64>,
    /// Added to its OOM score, 0 to 1000. `None`: by its memory limit and priority.
    #[serde(default)]
    pub oom_score_adj: Option<i16>,
    /// The limit of its writable layer; `None` is the node's default.
    #[serde(default)]
    pub disk_bytes: Option<u64>,
    #[serde(default)]
    pub io: Io,
    /// CPUs it may run on, as the kernel lists them: `0-3,8`.
    #[serde(default)]
    pub cpuset: Option<String>,
    /// Page size (`2Mi`, `1Gi`) → bytes of such pages at most.
    #[serde(default)]
    pub hugepages: BTreeMap<String, u64>,
    /// By the names in [`abi::rlimit::NAMES`].
    #[serde(default)]
    pub rlimits: BTreeMap<String, Rlimit>,
    #[serde(default)]
    pub tmpfs: Vec<Tmpfs>,
    #[serde(default)]
    pub mounts: Vec<Mount>,
    #[serde(default)]
    pub secrets: Vec<ValueMount>,
    #[serde(default)]
    pub configs: Vec<ValueMount>,
    /// Names under which nodes grant devices, and `KIND=N` for counted ones; sorted.
    #[serde(default)]
    pub devices: Vec<String>,
    /// The default for `caps` and `seccomp`.
    #[serde(default)]
    pub profile: Profile,
    /// System call filter: `default`, `compat` or one that nodes have under this name; `None` is
    /// the profile's.
    #[serde(default)]
    pub seccomp: Option<String>,
    /// A small init is PID 1 and reaps; the program is its child.
    #[serde(default = "yes")]
    pub init: bool,
    /// The spec says `init = true`, so the init stays even for a program that wants to be PID 1.
    #[serde(default)]
    pub init_stays: bool,
    /// Instead of an image: a program of the host and its arguments.
    #[serde(default)]
    pub exec: Option<Vec<String>>,
    #[serde(default)]
    pub log: Log,
    #[serde(default)]
    pub stdin: Stdin,
    /// The container is set up, but its program starts only by exec.
    #[serde(default)]
    pub standby: bool,
    /// See [`host_access`](super::host_access).
    #[serde(default)]
    pub host_access: Vec<String>,
    /// Run after each start, before the probes.
    #[serde(default)]
    pub post_start: Vec<super::Hook>,
    /// Run before the stop signal, within the grace period.
    #[serde(default)]
    pub pre_stop: Vec<super::Hook>,
}

impl Container {
    /// The variables that its environment and arguments name as `{{ pod.env.NAME }}`.
    pub fn inserted_variables(&self) -> impl Iterator<Item = String> {
        let words = [&self.command, &self.args, &self.exec].into_iter().flatten().flatten();
        words.chain(self.env.values()).flat_map(|text| super::template::variables(text))
    }

    /// Its probes.
    pub fn probes(&self) -> impl Iterator<Item = &Probe> {
        [&self.ready, &self.live, &self.start, &self.primary].into_iter().flatten()
    }

    /// The CDI kinds (`vendor.com/class`) that it asks for, each with its count.
    pub fn counted_devices(&self) -> impl Iterator<Item = (&str, u32)> {
        let entries = self.devices.iter().filter_map(|entry| entry.split_once('='));
        let entries = entries.filter(|(kind, _)| !self.has_host_access(kind));
        entries.filter_map(|(kind, count)| Some((kind, count.parse().ok()?)))
    }

    /// The devices that it asks for by a name in a node's `[grants]`.
    pub fn granted_devices(&self) -> impl Iterator<Item = &str> {
        self.devices.iter().map(String::as_str).filter(|entry| !entry.contains('='))
    }
}

pub(super) fn yes() -> bool {
    true
}

/// The memory that placement assumes for a container without a limit, until its node has measured
/// it.
pub const MEMORY_AT_FIRST: u64 = 128 << 20;

/// How long a container without probes must run to be ready. Most broken ones exit sooner.
pub const READY_AFTER_MS: u64 = 1_000;

/// The capabilities of the `strict` profile.
pub const DEFAULT_CAPS: [&str; 8] =
    ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "NET_BIND_SERVICE"];

/// A container's role in its pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The workload. The pod completes when all main containers have.
    #[default]
    Main,
    /// Runs to completion before the next container starts.
    Init,
    /// Starts before the main ones and stops after them.
    Sidecar,
}

/// A periodic health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub check: Check,
    pub every_ms: u64,
    /// A later answer counts as a failure.
    pub timeout_ms: u64,
    /// Consecutive failures before a passing probe fails.
    pub fail: u32,
    /// Consecutive successes before a failed probe passes.
    #[serde(default = "one")]
    pub pass: u32,
    /// Failures this soon after the start do not count.
    #[serde(default)]
    pub start_grace_ms: u64,
}

fn one() -> u32 {
    1
}

/// What a probe does, inside the pod's network namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Check {
    /// GET; 200–399 is good.
    Http {
        /// Port on the pod's address.
        port: u16,
        /// Path and query, starting with `/`.
        path: String,
    },
    /// A connection is enough.
    Tcp {
        /// Port on the pod's address.
        port: u16,
    },
    /// `grpc.health.v1.Health/Check`; SERVING is good.
    Grpc {
        /// Port on the pod's address.
        port: u16,
        /// Empty for the server as a whole.
        service: String,
    },
    /// A program in the container exits with 0.
    Exec { argv: Vec<String> },
    /// As [`Check::Http`], with headers or over TLS. The certificate is not verified.
    Request { port: u16, path: String, tls: bool, headers: BTreeMap<String, String> },
}

/// How a container is stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Signal name without `SIG`: `TERM`, `QUIT`, ...; `None` is the image's, else `TERM`.
    pub signal: Option<String>,
    /// The time until `KILL`.
    pub grace_ms: u64,
}

/// What happens when a container exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Restart {
    #[default]
    Always,
    /// Start it again unless its exit code is 0.
    OnFailure,
    Never,
}

/// The wait before a restart: doubles from `first_ms` to `max_ms`; a run of `reset_ms` starts over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    pub first_ms: u64,
    pub max_ms: u64,
    pub reset_ms: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { first_ms: 200, max_ms: 30_000, reset_ms: 60_000 }
    }
}

/// Disk bandwidth on the disk that holds the node's containers; `None` has no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Io {
    pub read_bytes_per_s: Option<u64>,
    pub write_bytes_per_s: Option<u64>,
    pub read_ops_per_s: Option<u64>,
    pub write_ops_per_s: Option<u64>,
    /// Share among containers, 1..=10000; the kernel's default is 100.
    pub weight: Option<u32>,
}

/// A soft and a hard limit; `u64::MAX` is unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    pub soft: u64,
    pub hard: u64,
}

/// A fresh memory file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tmpfs {
    pub path: String,
    /// Bytes it may hold; they count as the container's memory.
    pub size_bytes: u64,
    /// Mode of its root.
    pub mode: u32,
    #[serde(default)]
    pub noexec: bool,
}

/// A volume of the pod in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub volume: String,
    pub path: String,
    /// This container cannot write to it.
    pub read_only: bool,
    /// A relative path in the volume to mount instead of its root, without `.` or `..` parts. A
    /// missing one is created as a directory.
    #[serde(default)]
    pub subpath: Option<String>,
}

/// A secret or a config object in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueMount {
    /// Its name in the app's namespace.
    pub name: String,
    /// An absolute path; this file keeps the version that the container started with. `None`: the
    /// shared directory, which is updated at once.
    pub path: Option<String>,
    /// An environment variable that holds it as well.
    pub env: Option<String>,
    /// Mode of the file.
    pub mode: u32,
    /// Its owner and group in the container.
    pub owner: (u32, u32),
    /// Signal that tells the container of a new version, without `SIG`.
    pub reload: Option<String>,
    /// The container may change its copy at `path`.
    #[serde(default)]
    pub writable: bool,
}

impl ValueMount {
    /// Whether a container keeps the version that it started with.
    #[must_use]
    pub fn is_read_at_start(&self) -> bool {
        self.path.is_some() || self.env.is_some()
    }
}

/// A preset of capabilities and seccomp filter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// [`DEFAULT_CAPS`] and the default filter.
    #[default]
    Strict,
    /// For images that expect what Docker gives: SETPCAP, SETFCAP, SYS_CHROOT and `chroot(2)` as
    /// well.
    Compat,
}

/// What a container's standard input is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stdin {
    #[default]
    None,
    /// A pipe that `quelea pod attach` writes to.
    Pipe,
    /// A terminal for `quelea pod attach`; the output goes there too.
    Terminal,
}

/// Log rotation and rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// Bytes of one file before it is rotated.
    pub size_bytes: u64,
    /// Files kept, the one being written included.
    pub files: u32,
    /// Output beyond this rate is counted and dropped. `None`: the program blocks instead.
    pub rate_bytes_per_s: Option<u64>,
}

impl Default for Log {
    fn default() -> Self {
        Self { size_bytes: 4 << 20, files: 3, rate_bytes_per_s: None }
    }
}

/// Files that the containers of a pod can mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// `[a-z0-9-]{1,63}`, unique in the pod.
    pub name: String,
    pub kind: VolumeKind,
    /// 0 for no size; see [`bound`](Self::bound).
    pub size_bytes: u64,
    /// Host volumes: the directory.
    pub path: Option<String>,
    /// Local and named volumes: the required disk class. For named ones also a storage class.
    pub class: Option<String>,
    /// Local and named volumes: how long the files are kept after deletion.
    pub retain_ms: Option<u64>,
    /// Local and named volumes: scheduled copies.
    pub copy: Option<Copies>,
    /// Local and named volumes: a new one starts with the image's files at its mount path.
    #[serde(default = "yes")]
    pub fill: bool,
    /// Named volumes: `NAME` or `NAMESPACE/NAME` in the flock; `None` is `name`.
    #[serde(default)]
    pub source: Option<String>,
    /// Named volumes: it must exist already; a deployment does not create it.
    #[serde(default)]
    pub external: bool,
    /// Named volumes: if it is created on network storage, only one node may mount it at a time.
    #[serde(default)]
    pub single_node: bool,
    /// Local and named volumes: 2 for a replicated one. `None` leaves an existing one as it is.
    #[serde(default)]
    pub replicas: Option<u8>,
    /// Set if the volume is on network storage or replicated. It comes from the submission, not
    /// the text.
    #[serde(default)]
    pub network: Option<NetworkAccess>,
    /// Named volumes: whether a further writer needs consent. `None` leaves it to the files there.
    #[serde(default)]
    pub exclusive: Option<bool>,
    /// Host volumes: a missing directory is created.
    #[serde(default)]
    pub create: bool,
    /// Image volumes: the reference, as in a container.
    #[serde(default)]
    pub image: Option<String>,
    /// Empty volumes: what one container mounts in it appears in the others.
    #[serde(default)]
    pub propagate: bool,
}

/// Which nodes may mount a volume on network storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NetworkAccess {
    /// Any number at once.
    Shared,
    /// One at a time. The server cannot lock out a node that was lost, so the others wait for it.
    SingleNode,
    /// One at a time, and the server locks out the former one.
    Fenced,
    /// One at a time, and only one that has a current copy of the replicated volume.
    Replicated,
}

impl Volume {
    /// Whether it is a directory of one replica. A replicated `local` volume is not: each replica
    /// has a named volume for it.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.kind == VolumeKind::Local && self.network.is_none()
    }

    /// The size limit. Without one, the limit is the host directory's disk, the node's disk without
    /// its reserve, or half of the memory.
    #[must_use]
    pub fn bound(&self) -> Option<u64> {
        Some(self.size_bytes).filter(|bytes| *bytes > 0)
    }
}

/// Copies of a volume, made on a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    pub every_ms: u64,
    /// A node, or a directory of the host that nodes grant; none: the best other node.
    pub to: Option<String>,
    /// Runs before each copy, in the first container that mounts the volume, to write a consistent
    /// dump.
    pub run: Vec<String>,
    /// How many are kept.
    pub keep: u32,
}

/// Where a volume's files come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeKind {
    /// Starts empty, lives in memory, and is charged to the container that writes.
    #[default]
    Empty,
    /// Files on the disk of the slot's node. They outlive the pod, and from then on the slot runs
    /// where they are.
    Local,
    /// A directory of the host that the node grants.
    Host,
    /// An object of a namespace that outlives its apps. Any pod may mount it, and then runs on its
    /// node.
    Named,
    /// Starts empty, lives on the node's disk, and is deleted with the pod.
    Scratch,
    /// The files of an image, read-only.
    Image,
}
