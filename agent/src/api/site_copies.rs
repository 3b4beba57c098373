//! Volume copies between sites. Sites share no credentials, so the operator's client reads the
//! stream from one and sends it to the other.

use std::io;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::CopyFiles;
use hyper::body::Bytes;
use serde::Deserialize;
use storage::reserve;
use storage::volumes::retention::CopySource;
use storage::volumes::send::Sender;
use storage::volumes::{self, Owner, Snapshot};
use tokio::sync::{mpsc, oneshot};

use super::body::json_body;
use super::files::{PIECES_MAX, Slot, consume, owner};
use crate::error::{Answer, ApiError};
use crate::moves::{Pieces, send_pass, snapshot};
use crate::node::command::{BeginExport, EndExport};
use crate::node::{CopyTarget, TransferError};
use crate::state::ServerState;

/// Streams a consistent copy of a slot's volumes.
pub(super) async fn export(
    State(shared): State<ServerState>,
    slot: Slot,
    body: Body,
) -> Result<Body, ApiError> {
    let (owner, wanted) = (owner(slot)?, json_body::<CopyFiles>(body).await?);
    let (respond, response) = oneshot::channel();
    // A task of its own releases the volumes even if the client goes away.
    tokio::spawn(async move {
        let begin = BeginExport { owner: owner.clone(), to: wanted.to.clone() };
        let begun = shared.core.command(begin).await;
        let target = match begun
            .and_then(|begun| begun.map_err(|error| ApiError::new(ErrorCode::Conflict, error)))
        {
            Ok(target) => target,
            Err(refusal) => return drop(respond.send(Err(refusal))),
        };
        match freeze(&shared, &owner, &wanted, target).await {
            Ok(snapshot) => {
                let (give, pieces) = mpsc::channel::<io::Result<Bytes>>(PIECES_MAX);
                let _ = respond.send(Ok(Body::new(Pieces(pieces))));
                let home = owner.places(&shared.state).home();
                // The stream reports a failure.
                let _ = tokio::task::spawn_blocking(move || {
                    let dir = snapshot.as_ref().map_or(&*home, Snapshot::dir);
                    send_pass(&mut Sender::of(wanted.volume), dir, true, &give)
                })
                .await;
            }
            Err(reason) => drop(respond.send(Err(ApiError::new(ErrorCode::Conflict, reason)))),
        }
        let _ = shared.core.patient().command(EndExport { owner }).await;
    });
    response.await.map_err(|_| ApiError::stopping())?
}

/// Takes a snapshot, unless nothing writes to the volumes.
async fn freeze(
    shared: &ServerState,
    owner: &Owner,
    wanted: &CopyFiles,
    target: CopyTarget,
) -> Result<Option<Snapshot>, TransferError> {
    if !target.runs || wanted.whole {
        return Ok(None);
    }
    snapshot(&shared.state, owner, target.cgroup).await.map(Some)
}

#[derive(Deserialize)]
pub(super) struct Import {
    /// The site that has the original.
    from: String,
    /// The only volume in the stream; empty for all.
    #[serde(default)]
    volume: String,
    /// The disk space that it needs.
    #[serde(default)]
    bytes: u64,
}

/// Keeps such a stream as a manual copy. The app need not exist here.
pub(super) async fn import(
    State(shared): State<ServerState>,
    slot: Slot,
    Query(Import { from, volume, bytes }): Query<Import>,
    body: Body,
) -> Answer<()> {
    let owner = owner(slot)?;
    if !identity::name_is_valid(&from) {
        return Err(ApiError(ErrorCode::InvalidRequest, format!("invalid site name {from:?}")));
    }
    let (state, places) = (shared.state.clone(), owner.places(&shared.state));
    let kept = consume(body, move |stream| {
        reserve::check(&state, bytes).map_err(io::Error::other)?;
        let taken = CopySource { volume: Some(volume), by_hand: true, bytes: None };
        volumes::import(&state, &places, &format!("site {from}"), taken, stream)
    });
    kept.await?.map(Json).map_err(|error| {
        ApiError(
            ErrorCode::InsufficientStorage,
            format!("node {} cannot store a copy of the volumes of {owner}: {error}", shared.name),
        )
    })
}
