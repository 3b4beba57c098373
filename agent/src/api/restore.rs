//! Restoring images from a backup, blob by blob, under the digests that signed specs name. An OCI
//! layout would change them: registries compress layers, while the flock stores them uncompressed.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::types::RestoreResponse;
use hyper::body::Bytes;
use imagefs::{BlobRef, ImageRecord};
use storage::reserve;
use tokio::sync::{mpsc, oneshot};

use super::body::{next_chunk, small_body};
use super::images::{blob_ref, room};
use crate::audit::AuditAction;
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::node::command::AddImage;
use crate::state::ServerState;

/// An upload that sends nothing for this long is aborted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Chunks of an upload that wait for the disk.
const CHUNKS_MAX: usize = 4;

/// Where a blob of a backup is sent.
fn upload_path(blob: &BlobRef) -> String {
    client::routes::restore_blob(blob.kind, blob.digest, blob.size_bytes)
}

/// Registers an image if all its blobs are here; otherwise lists the missing ones.
pub(super) async fn image(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<Response, ApiError> {
    let bytes = small_body(body).await?;
    let record = ImageRecord::decode(&bytes)
        .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
    let missing = shared.store.missing(&record);
    if !missing.is_empty() {
        let missing = missing.iter().map(upload_path).collect();
        return Ok(Json(RestoreResponse { missing }).into_response());
    }
    let (store, name) = (shared.store.clone(), record.reference.clone());
    let linked = boxed::spawn_blocking(move || store.link(&record)).await;
    let linked = linked.map_err(ApiError::interrupted)?;
    let image = linked.map_err(|error| {
        ApiError(ErrorCode::InvalidImage, format!("cannot restore image {name}: {error}"))
    })?;
    let added = shared.core.command(AddImage { image: image.record }).await?;
    added?;
    let action = AuditAction {
        verb: "restore".into(),
        what: format!("image/{name}"),
        ..AuditAction::default()
    };
    Ok((Extension(action), Json(RestoreResponse::default())).into_response())
}

/// Stores one blob if it matches its digest.
pub(super) async fn blob(
    State(shared): State<ServerState>,
    Path((kind, digest, size)): Path<(String, String, u64)>,
    mut body: Body,
) -> Answer<RestoreResponse> {
    let (blob, name) = (blob_ref(&kind, &digest, size)?, digest);
    room(&shared, reserve::image_bytes(shared.store.stored_bytes(size))).await?;
    let (store, (sender, chunks)) = (shared.store.clone(), mpsc::channel::<Bytes>(CHUNKS_MAX));
    let (done, taken) = oneshot::channel();
    // Hashing and writing a large layer take seconds, so they get their own thread.
    std::thread::spawn(move || done.send(ingest(&store, blob, chunks)));
    while let Some(chunk) = next_chunk(&mut body, IDLE_TIMEOUT).await? {
        if sender.send(chunk).await.is_err() {
            // The thread has failed, and reports why below.
            break;
        }
    }
    drop(sender);
    let taken = taken.await.map_err(ApiError::interrupted)?;
    taken.map_err(|error| {
        ApiError(ErrorCode::InvalidImage, format!("cannot restore blob {name}: {error}"))
    })?;
    Ok(Json(RestoreResponse::default()))
}

fn ingest(
    store: &imagefs::Store,
    blob: BlobRef,
    mut chunks: mpsc::Receiver<Bytes>,
) -> imagefs::Result<()> {
    let mut ingest = store.ingest(blob)?;
    while let Some(chunk) = chunks.blocking_recv() {
        ingest.write(&chunk)?;
    }
    ingest.commit()
}
