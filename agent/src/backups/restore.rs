//! Restores volumes from the repository. Restic fills a staging directory, which then replaces the
//! live files, so an interruption leaves those as they were.

use client::types::{BackupSnapshot, RestoreBackup};
use records::backup;
use sched::Owner;
use storage::reserve;
use storage::volumes::StagingDir;

use super::pod::bind;
use super::restic::{Repository, Restic};
use super::{BackupError, blocking};
use crate::node::backups;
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

/// Fetches the files that the volumes of `owner` are to get.
pub(crate) async fn download(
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
    let names = if owner.is_named() { vec![owner.app.clone()] } else { sources.clone() };
    let staging = crate::volume::staging(shared, owner, names.clone()).await?;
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
