//! Named volumes: their records, placement and creation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A named volume, as the answering node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedVolume {
    pub namespace: String,
    pub name: String,
    /// 0 for no limit.
    pub size_bytes: u64,
    /// The disk class that its node must have.
    pub class: Option<String>,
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
}

/// An app that is not submitted yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedApp {
    /// The text of its spec.
    pub document: String,
    /// Further node constraints, in the syntax of `place.require`.
    pub require: Vec<String>,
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
