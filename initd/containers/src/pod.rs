//! The spec of a pod as the shim receives it: complete, with every name resolved by the caller.
//!
//! Encoded as one version byte followed by postcard. The spec travels only from a spawner to the
//! shim it spawns, which are the same binary, so an unknown version is refused instead of being
//! guessed at.

mod caps;
mod check;
mod edits;
mod health;
mod init;
mod mounts;
mod resources;

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use caps::Caps;
pub use edits::{Edits, Hook, HookStage};
pub use health::{Check, LifecycleHook, Probe};
pub use init::is_init;
pub(crate) use init::{asks_for_pid_1, is_from_systemd};
pub use mounts::{Bind, Device, File, Tmpfs, Volume, VolumeMount};
pub use resources::{HugePages, IoLimit, Resources, UNLIMITED};

use crate::error::{Error, Result};
use crate::seccomp::Insn;

/// Version byte of an encoded [`PodSpec`].
pub const SPEC_VERSION: u8 = 10;
/// Largest encoded spec. Larger ones are refused by the encoder and by the decoder.
pub const SPEC_BYTES_MAX: usize = 1 << 20;
/// Most containers in a pod.
pub const CONTAINERS_MAX: usize = 16;
/// The limit on each of a container's tmpfs mounts, volume mounts and files.
pub const MOUNTS_MAX: usize = 256;
/// The limit on a container's bind mounts. Each secret and config with a path is one.
pub const BINDS_MAX: usize = 1536;
/// The limit on each of a container's devices and hooks.
pub const EDITS_MAX: usize = 240;
/// Most volumes of a pod.
pub const VOLUMES_MAX: usize = 64;
/// Most arguments, and most environment variables.
pub const STRINGS_MAX: usize = 4096;
/// Longest container or pod name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// A pod: containers that share network, IPC, host name and user namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodSpec {
    /// Unique on the node, `[A-Za-z0-9._-]{1,128}`: the claim's id. Names cgroups and log lines.
    pub id: String,
    /// The pod's directory on the host. It exists; the shim puts `shim.sock`, `status` and `logs/`
    /// there.
    pub dir: PathBuf,
    /// Host name inside the pod, at most 64 bytes.
    pub hostname: String,
    /// The pod's cgroup directory, absolute; the shim creates it and `<container>/{main,exec-N}`
    /// below it. `None` where the machine has no cgroup v2.
    pub cgroup: Option<PathBuf>,
    /// The shim's own cgroup, outside the pod's; created when missing. The shim is cloned into it.
    pub shim_cgroup: Option<PathBuf>,
    /// Limits on the pod as a whole.
    pub resources: Resources,
    /// Run in the host's network. A network namespace is then only kept open.
    pub host_network: bool,
    /// Run in the host's PID namespace.
    pub host_pid: bool,
    /// The addresses that probes and port forwarding try, in order; 127.0.0.1 if there are none.
    /// They are the pod's own, so a probe sees what clients see.
    pub addresses: Vec<IpAddr>,
    /// All containers in one PID namespace, where they see and may signal each other. Its PID 1 is
    /// the shim's and reaps.
    pub share_pid: bool,
    /// Names and values. The caller vouches that they belong to the network or IPC namespace.
    pub sysctls: Vec<(String, String)>,
    /// File systems that containers share and that end with the pod.
    pub volumes: Vec<Volume>,
    /// In the order of their start. Init containers run one after the other before the rest.
    pub containers: Vec<ContainerSpec>,
}

/// A container's role in its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Runs to completion before the next container starts. A failure follows the restart policy.
    Init,
    /// Starts before the main containers, stops after them, does not keep the pod alive.
    Sidecar,
    /// The pod's workload. The pod is done when all main containers are.
    Main,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Unique in the pod, `[A-Za-z0-9._-]{1,128}`.
    pub name: String,
    pub kind: Kind,
    pub root: Root,
    /// Mount the root read-only.
    pub read_only: bool,
    /// Directories that stay writable in a read-only root: the image's volumes.
    pub writable: Vec<String>,
    /// Program and arguments; a program without `/` is looked up in `PATH` of `env`.
    pub argv: Vec<String>,
    /// Complete environment. Only `HOME` is added, from the user's passwd entry, when it is
    /// missing.
    pub env: Vec<(String, String)>,
    /// Absolute path inside the container; created when missing. Empty means `/`.
    pub workdir: String,
    /// `name`, `uid`, `name:group`, `uid:gid`; empty means `0:0`. Names come from the root file
    /// system.
    pub user: String,
    /// Further supplementary groups, by name or number.
    pub groups: Vec<String>,
    /// Run the built-in init as PID 1 and the program as its child.
    pub init: bool,
    /// The built-in init makes way for a program that ends because it has to be PID 1 itself.
    pub init_yields: bool,
    /// Capabilities, by bit number: the whole bounding, permitted and effective set of a root
    /// program.
    pub caps: Caps,
    pub seccomp: Seccomp,
    /// It gets all devices of the host, and `/proc` and `/sys` writable and unmasked.
    pub privileged: bool,
    /// The targets of the binds that leave out the mounts below their sources.
    pub non_recursive: Vec<String>,
    /// The targets in `tmpfs` from which nothing can be executed.
    pub noexec: Vec<String>,
    /// Bind mounts from the host.
    pub binds: Vec<Bind>,
    /// Host directories that containers can write to. A bind source cannot leave them through a
    /// link.
    pub granted: Vec<PathBuf>,
    /// A host directory that no bind may [reach](crate::beneath::reaches).
    pub closed: Option<PathBuf>,
    pub tmpfs: Vec<Tmpfs>,
    /// Volumes of the pod.
    pub volumes: Vec<VolumeMount>,
    /// Files that are written into the root at each start, and belong to it.
    pub files: Vec<File>,
    /// Device nodes beyond the six that each container has.
    pub devices: Vec<Device>,
    /// OCI hooks. Those of one stage run in this order.
    pub hooks: Vec<Hook>,
    /// Resource limits of processes.
    pub rlimits: Vec<Rlimit>,
    pub resources: Resources,
    /// `oom_score_adj`; raising always works, lowering needs CAP_SYS_RESOURCE.
    pub oom_score_adj: i16,
    /// When to start it again.
    pub restart: Restart,
    /// Failures after which it is not started again; `None` for no bound.
    pub retries: Option<u32>,
    /// Exit codes after which it is not started again at all.
    pub no_retry: Vec<u8>,
    /// How long it may take from its first start, restarts included; then it is stopped and has
    /// failed for good.
    pub deadline_ms: Option<u64>,
    /// The delay before a restart.
    pub backoff: Backoff,
    /// The readiness probe. Without one, a container is ready after `ready_after_ms`.
    pub ready: Option<Probe>,
    /// How long a container without `ready` and `start` must run before it counts as ready.
    pub ready_after_ms: u32,
    /// The liveness probe. A container that fails it is killed and counts as failed.
    pub live: Option<Probe>,
    /// The startup probe, which holds back `ready` and `live` until it passes. After `every_ms`
    /// times `failures` the container is killed and counts as failed.
    pub start: Option<Probe>,
    /// A probe for whether this replica is the primary. Its result does not affect the pod.
    pub primary: Option<Probe>,
    pub stop: Stop,
    pub stdin: Stdin,
    pub log: LogPolicy,
    /// Its program is started only by an exec without arguments. It needs `init`.
    pub standby: bool,
    /// They run after each start, before the probes. A failure stops the container.
    pub post_start: Vec<LifecycleHook>,
    /// They run before the stop signal, within the grace period.
    pub pre_stop: Vec<LifecycleHook>,
}

/// The source of a container's root file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Root {
    /// An existing mount or directory.
    Mounted {
        path: PathBuf,
        /// Whether the files there already carry the user namespace's ids.
        idmap: RootIdmap,
    },
    /// An empty tmpfs that belongs to the pod's root: for programs that come from the host by
    /// read-only binds, and for images without layers.
    Fresh {
        /// Most bytes it may hold.
        size_bytes: u64,
    },
}

/// The source of a container's standard input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stdin {
    /// `/dev/null`.
    #[default]
    Null,
    /// A pipe that clients write to by [`Shim::attach_to`](crate::shim::Shim::attach_to). It ends
    /// by [`Shim::close_stdin`](crate::shim::Shim::close_stdin), not with a client.
    Pipe,
    /// A terminal, which is its output and error, too: logged as output.
    Terminal,
}

/// How the root file system's owners relate to the pod's user namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootIdmap {
    /// The caller mapped them (or there is no user namespace).
    Done,
    /// Map the mount here. Where the kernel refuses, the container runs without a user namespace
    /// and says so by [`Condition::NoIdmap`](crate::shim::Condition).
    Here,
}

/// The choice of seccomp filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// The built-in allow list.
    Default,
    /// The built-in allow list and `chroot`.
    Compat,
    /// None. For trusted workloads only; the container says so in its conditions.
    Unconfined,
    /// A custom filter of the node's owner, compiled by
    /// [`seccomp::own::compile`](crate::seccomp::own::compile).
    Own {
        /// Its name, for messages.
        name: String,
        program: Vec<Insn>,
    },
    /// The default, also for 32-bit x86 programs.
    I386,
}

/// A process limit, in the units of `setrlimit(2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// `RLIMIT_*` number.
    pub resource: u32,
    pub soft: u64,
    pub hard: u64,
}

impl Rlimit {
    /// The limit of this name, `nofile` for example.
    #[must_use]
    pub fn named(name: &str, soft: u64, hard: u64) -> Option<Self> {
        Some(Self { resource: abi::rlimit::number(name)?, soft, hard })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    /// Whatever the exit code.
    Always,
    /// Only after a code other than zero, a signal, or a failed launch that may work next time.
    OnFailure,
    Never,
}

/// Waiting time before a restart: doubles from `first_ms` to `max_ms`, back to `first_ms` after a
/// run of `reset_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    pub first_ms: u32,
    pub max_ms: u32,
    /// A container that ran this long starts over with `first_ms`.
    pub reset_ms: u32,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { first_ms: 200, max_ms: 30_000, reset_ms: 60_000 }
    }
}

/// How a container is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Signal number sent to the container's program.
    pub signal: i32,
    /// Time until everything in the container is killed, when the caller of `stop` gives none.
    pub grace_ms: u32,
}

impl Default for Stop {
    fn default() -> Self {
        Self { signal: libc::SIGTERM, grace_ms: 10_000 }
    }
}

/// How to handle output that arrives faster than it may be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    Wait,
    /// At most this many bytes a second are kept; the number of those dropped is logged.
    Drop {
        /// Bytes a second, over a burst of one second.
        bytes_per_s: u64,
    },
}

/// Logging of one container, into `<pod dir>/logs/<container>.log` and `.log.1`, `.log.2`, ...
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPolicy {
    /// A file is rotated before it grows past this.
    pub file_bytes: u64,
    /// Files kept, the current one included; at least 1.
    pub files: u32,
    pub overflow: Overflow,
}

impl Default for LogPolicy {
    fn default() -> Self {
        Self { file_bytes: 4 << 20, files: 3, overflow: Overflow::Wait }
    }
}

impl ContainerSpec {
    /// A main container with the strict defaults: eight capabilities, the default filter, restarted
    /// always.
    #[must_use]
    pub fn new(
        name: impl Into<String>,
        rootfs: impl Into<PathBuf>,
        argv: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        Self {
            name: name.into(),
            kind: Kind::Main,
            root: Root::Mounted { path: rootfs.into(), idmap: RootIdmap::Done },
            read_only: false,
            writable: Vec::new(),
            argv: argv.into_iter().map(Into::into).collect(),
            env: Vec::new(),
            workdir: String::new(),
            groups: Vec::new(),
            user: String::new(),
            init: false,
            init_yields: false,
            caps: Caps::STRICT,
            seccomp: Seccomp::Default,
            privileged: false,
            non_recursive: Vec::new(),
            noexec: Vec::new(),
            binds: Vec::new(),
            granted: Vec::new(),
            closed: None,
            tmpfs: Vec::new(),
            volumes: Vec::new(),
            files: Vec::new(),
            devices: Vec::new(),
            hooks: Vec::new(),
            rlimits: Vec::new(),
            resources: Resources::default(),
            oom_score_adj: 0,
            restart: Restart::Always,
            retries: None,
            no_retry: Vec::new(),
            deadline_ms: None,
            backoff: Backoff::default(),
            ready: None,
            ready_after_ms: 0,
            live: None,
            start: None,
            primary: None,
            stop: Stop::default(),
            stdin: Stdin::Null,
            log: LogPolicy::default(),
            standby: false,
            post_start: Vec::new(),
            pre_stop: Vec::new(),
        }
    }
}

/// Root of a host workload: room for mount points and for what little it writes.
const HOST_ROOT_BYTES: u64 = 16 << 20;

impl ContainerSpec {
    /// A program of the host itself, in a root that holds nothing but these paths, read-only and
    /// where they are on the host. Limits, namespaces, capabilities and filter are those of every
    /// container.
    #[must_use]
    pub fn host(
        name: impl Into<String>,
        paths: impl IntoIterator<Item = PathBuf>,
        argv: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let bind = |source: PathBuf| Bind {
            target: source.to_string_lossy().into_owned(),
            source,
            subpath: None,
            read_only: true,
            idmap: true,
            managed: false,
        };
        Self {
            root: Root::Fresh { size_bytes: HOST_ROOT_BYTES },
            binds: paths.into_iter().map(bind).collect(),
            ..Self::new(name, PathBuf::new(), argv)
        }
    }
}

impl PodSpec {
    /// A pod without cgroups and containers.
    #[must_use]
    pub fn new(id: impl Into<String>, dir: impl Into<PathBuf>) -> Self {
        let id = id.into();
        let mut hostname = id.clone();
        hostname.truncate(64);
        Self {
            id,
            dir: dir.into(),
            hostname,
            cgroup: None,
            shim_cgroup: None,
            resources: Resources::default(),
            host_network: false,
            host_pid: false,
            addresses: Vec::new(),
            share_pid: false,
            sysctls: Vec::new(),
            volumes: Vec::new(),
            containers: Vec::new(),
        }
    }

    /// Whether a container's first process is not PID 1, so that its end kills no other.
    pub(crate) fn shares_pids(&self) -> bool {
        self.share_pid || self.host_pid
    }

    /// Version byte and postcard.
    ///
    /// # Errors
    /// [`Error::Spec`] when it is larger than [`SPEC_BYTES_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>> {
        let too_big = Error::Spec { field: "pod".into(), why: "the spec is larger than 1 MiB" };
        let mut bytes = vec![SPEC_VERSION];
        postcard::to_extend(self, &mut bytes).map_err(|_| too_big.clone())?;
        if bytes.len() > SPEC_BYTES_MAX { Err(too_big) } else { Ok(bytes) }
    }

    /// The reverse of [`encode`](Self::encode), followed by [`check`](Self::check).
    ///
    /// # Errors
    /// [`Error::Format`] for bytes that are no spec of this version, [`Error::Spec`] for one that
    /// cannot run.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let bad = |why| Error::Format { what: "pod spec", why };
        if bytes.len() > SPEC_BYTES_MAX {
            return Err(bad("the spec is larger than 1 MiB"));
        }
        let (version, body) = bytes.split_first().ok_or(bad("empty"))?;
        if *version != SPEC_VERSION {
            return Err(bad("written by an incompatible Quelea version"));
        }
        let spec: Self = postcard::from_bytes(body).map_err(|_| bad("malformed"))?;
        spec.check()?;
        Ok(spec)
    }
}

/// `[A-Za-z0-9._-]{1,128}`, not starting with a dot: safe as a file name and as a cgroup name.
pub(crate) fn is_name(s: &str) -> bool {
    !s.is_empty()
        && s.len() <= NAME_BYTES_MAX
        && !s.starts_with('.')
        && s.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
}

#[cfg(test)]
mod tests;
