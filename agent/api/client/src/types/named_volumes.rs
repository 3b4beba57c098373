//! Named volumes: their records, placement and creation.

use compact::BTreeMap;
use sched::volume::Kind;
use serde::{Deserialize, Serialize};

/// A named volume, as the answering node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedVolume {
    pub namespace: String,
    pub name: String,
    /// 0 for no limit.
    pub size_bytes: u64,
    /// The disk class that its node must have, or its storage class.
    pub class: Option<String>,
    /// Absent for a volume on a node's disk.
    pub network: Option<NetworkLocation>,
    /// How long its files are kept after deletion; absent for the default.
    pub retain_ms: Option<u64>,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// Other namespaces whose apps may mount it.
    pub shared_with: Vec<String>,
    /// The node with the current copy, alive or not; absent unless exactly one is known.
    pub node: Option<String>,
    /// The epoch of each node's copy, including old copies and those of dead nodes.
    pub nodes: BTreeMap<String, u64>,
    /// The apps whose specs mount it.
    pub apps: Vec<VolumeUser>,
    /// Absent unless it has two copies. `node` is then its primary.
    pub replication: Option<Replication>,
    /// The node that exports, copies and measures it; absent if any node may, or none can.
    pub reader: Option<String>,
}

impl NamedVolume {
    #[must_use]
    pub fn kind(&self) -> Kind {
        match (&self.replication, &self.network) {
            (Some(_), _) => Kind::Replicated,
            (None, Some(_)) => Kind::Network,
            (None, None) => Kind::Named,
        }
    }
}

/// The state of a replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// `healthy`; `degraded` without a second current copy or a witness; or `unavailable`.
    pub state: String,
    /// Why it is unavailable and the ways out, or a planned absence, damage or a risk.
    pub reason: String,
    /// Rises with each change of its members or their roles.
    pub epoch: u64,
    pub members: Vec<ReplicaMember>,
    /// When its copies were last compared, in milliseconds since 1970; 0 for never.
    pub compared_ms: u64,
}

/// A copy or the witness of a replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaMember {
    pub node: String,
    /// `primary`, `secondary` or `witness`; `replaced` for a former copy of an unavailable volume.
    pub role: String,
    /// `current`, `syncing`, `outdated`, `unverified`, `failed`, `voting` or `unreachable`.
    pub state: String,
    /// The progress of a copy that is `syncing`, in steps of 5.
    pub synced_percent: Option<u8>,
    /// Pods can run on it.
    pub can_serve: bool,
    /// Its data is usable, though perhaps old.
    pub is_consistent: bool,
    /// The size of its copy.
    pub size_bytes: u64,
    /// Why its last step failed.
    pub error: String,
    /// The end of its node's planned absence, in milliseconds since 1970; 0 without one.
    pub away_until_ms: u64,
    /// In a flock of three racks or more, the rack that it shares with another member; empty if its
    /// node has no label `rack`.
    pub shared_rack: Option<String>,
}

/// Asks the node with a volume's data to copy it into the other form. The operator then signs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConvertVolume {
    /// The size of a replicated volume; 0 to make a directory of one.
    pub replicated_bytes: u64,
}

/// What the record of a converted volume must say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conversion {
    pub epoch: u64,
    /// 0 for a directory.
    pub replica_set: u64,
}

/// Where a volume on network storage is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkLocation {
    /// `nfs`, `smb`, `rbd` or `iscsi`; `drbd` for a replicated volume.
    pub protocol: String,
    /// The servers and the path, as mount(8) takes them.
    pub address: String,
    /// `shared`; `single_node`; `fenced` for one that the server can lock out; or `replicated`.
    pub access: sched::spec::NetworkAccess,
}

/// A volume's place on network storage, after it was created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkFiles {
    /// It had files already, which stay.
    pub has_files: bool,
    /// The owner of its directory on an NFS server, if that keeps pods from writing there.
    pub foreign_owner: Option<u32>,
}

/// Asks a node to try a storage class that is not signed yet.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TestClass {
    /// The body of its record, in hex.
    pub class: String,
    /// Its password or key.
    pub secret: String,
}

/// An app that mounts a named volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeUser {
    pub namespace: String,
    pub app: String,
    /// No container of it can write to the volume.
    pub read_only: bool,
    pub stopped: bool,
}

/// Asks where named volumes are, or should be created. It changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlaceVolumes {
    pub volumes: Vec<WantedVolume>,
    /// The apps that are about to be deployed with them.
    pub apps: Vec<PlannedApp>,
    /// The only node to consider.
    pub node: Option<String>,
}

/// A named volume that is to be created unless it exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WantedVolume {
    pub namespace: String,
    pub name: String,
    /// 0 for no limit.
    pub size_bytes: u64,
    pub class: Option<String>,
    /// It is to be abandoned and created again, so it is placed as if it were new.
    pub replace: bool,
    /// It is to have two copies; the request fails if the flock cannot hold them.
    pub replicated: bool,
}

/// An app that is not submitted yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedApp {
    /// The text of its spec.
    pub document: String,
    /// Further node constraints, in the syntax of `place.require`.
    pub require: Vec<String>,
    /// The names in the spec of its volumes that are on network storage.
    pub network_volumes: Vec<String>,
    /// Those that are replicated.
    pub replicated_volumes: Vec<String>,
}

/// The node of one [`WantedVolume`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeLocation {
    pub namespace: String,
    pub name: String,
    pub node: String,
    /// Present if the volume or its data exists already: the epoch for its record.
    pub epoch: Option<u64>,
}

/// Asks a node to create a named volume. The operator then signs its record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CreateVolume {
    /// 0 for no limit.
    pub size_bytes: u64,
    pub class: Option<String>,
    pub retain_ms: Option<u64>,
    /// Replace the existing volume with an empty one. The old data stays on its node.
    pub abandon: bool,
    /// Take over these files of the node instead of starting empty.
    pub adopt: Option<LocalVolume>,
    /// The apps (`NAMESPACE/APP`) deployed with it. An image of theirs may fill the volume even if
    /// another of them has written to it first.
    pub fill_for: Vec<String>,
    /// On network storage: only one node may mount it at a time.
    pub single_node: bool,
    /// The copies that it is to have. A node ignores this: `quelea` converts the new volume.
    pub replicas: Option<u8>,
}

/// One local volume of a replica in the same namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalVolume {
    pub app: String,
    pub slot: u32,
    pub volume: String,
}

/// The answer to a creation or an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeEpoch {
    /// The epoch for the volume's record.
    pub epoch: u64,
}

/// Who writes a named volume, and where a further writer needs consent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeWriters {
    /// The data directories that this node finds in it, each with its server. The root is empty.
    pub databases: BTreeMap<String, String>,
    /// The apps that mount it, by `NAMESPACE/APP`.
    pub apps: BTreeMap<String, VolumeWriter>,
}

/// One app of [`VolumeWriters`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeWriter {
    /// Which of the root and the `databases` it can write to.
    pub directories: Vec<String>,
    /// What its spec declares, if the volume is of its namespace.
    pub exclusive: Option<bool>,
    pub stopped: bool,
    /// The apps beside which it may write.
    pub co_writers: Vec<String>,
}
