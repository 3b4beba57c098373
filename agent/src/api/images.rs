//! Images: listing, resolving, importing and verifying them, and serving their blobs.

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::types::{BlobProgress, Link};
use fetch::chain::CHAIN_BYTES_MIN;
use hyper::body::Bytes;
use identity::tls::Caller;
use imagefs::{BlobKind, BlobRef, PartialLayer};
use records::Grants;
use serde::Deserialize;
use storage::reserve;
use tokio::sync::{mpsc, oneshot};

use crate::body::{next_chunk, streamed};
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::node::command::{AddImage, MakeRoom};
use crate::node::{Cluster, Images, is_direct};
use crate::state::ServerState;

/// The largest tar that can be imported.
const IMPORT_BYTES_MAX: u64 = 64 << 30;
/// An import that sends nothing for this long is aborted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an upload waits for disk space; removing images takes a second or two.
const ROOM_WAIT: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 15_000 });
/// The interval at which free space is checked meanwhile.
const ROOM_PAUSE: Duration = Duration::from_millis(100);
/// Free space is checked after this many bytes of an upload.
const SPACE_CHECK_BYTES: u64 = 8 << 20;
const BLOB_CHUNK_BYTES: usize = 256 * 1024;
/// The interval at which a layer that is still arriving is polled.
const ARRIVAL_POLL: Duration = Duration::from_millis(10);

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Vec<client::types::Image>> {
    let mut images = shared.core.list_from(Images::named_page).await?;
    let mut nameless = shared.core.list_from(Images::nameless_page).await?;
    images.iter_mut().chain(&mut nameless).for_each(|image| hide_users(image, &grants));
    // An image without a name is visible only to readers of an app that needs it.
    nameless.retain(|image| grants.reads(None) || !image.used_by.is_empty());
    images.extend(nameless);
    Ok(Json(images))
}

/// Leaves out the apps that the caller may not read.
fn hide_users(image: &mut client::types::Image, grants: &Grants) {
    image.used_by.retain(|app| grants.reads(app.split_once('/').map(|(namespace, _)| namespace)));
}

#[derive(Deserialize)]
pub(super) struct Reference {
    reference: Option<String>,
}

pub(super) async fn resolve(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(query): Query<Reference>,
) -> Answer<client::types::Image> {
    let reference = query.reference.unwrap_or_default();
    let allowed = grants.clone();
    let read = move |images: &Images, cluster: &Cluster| {
        let image = images.resolve(&reference, cluster)?;
        let shown = images.is_visible(&image.digest, &allowed, cluster);
        shown.then_some(image).ok_or_else(|| images.not_found(&reference, cluster))
    };
    let found = shared.core.read(read).await?;
    let mut image = found?;
    hide_users(&mut image, &grants);
    Ok(Json(image))
}

/// Checks this node's copy of an image against its digests.
pub(super) async fn verify(
    State(shared): State<ServerState>,
    Query(query): Query<Reference>,
) -> Answer<client::types::VerifyResponse> {
    let reference = query.reference.unwrap_or_default();
    let found = shared
        .core
        .read(move |images: &Images, cluster: &Cluster| images.resolve(&reference, cluster))
        .await?;
    let image = found?;
    let bytes = identity::hex::decode(&image.record).unwrap_or_default();
    let record =
        imagefs::ImageRecord::decode(&bytes).map_err(|e| ApiError::new(ErrorCode::Internal, e))?;
    // Shares the limit of blob uploads: each takes a core and the disk.
    let slot = shared.uploads.slots.clone().acquire_owned().await;
    let store = shared.store.clone();
    let read = boxed::spawn_blocking(move || {
        let _slot = slot;
        store.damaged(&record)
    });
    let read = read.await.map_err(ApiError::interrupted)?;
    let damaged = read.map_err(|error| ApiError::new(ErrorCode::NotFound, error))?;
    let damaged = damaged.iter().map(|blob| format!("{} {}", blob.kind, blob.digest)).collect();
    Ok(Json(client::types::VerifyResponse { node: shared.name.to_string(), damaged }))
}

#[derive(Deserialize)]
pub(super) struct ImportQuery {
    reference: Option<String>,
    /// The name of the file or directory that is sent.
    #[serde(default)]
    file: String,
}

/// Imports a tar of an OCI layout or of `docker save`. The response holds the record that an
/// operator signs to name the image.
pub(super) async fn import(
    State(shared): State<ServerState>,
    Query(query): Query<ImportQuery>,
    mut body: Body,
) -> Answer<client::types::Image> {
    let failed = |error: std::io::Error| {
        ApiError(ErrorCode::Internal, format!("cannot store the uploaded image: {error}"))
    };
    let uploads = shared.state.join("uploads");
    std::fs::create_dir_all(&uploads).map_err(failed)?;
    // The file has no name, so an interrupted import leaves nothing behind.
    let file = unnamed_file(&uploads).map_err(failed)?;
    let (mut taken, mut checked) = (0, None);
    while let Some(chunk) = next_chunk(&mut body, IDLE_TIMEOUT).await? {
        taken += chunk.len() as u64;
        if taken > IMPORT_BYTES_MAX {
            let message = format!(
                "the image exceeds the import limit of {IMPORT_BYTES_MAX} bytes; make it smaller"
            );
            return Err(ApiError(ErrorCode::TooLarge, message));
        }
        if checked.is_none_or(|at| taken - at >= SPACE_CHECK_BYTES) {
            checked = Some(taken);
            room(&shared, 0).await?;
        }
        (&file).write_all(&chunk).map_err(failed)?;
    }
    // Unpacking needs about as much space again as the upload.
    room(&shared, reserve::image_bytes(shared.store.stored_bytes(taken))).await?;
    let store = shared.store.clone();
    let (sender, receiver) = oneshot::channel();
    // Hashing a large image takes seconds, so it gets its own thread.
    std::thread::spawn(move || {
        use std::os::fd::AsRawFd as _;

        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let from = std::path::Path::new(&path);
        let result =
            store.import_upload(from, &query.file, query.reference.as_deref(), &mut |_| {});
        // The path of the descriptor would mean nothing to the user.
        let _ = sender.send(result.map_err(|error| error.to_string().replace(&path, "the upload")));
    });
    let record = receiver.await.map_err(ApiError::interrupted)?.map_err(|error| {
        ApiError(ErrorCode::InvalidImage, format!("the image cannot be imported: {error}"))
    })?;
    let added = shared.core.command(AddImage { image: record }).await?;
    added.map(Json).map_err(ApiError::from)
}

/// Waits for disk space while unused images are removed, and refuses if that is not enough.
pub(super) async fn room(shared: &ServerState, wanted_bytes: u64) -> Result<(), ApiError> {
    let check = || reserve::check(shared.store.root(), wanted_bytes);
    let Err(mut lacks) = check() else { return Ok(()) };
    shared.core.command(MakeRoom { bytes: lacks.bytes() }).await?;
    let began = Instant::now();
    while began.elapsed() < ROOM_WAIT {
        tokio::time::sleep(ROOM_PAUSE).await;
        match check() {
            Ok(()) => return Ok(()),
            Err(still) => lacks = still,
        }
    }
    Err(ApiError(
        ErrorCode::InsufficientStorage,
        format!(
            "not enough disk space for the image, even after removing unused images: {lacks}; images \
             whose tag has moved stay for ten more minutes, so try again then, or import the image \
             on another node"
        ),
    ))
}

fn unnamed_file(dir: &std::path::Path) -> std::io::Result<std::fs::File> {
    use std::os::unix::fs::OpenOptionsExt as _;

    std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(nix::fcntl::OFlag::O_TMPFILE.bits())
        .mode(0o600)
        .open(dir)
}

/// The blob that a path names.
pub(super) fn blob_ref(kind: &str, digest: &str, size_bytes: u64) -> Result<BlobRef, ApiError> {
    let kind = match kind {
        "manifest" => BlobKind::Manifest,
        "config" => BlobKind::Config,
        "layer" => BlobKind::Layer,
        other => {
            return Err(ApiError(
                ErrorCode::InvalidRequest,
                format!("invalid blob kind {other:?}: expected manifest, config or layer"),
            ));
        }
    };
    let digest = digest.parse().map_err(|e| {
        ApiError(ErrorCode::InvalidRequest, format!("invalid digest {digest}: {e}"))
    })?;
    Ok(BlobRef { kind, digest, size_bytes })
}

pub(super) async fn blob(
    State(shared): State<ServerState>,
    Path((kind, digest, size)): Path<(String, String, u64)>,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    Query(next): Query<Next>,
) -> Result<Response, ApiError> {
    let blob = blob_ref(&kind, &digest, size)?;
    check_blob(&shared, &blob, &caller, grants).await?;
    hand_on(&shared, &blob, &caller, &next).await
}

/// Refuses a blob that belongs to no image which the caller may read.
pub(super) async fn check_blob(
    shared: &ServerState,
    blob: &BlobRef,
    caller: &Caller,
    grants: Grants,
) -> Result<(), ApiError> {
    let digest = blob.digest;
    let shown = matches!(caller, Caller::Node(_))
        || shared
            .core
            .read(move |images: &Images, cluster: &Cluster| {
                images.is_blob_visible(&digest, &grants, cluster)
                    && !images.is_closed_content(&digest, &grants)
            })
            .await?;
    let hidden = || {
        ApiError(
            ErrorCode::Forbidden,
            format!("permission denied: blob {digest} belongs to no image that you may read"),
        )
    };
    shown.then_some(()).ok_or_else(hidden)
}

/// The query of a node that can forward a layer while it is still receiving it.
#[derive(Default, Deserialize)]
pub(super) struct Next {
    /// The address of its API.
    next: Option<SocketAddr>,
}

/// Sends a blob, or redirects to the node that requested it before; see [`fetch::chain`].
pub(super) async fn hand_on(
    shared: &ServerState,
    blob: &BlobRef,
    caller: &Caller,
    next: &Next,
) -> Result<Response, ApiError> {
    if let (BlobKind::Layer, Caller::Node(peer), Some(addr)) = (blob.kind, caller, next.next) {
        let worth = match shared.store.open_blob(blob) {
            Ok((_, length)) => length >= CHAIN_BYTES_MIN,
            Err(_) => shared.store.arriving(&blob.digest).is_some(),
        };
        // The next requester connects to that address.
        let name = peer.name.clone();
        if worth && shared.core.read(move |it: &Cluster| is_direct(it, &name)).await? {
            let link = Link { node: peer.name.clone(), addr };
            let mut chains = shared.uploads.chains.lock().unwrap_or_else(PoisonError::into_inner);
            let ask = chains.join(&blob.digest, link, Instant::now());
            drop(chains);
            if ask.is_some() {
                return Ok((StatusCode::ACCEPTED, Json(BlobProgress { come_bytes: 0, ask }))
                    .into_response());
            }
        }
    }
    send_blob(shared, blob).await
}

/// Streams a blob of this node's store.
pub(super) async fn send_blob(shared: &ServerState, blob: &BlobRef) -> Result<Response, ApiError> {
    let slot = shared.uploads.slots.clone().acquire_owned().await;
    let slot = slot.map_err(|_| ApiError::stopping())?;
    let (mut file, length) = match shared.store.open_blob(blob) {
        Ok(found) => found,
        Err(error) => {
            let arriving = shared.store.arriving(&blob.digest);
            let arriving = arriving.ok_or_else(|| {
                ApiError(
                    ErrorCode::NotFound,
                    format!("{} {} not found on this node: {error}", blob.kind, blob.digest),
                )
            })?;
            let (sender, receiver) = mpsc::channel::<std::io::Result<Bytes>>(2);
            std::thread::spawn(move || {
                let _slot = slot;
                send_arriving(&arriving, &sender);
            });
            return Ok(streamed(receiver).into_response());
        }
    };
    let (sender, receiver) = mpsc::channel::<std::io::Result<Bytes>>(2);
    // Disk reads may block, so each upload has a thread. The slots bound their number.
    std::thread::spawn(move || {
        use std::io::Read as _;

        let _slot = slot;
        loop {
            let mut chunk = Vec::with_capacity(BLOB_CHUNK_BYTES);
            let read = (&mut file).take(BLOB_CHUNK_BYTES as u64).read_to_end(&mut chunk);
            let end = matches!(read, Ok(0) | Err(_));
            let item = read.map(|_| Bytes::from(chunk));
            if matches!(item, Ok(ref bytes) if bytes.is_empty())
                || sender.blocking_send(item).is_err()
                || end
            {
                return;
            }
        }
    });
    Ok((
        [
            (header::CONTENT_LENGTH, length.to_string()),
            (header::CONTENT_TYPE, "application/octet-stream".into()),
        ],
        streamed(receiver),
    )
        .into_response())
}

/// Sends a layer while it arrives.
fn send_arriving(arriving: &PartialLayer, sender: &mpsc::Sender<std::io::Result<Bytes>>) {
    let mut at = 0;
    while !sender.is_closed() {
        let mut chunk = vec![0; BLOB_CHUNK_BYTES];
        match arriving.read_at(&mut chunk, at) {
            Ok(None) => std::thread::sleep(ARRIVAL_POLL),
            Ok(Some(0)) => return,
            Ok(Some(length)) => {
                chunk.truncate(length);
                at += u64::try_from(length).unwrap_or(0);
                if sender.blocking_send(Ok(Bytes::from(chunk))).is_err() {
                    return;
                }
            }
            Err(error) => {
                // The error aborts the connection, so that the client does not mistake this for the
                // end.
                let _ = sender.blocking_send(Err(error));
                return;
            }
        }
    }
}
