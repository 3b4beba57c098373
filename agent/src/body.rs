//! Reading the bodies of requests, and streaming those of responses.

use std::io::{self, Read};
use std::time::Duration;

use axum::body::Body;
use client::ErrorCode;
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Frame};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::boxed;
use crate::error::ApiError;

/// The largest request body, except for uploads.
pub(crate) const BODY_BYTES_MAX: usize = 64 * 1024;
/// Chunks queued between the network and a thread that reads or writes files.
pub(crate) const PIECES_MAX: usize = 8;
/// An operator's upload of volume data is aborted after this much silence.
pub(crate) const UPLOAD_IDLE: Duration = Duration::from_secs(300);
const LINGER: Duration = Duration::from_secs(5);

/// Reads a whole body of at most [`BODY_BYTES_MAX`] bytes.
pub(crate) async fn small_body(body: Body) -> Result<Bytes, ApiError> {
    whole_body(body, BODY_BYTES_MAX).await
}

async fn whole_body(body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    axum::body::to_bytes(body, bytes_max).await.map_err(|error| {
        ApiError(ErrorCode::TooLarge, format!("cannot read the request body: {error}"))
    })
}

/// Reads a small body as JSON.
pub(crate) async fn json_body<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    json_within(body, BODY_BYTES_MAX).await
}

/// Reads a body of at most `bytes_max` bytes as JSON.
pub(crate) async fn json_within<T: DeserializeOwned>(
    body: Body,
    bytes_max: usize,
) -> Result<T, ApiError> {
    serde_json::from_slice(&whole_body(body, bytes_max).await?).map_err(|error| {
        ApiError(ErrorCode::InvalidRequest, format!("invalid JSON in the request body: {error}"))
    })
}

/// The next chunk of an upload; `None` at its end. Fails if none arrives within `timeout`.
pub(crate) async fn next_chunk(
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
pub(crate) fn streamed(receiver: mpsc::Receiver<io::Result<Bytes>>) -> Body {
    Body::new(ChannelBody(receiver))
}

/// Hands a request body to a reader on a thread that may block. The reader gets an error if the
/// upload is interrupted, or sends nothing for `idle`.
pub(crate) async fn consume<T: Send + 'static>(
    body: &mut Body,
    idle: Duration,
    reader: impl FnOnce(Pieces) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let (give, from) = mpsc::channel(PIECES_MAX);
    let read = boxed::spawn_blocking(move || reader(Pieces { from, piece: Bytes::new() }));
    loop {
        let next = tokio::select! {
            next = next_chunk(body, idle) => next.map_err(|error| io::Error::other(error.1)),
            () = give.closed() => break,
        };
        let Some(piece) = next.transpose() else { break };
        let is_last = piece.is_err();
        if give.send(piece).await.is_err() || is_last {
            break;
        }
    }
    drop(give);
    read.await.map_err(ApiError::interrupted)
}

/// Discards the rest of an upload for a while. Closing the connection at once would reset it, and a
/// client that is still sending could lose the response.
pub(crate) fn linger(mut body: Body) {
    let drain = async move { while let Some(Ok(_)) = body.frame().await {} };
    boxed::spawn(tokio::time::timeout(LINGER, drain));
}

/// Reads the chunks of a channel as one stream.
pub(crate) struct Pieces {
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

/// A body that is fed by a channel.
pub(crate) struct ChannelBody(pub(crate) mpsc::Receiver<std::io::Result<Bytes>>);

impl hyper::body::Body for ChannelBody {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        self.0.poll_recv(context).map(|piece| piece.map(|piece| piece.map(Frame::data)))
    }
}
