//! Volume copies between sites. Sites share no credentials, so the operator's client reads the
//! stream from one and sends it to the other.

use std::io::{self, Read as _};

use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Json;
use client::ErrorCode;
use serde::Deserialize;
use storage::reserve;
use storage::volumes;
use storage::volumes::mark::Places;
use storage::volumes::retention::CopySource;
use storage::volumes::source::Stream;

use super::files::{Slot, owner};
use super::volumes::lock::stream_copy;
use crate::body::{UPLOAD_IDLE, consume, json_body, linger};
use crate::error::{Answer, ApiError};
use crate::state::ServerState;

/// Streams a consistent copy of a replica's volumes, or of a named volume.
pub(super) async fn export(
    State(shared): State<ServerState>,
    slot: Slot,
    body: Body,
) -> Result<Body, ApiError> {
    stream_copy(shared, owner(slot)?, json_body(body).await?, Stream::LastPass).await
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
    mut body: Body,
) -> Answer<()> {
    let owner = owner(slot)?;
    if !identity::name_is_valid(&from) {
        return Err(ApiError(ErrorCode::InvalidRequest, format!("invalid site name {from:?}")));
    }
    let free_bytes = crate::retained::check(&shared.core, &owner).await?;
    let (state, places) = (shared.state.clone(), Places::of(&shared.state, &owner));
    let kept = consume(&mut body, UPLOAD_IDLE, move |stream| {
        reserve::check(places.base(), bytes).map_err(io::Error::other)?;
        let taken = CopySource { volume: Some(volume), by_hand: true, bytes: None };
        // No volume's size limits this stream.
        let mut stream = stream.take(free_bytes);
        match volumes::import(&state, &places, &format!("site {from}"), taken, &mut stream) {
            Err(_) if stream.limit() == 0 => Err(io::Error::other(
                "it exceeds the disk quota of its namespace; see `quelea flock quota ls`",
            )),
            imported => imported,
        }
    });
    let kept = kept.await;
    linger(body);
    kept?.map(Json).map_err(|error| {
        ApiError(
            ErrorCode::InsufficientStorage,
            format!("node {} cannot store a copy of {}: {error}", shared.name, owner.subject()),
        )
    })
}
