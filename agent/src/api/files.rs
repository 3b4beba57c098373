//! The receiving side of volume moves and copies.

use std::io::{self, Read};

use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use identity::tls::Caller;
use serde::Deserialize;
use setup::host;
use storage::volumes::mark::{self, Real};
use storage::volumes::retention::{CopySource, History};
use storage::volumes::{self, Owner, receive};
use storage::{disk, reserve};
use tokio::sync::mpsc;

use super::body::small_body;
use crate::error::{Answer, ApiError};
use crate::node::command::{ExpectFiles, TakeFiles};
use crate::node::{Cluster, Volumes};
use crate::state::ServerState;

/// Chunks queued between the network and the writing thread.
pub(super) const PIECES_MAX: usize = 8;
/// The most copies of one slot that another node may keep here.
const KEEP_MAX: u32 = 100;

#[derive(Deserialize)]
pub(super) struct Transfer {
    epoch: u64,
    #[serde(default)]
    bytes: Option<u64>,
    /// A copy: the sender stays the owner.
    #[serde(default)]
    copy: bool,
    /// How many copies to keep.
    #[serde(default)]
    keep: Option<u32>,
    /// The only volume that was copied, empty for all.
    #[serde(default)]
    volume: Option<String>,
    /// An operator asked for the copy.
    #[serde(default)]
    by_hand: bool,
}

pub(super) type Slot = Path<(String, String, u32)>;

/// The slot that a path names.
pub(super) fn owner(Path((namespace, app, slot)): Slot) -> Result<Owner, ApiError> {
    Owner::named(namespace, app, slot)
        .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))
}

fn node(caller: Caller) -> Result<String, ApiError> {
    match caller {
        Caller::Node(peer) => Ok(peer.name),
        _ => Err(ApiError(
            ErrorCode::Forbidden,
            "only nodes may send volume data; see `quelea volume`".into(),
        )),
    }
}

/// The owner announces a transfer. The body holds the volumes' history; earlier builds send none.
pub(super) async fn expect(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
    body: Body,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let history = match small_body(body).await?.as_ref() {
        [] => History::default(),
        json => serde_json::from_slice(json)
            .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?,
    };
    let Transfer { epoch, copy, .. } = transfer;
    let history = if copy { history } else { history.arrive(host::wall_ms()) };
    let expected = ExpectFiles { owner: owner.clone(), from: from.clone(), epoch, copy };
    let answer = shared.core.command(expected).await?;
    let (places, spec) = answer.map_err(|error| ApiError::new(ErrorCode::Conflict, error))?;
    let state = shared.state.clone();
    let upper = shared.store.upper_dir("x").with_file_name("");
    let made = tokio::task::spawn_blocking(move || {
        std::fs::create_dir_all(&state)?;
        reserve::check(&state, transfer.bytes.unwrap_or(0)).map_err(io::Error::other)?;
        let bounding = disk::bounding(&upper);
        volumes::expect(&state, &places, (transfer.epoch, &from, history), &spec, &bounding)
            .map_err(io::Error::other)
    });
    let made = made.await.map_err(ApiError::interrupted)?;
    made.map(Json).map_err(|reason| {
        ApiError(
            ErrorCode::InsufficientStorage,
            format!("node {} cannot accept the volumes of {owner}: {reason}", shared.name),
        )
    })
}

pub(super) async fn pass(
    shared: State<ServerState>,
    caller: Extension<Caller>,
    slot: Slot,
    transfer: Query<Transfer>,
    body: Body,
) -> Answer<()> {
    receive_pass(shared, caller, slot, transfer, body, false).await
}

/// The final pass: afterwards all files are on disk here.
pub(super) async fn last(
    shared: State<ServerState>,
    caller: Extension<Caller>,
    slot: Slot,
    transfer: Query<Transfer>,
    body: Body,
) -> Answer<()> {
    receive_pass(shared, caller, slot, transfer, body, true).await
}

async fn receive_pass(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
    body: Body,
    last: bool,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let (who, whom) = (owner.clone(), from.clone());
    let places = shared
        .core
        .read(move |volumes: &Volumes, cluster: &Cluster| {
            volumes.arriving_from(&who, &whom, cluster)
        })
        .await?;
    let places = places.filter(|(_, epoch)| *epoch == transfer.epoch).map(|(places, _)| places);
    let places = places.ok_or_else(|| {
        ApiError(
            ErrorCode::Conflict,
            format!(
                "node {} expects no transfer of the volumes of {owner} from {from}",
                shared.name
            ),
        )
    })?;
    let written = consume(body, move |pieces| {
        let dir = places.arriving();
        if last {
            receive::receive_last(&dir, pieces)?;
            return mark::arrived(&Real, &places, transfer.epoch, &from, host::wall_ms());
        }
        receive::receive(&dir, pieces)?;
        // Syncing now leaves little to write back while the pod is stopped.
        mark::Disk::sync_all(&Real, &dir)
    });
    written.await?.map(Json).map_err(|error| {
        ApiError(
            ErrorCode::InsufficientStorage,
            format!("node {} cannot store the volumes of {owner}: {error}", shared.name),
        )
    })
}

/// Hands a request body to a reader on a thread that may block.
pub(super) async fn consume(
    mut body: Body,
    reader: impl FnOnce(Pieces) -> io::Result<()> + Send + 'static,
) -> Result<io::Result<()>, ApiError> {
    let (give, from) = mpsc::channel::<io::Result<Bytes>>(PIECES_MAX);
    let written = tokio::task::spawn_blocking(move || reader(Pieces { from, piece: Bytes::new() }));
    while let Some(frame) = body.frame().await {
        let piece = match frame.map(|frame| frame.into_data()) {
            Ok(Ok(piece)) => Ok(piece),
            Ok(Err(_)) => continue,
            Err(error) => Err(io::Error::other(error)),
        };
        if give.send(piece).await.is_err() {
            break;
        }
    }
    drop(give);
    written.await.map_err(ApiError::interrupted)
}

/// Reads the chunks of a channel as one stream.
pub(super) struct Pieces {
    from: mpsc::Receiver<io::Result<Bytes>>,
    piece: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.from.blocking_recv() {
                Some(piece) => self.piece = piece?,
                None => return Ok(0),
            }
        }
        let len = self.piece.len().min(to.len());
        to[..len].copy_from_slice(&self.piece.split_to(len));
        Ok(len)
    }
}

/// Makes this node the owner of the received volumes.
pub(super) async fn take(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let state = shared.state.clone();
    let places = owner.places(&state);
    let taken = tokio::task::spawn_blocking(move || {
        mark::take(&Real, &places, transfer.epoch, &from, host::wall_ms())
    });
    let taken = taken.await.map_err(ApiError::interrupted)?;
    let mark = taken.map_err(|error| {
        let none = error.kind() == io::ErrorKind::NotFound;
        let reason = format!("node {} cannot accept the volumes of {owner}: {error}", shared.name);
        ApiError(if none { ErrorCode::NotFound } else { ErrorCode::Conflict }, reason)
    })?;
    failpoint::hit("files-taken");
    shared.core.patient().command(TakeFiles { owner, mark }).await?;
    Ok(Json(()))
}

/// Keeps the received volumes as a copy.
pub(super) async fn keep(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    slot: Slot,
    Query(transfer): Query<Transfer>,
) -> Answer<()> {
    let (from, owner) = (node(caller)?, owner(slot)?);
    let state = shared.state.clone();
    let places = owner.places(&state);
    let kept = tokio::task::spawn_blocking(move || {
        let keep = transfer.keep.unwrap_or(mark::COPIES).clamp(1, KEEP_MAX) as usize;
        let Transfer { volume, by_hand, bytes, .. } = transfer;
        let taken = CopySource { volume, by_hand, bytes };
        mark::keep_copy(&Real, &places, transfer.epoch, &from, host::wall_ms(), (taken, keep))?;
        volumes::sweep(&state)
    });
    let kept = kept.await.map_err(ApiError::interrupted)?;
    kept.map(Json).map_err(|error| {
        ApiError(
            ErrorCode::Conflict,
            format!("node {} cannot store a copy of the volumes of {owner}: {error}", shared.name),
        )
    })
}
