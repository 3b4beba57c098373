//! The state of backups, their repository, and restores from it.

use std::io::{self, Read as _};

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{BackupObstacle, BackupSnapshot, Backups, RepositoryContent};
use client::types::{ChangeRepositoryKeys, RestoreBackup, VolumeEpoch};
use events::Event;
use identity::tls::Caller;
use records::backup::{self, item_of, owner_of};
use records::{Grants, Verb};
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use super::access::check_grant;
use super::files::{Slot, owner};
use super::volumes::lock::detached;
use crate::backups::restic::{Repository, Restic};
use crate::backups::{BackupError, restore, volume};
use crate::body::{PIECES_MAX, json_body, streamed};
use crate::boxed::{self, blocking};
use crate::error::{Answer, ApiError};
use crate::node::backups;
use crate::state::ServerState;
use crate::volume::{OldFiles, Volume};

const CHUNK_BYTES: usize = 128 * 1024;

fn may_read(grants: &Grants, item: &str) -> bool {
    grants.reads(owner_of(item).as_ref().map(|owner| owner.namespace.as_str()))
}

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Backups> {
    let mut overview = shared.core.read(backups::overview).await?;
    overview.items.retain(|item| may_read(&grants, &item.item));
    Ok(Json(overview))
}

pub(super) async fn obstacles(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Vec<BackupObstacle>> {
    let mut obstacles = volume::obstacles(&shared).await?;
    obstacles.retain(|obstacle| may_read(&grants, &obstacle.item));
    Ok(Json(obstacles))
}

#[derive(Deserialize)]
pub(super) struct Inspection {
    #[serde(default)]
    create: bool,
}

pub(super) async fn inspect(
    State(shared): State<ServerState>,
    Query(Inspection { create }): Query<Inspection>,
    body: Body,
) -> Answer<RepositoryContent> {
    let mut repository = Repository(json_body(body).await?);
    if let Some(nodes) = shared.core.read(backups::unsupported_nodes).await? {
        return Err(crate::node::Error::BackupsUnsupported { nodes }.into());
    }
    let inspected = async move {
        let mut has_former_password = false;
        loop {
            match (
                Restic::inspect(&shared, &repository, create).await,
                repository.0.former_password.take(),
            ) {
                (Err(BackupError::WrongPassword { .. }), Some(former)) => {
                    repository.0.credentials.insert(backup::PASSWORD.into(), former);
                    has_former_password = true;
                }
                (content, _) => return Ok(RepositoryContent { has_former_password, ..content? }),
            }
        }
    };
    detached(inspected).await.map(Json)
}

/// The caller brings the repository's password, and could read the same with restic.
pub(super) async fn download(
    State(shared): State<ServerState>,
    Path((snapshot, part)): Path<(String, String)>,
    body: Body,
) -> Result<Body, ApiError> {
    let repository = Repository(json_body(body).await?);
    let path = match part.as_str() {
        "state" => backup::STATE_FILE,
        "images" => backup::IMAGES_DIR,
        _ => {
            let message = format!("invalid part {part:?} of a backup: expected state or images");
            return Err(ApiError(ErrorCode::InvalidRequest, message));
        }
    };
    let (mut reader, writer) = io::pipe().map_err(|e| ApiError::new(ErrorCode::Internal, e))?;
    let (give, pieces) = mpsc::channel(PIECES_MAX);
    boxed::spawn(async move {
        let sender = give.clone();
        // If the client goes away, the pipe closes and restic ends.
        let forward = blocking(move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            while let Ok(len @ 1..) = reader.read(&mut chunk) {
                if sender.blocking_send(Ok(chunk[..len].to_vec().into())).is_err() {
                    break;
                }
            }
        });
        let dump = async {
            let restic = Restic::open(&shared, &repository, Vec::new()).await?;
            restic.dump(&snapshot, path, writer.into()).await
        };
        if let (_, Err::<(), BackupError>(error)) = tokio::join!(forward, dump) {
            tracing::warn!(%error, "the download of a backup was aborted");
            // The client must not mistake the part that it has for the whole.
            let _ = give.send(Err(io::Error::other(error.to_string()))).await;
        }
    });
    Ok(streamed(pieces))
}

pub(super) async fn snapshots(
    State(shared): State<ServerState>,
    slot: Slot,
) -> Answer<Vec<BackupSnapshot>> {
    snapshots_of(shared, Some(item_of(&owner(slot)?))).await.map(Json)
}

async fn snapshots_of(
    shared: ServerState,
    item: Option<String>,
) -> Result<Vec<BackupSnapshot>, ApiError> {
    detached(async move { Ok(restore::snapshots(&shared, item.as_deref()).await?.1) }).await
}

pub(super) async fn all_snapshots(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Vec<BackupSnapshot>> {
    if shared.core.read(backups::settings).await?.repository.is_empty() {
        return Ok(Json(Vec::new()));
    }
    let mut all = snapshots_of(shared, None).await?;
    all.retain(|snapshot| may_read(&grants, &snapshot.item));
    Ok(Json(all))
}

pub(super) async fn change_keys(State(shared): State<ServerState>, body: Body) -> Answer<String> {
    let ChangeRepositoryKeys { access, add, remove } = json_body(body).await?;
    let repository = Repository(access);
    let restic = Restic::open(&shared, &repository, Vec::new()).await?;
    Ok(Json(restic.change_keys(add.as_deref(), remove.as_deref()).await?))
}

pub(super) async fn flock_snapshots(
    State(shared): State<ServerState>,
) -> Answer<Vec<BackupSnapshot>> {
    snapshots_of(shared, Some(backup::FLOCK.into())).await.map(Json)
}

pub(super) async fn restore(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    slot: Slot,
    body: Body,
) -> Answer<VolumeEpoch> {
    let (wanted, owner) = (json_body::<RestoreBackup>(body).await?, owner(slot)?);
    let source = owner_of(&wanted.item).ok_or_else(|| {
        let message = format!("{:?} is not NAMESPACE/VOLUME or NAMESPACE/APP.SLOT", wanted.item);
        ApiError(ErrorCode::InvalidRequest, message)
    })?;
    if let Caller::Operator(peer) = caller {
        check_grant(&grants, &peer.name, Verb::Deploy, Some(&source.namespace))?;
    }
    super::volumes::check_restore_quota(&shared, &owner, &grants).await?;
    // This future is dropped when its client goes away.
    let (_client, gone) = oneshot::channel::<()>();
    let restored = detached(async move {
        let shared = ServerState { core: shared.core.patient(), ..shared };
        let (volume, snapshot) = (owner.to_string(), wanted.snapshot.clone());
        let event = Event::VolumeRestoredFromBackup { volume, snapshot };
        let volume = Volume::open(&shared.core, &shared.opener, &owner).await?;
        // Such a volume outlives its flock, and a recovery must leave its files alone.
        let old = match volume.is_mounted() && !wanted.overwrite {
            true => OldFiles::Refuse(owner.app.clone()),
            false => OldFiles::KeepIfRoom,
        };
        let new = Box::pin(async {
            tokio::select! {
                files = restore::download(&shared, &owner, &wanted) => Ok(files?),
                _ = gone => Err(ApiError::new(ErrorCode::Conflict, "its client has gone away")),
            }
        });
        match volume.replace(&shared, old, ("being restored", event), new).await {
            Ok(epoch) => Ok(epoch),
            Err(crate::volume::Error::NotEmpty) => Ok(0),
            Err(error) => {
                let (ApiError(code, cause), node) = (error.into(), &shared.name);
                Err(ApiError(
                    code,
                    format!("node {node} cannot restore {}: {cause}", owner.subject()),
                ))
            }
        }
    });
    Ok(Json(VolumeEpoch { epoch: restored.await? }))
}
