//! Backs up a named volume, or the local volumes of a replica, from a consistent state.

use std::path::PathBuf;
use std::time::Duration;

use client::types::BackupObstacle;
use records::backup::{self, BackupSettings};
use sched::Owner;
use storage::volumes::mark::{Disk as _, Places, Real};
use storage::volumes::{Draft, Snapshot};

use super::error::NoSnapshot;
use super::pod::bind;
use super::restic::{Repository, Restic, Summary};
use super::{BackupError, blocking};
use crate::moves::Mover;
use crate::node::command::{BeginBackup, UnlockFiles};
use crate::node::{Cluster, LocalPods, Volumes, Writers, backups};
use crate::state::ServerState;

const DUMP_TIMEOUT_HOURS: u64 = 6;
/// Snapshots that are taken while pods keep starting and ending.
const ATTEMPTS_MAX: usize = 3;

/// Files that restic can read.
struct Source {
    /// The directory that has the volumes.
    dir: PathBuf,
    volumes: Vec<String>,
    method: &'static str,
    /// Without one, the volumes have to stay locked until they are read.
    snapshot: Option<Snapshot>,
}

/// What the specs say about volumes.
pub(super) struct Usage {
    /// The volumes that have a dump command, with that command.
    pub(super) dumps: Vec<(String, Vec<String>)>,
    /// An app that is not stopped mounts them, so a pod may want to start at any time.
    is_in_use: bool,
}

pub(super) fn usage(cluster: &Cluster, owner: &Owner) -> Usage {
    let volumes = cluster.sched.volumes_of(owner).unwrap_or_default().into_iter();
    let dumps = volumes.filter_map(|volume| Some((volume.name, volume.copy?.run)));
    let runs = |namespace: &str, app: &str| {
        let app = cluster.apps.get(&(namespace.to_owned(), app.to_owned()));
        app.is_some_and(|app| !app.envelope.stopped)
    };
    let is_in_use = match owner.is_named() {
        true => cluster.sched.volume_users(owner).any(|spec| runs(&spec.namespace, &spec.app)),
        false => runs(&owner.namespace, &owner.app),
    };
    Usage { dumps: dumps.filter(|(_, run)| !run.is_empty()).collect(), is_in_use }
}

pub(super) async fn back_up(
    shared: &ServerState,
    settings: &BackupSettings,
    repository: &Repository,
    owner: &Owner,
) -> Result<(Summary, &'static str), BackupError> {
    let item = backup::item_of(owner);
    let writers = shared.core.command(BeginBackup { owner: owner.clone() }).await??;
    let unlock = || shared.core.command(UnlockFiles { owner: owner.clone(), new: None });
    let source = prepare(shared, owner, writers.is_some(), settings.live.contains(&item)).await;
    let is_read_in_place = source.as_ref().is_ok_and(|source| source.snapshot.is_none());
    if !is_read_in_place {
        unlock().await?;
    }
    let source = source?;
    let summary = upload(shared, settings, repository, &item, &source).await;
    if is_read_in_place {
        unlock().await?;
    }
    let method = source.method;
    blocking(move || drop(source)).await?;
    Ok((summary?, method))
}

async fn upload(
    shared: &ServerState,
    settings: &BackupSettings,
    repository: &Repository,
    item: &str,
    Source { dir, volumes, method, .. }: &Source,
) -> Result<Summary, BackupError> {
    if volumes.is_empty() {
        // All the replica's local volumes have become named ones.
        return Ok(Summary::default());
    }
    let paths =
        Vec::from_iter(volumes.iter().map(|name| format!("{}/{name}", backup::VOLUMES_DIR)));
    let binds = volumes.iter().zip(&paths).map(|(name, to)| bind(dir.join(name), to.clone(), true));
    let restic = Restic::open(shared, repository, binds.collect()).await?;
    restic.back_up(settings, (item, method), &paths).await
}

/// Brings locked volumes into a state that can be read.
async fn prepare(
    shared: &ServerState,
    owner: &Owner,
    has_writers: bool,
    is_live: bool,
) -> Result<Source, BackupError> {
    let own = owner.clone();
    let Usage { dumps, is_in_use } =
        shared.core.read(move |cluster: &Cluster| usage(cluster, &own)).await?;
    let dir = Places::of(&shared.state, owner).home();
    let mut volumes = Real.names(&dir);
    volumes.retain(|name| !name.starts_with('.'));
    let in_place = |method, volumes| Source { dir: dir.clone(), volumes, method, snapshot: None };
    let copy = |method, volumes, snapshot: Snapshot| Source {
        dir: snapshot.dir().to_owned(),
        volumes,
        method,
        snapshot: Some(snapshot),
    };
    if !has_writers {
        // With a snapshot, a pod that wants to start waits for the disk and not for the upload.
        let taken = if is_in_use { snapshot(shared, owner).await?.ok() } else { None };
        return Ok(match taken {
            Some(snapshot) => copy("stopped", volumes, snapshot),
            None => in_place("stopped", volumes),
        });
    }
    run_dumps(shared, owner, &dumps).await?;
    let mut dumped = volumes.clone();
    dumped.retain(|name| dumps.iter().any(|(volume, _)| volume == name));
    if dumped == volumes {
        return Ok(in_place("dump", dumped));
    }
    if is_live {
        return Ok(in_place("live", volumes));
    }
    match snapshot(shared, owner).await? {
        Ok(snapshot) => Ok(copy("snapshot", volumes, snapshot)),
        Err(cause) if !dumped.is_empty() => {
            tracing::warn!(%owner, %cause, "only the volumes with a dump command are backed up");
            Ok(in_place("dump", dumped))
        }
        Err(cause) => Err(BackupError::Inconsistent { owner: owner.clone(), cause }),
    }
}

pub(super) async fn run_dumps(
    shared: &ServerState,
    owner: &Owner,
    dumps: &[(String, Vec<String>)],
) -> Result<(), BackupError> {
    for (volume, run) in dumps {
        let (limit, hours) = (Duration::from_secs(DUMP_TIMEOUT_HOURS * 3600), DUMP_TIMEOUT_HOURS);
        let dump = tokio::time::timeout(limit, Mover::run_before(&shared.core, owner, volume, run));
        dump.await.map_err(|_| BackupError::DumpTimeout { owner: owner.clone(), hours })??;
    }
    Ok(())
}

/// The cgroups of the pods that write to volumes; `None` if the machine has no cgroups.
async fn cgroups(shared: &ServerState, owner: &Owner) -> Result<Option<Vec<PathBuf>>, BackupError> {
    let owner = owner.clone();
    let read = move |cluster: &Cluster, pods: &LocalPods| Writers::of(&owner, cluster, pods);
    Ok(shared.core.read(read).await?.map_or(Some(Vec::new()), |writers| writers.cgroups))
}

async fn snapshot(
    shared: &ServerState,
    owner: &Owner,
) -> Result<Result<Snapshot, NoSnapshot>, BackupError> {
    for _ in 0..ATTEMPTS_MAX {
        let (state, home) = (shared.state.clone(), Places::of(&shared.state, owner).home());
        let draft = match blocking(move || Draft::prepare(&state, &home)).await? {
            Ok(draft) => draft,
            Err(error) => return Ok(Err(error.into())),
        };
        let Some(frozen) = cgroups(shared, owner).await? else {
            return Ok(Err(NoSnapshot::NoCgroups));
        };
        let (taken, frozen) = blocking(move || (draft.finish(&frozen), frozen)).await?;
        // A pod that started meanwhile was not frozen.
        if cgroups(shared, owner).await?.is_some_and(|now| now.iter().all(|c| frozen.contains(c))) {
            return Ok(taken.map_err(NoSnapshot::from));
        }
    }
    Ok(Err(NoSnapshot::WritersChanged))
}

/// The volumes of this node of which no consistent backup could be made now.
pub(crate) async fn obstacles(shared: &ServerState) -> Result<Vec<BackupObstacle>, BackupError> {
    let read = |cluster: &Cluster, volumes: &Volumes, pods: &LocalPods| {
        let settings = backups::settings(cluster);
        let own = backups::prospective_items(cluster, volumes).into_iter().filter(|item| {
            let is_chosen =
                settings.live.contains(&item.name) || settings.skip.contains(&item.name);
            item.node.as_deref() == Some(cluster.name()) && !is_chosen
        });
        let owners = own.filter_map(|item| backup::owner_of(&item.name));
        let owners = owners.filter(|owner| usage(cluster, owner).dumps.is_empty());
        let written = |owner: Owner| match cluster.network_usage(&owner) {
            Some(usage) => (!usage.writers.is_empty()).then_some((owner, None)),
            None => Writers::of(&owner, cluster, pods).map(|writers| (owner, Some(writers))),
        };
        Vec::from_iter(owners.filter_map(written))
    };
    let (written, state) = (shared.core.read(read).await?, shared.state.clone());
    let obstacle = move |(owner, writers): (Owner, Option<Writers>)| {
        let cause = match writers.map(|writers| writers.cgroups) {
            None => NoSnapshot::OnNetwork,
            Some(None) => NoSnapshot::NoCgroups,
            Some(Some(_)) => Draft::check(&state, &Places::of(&state, &owner).home()).err()?.into(),
        };
        let item = backup::item_of(&owner);
        Some(BackupObstacle {
            item,
            reason: BackupError::Inconsistent { owner, cause }.to_string(),
        })
    };
    blocking(move || written.into_iter().filter_map(obstacle).collect()).await
}
