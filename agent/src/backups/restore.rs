//! Restores volumes from the repository. Restic fills a staging directory, which then replaces the
//! live files, so an interruption leaves those as they were.

use std::path::Path;
use std::time::Duration;

use client::types::{BackupSnapshot, RestoreBackup};
use records::backup;
use sched::Owner;
use storage::reserve;
use storage::volumes::source::{Directory, Source as _, Stream};
use storage::volumes::{self, StagingDir};

use super::BackupError;
use super::pod::bind;
use super::restic::{Repository, Restic};
use crate::boxed::blocking;
use crate::node::{Cluster, backups};
use crate::state::ServerState;

const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the flock's repository, and the snapshots of one item in it, or of all.
pub(crate) async fn snapshots(
    shared: &ServerState,
    item: Option<&str>,
) -> Result<(Repository, Vec<BackupSnapshot>), BackupError> {
    let settings = shared.core.read(backups::settings).await?;
    let repository = Repository::of_flock(shared, &settings).await?;
    let restic = Restic::open(shared, &repository, Vec::new()).await?;
    restic.check_identity(&settings.repository_id).await?;
    let snapshots = restic.snapshots(item).await?;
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
    let (repository, all) = snapshots(shared, Some(&wanted.item)).await?;
    let snapshot = all.into_iter().find(|own| own.id == wanted.snapshot && !own.volumes.is_empty());
    let BackupSnapshot { id, volumes, bytes, used_bytes, .. } = snapshot.ok_or_else(|| {
        BackupError::NoSnapshot { item: wanted.item.clone(), snapshot: wanted.snapshot.clone() }
    })?;
    let only = match (&wanted.volume, volumes.as_slice()) {
        _ if !owner.is_named() => None,
        (Some(name), all) if all.contains(name) => Some(name.clone()),
        (None, [only]) => Some(only.clone()),
        _ => return Err(BackupError::AmbiguousVolume { volumes }),
    };
    let is_whole = only.is_none() || volumes.len() == 1;
    let base = storage::pools::base_of(&shared.state, owner);
    reserve::check(&base, used_bytes.filter(|_| is_whole).unwrap_or(0).min(bytes))?;
    let sources = only.clone().map_or(volumes, |only| vec![only]);
    let names = if owner.is_named() { vec![owner.app.clone()] } else { sources.clone() };
    let staging = with_other_volumes(shared, owner, &names).await?;
    let binds = sources.iter().zip(names).map(|(source, name)| {
        bind(staging.dir().join(name), format!("{}/{source}", backup::VOLUMES_DIR), false)
    });
    let filled = async {
        let restic = Restic::open(shared, &repository, binds.collect()).await?;
        tokio::select! {
            restored = restic.restore(&id, only.as_deref()) => restored,
            shortage = disk_full(&base) => Err(shortage.into()),
        }
    };
    let filled = filled.await;
    // After a failure this deletes the files.
    blocking(move || filled.map(|()| staging)).await?
}

/// A backup does not always tell the room that its files need.
async fn disk_full(state: &Path) -> reserve::Shortage {
    loop {
        match reserve::check(state, 0) {
            Ok(()) => tokio::time::sleep(DISK_CHECK_INTERVAL).await,
            Err(shortage) => return shortage,
        }
    }
}

/// Stages empty volumes with these names. A replica's volumes are replaced together, so its others
/// are copied.
async fn with_other_volumes(
    shared: &ServerState,
    owner: &Owner,
    names: &[String],
) -> Result<StagingDir, BackupError> {
    let own = owner.clone();
    let read = move |it: &Cluster| it.sched.signed_epoch(&own).max(it.sched.newest_files(&own));
    let epoch = shared.core.read(read).await?;
    let current = volumes::find(&shared.state, owner).filter(|it| it.mark.epoch >= epoch);
    let (home, mut others) = current.map(|it| (it.dir, it.volumes)).unwrap_or_default();
    others.retain(|name| !names.contains(name));
    let staging = crate::volume::staging(shared, owner, [names, &others].concat()).await?;
    blocking(move || {
        for volume in others {
            let copied = storage::disk::used_bytes(&home.join(&volume)).and_then(|bytes| {
                reserve::check(&home, bytes).map_err(std::io::Error::other)?;
                Directory::new(&home, Some(&volume)).copy_into(Stream::LastPass, staging.dir())
            });
            copied.map_err(|error| BackupError::CannotKeep { volume, error })?;
        }
        Ok(staging)
    })
    .await?
}
