//! The mounts and devices of a container, besides its root.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// Absolute path on the host; a directory or a file.
    pub source: PathBuf,
    /// A relative path below the source to mount in its place. It is resolved at each launch and
    /// cannot leave the source; a missing one is created as a directory.
    pub subpath: Option<String>,
    /// Absolute path inside; resolved in the root file system, created when missing.
    pub target: String,
    /// Read-only, with everything mounted below the source.
    pub read_only: bool,
    /// Map the owners into the pod's user namespace (host root appears as the pod's root). Where
    /// the file system cannot, the mount is made unmapped and owners appear as `nobody`.
    pub idmap: bool,
    /// The source is a volume that the node manages, not a path of the host. Missing mount points
    /// are created in it even if it is read-only.
    pub managed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tmpfs {
    /// Absolute path inside; created when missing.
    pub target: String,
    /// Most bytes it may hold.
    pub size_bytes: u64,
    /// Mode of its root.
    pub mode: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Path below `/dev`, inside.
    pub name: String,
    /// Path of the node on the host. Inside there is a node of the same number that the pod may
    /// use; every other device is refused by the cgroup's device filter.
    pub source: PathBuf,
    pub read_only: bool,
}

/// A tmpfs that several containers of a pod mount. It starts empty, survives container restarts and
/// ends with the pod. Its pages count towards the writer's memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Unique in the pod, `[A-Za-z0-9._-]{1,128}`.
    pub name: String,
    /// Most bytes it may hold.
    pub size_bytes: u64,
    /// Mode of its root.
    pub mode: u32,
    /// Owner and group of its root, as the pod sees them.
    #[serde(default)]
    pub owner: (u32, u32),
    /// What a container mounts in it appears in the others (mount_namespaces(7)).
    pub is_shared: bool,
}

/// A volume's mount point in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMount {
    pub volume: String,
    /// As [`Bind::subpath`].
    pub subpath: Option<String>,
    /// Absolute path inside; created when missing.
    pub target: String,
    pub read_only: bool,
}

/// A small file that a container gets and may change, `/etc/hosts` for example.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// Absolute path inside the container.
    pub target: String,
    pub text: String,
}
