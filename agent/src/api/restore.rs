//! Restoring images from a backup, blob by blob, under the digests that signed specs name. An OCI
//! layout would change them: registries compress layers, while the flock stores them uncompressed.
//! A project's read-only files arrive in the same way, with the right to deploy it.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::types::{CONTENT_REPOSITORY, RestoreResponse};
use hyper::body::Bytes;
use imagefs::{BlobRef, ImageRecord};
use storage::reserve;
use tokio::sync::{mpsc, oneshot};

use super::images::{blob_ref, room};
use crate::audit::AuditAction;
use crate::body::{next_chunk, small_body};
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::node::Images;
use crate::node::command::AddImage;
use crate::state::ServerState;

/// An upload that sends nothing for this long is aborted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Chunks of an upload that wait for the disk.
const CHUNKS_MAX: usize = 4;

pub(super) async fn image(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<Response, ApiError> {
    register(shared, None, body).await
}

pub(super) async fn content(
    State(shared): State<ServerState>,
    Path(namespace): Path<String>,
    body: Body,
) -> Result<Response, ApiError> {
    register(shared, Some(namespace), body).await
}

/// Registers an image if all its blobs are here; otherwise lists where to send the missing ones.
async fn register(
    shared: ServerState,
    content_of: Option<String>,
    body: Body,
) -> Result<Response, ApiError> {
    let bytes = small_body(body).await?;
    let record = ImageRecord::decode(&bytes)
        .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
    // The store keeps one image under each name, so another name would displace an image.
    let name = content_of
        .as_ref()
        .map(|it| format!("{CONTENT_REPOSITORY}{it}@{}", record.manifest_digest));
    if let Some(name) = name.filter(|name| *name != record.reference || !record.origin.is_empty()) {
        return Err(ApiError(
            ErrorCode::InvalidRequest,
            format!("the image must be named {name}, and have no registry"),
        ));
    }
    let upload_path = |&BlobRef { kind, digest, size_bytes }| match &content_of {
        Some(namespace) => client::routes::content_blob(namespace, kind, digest, size_bytes),
        None => client::routes::restore_blob(kind, digest, size_bytes),
    };
    let missing = shared.store.missing(&record);
    if !missing.is_empty() {
        let missing = missing.iter().map(upload_path).collect();
        return Ok(Json(RestoreResponse { missing }).into_response());
    }
    let (own, digest) = (record.reference.clone(), record.manifest_digest.to_string());
    let is_taken = move |images: &Images| images.has_other_name(&digest, &own);
    if content_of.is_some() && shared.core.read(is_taken).await? {
        return Err(ApiError(
            ErrorCode::Conflict,
            "the flock has this image under another name".into(),
        ));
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
        verb: content_of.map_or("restore", |_| "upload").into(),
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

pub(super) async fn content_blob(
    shared: State<ServerState>,
    Path((_, kind, digest, size)): Path<(String, String, String, u64)>,
    body: Body,
) -> Answer<RestoreResponse> {
    blob(shared, Path((kind, digest, size)), body).await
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
