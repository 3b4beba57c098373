//! The persistent volumes on this node: list, move, copy, restore and delete.

pub(super) mod copy;
pub(super) mod lock;
pub(super) mod named;
pub(super) mod network;
pub(super) mod replicated;
mod steps;
pub(super) mod tar;
pub(super) mod writers;

use std::io;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{self, FilesOf, RestoreFiles, Volume, VolumeCopy};
use compact::BTreeMap;
use containers::beneath;
use events::Event;
use records::{Grants, Verb};
use sched::volume::VolumeRecord;
use setup::host;
use storage::reserve;
use storage::volumes::mark::{self, Mark, Places};
use storage::volumes::{self, Data, Owner, retention};
use volume_steps::node::files;

use self::lock::{detached, replace};
use super::files::{Slot, owner};
use crate::body::json_body;
use crate::boxed::{self, blocking};
use crate::error::{Answer, ApiError};
use crate::node::command::{MoveFiles, ReleaseFiles, UnlockFiles};
use crate::node::tenancy::host_paths::HostDirectory;
use crate::node::{Cluster, Error, LocalPods, Volumes, lost_volumes, views};
use crate::retained;
use crate::state::ServerState;

/// See [`Volume::state`].
fn state_name(state: &mark::State, kept: bool) -> &'static str {
    match state {
        mark::State::Live if kept => "superseded",
        mark::State::Live => "live",
        mark::State::Arriving { .. } | mark::State::Arrived { .. } => "arriving",
        mark::State::MovedOn { .. } => "moved",
        mark::State::Superseded { .. } => "superseded",
        mark::State::Copy { .. } => "copy",
        mark::State::Deleted => "deleted",
        mark::State::Unknown(_) => "unknown",
    }
}

fn note(state: &mark::State, is_named: bool) -> String {
    let (volumes, were) = if is_named { ("volume", "was") } else { ("volumes", "were") };
    match state {
        mark::State::Live => String::new(),
        mark::State::MovedOn { to, .. } => format!("old copy; the {volumes} {were} moved to {to}"),
        mark::State::Arriving { from } | mark::State::Arrived { from } => {
            format!("being received from {from}")
        }
        mark::State::Superseded { reason } => format!("outdated copy, kept on disk: {reason}"),
        mark::State::Copy { from, .. } => format!("copy of the {volumes} on {from}"),
        mark::State::Deleted => "deleted; the data is kept for a grace period".into(),
        mark::State::Unknown(state) => {
            format!("volume state {state} was written by a newer version; upgrade the node")
        }
    }
}

fn copied(copied: BTreeMap<String, retention::LastCopy>) -> BTreeMap<String, VolumeCopy> {
    let copied = copied.into_iter();
    copied
        .map(|(name, retention::LastCopy { at_ms, to, .. })| (name, VolumeCopy { at_ms, to }))
        .collect()
}

#[derive(serde::Deserialize)]
pub(super) struct Listing {
    /// Instead of directories, the replicated and network volumes that this node has read.
    #[serde(default)]
    mounted: bool,
    /// Also the local volumes that this node has lost.
    #[serde(default)]
    lost: bool,
    /// Also the copies of deleted and replaced replicated volumes.
    #[serde(default)]
    retired: bool,
}

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(Listing { mounted, lost, retired }): Query<Listing>,
) -> Answer<Vec<Volume>> {
    if mounted {
        let mut all = shared.core.read(Volumes::list_mounted).await?;
        all.retain(|volume| grants.reads(Some(&volume.namespace)));
        return Ok(Json(all));
    }
    let lost = if lost { shared.core.read(lost_volumes).await? } else { Vec::new() };
    let (moving, failed) = shared.core.read(Volumes::move_status).await?;
    let (node, state) = (shared.name.to_string(), shared.state.clone());
    let found = boxed::spawn_blocking(move || {
        let volume = |data: Data, kept: bool| {
            let usage = volumes::disk_usage(&data.dir);
            let hash = data.owner.hash();
            let moving = moving.get(&hash).filter(|_| !kept).cloned();
            let name = data.dir.file_name().map(|name| name.to_string_lossy().into_owned());
            let is_named = data.owner.is_named();
            let path = if is_named { data.dir.join(&data.owner.app) } else { data.dir };
            Volume {
                node: node.clone(),
                kind: if is_named { "named" } else { "local" }.into(),
                path: path.display().to_string(),
                size_bytes: data.mark.bytes,
                history_ms: data.mark.history.began_ms,
                began_empty: data.mark.history.began_empty(),
                adopted: data.mark.history.adopted,
                volumes: data.volumes,
                epoch: data.mark.epoch,
                state: state_name(&data.mark.state, kept).into(),
                live: !kept && data.mark.state == mark::State::Live,
                note: moving.unwrap_or_else(|| note(&data.mark.state, is_named)),
                fault: failed.get(&hash).filter(|_| !kept).cloned().unwrap_or_default(),
                written_ms: usage.written_ms,
                fingerprint: usage.fingerprint,
                portable_fingerprint: usage.fingerprint.and(Some(usage.portable_fingerprint)),
                bytes: usage.bytes,
                kept: name.filter(|_| kept),
                since_ms: data.mark.since_ms,
                copied: copied(data.mark.history.copied),
                namespace: data.owner.namespace,
                app: data.owner.app,
                slot: data.owner.slot,
            }
        };
        let own = volumes::list(&state).into_iter().map(|data| volume(data, false));
        let kept = volumes::list_retained(&state).into_iter().map(|data| volume(data, true));
        let retired = if retired { shared.replicas.retired() } else { Vec::new() };
        let all = own.chain(kept).chain(lost).chain(retired);
        all.filter(|volume| grants.reads(Some(&volume.namespace))).collect()
    });
    let found = found.await.map_err(ApiError::interrupted)?;
    Ok(Json(found))
}

/// A move or copy that cannot begin is a conflict, unless the operator may not order it.
fn refusal(error: Error) -> ApiError {
    match error {
        Error::Tenancy(_) => error.into(),
        _ => ApiError::new(ErrorCode::Conflict, error),
    }
}

/// A restore keeps the files that it replaces. Operators who set quotas need not raise one.
pub(super) async fn check_restore_quota(
    shared: &ServerState,
    owner: &Owner,
    grants: &Grants,
) -> Result<(), ApiError> {
    match grants.allow(Verb::Node, None) {
        true => Ok(()),
        false => retained::check(&shared.core, owner).await.map(drop),
    }
}

pub(super) async fn move_on(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    slot: Slot,
    body: Body,
) -> Answer<types::MoveFiles> {
    let types::MoveFiles { to, force, .. } = json_body(body).await?;
    let command = MoveFiles { owner: owner(slot)?, to, is_forced: force, grants };
    let (to, group) = shared.core.command(command).await?.map_err(refusal)?;
    let group = group.iter().map(Owner::to_string).collect();
    Ok(Json(types::MoveFiles { to: Some(to), group, force }))
}

pub(super) async fn files_of(State(shared): State<ServerState>, slot: Slot) -> Answer<FilesOf> {
    let owner = owner(slot)?;
    shared.core.read(move |cluster: &Cluster| views::files_of(cluster, &owner)).await.map(Json)
}

/// The volumes that would be lost with a node.
#[derive(serde::Deserialize)]
pub(super) struct Scope {
    #[serde(default)]
    unused: bool,
}

pub(super) async fn only_on(
    State(shared): State<ServerState>,
    Path(name): Path<String>,
    Query(Scope { unused }): Query<Scope>,
) -> Answer<Vec<FilesOf>> {
    let list = move |cluster: &Cluster| {
        let more = unused.then(|| views::unused_files_only_on(cluster, &name));
        [views::files_only_on(cluster, &name), more.unwrap_or_default()].concat()
    };
    shared.core.read(list).await.map(Json)
}

async fn host_directory(
    shared: &ServerState,
    owner: &Owner,
    path: Option<String>,
) -> Result<Option<HostDirectory>, ApiError> {
    let namespace = owner.namespace.clone();
    let directory = shared.core.read(move |cluster: &Cluster, pods: &LocalPods| {
        path.map(|path| HostDirectory::new(&path, &namespace, cluster, pods)).transpose()
    });
    directory.await?.map_err(|error| ApiError::new(ErrorCode::Forbidden, error))
}

pub(super) async fn restore(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    slot: Slot,
    body: Body,
) -> Answer<RestoreFiles> {
    let (wanted, owner) = (json_body::<RestoreFiles>(body).await?, owner(slot)?);
    let directory = host_directory(&shared, &owner, wanted.path.clone()).await?;
    // Deleted or replaced files only change places with the current ones.
    let (places, kept) = (Places::of(&shared.state, &owner), wanted.kept.clone());
    if directory.is_some() || blocking(move || places.copy(&mark::Real, &kept?)).await?.is_some() {
        check_restore_quota(&shared, &owner, &grants).await?;
    }
    let volume = owner.clone();
    let check = move |cluster: &Cluster| match cluster.sched.kind_of(&volume).is_mounted() {
        // Such a volume gets a copy by an import, on a node that can mount it.
        true => Err(Error::from(crate::node::StorageError::OnNetwork { owner: volume })),
        false => Ok(cluster.sched.check_undelete_quota(&volume)?),
    };
    shared.core.read(check).await??;
    let source = wanted.clone();
    let restored = detached(async move {
        let (node, volume) = (shared.clone(), owner.clone());
        let work = |epoch| async move {
            let what = format!("node {} cannot restore {}", node.name, volume.subject());
            let done = blocking(move || restore_files(&node, &volume, &source, directory, epoch));
            done.await?.map_err(|error| ApiError(ErrorCode::Conflict, format!("{what}: {error}")))
        };
        let event = Event::VolumeReceived { pod: owner.to_string(), node: shared.name.to_string() };
        replace(&shared, &owner, ("being restored", event), work).await
    });
    Ok(Json(RestoreFiles { epoch: restored.await?, ..wanted }))
}

/// Makes a copy on this node, or one in a host directory, the live files.
fn restore_files(
    shared: &ServerState,
    owner: &Owner,
    source: &RestoreFiles,
    directory: Option<HostDirectory>,
    epoch: u64,
) -> io::Result<Mark> {
    let places = Places::of(&shared.state, owner);
    if let Some(directory) = directory {
        let from = directory.open(false).map_err(io::Error::other)?;
        volumes::restore_from(&places, &beneath::path_of(&from), epoch, host::wall_ms())
    } else {
        let kept = source.kept.as_deref();
        if let Some(dir) = kept.and_then(|kept| places.copy(&mark::Real, kept)) {
            reserve::check(places.base(), volumes::disk_usage(&dir).bytes)
                .map_err(io::Error::other)?;
        }
        mark::restore(&mark::Real, &places, kept, epoch, host::wall_ms())
    }
}

#[derive(serde::Deserialize)]
pub(super) struct Removal {
    /// Delete at once, including older copies.
    #[serde(default)]
    now: bool,
}

pub(super) async fn remove(
    State(shared): State<ServerState>,
    slot: Slot,
    Query(Removal { now }): Query<Removal>,
) -> Answer<()> {
    let owner = owner(slot)?;
    let removed = detached(async move {
        let volume = owner.clone();
        let record = move |cluster: &Cluster| cluster.sched.volume_record(&volume).cloned();
        let record = shared.core.read(record).await?;
        let was_lost = shared.core.command(ReleaseFiles { owner: owner.clone() }).await??;
        let (state, volume) = (shared.state.clone(), owner.clone());
        let removed = blocking(move || remove_files(&state, &volume, record.as_ref(), now)).await;
        shared.core.patient().command(UnlockFiles { owner: owner.clone(), new: None }).await?;
        retained::measure(&shared.core).await;
        let what = if owner.is_named() { "copy of volume" } else { "volumes of" };
        match removed?.map(|existed| existed || was_lost) {
            Ok(true) => Ok(()),
            Ok(false) => Err(ApiError(
                ErrorCode::NotFound,
                format!("node {} has no {what} {owner}", shared.name),
            )),
            Err(error) => Err(ApiError(
                ErrorCode::Internal,
                format!("cannot delete {}: {error}", owner.subject()),
            )),
        }
    });
    removed.await.map(Json)
}

/// Returns false if there was nothing to delete.
fn remove_files(
    state: &std::path::Path,
    owner: &Owner,
    record: Option<&VolumeRecord>,
    now: bool,
) -> io::Result<bool> {
    let places = Places::of(state, owner);
    let there = files::delete(&mark::Real, &places, record, now, host::wall_ms())?;
    if now {
        volumes::sweep(state)?;
    }
    Ok(there)
}

/// Deletes one retained copy. Pods may go on using the current files.
pub(super) async fn prune(
    State(shared): State<ServerState>,
    Path((namespace, app, slot, number)): Path<(String, String, String, String)>,
) -> Answer<()> {
    let owner = owner(Path((namespace, app, slot)))?;
    let what = format!("copy {number} of {} on node {}", owner.subject(), shared.name);
    // A restore may be reading the copy.
    let replacing = shared.replacing.clone().lock_owned().await;
    if replacing.contains(&owner) {
        return Err(ApiError(
            ErrorCode::Conflict,
            format!("cannot delete {what} during a restore or import; retry"),
        ));
    }
    let state = shared.state.clone();
    let pruned = blocking(move || {
        let all = Places::of(&state, &owner).all_retained(&mark::Real);
        let (dir, _) = all.iter().find(|(dir, _)| dir.file_name() == Some(number.as_ref()))?;
        let discarded = mark::discard(&mark::Real, &state.join(volumes::DIR), dir);
        drop(replacing);
        Some(discarded.and_then(|()| volumes::sweep(&state)))
    });
    let pruned = pruned.await?.ok_or_else(|| {
        ApiError(ErrorCode::NotFound, format!("there is no {what}; see `quelea volume ls`"))
    })?;
    retained::measure(&shared.core).await;
    pruned
        .map(Json)
        .map_err(|error| ApiError(ErrorCode::Internal, format!("cannot delete {what}: {error}")))
}
