//! Backs up and restores volumes on network storage.
//!
//! Restic's pod mounts such a volume as other pods do. It could not give files their owners there,
//! so a restore goes through this node's disk.

use std::time::Duration;

use client::types::RestoreBackup;
use mounter::{Mounts, Restore, Share};
use pods::network_volumes::NetworkVolume;
use pods::plan::TaskMounts;
use records::backup::{self, BackupSettings};
use sched::Owner;
use sched::spec::NetworkAccess;

use super::error::NoSnapshot;
use super::restic::{Repository, Restic, Summary};
use super::{BackupError, blocking, restore, volume};
use crate::node::{self, Cluster, LocalPods, NetworkUsage, backups};
use crate::state::ServerState;

const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// A node restores one network volume at a time, because its hidden directory has a fixed name.
static RESTORES: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(crate) async fn is_on_network(
    shared: &ServerState,
    owner: &Owner,
) -> Result<bool, BackupError> {
    let owner = owner.clone();
    Ok(shared.core.read(move |cluster: &Cluster| cluster.network_usage(&owner).is_some()).await?)
}

async fn find(
    shared: &ServerState,
    owner: &Owner,
) -> Result<(NetworkVolume, NetworkUsage), BackupError> {
    let owner = owner.clone();
    let read = move |cluster: &Cluster| -> Result<_, node::Error> {
        let usage = cluster.network_usage(&owner);
        let usage = usage.ok_or_else(|| node::Error::VolumeNotFound { owner: owner.clone() })?;
        Ok((cluster.network_volume(&owner, &usage.class)?, usage))
    };
    Ok(shared.core.read(read).await??)
}

pub(super) async fn back_up(
    shared: &ServerState,
    settings: &BackupSettings,
    repository: &Repository,
    owner: &Owner,
) -> Result<(Summary, &'static str), BackupError> {
    let (item, own) = (backup::item_of(owner), owner.clone());
    let (volume, usage) = find(shared, owner).await?;
    let dumps =
        shared.core.read(move |cluster: &Cluster| volume::usage(cluster, &own).dumps).await?;
    let method = if usage.writers.is_empty() {
        "stopped"
    } else if !dumps.is_empty() {
        volume::run_dumps(shared, owner, &dumps).await?;
        "dump"
    } else if settings.live.contains(&item) {
        "live"
    } else {
        return Err(BackupError::Inconsistent {
            owner: owner.clone(),
            cause: NoSnapshot::OnNetwork,
        });
    };
    let must_stay_stopped = method == "stopped" && !settings.live.contains(&item);
    let holds_lock = volume.class.access(false) != NetworkAccess::Shared;
    let path = format!("{}/{}", backup::VOLUMES_DIR, owner.app);
    let upload = async {
        let mounts = TaskMounts { binds: Vec::new(), network: Some((volume, path.clone())) };
        let restic = Restic::open_with(shared, repository, mounts).await?;
        let paths = [path];
        tokio::select! {
            summary = restic.back_up(settings, (&item, method), &paths) => summary,
            error = watch(shared, owner, must_stay_stopped, holds_lock) => Err(error),
        }
    };
    Ok((upload.await?, method))
}

/// Ends when a backup cannot go on. Pods on other nodes do not wait for it, so it gives way to
/// them: to a writer that would spoil it, and to any pod that needs the lock of the image.
async fn watch(
    shared: &ServerState,
    owner: &Owner,
    must_stay_stopped: bool,
    holds_lock: bool,
) -> BackupError {
    loop {
        let owner = owner.clone();
        let read = move |cluster: &Cluster, pods: &LocalPods| {
            if let Some(problem) = backups::storage_problem(pods) {
                return Some(BackupError::ServerSilent { problem });
            }
            let usage = cluster.network_usage(&owner)?;
            let writer = usage.writers.first().filter(|_| must_stay_stopped);
            let is_rival = |node: &&String| *node != cluster.name() && cluster.is_live(node);
            let rival = usage.users.iter().find(is_rival).filter(|_| holds_lock);
            writer.or(rival).cloned().map(|node| BackupError::UserStarted { owner, node })
        };
        match shared.core.patient().read(read).await {
            Ok(None) => tokio::time::sleep(WATCH_INTERVAL).await,
            Ok(Some(error)) => return error,
            Err(error) => return error.into(),
        }
    }
}

/// Replaces a volume's files with a snapshot. Returns false, and changes nothing, if it has files
/// that may not be overwritten.
pub(crate) async fn restore(
    shared: &ServerState,
    owner: &Owner,
    wanted: &RestoreBackup,
) -> Result<bool, BackupError> {
    let _turn = RESTORES.lock().await;
    if on_server(shared, owner, "check", Mounts::provision).await?.has_files && !wanted.overwrite {
        return Ok(false);
    }
    let staging = restore::download(shared, owner, wanted).await?;
    let files = Restore { node: shared.name.to_string(), from: staging.dir().join(&owner.app) };
    let replace = async {
        let own = files.clone();
        on_server(shared, owner, "stage", |mounts, share| mounts.stage(share, own)).await?;
        on_server(shared, owner, "commit", |mounts, share| mounts.commit(share, files)).await
    };
    let replaced = replace.await;
    blocking(move || drop(staging)).await?;
    replaced.map(|()| true)
}

/// Runs a step of a restore, unless a pod uses the volume.
async fn on_server<T: Send + 'static>(
    shared: &ServerState,
    owner: &Owner,
    step: &str,
    work: impl FnOnce(&Mounts, Share) -> Result<T, mounter::Error> + Send + 'static,
) -> Result<T, BackupError> {
    let (volume, usage) = find(shared, owner).await?;
    if let Some(node) = usage.users.first() {
        return Err(BackupError::InUse { node: node.clone() });
    }
    let run = shared.core.read(|cluster: &Cluster| cluster.config.run.clone()).await?;
    let mounts = Mounts::of(&run, &format!("restore-{step}-{}", identity::wall_ms()));
    let opener = shared.opener.clone();
    blocking(move || Ok(work(&mounts, volume.share(&opener)?)?)).await?
}
