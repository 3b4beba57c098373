//! The app spec: what an operator writes in TOML.
//!
//! [`Spec::parse`] reads it and reports every mistake at once, each with its line, its column and the nearest known key. A key
//! of the full design on which this version does not act yet is refused by name: nothing an operator writes is ignored.
//!
//! ```toml
//! app = "shop/web"                # [namespace/]name; the namespace is `default` when left out
//! kind = "service"                # service (default) | daemon
//! replicas = 6                    # 0..10000, default 1; not for daemons
//! labels = { tier = "fe" }
//! share_pid = false               # its containers are in one PID namespace
//! hosts = { "db.old" = "10.0.0.5" }       # lines for /etc/hosts
//! drain = "5s"                    # how long a replica that leaves may go on with its connections before it is told to stop; 0..24h
//!
//! [[publish]]                     # at most 16: ports of nodes by which the world reaches the app
//! port = 80                       # 1..65535
//! to = 8080                       # the replicas' port; default: the same
//! protocol = "tcp"                # tcp (default) | udp
//! nodes = ["ingress"]             # conditions on labels as in `place.require`; default: every node
//! address = "203.0.113.7"         # default: each address that those nodes have
//! limits = "preferred"            # preferred (default) | required: only nodes that enforce cpu, memory and pids
//!
//! [service]                       # who answers at the app's own address; default: its ready replicas, in turn
//! role = "primary"                # any (default) | primary: only the one whose probe `primary` passes
//! near = true                     # those on the client's node first, then those in its rack
//! sticky = true                   # a client address stays with its replica
//! apps = ["app == db"]            # replicas of others; or external = ["10.0.0.5:3306"]. Then there is no container
//!
//! [allow]                         # whom its pods speak with; a side that is left out: everybody, or what the namespace says
//! from = ["app == web", "tier == front and namespace == shop"]    # apps by their labels, `app` and `namespace`
//! to = ["app == db", "192.0.2.0/24"]      # or addresses outside of the flock; [] is nobody
//!
//! [[volume]]                      # at most 16
//! name = "data"                   # a-z, 0-9, -
//! kind = "empty"                  # empty (default): held in memory, counted to the container that writes, gone with the pod |
//!                                 # local: files on the node's disk that outlive the pod. The slot then runs where they are, one
//!                                 # pod at a time; it is never started empty elsewhere because that node is away |
//!                                 # host: a directory of the node, which has to grant it
//! size = "64Mi"                   # 4Ki..64Ti; what is over it gets ENOSPC
//! path = "/srv/media"             # of a host directory
//! class = "ssd"                   # of a local one: only on nodes that call their disk so
//! retain = "168h"                 # of a local one: how long its files are kept once they are deleted; 0..8760h
//! copy = { every = "24h", run = ["pg_dumpall", "-f", "/dump/all.sql"], to = "n3", keep = 3 }      # of a local one
//!
//! [[container]]                   # 1 to 16; they share the pod's network, ipc and host name
//! name = "nginx"                  # a-z, 0-9, -
//! image = "reg/shop/web:2"
//! role = "main"                   # main (default) | init: runs to its end before the next starts |
//!                                 # sidecar: starts before the main ones and stops after them
//! command = ["/nginx"]            # default: the image's entrypoint
//! args = ["-g", "daemon off;"]    # default: the image's cmd
//! env = { POD_IP = "{{ pod.ip }}" }
//! user = "1000:1000"              # name or number, group too; default: the image's
//! workdir = "/srv"                # default: the image's
//! stdin = "none"                  # none (default) | pipe | terminal: what `quelea attach` writes to
//! init = true                     # a small init reaps and passes signals on; false: the program is PID 1 itself
//! restart = "always"              # always (default) | on-failure | never; an init container that ended well is done
//! backoff = { first = "200ms", max = "30s", reset = "60s" }       # these are the defaults; 10ms..1h, ..24h, 0..24h
//! stop = { signal = "QUIT", grace = "20s" }                       # default TERM (or the image's), 10s; grace 0..24h
//! ports = { http = 80 }           # 1..65535
//!
//! # Probes: one of http, tcp, grpc, exec. every 100ms..24h, timeout 10ms..10m (1s), fail and pass 1..1000.
//! ready = { http = ":80/healthz", every = "2s", timeout = "1s", fail = 3, pass = 1 }   # no traffic until it passes
//! live = { grpc = ":9000/my.Service", start_grace = "10s" }       # stopped and started again when it fails
//! start = { exec = ["/check"], every = "1s", fail = 60 }          # the others wait until it passed once; it has every × fail
//! primary = { http = ":8008/primary" }                            # it is the one that writes: see [service]
//!
//! cpu = 0.5                       # CPUs held and the share under load; 0.001..1024, default 0.1
//! cpu_max = 2                     # CPUs at most, however idle the node; default none
//! memory = "256Mi"                # 1Mi..64Ti; beyond it the whole container is killed. Default no limit
//! memory_high = "200Mi"           # from here on it is slowed down; at most `memory`; default none
//! pids = 256                      # 1..4194304, default 1024
//! disk = "1Gi"                    # 1Mi..64Ti: what it may write beside its image, not in volumes; beyond it the pod is ended and
//!                                 # replaced, its layer gone; without a state disk it gets ENOSPC. Default 10Gi, or a
//!                                 # quarter of the node's state disk where that is less
//! io = { read = "50Mi", write = "20Mi", read_ops = 1000, write_ops = 500, weight = 100 }   # a second; weight 1..10000
//! cpuset = "0-3,8"                # CPUs it may run on
//! hugepages = { "2Mi" = "64Mi" }  # pages of 2Mi or 1Gi: bytes of them at most
//! rlimits = { nofile = "1024:65536", core = 0, memlock = "unlimited" }    # soft and hard, as prlimit(1) names them
//!
//! read_only = false               # the root file system
//! tmpfs = [{ path = "/tmp", size = "64Mi", mode = "1777" }]       # these are the defaults; counts as memory
//! mounts = [{ volume = "data", path = "/data", read_only = false }]
//! secrets = [{ name = "db", mode = "0400", owner = "999:999", env = "PGPASSWORD" }]      # in /run/secrets/db, replaced at once when
//!                                 # `quelea secret set` gives a new version; with path = "/etc/pw" at a path of its own, which keeps
//!                                 # what the container started with. Default mode 0444, owner 0:0, no variable
//!                                 # nor signal; reload = "HUP" tells the program of a new version
//! configs = [{ name = "nginx", path = "/etc/nginx/nginx.conf" }]  # the same for `quelea config`, in /run/configs
//! devices = ["kvm"]               # by the names that nodes grant in node.toml
//! profile = "strict"              # strict (default): the eight of `DEFAULT_CAPS` | compat: what Docker's images expect
//! caps = ["NET_BIND_SERVICE"]     # instead of the profile's; from a closed list
//! seccomp = "default"             # default | compat | a filter that nodes have under this name; default: the profile's
//! log = { size = "4Mi", files = 3, rate = "1Mi" }     # 64Ki..1Gi, 1..100; what exceeds rate (a second) is counted and
//!                                                     # dropped; without it the program waits
//!
//! [[container]]                   # a program of the host itself, with the same limits
//! name = "smart"
//! exec = ["/usr/sbin/smartd", "-n"]       # instead of `image`; only on nodes whose node.toml grants it in `host_tools`
//!
//! [place]
//! require = ["arch == amd64", "disk in [ssd, nvme]", "gen >= 3", "gpu"]
//! spread = [{ by = "row" }, { by = "rack", max_skew = 1, mode = "hard" }]     # default: row, rack; soft
//! unique = "host"                 # default: none
//!
//! [update]
//! max_unavailable = "10%"         # or a number; default 10 %, rounded up
//! max_surge = 2                   # default 10 %, rounded up
//!
//! [partition]
//! replace_after = "3s"            # after a node's death is known; default and floor 1500ms
//! ```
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
pub mod schedule;
mod shape;
pub mod template;
pub mod units;

pub use container::{
    Backoff, Check, Container, Copies, DEFAULT_CAPS, Io, Log, MEMORY_AT_FIRST, Mount, Probe,
    Profile, READY_AFTER_MS, RLIMITS, Restart, Rlimit, Role, Stdin, Stop, Tmpfs, ValueMount,
    Volume, VolumeKind,
};
pub use demand::{Demand, Features};
pub use diag::Diagnostic;
pub use expr::Expr;
pub use network::{Allow, PUBLISH_MAX, PeerSelector, Publish, Serve, Tls, Web};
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

/// Where pods may and should run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// All must hold on the node's labels.
    pub require: Vec<Expr>,
    /// In order; `[row, rack]`, soft, when the spec says nothing.
    pub spread: Vec<Spread>,
    /// At most one pod of the app on a node.
    pub unique_host: bool,
}

/// One level of spreading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// Node label whose values are the domains.
    pub by: String,
    /// Difference allowed between the fullest and the emptiest domain, from 1.
    pub max_skew: u32,
    /// A hard one leaves a slot pending rather than exceed `max_skew`; a soft one only prefers.
    pub hard: bool,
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

    /// Ports of all containers.
    #[must_use]
    pub fn ports(&self) -> BTreeMap<String, u16> {
        self.containers.iter().flat_map(|c| c.ports.clone()).collect()
    }
}
