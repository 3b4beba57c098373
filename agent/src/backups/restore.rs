//! Restores volumes from the repository. Restic fills a staging directory, which then replaces the
//! live files in one step, so an interruption leaves those as they were.

use client::types::{BackupSnapshot, RestoreBackup};
use records::backup;
use sched::Owner;
use sched::spec::{Volume, VolumeKind};
use sched::volume::VolumeRecord;
use storage::reserve;
use storage::volumes::StagingDir;
use storage::volumes::mark::Mark;

use super::pod::bind;
use super::restic::{Repository, Restic};
use super::{BackupError, blocking};
use crate::moves::quota_mode;
use crate::node::{Cluster, backups};
use crate::state::ServerState;

/// Returns the flock's repository, and the snapshots of one item in it.
pub(crate) async fn snapshots(
    shared: &ServerState,
    item: &str,
) -> Result<(Repository, Vec<BackupSnapshot>), BackupError> {
    let settings = shared.core.read(backups::settings).await?;
    let repository = Repository::of_flock(shared, &settings).await?;
    let restic = Restic::open(shared, &repository, Vec::new()).await?;
    restic.check_identity(&settings.repository_id).await?;
    let snapshots = restic.snapshots(Some(item)).await?;
    drop(restic);
    Ok((repository, snapshots))
}

/// Replaces the files of locked volumes, and returns their new mark.
pub(crate) async fn restore(
    shared: &ServerState,
    owner: &Owner,
    wanted: &RestoreBackup,
    epoch: u64,
) -> Result<Mark, BackupError> {
    let (staging, owner) = (download(shared, owner, wanted).await?, owner.clone());
    let installed = blocking(move || staging.install(&owner, epoch)).await?;
    installed.map_err(BackupError::io("put the restored files in place"))
}

/// Fetches the files that the volumes of `owner` are to get.
pub(super) async fn download(
    shared: &ServerState,
    owner: &Owner,
    wanted: &RestoreBackup,
) -> Result<StagingDir, BackupError> {
    // The caller's rights were checked for the item, so only its snapshots may be used.
    let (repository, all) = snapshots(shared, &wanted.item).await?;
    let snapshot = all.into_iter().find(|own| own.id == wanted.snapshot && !own.volumes.is_empty());
    let BackupSnapshot { id, volumes, bytes, .. } = snapshot.ok_or_else(|| {
        BackupError::NoSnapshot { item: wanted.item.clone(), snapshot: wanted.snapshot.clone() }
    })?;
    let only = match (&wanted.volume, volumes.as_slice()) {
        _ if !owner.is_named() => None,
        (Some(name), all) if all.contains(name) => Some(name.clone()),
        (None, [only]) => Some(only.clone()),
        _ => return Err(BackupError::AmbiguousVolume { volumes }),
    };
    let is_whole = only.is_none() || volumes.len() == 1;
    reserve::check(&shared.state, if is_whole { bytes } else { 0 })?;
    let sources = only.clone().map_or(volumes, |only| vec![only]);
    let (own, names) = (owner.clone(), sources.clone());
    let targets = shared.core.read(move |cluster: &Cluster| targets(cluster, &own, &names)).await?;
    let names = Vec::from_iter(targets.iter().map(|volume| volume.name.clone()));
    let (state, store) = (shared.state.clone(), shared.store.clone());
    let staging = blocking(move || StagingDir::new(&state, targets, &quota_mode(&store))).await?;
    let staging = staging.map_err(BackupError::io("create the directory for the restore"))?;
    let binds = sources.iter().zip(names).map(|(source, name)| {
        bind(staging.dir().join(name), format!("{}/{source}", backup::VOLUMES_DIR), false)
    });
    let filled = async {
        let restic = Restic::open(shared, &repository, binds.collect()).await?;
        restic.restore(&id, only.as_deref()).await
    };
    let filled = filled.await;
    // After a failure this deletes the files.
    blocking(move || filled.map(|()| staging)).await?
}

/// The volumes that get the files of `sources`, with their size limits as far as they are known.
fn targets(cluster: &Cluster, owner: &Owner, sources: &[String]) -> Vec<Volume> {
    let known = cluster.sched.volumes_of(owner).unwrap_or_default();
    let unlimited = VolumeRecord::default().volume(owner);
    if owner.is_named() {
        let on_disk = known.into_iter().next().filter(|_| cluster.network_usage(owner).is_none());
        return vec![on_disk.unwrap_or(unlimited)];
    }
    let target = |name: &String| {
        let new = || Volume { name: name.clone(), kind: VolumeKind::Local, ..unlimited.clone() };
        known.iter().find(|volume| volume.name == *name).cloned().unwrap_or_else(new)
    };
    sources.iter().map(target).collect()
}
