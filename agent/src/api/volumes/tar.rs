//! The export and import of a named volume as a tar archive.

use std::io::{self, BufWriter, Write};

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Json};
use client::ErrorCode;
use client::types::VolumeEpoch;
use events::Event;
use hyper::body::Bytes;
use sched::volume::VolumeRecord;
use serde::Deserialize;
use storage::volumes::Owner;
use storage::volumes::archive::{self, ImportError};
use storage::volumes::mark::{self, Mark, Places, Real};

use super::lock::{BodySender, detached, replace, stream_copy};
use crate::api::body::{UPLOAD_IDLE, consume, linger};
use crate::api::files::named;
use crate::error::{Answer, ApiError};
use crate::moves::quota_mode;
use crate::node::Cluster;
use crate::state::ServerState;

const CHUNK_BYTES: usize = 128 * 1024;

/// Writes to a response body, from a thread that may block.
struct BodyWriter<'a>(&'a BodySender);

impl Write for BodyWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(in crate::api) async fn export(
    State(shared): State<ServerState>,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<impl IntoResponse, ApiError> {
    let owner = named(namespace, name)?;
    let volume = owner.clone();
    let body = stream_copy(shared, owner, "a tar archive".into(), false, move |home, give| {
        let mut writer = BufWriter::with_capacity(CHUNK_BYTES, BodyWriter(give));
        archive::export(&home.join(&volume.app), &mut writer).and_then(|()| writer.flush())
    });
    Ok(([(header::CONTENT_TYPE, "application/x-tar")], body.await?))
}

#[derive(Deserialize)]
pub(in crate::api) struct Import {
    /// Also if the volume has files; they are kept as an old copy.
    #[serde(default)]
    replace: bool,
}

pub(in crate::api) async fn import(
    State(shared): State<ServerState>,
    Path((namespace, name)): Path<(String, String)>,
    Query(options): Query<Import>,
    mut body: Body,
) -> Answer<VolumeEpoch> {
    let owner = named(namespace, name)?;
    let imported = detached(async move {
        let report = ("being imported", Event::VolumeImported { volume: owner.to_string() });
        let tar = &mut body;
        let imported = replace(&shared, &owner, report, |epoch| {
            unpack(&shared, &owner, epoch, options.replace, tar)
        });
        let imported = imported.await;
        linger(body);
        imported
    });
    Ok(Json(VolumeEpoch { epoch: imported.await? }))
}

async fn unpack(
    shared: &ServerState,
    owner: &Owner,
    epoch: u64,
    may_replace: bool,
    body: &mut Body,
) -> Result<Mark, ApiError> {
    if may_replace {
        crate::retained::check(&shared.core, owner).await?;
    }
    let volume = owner.clone();
    let read = move |cluster: &Cluster| {
        let sched = &cluster.sched;
        let record = sched.volume_record(&volume).filter(|record| !record.deleted).cloned();
        (record, sched.signed_epoch(&volume).max(sched.newest_files(&volume)))
    };
    let (record, current_epoch) = shared.core.patient().read(read).await?;
    let (state, store, volume) = (shared.state.clone(), shared.store.clone(), owner.clone());
    let unpacked = consume(body, UPLOAD_IDLE, move |tar| {
        let mark = mark::read(&Real, &Places::of(&state, &volume).home())?;
        let mark = mark.filter(|mark| mark.epoch >= current_epoch).ok_or(ImportError::NotHere)?;
        // The record of a new volume may not have arrived yet.
        let (size_bytes, retain_ms) = (mark.bytes, mark.retain_ms);
        let record = record.unwrap_or(VolumeRecord { size_bytes, retain_ms, ..Default::default() });
        let (entry, quotas) = (record.volume(&volume), quota_mode(&store));
        archive::import(&state, &volume, epoch, &entry, may_replace, tar, &quotas)
    });
    unpacked.await?.map_err(|error| {
        let code = match error {
            ImportError::NotHere | ImportError::NotEmpty => ErrorCode::Conflict,
            ImportError::TooLarge { .. } | ImportError::NoSpace(_) => {
                ErrorCode::InsufficientStorage
            }
            ImportError::Disk(_) => ErrorCode::Internal,
            _ => ErrorCode::InvalidRequest,
        };
        ApiError(
            code,
            format!("cannot import into volume {owner} on node {}: {error}", shared.name),
        )
    })
}
