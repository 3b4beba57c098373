//! Persistent volumes: which node has the current copy, and so where their pods must run.
//!
//! A *local* volume belongs to one replica. A *named* volume is an object of its namespace, with
//! an operator's [`VolumeRecord`]; any app may mount it. Both are identified by an [`Owner`], and
//! both move and are restored under rising epochs ([`holders`]). Only named volumes are created
//! ahead of their pods ([`creation`]) and placed in groups ([`group`]). See ADR 024.
//!
//! A named volume on network storage has no node. Some may be mounted by only one node at a time
//! ([`attachment`]). See ADR 025. So may a [`replicated`] one, which two nodes can serve.

use std::fmt;

use crate::record::{BODY_MAX, ClaimRecord, data_hash};
use crate::spec::{NetworkAccess, Spec, Volume, VolumeKind};
use crate::tags::tagged;

pub(crate) mod attachment;
mod binding;
pub(crate) mod creation;
pub mod databases;
mod error;
mod group;
mod holders;
pub(crate) mod index;
mod kind;
pub(crate) mod new_log;
mod pool;
pub mod replicated;
mod siblings;

pub use self::pool::DEFAULT_POOL;
pub use binding::{Binding, Loss, binding_key};
pub use creation::Creation;
pub use error::VolumeError;
pub use group::{NewVolume, VolumePlacement};
pub use holders::CHOICE_STEP;
pub(crate) use holders::Location;
pub use kind::{Kind, Operation, Support, SupportError};
pub use replicated::ReplicaReport;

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
        /// The node that had the volume when this was signed. A replica set begins there.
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
        /// It is replicated, or on the storage of its `class`. [`Self::kind`] reads this.
        9 => on_network: bool,
        /// On network storage: only one node may mount it at a time.
        10 => single_node: bool,
        /// For a replicated volume, the id of its copies and their register; otherwise 0.
        11 => replica_set: u64,
        /// An operator's override: the copy that `node` has in this set starts `replica_set`.
        12 => forked_from: u64,
        /// The copy that pods should move to, as long as the register's epoch is at most this.
        13 => switch_to: Option<(String, u64)>,
        /// When the files of a replicated or network volume were last imported or restored.
        14 => replaced_ms: u64,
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

    /// The named volume that holds a replica's data if this `local` entry is replicated.
    #[must_use]
    pub fn owner_for_slot(&self, spec: &Spec, slot: u32) -> Owner {
        Owner::named(&spec.namespace, &format!("{}-{}-{slot}", self.name, spec.app))
    }
}

impl Spec {
    /// The named volumes that it mounts, each with its entry.
    pub fn named_volumes(&self) -> impl Iterator<Item = (Owner, &Volume)> {
        let shared = self.volumes.iter().filter_map(|v| Some((v.owner(&self.namespace)?, v)));
        shared.chain(self.replicated_local().flat_map(move |entry| {
            (0..self.replicas).map(move |slot| (entry.owner_for_slot(self, slot), entry))
        }))
    }

    /// Its `local` entries that are replicated.
    pub fn replicated_local(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.iter().filter(|entry| entry.kind == VolumeKind::Local && !entry.is_local())
    }

    #[must_use]
    pub fn has_named_volumes(&self) -> bool {
        self.volumes.iter().any(|v| v.kind == VolumeKind::Named || v.network.is_some())
    }

    /// Its named volumes that are on a node's disk.
    pub fn disk_volumes(&self) -> impl Iterator<Item = (Owner, &Volume)> {
        self.named_volumes().filter(|(_, entry)| entry.network.is_none())
    }

    #[must_use]
    pub fn has_disk_volumes(&self) -> bool {
        self.volumes.iter().any(|v| v.kind == VolumeKind::Named && v.network.is_none())
    }

    /// The volumes of a replica that are on network storage or replicated.
    pub fn network_volumes(&self, slot: u32) -> impl Iterator<Item = (Owner, &Volume)> {
        self.volumes.iter().filter(|entry| entry.network.is_some()).map(move |entry| {
            let owner = entry.owner(&self.namespace);
            (owner.unwrap_or_else(|| entry.owner_for_slot(self, slot)), entry)
        })
    }

    /// Those of them that only one node may mount at a time.
    pub(crate) fn attachments(&self, slot: u32) -> impl Iterator<Item = (Owner, NetworkAccess)> {
        self.network_volumes(slot).filter_map(|(owner, entry)| {
            Some((owner, entry.network.filter(|access| *access != NetworkAccess::Shared)?))
        })
    }

    /// Those of them that are replicated.
    pub(crate) fn replicated_volumes(&self, slot: u32) -> impl Iterator<Item = Owner> {
        let replicated = self.attachments(slot).filter(|(_, of)| *of == NetworkAccess::Replicated);
        replicated.map(|(owner, _)| owner)
    }

    /// Whether each replica has data of its own, and so nodes of its own to run on.
    pub(crate) fn has_data_per_slot(&self) -> bool {
        self.has_data() || self.replicated_local().next().is_some()
    }

    /// Whether its pods run only where their volumes are, local or named.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.has_data() || self.has_disk_volumes()
    }

    /// Whether a pod must stop before one on another node can use its volumes. Its own node then
    /// moves it in a drain, not its coordinator.
    #[must_use]
    pub fn is_bound_to_node(&self) -> bool {
        self.is_pinned() || self.attachments(0).next().is_some()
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

    /// Whether a container can write in or above a directory of a named volume; empty for its root.
    #[must_use]
    pub fn writes_at(&self, owner: &Owner, directory: &str) -> bool {
        let entry =
            self.volumes.iter().find(|it| it.owner(&self.namespace).as_ref() == Some(owner));
        let containers = self.containers.peek();
        containers.iter().flat_map(|container| &container.mounts).any(|mount| {
            let subpath = mount.subpath.as_deref().unwrap_or_default();
            entry.is_some_and(|entry| entry.name == mount.volume)
                && !mount.read_only
                && subpath
                    .split_terminator('/')
                    .zip(directory.split_terminator('/'))
                    .all(|(a, b)| a == b)
        })
    }

    /// What it says in `exclusive` of a named volume. Only the volume's own namespace decides that.
    #[must_use]
    pub fn declares_exclusive(&self, owner: &Owner) -> Option<bool> {
        let (_, entry) = self.named_volumes().find(|(own, _)| own == owner)?;
        entry.exclusive.filter(|_| owner.namespace == self.namespace)
    }

    /// Whether a container can write to a named volume.
    #[must_use]
    pub fn writes_named_volume(&self) -> bool {
        self.volumes.iter().any(|volume| volume.kind == VolumeKind::Named && self.writes(volume))
    }

    /// Whether a replica's new pod must wait until its old one is gone, because both would write
    /// the same files, or have the same name or address. A `max_surge` above 0 allows that on named
    /// volumes.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.has_data_per_slot()
            || self.ordered != crate::spec::Order::Never
            || self.lan.is_some()
            || self.has_host_access(crate::spec::host_access::NETWORK)
            || (self.update.max_surge.of(1) == 0 && self.writes_named_volume())
    }
}
