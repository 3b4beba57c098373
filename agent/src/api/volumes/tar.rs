//! The export and import of a volume as a tar archive.

use std::io;
use std::os::unix::fs::MetadataExt as _;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::types::{CopyFiles, VolumeEpoch};
use containers::beneath;
use events::Event;
use serde::Deserialize;
use storage::volumes::archive::{self, ImportError};
use storage::volumes::mark::{self, Places, Real};
use storage::volumes::source::{Directory, Source as _, Stream};
use storage::volumes::{self, Owner, StagingDir};
use tokio::sync::mpsc;

use super::lock::{detached, stream_copy};
use crate::api::files::owner;
use crate::body::{PIECES_MAX, UPLOAD_IDLE, consume, linger, streamed};
use crate::boxed::{self, blocking};
use crate::error::{Answer, ApiError};
use crate::moves::sink_of;
use crate::node::Cluster;
use crate::state::ServerState;
use crate::volume::{self, OldFiles, Volume};

/// The segments of either route: with a slot, or for a named volume without.
type Segments = Path<Vec<String>>;

#[derive(Deserialize)]
pub(in crate::api) struct Options {
    /// Which of a replica's volumes.
    volume: Option<String>,
    /// Import also if the volume has files; they are kept as an old copy.
    #[serde(default)]
    replace: bool,
    /// Export this numbered copy, or the copy in this host directory.
    kept: Option<String>,
    path: Option<String>,
}

/// Returns the volumes, and the name of the one that is meant.
async fn open(
    shared: &ServerState,
    Path(segments): Segments,
    name: Option<String>,
) -> Result<(Volume, String), ApiError> {
    let mut segments = segments.into_iter();
    let mut next = || segments.next().unwrap_or_else(|| "named".into());
    let owner = owner(Path((next(), next(), next())))?;
    let volume = Volume::open(&shared.core, &shared.opener, &owner).await?;
    if owner.is_named() {
        return Ok((volume, owner.app));
    }
    let names = volume.names();
    let name = name.filter(|name| names.contains(name)).ok_or_else(|| {
        let (node, names) = (&shared.name, names.join(", "));
        ApiError(
            ErrorCode::NotFound,
            format!("{owner} has no such volume on {node}; it has: {names}"),
        )
    })?;
    Ok((volume, name))
}

pub(in crate::api) async fn export(
    State(shared): State<ServerState>,
    segments: Segments,
    Query(Options { volume, kept, path, .. }): Query<Options>,
) -> Result<Response, ApiError> {
    let (Volume { owner, .. }, name) = open(&shared, segments, volume).await?;
    let body = if kept.is_some() || path.is_some() {
        export_copy(&shared, owner, name, (kept, path)).await?
    } else {
        let wanted = CopyFiles { to: "a tar archive".into(), volume: Some(name), whole: false };
        stream_copy(shared, owner, wanted, Stream::Tar).await?
    };
    Ok(([(header::CONTENT_TYPE, "application/x-tar")], body).into_response())
}

async fn export_copy(
    shared: &ServerState,
    owner: Owner,
    name: String,
    (kept, path): (Option<String>, Option<String>),
) -> Result<Body, ApiError> {
    let directory = super::host_directory(shared, &owner, path).await?;
    let places = Places::of(&shared.state, &owner);
    let opened = blocking(move || -> io::Result<_> {
        let Some(directory) = directory else {
            let mut all = places.all_retained(&Real).into_iter().map(|(dir, _)| dir);
            let dir = all.find(|dir| dir.file_name() == kept.as_deref().map(AsRef::as_ref));
            return Ok((None, dir.ok_or(io::ErrorKind::NotFound)?, name));
        };
        let open = directory.open(false).map_err(io::Error::other)?;
        let dir = beneath::path_of(&open);
        volumes::volume_in_copy(&name, &dir).map(|name| (Some(open), dir, name))
    });
    let (open, dir, name) = opened.await?.map_err(|error| {
        let (node, subject) = (&shared.name, owner.subject());
        ApiError(
            ErrorCode::Conflict,
            format!("node {node} cannot read the copy of {subject}: {error}"),
        )
    })?;
    let (give, pieces) = mpsc::channel(PIECES_MAX);
    boxed::spawn_blocking(move || {
        // A copy that is pruned meanwhile would look like a smaller one.
        let version = || dir.metadata().ok().map(|it| (it.ino(), it.ctime(), it.ctime_nsec()));
        let before = version();
        let read = Directory::new(&dir, Some(&name)).read(Stream::Tar, &mut sink_of(&give));
        let gone = (version() != before).then(|| io::Error::other("the copy was deleted"));
        if let Some(error) = read.err().or(gone) {
            tracing::warn!(%owner, %error, "the export of a volume's copy was aborted");
            let _ = give.blocking_send(Err(error));
        }
        drop(open);
    });
    Ok(streamed(pieces))
}

pub(in crate::api) async fn import(
    State(shared): State<ServerState>,
    segments: Segments,
    Query(Options { volume, replace, .. }): Query<Options>,
    mut body: Body,
) -> Answer<VolumeEpoch> {
    let (volume, name) = open(&shared, segments, volume).await?;
    let imported = detached(async move {
        let owner = &volume.owner;
        let report = ("being imported", Event::VolumeImported { volume: owner.to_string() });
        let old = if replace { OldFiles::Keep } else { OldFiles::Refuse(name.clone()) };
        let new = Box::pin(unpack(&shared, &volume, name, replace, &mut body));
        let imported = volume.replace(&shared, old, report, new).await;
        linger(body);
        imported.map_err(|error| {
            let (ApiError(code, cause), node) = (error.into(), &shared.name);
            ApiError(
                code,
                format!("cannot import into {} on node {node}: {cause}", owner.subject()),
            )
        })
    });
    Ok(Json(VolumeEpoch { epoch: imported.await? }))
}

/// An outdated directory must not become the newest one by an import.
async fn check_current(shared: &ServerState, owner: &Owner) -> Result<(), ApiError> {
    let own = owner.clone();
    let read = move |it: &Cluster| it.sched.signed_epoch(&own).max(it.sched.newest_files(&own));
    let epoch = shared.core.patient().read(read).await?;
    let mark = mark::read(&Real, &Places::of(&shared.state, owner).home()).ok().flatten();
    mark.filter(|mark| mark.epoch >= epoch && mark.state == mark::State::Live).map(drop).ok_or_else(
        || {
            ApiError::new(
                ErrorCode::Conflict,
                "this node has no current copy of it; see `quelea volume ls`",
            )
        },
    )
}

async fn unpack(
    shared: &ServerState,
    volume: &Volume,
    name: String,
    replaces: bool,
    body: &mut Body,
) -> Result<StagingDir, ApiError> {
    let (owner, names) = (&volume.owner, volume.names());
    if !volume.is_mounted() {
        check_current(shared, owner).await?;
    }
    if replaces || names.len() > 1 {
        crate::retained::check(&shared.core, owner).await?;
    }
    let staging = volume::staging(shared, owner, names.clone()).await?;
    let home = Places::of(&shared.state, owner).home();
    let unpacked = consume(body, UPLOAD_IDLE, move |mut tar| {
        archive::unpack_into(staging.dir(), &name, staging.limit_of(&name), &mut tar)?;
        // A replica's volumes are replaced together.
        for other in names.iter().filter(|other| **other != name) {
            storage::reserve::check(&home, storage::disk::used_bytes(&home.join(other))?)?;
            Directory::new(&home, Some(other)).copy_into(Stream::LastPass, staging.dir())?;
        }
        Ok(staging)
    });
    unpacked.await?.map_err(|error: ImportError| {
        let code = match error {
            ImportError::TooLarge { .. } | ImportError::NoSpace(_) => {
                ErrorCode::InsufficientStorage
            }
            ImportError::Disk(_) => ErrorCode::Internal,
            _ => ErrorCode::InvalidRequest,
        };
        ApiError::new(code, error)
    })
}
