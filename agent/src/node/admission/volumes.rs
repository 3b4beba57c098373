//! Admission of the records of named volumes, and of apps that mount them.

use identity::name_is_valid;
use sched::spec::bounds::REPLICATED_BYTES;
use sched::spec::{Demand, REPLICATION_LEVEL};
use sched::volume::{Kind, NewVolume, Operation, VolumeRecord};
use sched::{Owner, Sched, Spec, VolumeError};
use storage::volumes::slots::SlotError;
use volume_steps::node::admission::{self, Conflict};

use crate::node::cluster::storage::StorageError;
use crate::node::tenancy::Refusal;
use crate::node::{Cluster, Error};

/// Checks the volumes of an app that is to run. A volume of its own namespace may be created later.
pub(super) fn check_mounts(spec: &Spec, cluster: &Cluster) -> Result<(), Error> {
    let app = format!("{}/{}", spec.namespace, spec.app);
    if spec.demands().iter().any(|demand| matches!(demand, Demand::Volumes(_))) {
        cluster.check_volume_support(&format!("app {app}"))?;
    }
    if spec.demands().contains(&Demand::Volumes(REPLICATION_LEVEL)) {
        cluster.check_replication_support(&format!("app {app}"))?;
    }
    match spec.disk_volumes().find(|(owner, _)| cluster.sched.kind_of(owner).is_mounted()) {
        Some((owner, _)) => Err(StorageError::OnNetwork { owner }.into()),
        None => Ok(()),
    }
}

/// Checks that a storage class can be stored, or deleted.
pub(super) fn check_class(name: &str, body: Option<&[u8]>, cluster: &Cluster) -> Result<(), Error> {
    if let Some(body) = body {
        cluster.check_volume_support(&format!("storage class {name}"))?;
        return Ok(records::Key::StorageClass(name).check(body)?);
    }
    let mut volumes = cluster.sched.named_volumes();
    match volumes
        .find(|(_, record)| record.kind().is_mounted() && record.class.as_deref() == Some(name))
    {
        Some((owner, _)) => {
            Err(StorageError::InUse { class: name.into(), owner: owner.clone() }.into())
        }
        None => Ok(()),
    }
}

/// Checks a new version of a volume's record.
pub(super) fn check_record(
    owner: &Owner,
    signed: &gossip::Record,
    cluster: &Cluster,
) -> Result<(), Error> {
    let tombstone = || Error::VolumeTombstone { owner: owner.clone() };
    let body = signed.body.as_deref().ok_or_else(tombstone)?;
    let record = VolumeRecord::decode(body).map_err(records::BodyError::from)?;
    let mut names = [&owner.namespace, &owner.app].into_iter().chain(&record.shared_with);
    if let Some(name) = names.find(|name| !name_is_valid(name)) {
        return Err(Error::InvalidVolumeName { name: name.clone() });
    }
    let sched = &cluster.sched;
    // Nodes find a volume's device by this id alone.
    let is_new = sched.volume_record(owner).is_none_or(|old| old.replica_set != record.replica_set);
    if is_new && sched.is_foreign_replica_set(owner, record.replica_set) {
        return Err(Refusal::ReplicaSet { volume: owner.clone() }.into());
    }
    let stored = cluster.signed_record(&signed.key).map(|stored| stored.rev);
    if let Err(conflict) = admission::check_record(sched, owner, (&record, signed.rev), stored) {
        let (owner, epoch) = (owner.clone(), record.epoch);
        return Err(match conflict {
            Conflict::StaleEpoch { known } => Error::StaleVolume { owner, epoch, known },
            Conflict::StaleRevision => Error::StaleRevision { key: signed.key.to_string() },
            Conflict::NoMajority => Error::VolumeNeedsMajority { owner, node: sched.node().into() },
            Conflict::Mounted => SlotError::mounted(&owner, sched).into(),
            Conflict::OtherPlace => StorageError::Exists { owner }.into(),
        });
    }
    if record.deleted {
        return Ok(());
    }
    if record.epoch > sched.signed_epoch(owner) && cluster.conversions.is_spoilt(owner, &record) {
        return Err(StorageError::StartedInConversion { owner: owner.clone() }.into());
    }
    cluster.check_volume_support(&owner.subject())?;
    let before = sched.volume_record(owner).filter(|before| !before.deleted);
    if record.is_replicated() {
        return check_replicated(owner, &record, before, cluster);
    }
    if record.kind() == Kind::Network {
        cluster.network_volume(owner, record.class.as_deref().unwrap_or_default())?;
        return Ok(());
    }
    check_size(owner, &record, sched)
}

fn check_replicated(
    owner: &Owner,
    record: &VolumeRecord,
    before: Option<&VolumeRecord>,
    cluster: &Cluster,
) -> Result<(), Error> {
    cluster.check_replication_support(&owner.subject())?;
    let (sched, size_bytes) = (&cluster.sched, record.size_bytes);
    let old_bytes = before.filter(|old| old.is_replicated()).map_or(0, |old| old.size_bytes);
    if size_bytes < old_bytes {
        record.kind().check(Operation::Shrink, owner).map_err(StorageError::from)?;
    }
    if !REPLICATED_BYTES.contains(&size_bytes) || !record.on_network {
        return Err(VolumeError::ReplicatedSize { owner: owner.clone() }.into());
    }
    let copies = sched.replica_reports(record.replica_set).filter(|(_, it)| it.size_bytes > 0);
    for (node, _) in copies.filter(|_| size_bytes > old_bytes && old_bytes > 0) {
        let free_bytes = sched.record_of(node).and_then(|it| it.room_for(record.class.as_deref()));
        if let Some(free_bytes) =
            free_bytes.map(|free| free + old_bytes).filter(|free| *free < size_bytes)
        {
            let (node, owner) = (node.to_owned(), owner.clone());
            return Err(Error::NoDiskSpace { node, owner, size_bytes, free_bytes });
        }
    }
    check_size(owner, record, sched)
}

/// Checks a new size against the namespace's quota and the disk of the volume's node.
fn check_size(owner: &Owner, record: &VolumeRecord, sched: &Sched) -> Result<(), Error> {
    let (size_bytes, is_replicated) = (record.size_bytes, record.is_replicated());
    let old = sched.volume_record(owner).filter(|old| !old.deleted);
    let before = old.map(|old| old.size_bytes);
    // A quota that was set later must not block a restore.
    if before == Some(size_bytes) && (!is_replicated || old.is_some_and(|it| it.is_replicated())) {
        return Ok(());
    }
    let resized =
        NewVolume { owner: owner.clone(), size_bytes, class: None, replace: false, is_replicated };
    sched.check_volume_quota(&[resized])?;
    // A new volume got its space when it was created, and the use of an unlimited one is unknown.
    let (Some(before @ 1..), Some(node)) = (before, sched.holder(owner)) else { return Ok(()) };
    let free_bytes = sched.record_of(node).and_then(|it| it.room_for(record.class.as_deref()));
    match free_bytes.map(|free| free.saturating_add(before)).filter(|free| *free < size_bytes) {
        Some(free_bytes) => {
            let (node, owner) = (node.to_owned(), owner.clone());
            Err(Error::NoDiskSpace { node, owner, size_bytes, free_bytes })
        }
        None => Ok(()),
    }
}
