//! Persistent volumes: which node has the current copy, and so where their pods must run.
//!
//! A *local* volume belongs to one replica. A *named* volume is an object of its namespace, with
//! an operator's [`VolumeRecord`]; any app may mount it. Both are identified by an [`Owner`], and
//! both move and are restored under rising epochs ([`holders`]). Only named volumes are created
//! ahead of their pods ([`creation`]) and placed in groups ([`group`]). See ADR 024.
//!
//! A named volume on network storage has no node. Some may be mounted by only one node at a time
//! ([`attachment`]). See ADR 025.

use std::fmt;

use crate::record::{BODY_MAX, ClaimRecord, data_hash};
use crate::spec::{NetworkAccess, Spec, Volume, VolumeKind};
use crate::tags::tagged;

pub(crate) mod attachment;
pub(crate) mod creation;
mod error;
mod group;
mod holders;
pub(crate) mod index;
pub(crate) mod new_log;

pub use creation::Creation;
pub use error::VolumeError;
pub use group::{NewVolume, VolumePlacement};
pub(crate) use holders::Location;

/// The [`Owner::slot`] of a named volume. No replica or cron run has this number.
pub const NAMED: u32 = u32::MAX;

/// The identity of volume data: a replica with all its local volumes, or one named volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub namespace: String,
    /// The app, or the name of a named volume.
    pub app: String,
    /// The replica, or [`NAMED`].
    pub slot: u32,
}

impl Owner {
    /// The replica that a pod runs.
    #[must_use]
    pub fn of(record: &ClaimRecord) -> Self {
        Self::replica(&record.namespace, &record.app, record.slot)
    }

    #[must_use]
    pub fn replica(namespace: &str, app: &str, slot: u32) -> Self {
        Self { namespace: namespace.to_owned(), app: app.to_owned(), slot }
    }

    #[must_use]
    pub fn named(namespace: &str, name: &str) -> Self {
        Self::replica(namespace, name, NAMED)
    }

    #[must_use]
    pub fn is_named(&self) -> bool {
        self.slot == NAMED
    }

    /// The number by which node records and claims refer to it.
    #[must_use]
    pub fn hash(&self) -> u64 {
        data_hash(&self.namespace, &self.app, self.slot)
    }

    /// For messages: `volume shop/data`, or `the volumes of shop/db.0`.
    #[must_use]
    pub fn subject(&self) -> String {
        match self.is_named() {
            true => format!("volume {self}"),
            false => format!("the volumes of {self}"),
        }
    }
}

/// As commands take it: `[NAMESPACE/]NAME` or `[NAMESPACE/]APP.SLOT`.
impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace != "default" {
            write!(f, "{}/", self.namespace)?;
        }
        f.write_str(&self.app)?;
        if self.is_named() { Ok(()) } else { write!(f, ".{}", self.slot) }
    }
}

tagged! {
    /// The body of `v/<namespace>/<name>`: a named volume, as an operator signed it.
    pub struct VolumeRecord("volume record", max BODY_MAX) {
        /// Copies with a lower epoch were given up, and no pod may use them.
        1 => epoch: u64,
        /// The node that had the volume when this was signed. Only messages use it.
        2 => node: String,
        /// 0 for no limit.
        3 => size_bytes: u64,
        /// The disk class that its node must have, or its storage class.
        4 => class: Option<String>,
        /// How long its files are kept after deletion; `None` for the default.
        5 => retain_ms: Option<u64>,
        /// The record stays for its epoch, so that no old copy is taken for a new volume.
        6 => deleted: bool,
        /// Milliseconds since 1970.
        7 => created_ms: u64,
        /// Other namespaces whose apps may mount it.
        8 => shared_with: Vec<String>,
        /// It is on the network storage of its `class`, and no node has its files.
        9 => on_network: bool,
        /// On network storage: only one node may mount it at a time.
        10 => single_node: bool,
        _ => unknown,
    }
}

/// `v/<namespace>/<name>`.
#[must_use]
pub fn volume_key(owner: &Owner) -> String {
    format!("v/{}/{}", owner.namespace, owner.app)
}

impl ClaimRecord {
    /// Whether the pod mounts this volume data. Only the pod's own node knows that for certain.
    #[must_use]
    pub fn uses(&self, owner: &Owner) -> bool {
        if !self.volumes.is_empty() {
            return self.volumes.contains(&owner.hash());
        }
        self.slot == owner.slot && self.app == owner.app && self.namespace == owner.namespace
    }
}

impl Volume {
    /// The named volume that this entry of a spec in `namespace` refers to.
    #[must_use]
    pub fn owner(&self, namespace: &str) -> Option<Owner> {
        let source = self.source.as_deref().unwrap_or(&self.name);
        let (namespace, name) = source.split_once('/').unwrap_or((namespace, source));
        (self.kind == VolumeKind::Named).then(|| Owner::named(namespace, name))
    }
}

impl Spec {
    /// The named volumes that it mounts, each with its entry.
    pub fn named_volumes(&self) -> impl Iterator<Item = (Owner, &Volume)> {
        self.volumes.iter().filter_map(|volume| Some((volume.owner(&self.namespace)?, volume)))
    }

    #[must_use]
    pub fn has_named_volumes(&self) -> bool {
        self.volumes.iter().any(|volume| volume.kind == VolumeKind::Named)
    }

    /// Its named volumes that are on a node's disk.
    pub fn disk_volumes(&self) -> impl Iterator<Item = (Owner, &Volume)> {
        self.named_volumes().filter(|(_, entry)| entry.network.is_none())
    }

    #[must_use]
    pub fn has_disk_volumes(&self) -> bool {
        self.volumes.iter().any(|v| v.kind == VolumeKind::Named && v.network.is_none())
    }

    /// Its named volumes that are on network storage.
    pub fn network_volumes(&self) -> impl Iterator<Item = (Owner, &Volume)> {
        self.named_volumes().filter(|(_, entry)| entry.network.is_some())
    }

    /// The network volumes that only one node may mount at a time.
    pub(crate) fn attachments(&self) -> impl Iterator<Item = (Owner, NetworkAccess)> {
        self.volumes.iter().filter_map(|entry| {
            let access = entry.network.filter(|access| *access != NetworkAccess::Shared)?;
            Some((entry.owner(&self.namespace)?, access))
        })
    }

    /// Whether its pods run only where their volumes are, local or named.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.has_data() || self.has_disk_volumes()
    }

    /// Whether a pod must stop before one on another node can use its volumes. Its own node then
    /// moves it in a drain, not its coordinator.
    pub(crate) fn is_bound_to_node(&self) -> bool {
        self.is_pinned() || self.attachments().next().is_some()
    }

    /// All volume data on disks that a replica uses.
    pub fn owners(&self, slot: u32) -> impl Iterator<Item = Owner> {
        let local = self.has_data().then(|| Owner::replica(&self.namespace, &self.app, slot));
        local.into_iter().chain(self.disk_volumes().map(|(owner, _)| owner))
    }

    /// Whether a container mounts this entry of [`volumes`](Self::volumes) read-write.
    #[must_use]
    pub fn writes(&self, volume: &Volume) -> bool {
        let containers = self.containers.peek();
        let mut mounts = containers.iter().flat_map(|container| &container.mounts);
        mounts.any(|mount| mount.volume == volume.name && !mount.read_only)
    }

    /// Whether a container can write to a named volume.
    #[must_use]
    pub fn writes_named_volume(&self) -> bool {
        self.volumes.iter().any(|volume| volume.kind == VolumeKind::Named && self.writes(volume))
    }

    /// Whether a replica's new pod must wait until its old one is gone, because both would write
    /// the same files. A `max_surge` above 0 allows that on named volumes.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.has_data() || (self.update.max_surge.of(1) == 0 && self.writes_named_volume())
    }
}
