//! The records of named volumes, the apps that mount each, and the bindings of local ones.

use compact::{BTreeMap, BTreeSet};

use super::{Binding, Owner, VolumeRecord};
use crate::sched::Sched;
use crate::spec::{Spec, Volume, VolumeKind};
use crate::view::AppKey;

/// Empty in a flock without volumes.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// Those of deleted volumes too.
    pub(crate) records: BTreeMap<Owner, VolumeRecord>,
    /// By replica and node.
    pub(crate) bindings: BTreeMap<(Owner, String), Binding>,
    /// Stopped apps count: they must be able to start again.
    users: BTreeMap<Owner, BTreeSet<AppKey>>,
    mounts: BTreeMap<AppKey, BTreeSet<Owner>>,
}

impl Index {
    pub(crate) fn set_mounts(&mut self, key: &AppKey, mounts: BTreeSet<Owner>) {
        for owner in self.mounts.remove(key).unwrap_or_default() {
            if self.users.get_mut(&owner).is_some_and(|apps| apps.remove(key) && apps.is_empty()) {
                self.users.remove(&owner);
            }
        }
        for owner in &mounts {
            self.users.entry(owner.clone()).or_default().insert(key.clone());
        }
        if !mounts.is_empty() {
            self.mounts.insert(key.clone(), mounts);
        }
    }

    pub(crate) fn users(&self, owner: &Owner) -> impl Iterator<Item = &AppKey> + use<'_> {
        self.users.get(owner).into_iter().flatten()
    }

    /// The record of a volume that is not deleted.
    pub(crate) fn live(&self, owner: &Owner) -> Option<&VolumeRecord> {
        self.records.get(owner).filter(|record| !record.deleted)
    }

    /// The lowest epoch that an operator still accepts.
    pub(crate) fn floor(&self, owner: &Owner) -> u64 {
        self.records.get(owner).map_or(0, |record| record.epoch)
    }

    /// A namespace's named volumes that are not deleted.
    pub(crate) fn of(&self, namespace: &str) -> impl Iterator<Item = &VolumeRecord> {
        let records = self.records.range(Owner::replica(namespace, "", 0)..);
        let own = records.take_while(move |(owner, _)| owner.namespace == namespace);
        own.map(|(_, record)| record).filter(|record| !record.deleted)
    }

    /// Their total size.
    pub(crate) fn bytes_of(&self, namespace: &str) -> u64 {
        self.of(namespace).map(|record| record.size_bytes).fold(0, u64::saturating_add)
    }
}

impl VolumeRecord {
    /// Whether apps of `namespace` may mount the volume.
    #[must_use]
    pub fn admits(&self, owner: &Owner, namespace: &str) -> bool {
        owner.namespace == namespace || self.shared_with.iter().any(|other| other == namespace)
    }

    /// The volume as storage handles it: a directory of this name, size and retention.
    #[must_use]
    pub fn volume(&self, owner: &Owner) -> Volume {
        Volume {
            name: owner.app.clone(),
            kind: VolumeKind::Named,
            size_bytes: self.size_bytes,
            path: None,
            class: self.class.clone(),
            retain_ms: self.retain_ms,
            copy: None,
            fill: true,
            source: None,
            external: false,
            single_node: false,
            replicas: None,
            network: None,
            exclusive: None,
            create: false,
            propagate: false,
            image: None,
        }
    }
}

impl Sched {
    /// The record of a named volume, also of a deleted one.
    #[must_use]
    pub fn volume_record(&self, owner: &Owner) -> Option<&VolumeRecord> {
        self.view.volumes.records.get(owner)
    }

    /// The named volumes that are not deleted, by namespace and name.
    pub fn named_volumes(&self) -> impl Iterator<Item = (&Owner, &VolumeRecord)> {
        self.view.volumes.records.iter().filter(|(_, record)| !record.deleted)
    }

    /// Whether the copies with this id are those of another volume, also of a deleted one.
    #[must_use]
    pub fn is_foreign_replica_set(&self, owner: &Owner, set: u64) -> bool {
        let mut others = self.view.volumes.records.iter().filter(|(other, _)| *other != owner);
        set != 0 && others.any(|(_, record)| record.replica_set == set)
    }

    /// The specs that mount a named volume, those of stopped apps too. During a rollback that is
    /// the spec in effect, or else the newest.
    pub fn volume_users<'a>(&'a self, owner: &'a Owner) -> impl Iterator<Item = &'a Spec> {
        self.view.volumes.users(owner).filter_map(move |key| {
            let app = self.apps.get(key)?;
            let mut specs = app.spec.iter().chain(app.newest.as_ref().map(|newest| &newest.spec));
            specs.find(|spec| spec.named_volumes().any(|(own, _)| own == *owner)).map(|s| &**s)
        })
    }

    /// The app whose spec schedules the copies of a named volume, with its entry for the volume.
    /// Of several, running apps come first, then those of its namespace, then the first by name.
    #[must_use]
    pub fn copy_schedule<'a>(&'a self, owner: &'a Owner) -> Option<(&'a Spec, &'a Volume)> {
        let entries = self.volume_users(owner).filter_map(|spec| {
            let mut entries = spec.named_volumes();
            Some((spec, entries.find(|(own, entry)| own == owner && entry.copy.is_some())?.1))
        });
        entries.min_by_key(|(spec, _)| {
            let is_stopped = self.view.catalog.get(&AppKey::of_spec(spec)).is_none();
            (is_stopped, spec.namespace != owner.namespace)
        })
    }

    /// The directories of an owner: a replica's local volumes, or the one named volume. `None` if
    /// the app or the volume does not exist.
    #[must_use]
    pub fn volumes_of(&self, owner: &Owner) -> Option<Vec<Volume>> {
        if owner.is_named() {
            let copy = self.copy_schedule(owner).and_then(|(_, entry)| entry.copy.clone());
            return Some(vec![Volume { copy, ..self.view.volumes.live(owner)?.volume(owner) }]);
        }
        let volumes = self.spec_of(&owner.namespace, &owner.app)?.volumes.iter();
        Some(volumes.filter(|volume| volume.is_local()).cloned().collect())
    }
}
