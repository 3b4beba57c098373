//! Reading the bodies of requests, and streaming those of responses.

use std::time::Duration;

use axum::body::Body;
use client::ErrorCode;
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::error::ApiError;

/// The largest request body, except for uploads.
pub(crate) const BODY_BYTES_MAX: usize = 64 * 1024;

/// Reads a whole body of at most [`BODY_BYTES_MAX`] bytes.
pub(crate) async fn small_body(body: Body) -> Result<Bytes, ApiError> {
    axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|error| {
        ApiError(ErrorCode::TooLarge, format!("cannot read the request body: {error}"))
    })
}

/// Reads a small body as JSON.
pub(crate) async fn json_body<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    serde_json::from_slice(&small_body(body).await?).map_err(|error| {
        ApiError(ErrorCode::InvalidRequest, format!("invalid JSON in the request body: {error}"))
    })
}

/// The next chunk of an upload; `None` at its end. Fails if none arrives within `timeout`.
pub(super) async fn next_chunk(
    body: &mut Body,
    timeout: Duration,
) -> Result<Option<Bytes>, ApiError> {
    let stalled =
        |_| ApiError(ErrorCode::Timeout, format!("the upload stalled for {timeout:?}; try again"));
    while let Some(frame) = tokio::time::timeout(timeout, body.frame()).await.map_err(stalled)? {
        let frame = frame.map_err(|error| {
            ApiError(ErrorCode::InvalidRequest, format!("the upload was interrupted: {error}"))
        })?;
        if let Ok(chunk) = frame.into_data() {
            return Ok(Some(chunk));
        }
    }
    Ok(None)
}

/// A response body that is fed by a channel.
pub(super) fn streamed(receiver: mpsc::Receiver<std::io::Result<Bytes>>) -> Body {
    Body::new(crate::moves::Pieces(receiver))
}
