//! Streams files and blobs to a node.

use std::fs::File;
use std::io::{Read as _, Seek as _};

use anyhow::{Result, bail};
use client::types::RestoreResponse;
use client::{Body, full, routes};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Method;
use hyper::body::{Bytes, Frame};
use imagefs::{BlobRef, ImageRecord};

use ops_context::context::Context;

/// The chunk size of uploads.
const CHUNK_BYTES: usize = 256 * 1024;
/// Upload attempts per image. A node with a full disk may collect blobs that have no name yet.
const ROUNDS_MAX: usize = 3;

/// Uploads the blobs of an image that the connected node lacks. Returns the bytes sent.
pub async fn send_missing(
    context: &Context,
    image: &ImageRecord,
    open: impl Fn(&BlobRef) -> Result<File>,
) -> Result<u64> {
    let mut sent = 0;
    for _ in 0..ROUNDS_MAX {
        let record = full(image.encode());
        let path = routes::restore_image();
        let answer: RestoreResponse = context.endpoint.json(Method::POST, &path, record).await?;
        if answer.missing.is_empty() {
            return Ok(sent);
        }
        for blob in image.blobs() {
            let digest = blob.digest.to_string();
            let Some(path) = answer.missing.iter().find(|path| path.contains(&digest)) else {
                continue;
            };
            let file = open(&blob)?;
            sent += file.metadata()?.len();
            context
                .endpoint
                .json::<RestoreResponse>(Method::PUT, path, upload(context, file)?)
                .await?;
        }
    }
    bail!(
        "the node at {} keeps losing the uploaded image data; check whether its disk is full",
        context.endpoint
    )
}

/// Returns a request body that streams a file and reports its progress.
pub fn upload(context: &Context, mut file: File) -> Result<Body> {
    let length = file.metadata()?.len() - file.stream_position()?;
    Ok(body(file, context.reporter().upload(length)))
}

/// Returns a body that streams a reader. `progress` gets each chunk's size, and 0 at the end.
pub fn body(
    mut file: impl std::io::Read + Send + Sync + Unpin + 'static,
    mut progress: impl FnMut(u64) + Send + Sync + Unpin + 'static,
) -> Body {
    let next = move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let limit = u64::try_from(CHUNK_BYTES).unwrap_or(u64::MAX);
        match (&mut file).take(limit).read_to_end(&mut chunk) {
            Ok(n) => {
                progress(u64::try_from(n).unwrap_or(0));
                (n > 0).then(|| Ok(Frame::data(Bytes::from(chunk))))
            }
            Err(error) => Some(Err(error)),
        }
    };
    StreamBody::new(Chunks(next)).boxed()
}

/// A stream of the values that a closure returns.
struct Chunks<F>(F);

impl<T, F: FnMut() -> Option<T> + Unpin> futures_core::Stream for Chunks<F> {
    type Item = T;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<T>> {
        std::task::Poll::Ready((self.0)())
    }
}
