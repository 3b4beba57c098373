//! Backs up a named volume of any kind, or the local volumes of a replica, from a consistent state.

use std::ops::Range;
use std::time::{Duration, Instant};

use client::types::BackupObstacle;
use pods::plan::TaskMounts;
use records::backup::{self, BackupSettings, BackupStatus};
use sched::Owner;
use storage::volumes::retention::History;
use storage::volumes::slots::SlotError;

use super::BackupError;
use super::load::Load;
use super::pod::bind;
use super::restic::{Label, Repository, Restic, Summary};
use crate::boxed::blocking;
use crate::moves::Mover;
use crate::node::{self, Cluster, LocalPods, Volumes, Writers, backups};
use crate::state::ServerState;
use crate::volume::{Error, Place, View, Volume};

/// Restic is in the holes of sparse files once it has read this much more than a volume holds.
const HOLE_BYTES_MIN: u64 = 1 << 30;
/// A file system that compresses holds up to so many times its used space.
const COMPRESSION_MAX: u64 = 4;
/// How long a backup waits for a copy, which may be due at the same time every day, and how long a
/// replacement of the files waits for a backup.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(300);
/// A backup that has kept a command waiting for this long is cancelled, and repeated after it.
pub(crate) const YIELD_AFTER: Duration = Duration::from_secs(10);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Ends the status of a volume that is being backed up.
const DESTINATION: &str = "the backup repository";

/// The method of a snapshot that lacks what its pods had not synced.
const UNSYNCED: &str = "unsynced";

/// Files that restic can read.
struct Source {
    view: View,
    volumes: Vec<String>,
    method: &'static str,
    /// Why some of the volumes are left out.
    gap: Option<BackupError>,
}

/// What the specs say about volumes.
struct Usage {
    /// The volumes that have a dump command, with that command.
    dumps: Vec<(String, Vec<String>)>,
    /// An app that is not stopped mounts them, so a pod may want to start at any time.
    is_in_use: bool,
}

fn usage(cluster: &Cluster, owner: &Owner) -> Usage {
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
    dump_in_doubt: bool,
) -> Result<(Summary, &'static str), BackupError> {
    let item = backup::item_of(owner);
    let volume = Volume::open(&shared.core, &shared.opener, owner).await?;
    let has_writers = lock(&volume).await?;
    shared.backups.awaited.lock().await.remove(owner);
    let source = async {
        let history = history(shared, &volume, dump_in_doubt).await?;
        let source = prepare(shared, &volume, has_writers, settings.live.contains(&item), &history);
        Ok::<_, BackupError>((source.await?, history))
    };
    let source = source.await;
    let is_read_in_place = source.as_ref().is_ok_and(|(source, _)| source.view.pause.is_none());
    if !is_read_in_place {
        volume.unlock().await;
    }
    let (source, history) = source?;
    let summary = upload(shared, settings, repository, &volume, &source, &history).await;
    if is_read_in_place {
        volume.unlock().await;
    }
    let Source { view, volumes: saved, method, gap } = source;
    blocking(move || drop(view)).await?;
    match (summary?, gap) {
        (summary, None) => Ok((summary, method)),
        (_, Some(cause)) => Err(BackupError::Partial { saved, cause: Box::new(cause) }),
    }
}

/// When a volume's present files were on other nodes, if it has come here since this node's status.
pub(super) async fn time_elsewhere(
    shared: &ServerState,
    owner: &Owner,
    own: &BackupStatus,
) -> Option<Range<u64>> {
    let volume = Volume::open(&shared.core, &shared.opener, owner).await.ok()?;
    let arrival_ms = match volume.is_mounted() {
        true => (own.attempt_ms == 0).then(setup::host::wall_ms)?,
        false => storage::volumes::find(&shared.state, owner)?.mark.since_ms,
    };
    Some(history(shared, &volume, false).await.ok()?.began_ms..arrival_ms)
}

/// A mounted volume has no mark. Its record and the status of its dumps take that place.
pub(crate) async fn history(
    shared: &ServerState,
    volume: &Volume,
    dump_in_doubt: bool,
) -> Result<History, BackupError> {
    let owner = volume.owner.clone();
    if !volume.is_mounted() {
        let found = storage::volumes::find(&shared.state, &owner);
        return Ok(found.map(|it| it.mark.history).unwrap_or_default());
    }
    let read = move |cluster: &Cluster| {
        let (_, record) = cluster.sched.named_volumes().find(|(own, _)| **own == owner)?;
        let history = History::of_record(record);
        // Earlier releases tell only of the dumps of their own backups.
        let is_unfinished = crate::node::backups::dumps::last(cluster, &owner)
            .map_or(dump_in_doubt, |it| it.running && it.attempt_ms > history.began_ms);
        Some(History {
            unfinished_dumps: is_unfinished.then_some(owner.app).into_iter().collect(),
            ..history
        })
    };
    Ok(shared.core.read(read).await?.unwrap_or_default())
}

async fn tags(
    Source { view, volumes, gap, .. }: &Source,
    history: &History,
) -> Result<Vec<String>, BackupError> {
    let origin = if history.began_empty() { backup::CREATED_TAG } else { backup::RESTORED_TAG };
    let mut tags = vec![format!("{origin}{}", history.began_ms)];
    tags.extend(gap.is_some().then(|| backup::PARTIAL_TAG.into()));
    if let Place::Directory(dir) = view.place() {
        let dirs = Vec::from_iter(volumes.iter().map(|name| dir.join(name)));
        let sum =
            move || dirs.iter().map(|it| storage::disk::used_bytes(it).ok()).sum::<Option<u64>>();
        tags.extend(blocking(sum).await?.map(|bytes| format!("{}{bytes}", backup::USAGE_TAG)));
    }
    Ok(tags)
}

/// Whether a volume cannot be locked because it is being backed up.
pub(crate) fn is_backup_running(error: &node::Error) -> bool {
    matches!(error, node::Error::Volume(error)
        if matches!(&**error, SlotError::Busy { status, .. } if status.ends_with(DESTINATION)))
}

/// Returns whether pods write to the volume.
async fn lock(volume: &Volume) -> Result<bool, BackupError> {
    let began = Instant::now();
    loop {
        match volume.lock_for_read(DESTINATION).await? {
            Err(node::Error::Volume(error))
                if matches!(*error, SlotError::Busy { .. }) && began.elapsed() < BUSY_TIMEOUT => {}
            locked => return Ok(locked?),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn upload(
    shared: &ServerState,
    settings: &BackupSettings,
    repository: &Repository,
    volume: &Volume,
    source @ Source { view, volumes, method, .. }: &Source,
    history: &History,
) -> Result<Summary, BackupError> {
    if volumes.is_empty() {
        // All the replica's local volumes have become named ones.
        return Ok(Summary::default());
    }
    let paths =
        Vec::from_iter(volumes.iter().map(|name| format!("{}/{name}", backup::VOLUMES_DIR)));
    let mut mounts = TaskMounts::default();
    for (name, path) in volumes.iter().zip(paths.clone()) {
        match view.place() {
            Place::Directory(dir) => mounts.binds.push(bind(dir.join(name), path, true)),
            Place::MountPoint(dir) => mounts.binds.push(bind(dir.into(), path, true)),
            Place::Mount(volume) => mounts.network = Some((volume.clone(), path)),
        }
    }
    let tags = tags(source, history).await?;
    let item = &backup::item_of(&volume.owner);
    let restic = Restic::open_with(shared, repository, mounts).await?;
    // There a file can be older than its times, by which restic would take it for unchanged.
    let reads_all = volume.has_block_snapshots()
        && restic.snapshots(Some(item)).await?.last().is_some_and(|it| it.method == UNSYNCED);
    let label = Label { item, method, tags, reads_all };
    let summary = tokio::select! {
        summary = restic.back_up(settings, &label, &paths) => summary,
        Err(error) = watch(shared, &volume.owner, view) => return Err(error),
        Ok(()) = until_others_wait_for_holes(shared, volume) => return Err(BackupError::Sparse),
    };
    if let Err(error) = view.check().await {
        if let Ok(summary) = summary {
            restic.withdraw(&summary).await;
        }
        return Err(error.into());
    }
    summary
}

/// Holes take no space, so there can be days of them to read.
async fn until_others_wait_for_holes(
    shared: &ServerState,
    volume: &Volume,
) -> Result<(), BackupError> {
    let core = shared.core.patient();
    let (cgroup, mut used_bytes) = (core.read(backups::cgroup).await?, None);
    loop {
        tokio::time::sleep(8 * POLL_INTERVAL).await;
        let beyond = Load::of(cgroup.as_deref()).read_bytes.saturating_sub(HOLE_BYTES_MIN);
        if beyond / COMPRESSION_MAX > used_bytes.unwrap_or(0)
            && core.read(super::has_other_due).await?
        {
            if used_bytes.is_some() {
                return Ok(());
            }
            used_bytes = Some(volume.usage().await?.used_bytes);
        }
    }
}

/// Ends when the backup cannot go on.
async fn watch(shared: &ServerState, owner: &Owner, view: &View) -> Result<(), BackupError> {
    loop {
        if shared.backups.awaited.lock().await.remove(owner) && view.pause.is_none() {
            return Err(BackupError::Yielded);
        }
        view.check().await?;
        if let Some(problem) = shared.core.patient().read(backups::storage_problem).await? {
            return Err(BackupError::ServerSilent { problem });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Brings locked volumes into a state that can be read.
async fn prepare(
    shared: &ServerState,
    volume: &Volume,
    has_writers: bool,
    is_live: bool,
    history: &History,
) -> Result<Source, BackupError> {
    let (owner, mut volumes) = (volume.owner.clone(), volume.names());
    let Usage { dumps, is_in_use } =
        shared.core.read(move |cluster: &Cluster| usage(cluster, &owner)).await?;
    let has_dump = |name: &String| dumps.iter().any(|(volume, _)| volume == name);
    if !has_writers {
        let count = volumes.len();
        volumes.retain(|it| is_live || !has_dump(it) || !history.unfinished_dumps.contains(it));
        let unfinished = BackupError::UnfinishedDump { owner: volume.owner.clone() };
        if volumes.is_empty() && count > 0 {
            return Err(unfinished);
        }
        let gap = (volumes.len() < count).then_some(unfinished);
        // With a snapshot, a pod that wants to start waits for the disk and not for the upload.
        let taken = if is_in_use { volume.read(None, true).await.ok() } else { None };
        let view = match taken.filter(|it| it.pause.is_some_and(|it| it.is_complete)) {
            Some(view) => view,
            None if is_live => volume.read_live().await?,
            None => volume.read(None, false).await?,
        };
        return Ok(Source { view, volumes, method: "stopped", gap });
    }
    for (name, run) in &dumps {
        Mover::run_before(&shared.core, &volume.owner, name, run).await?;
    }
    let mut dumped = volumes.clone();
    dumped.retain(has_dump);
    let (volumes, method, gap) = match () {
        () if dumped == volumes => (volumes, "dump", None),
        () if is_live => (volumes, "live", None),
        () => match volume.read(None, true).await {
            Err(Error::Inconsistent { owner, cause }) if !dumped.is_empty() => {
                (dumped, "dump", Some(BackupError::Inconsistent { owner, cause }))
            }
            view => {
                let view = view?;
                let method =
                    if view.pause.is_some_and(|it| it.is_complete) { "snapshot" } else { UNSYNCED };
                return Ok(Source { view, volumes, method, gap: None });
            }
        },
    };
    Ok(Source { view: volume.read_live().await?, volumes, method, gap })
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
        Vec::from_iter(owners.filter(|owner| Writers::of(owner, cluster, pods).is_some()))
    };
    let mut found = Vec::new();
    for owner in shared.core.read(read).await? {
        let volume = Volume::open(&shared.core, &shared.opener, &owner);
        if let Err(error) = async { volume.await?.check_snapshot().await }.await {
            let reason = BackupError::from(error).to_string();
            found.push(BackupObstacle { item: backup::item_of(&owner), reason });
        }
    }
    Ok(found)
}
