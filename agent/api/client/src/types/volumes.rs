//! Volumes, their moves and copies.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

/// The local volumes of one replica, or one named volume, on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub node: String,
    pub namespace: String,
    /// The app, or the name of a named volume.
    pub app: String,
    /// The replica; 4294967295 for a named volume.
    pub slot: u32,
    /// `local` or `named`. Earlier builds leave it empty, and have only local volumes.
    #[serde(default)]
    pub kind: String,
    /// The directory on the node: of a named volume's files, or the one with a replica's volumes.
    #[serde(default)]
    pub path: String,
    /// The size limit, summed over a replica's volumes; 0 for none.
    #[serde(default)]
    pub size_bytes: u64,
    /// By local volume, the named volume that has taken its files over.
    #[serde(default)]
    pub adopted: BTreeMap<String, String>,
    /// Names of the volumes.
    pub volumes: Vec<String>,
    /// Grows with each move or restore; the highest is current.
    #[serde(default)]
    pub epoch: u64,
    /// Whether the slot starts from them.
    #[serde(default)]
    pub live: bool,
    /// `live`, `arriving`, `moved`, `superseded`, `copy`, `deleted`, `missing`, `retired`, or
    /// `unknown` for a state of a later build. Earlier builds leave it empty.
    #[serde(default)]
    pub state: String,
    /// The current activity, or why they are not live.
    #[serde(default)]
    pub note: String,
    /// Why the last move failed; cleared by the next one.
    #[serde(default)]
    pub fault: String,
    /// The last write, in milliseconds since 1970.
    #[serde(default)]
    pub written_ms: u64,
    /// Changes whenever a file does; 0 without files, and null if it is unknown.
    #[serde(default)]
    pub fingerprint: Option<u64>,
    /// The same by modification times, so that a move does not change it.
    #[serde(default)]
    pub portable_fingerprint: Option<u64>,
    /// Disk usage.
    #[serde(default)]
    pub bytes: u64,
    /// The id of a copy that is kept beside the live volumes.
    #[serde(default)]
    pub kept: Option<String>,
    /// When they entered this state, in milliseconds since 1970.
    #[serde(default)]
    pub since_ms: u64,
    /// As in [`BackupSnapshot`](super::BackupSnapshot).
    #[serde(default)]
    pub history_ms: u64,
    #[serde(default)]
    pub began_empty: bool,
    /// By volume, the last copy made from here; the empty name stands for all volumes.
    #[serde(default)]
    pub copied: BTreeMap<String, VolumeCopy>,
}

impl Volume {
    /// The state of a copy of a former replica set. Its `kept` is that set, in hex.
    pub const RETIRED: &str = "retired";
}

impl Volume {
    /// The state of a replicated or network volume on a node that has read it. `since_ms` is then
    /// the time of the measurement, or 0.
    pub const MOUNTED: &str = "mounted";
}

/// A copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    /// When it was made, milliseconds since 1970.
    pub at_ms: u64,
    /// A node, or a directory of the host.
    pub to: String,
}

/// The nodes that have a replica's volumes or a named volume, dead ones too, with their epochs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesOf {
    pub namespace: String,
    pub app: String,
    pub slot: u32,
    /// The highest epoch of any; 0 where there are none.
    pub newest: u64,
    /// The epoch that beats every copy: the one to sign for a restore, abandonment or deletion.
    #[serde(default)]
    pub next_epoch: u64,
    pub nodes: BTreeMap<String, u64>,
    /// The nodes that announce that they are creating the named volume.
    #[serde(default)]
    pub creators: Vec<String>,
    /// The nodes that have lost a replica's current volumes.
    #[serde(default)]
    pub lost_on: Vec<String>,
}

/// The copy from which a slot is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreFiles {
    /// The `kept` id of a copy; without one, the old copy left by a move.
    #[serde(default)]
    pub kept: Option<String>,
    /// Alternatively, a copy in a host directory that the node grants.
    #[serde(default)]
    pub path: Option<String>,
    /// In the response: the new epoch.
    #[serde(default)]
    pub epoch: u64,
}

/// A request to copy a slot's volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFiles {
    /// A node or a host directory.
    pub to: String,
    /// Copy only this volume.
    #[serde(default)]
    pub volume: Option<String>,
    /// The volume holds a consistent dump, so it may be copied while the replica runs.
    #[serde(default)]
    pub whole: bool,
}

/// A request to move a slot's volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveFiles {
    /// The target; in the response, the node that was chosen.
    #[serde(default)]
    pub to: Option<String>,
    /// In the response: all replicas and named volumes that move together, this one first.
    #[serde(default)]
    pub group: Vec<String>,
    /// Disruption budgets are ignored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// A `writable` secret or config that a pod has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangedFile {
    /// `APP.SLOT`.
    pub pod: String,
    pub container: String,
    pub path: String,
    /// Of its present content; empty for a secret.
    pub digest: String,
}

/// The data directory of a database server in a host path.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HostDatabase {
    pub path: String,
    pub server: String,
    /// The apps whose pods on this node can write it, as `NAMESPACE/APP`. The name is empty if the
    /// caller may not read it.
    pub writers: Vec<String>,
}

/// Followed by a namespace, the repository of the images with that project's read-only files.
pub const CONTENT_REPOSITORY: &str = "quelea-content/";
