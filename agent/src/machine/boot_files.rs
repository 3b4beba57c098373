//! Puts a boot directory on this node: from an order's upload, or from the server that booted it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Body;
use client::ErrorCode;
use hyper::body::Bytes;
use netboot::bootdir::{FILE_BYTES_MAX, MANIFEST, Manifest};
use netboot::served::{self, ServerInfo};
use setup::boot_facts;
use setup::order::Upload;

use crate::body::next_chunk;
use crate::error::ApiError;

/// A transfer that sends nothing for this long is aborted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A body that is read in parts of given lengths.
pub(crate) struct BodyReader {
    body: Body,
    pending: Bytes,
}

impl BodyReader {
    pub(crate) fn new(body: Body) -> Self {
        Self { body, pending: Bytes::new() }
    }

    /// Copies up to `len` bytes, and returns how many there were.
    async fn copy(&mut self, len: u64, to: &mut (dyn io::Write + Send)) -> Result<u64, ApiError> {
        let mut left = len;
        while left > 0 {
            if self.pending.is_empty() {
                let Some(chunk) = next_chunk(&mut self.body, IDLE_TIMEOUT).await? else { break };
                self.pending = chunk;
            }
            let part = self.pending.split_to(self.pending.len().min(left as usize));
            to.write_all(&part).map_err(unwritable)?;
            left -= part.len() as u64;
        }
        Ok(len - left)
    }

    /// The next bytes; fewer at the end of the body.
    pub(crate) async fn take(&mut self, len: usize) -> Result<Vec<u8>, ApiError> {
        let mut bytes = Vec::new();
        self.copy(len as u64, &mut bytes).await.map(|_| bytes)
    }
}

fn unwritable(error: io::Error) -> ApiError {
    let message = format!("cannot store the boot files in the node's state directory: {error}");
    ApiError(ErrorCode::InsufficientStorage, message)
}

/// An unchecked boot directory, which is deleted when this is dropped.
pub(crate) struct StagingDir(pub(super) PathBuf);

impl Drop for StagingDir {
    fn drop(&mut self) {
        let _ = fstree::remove(&self.0);
    }
}

impl StagingDir {
    fn begin(state: &Path, manifest: &str) -> Result<(Self, Vec<&'static str>), ApiError> {
        let parsed = Manifest::parse(manifest.as_bytes());
        let parsed = parsed.map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
        let staging = Self(state.join(installer::carry::STAGING));
        let _ = fstree::remove(&staging.0);
        fs::create_dir_all(&staging.0).map_err(unwritable)?;
        fs::write(staging.0.join(MANIFEST), manifest).map_err(unwritable)?;
        Ok((staging, parsed.needed().collect()))
    }

    async fn add(&self, name: &str, len: u64, from: &mut BodyReader) -> Result<(), ApiError> {
        let mut file = File::create(self.0.join(name)).map_err(unwritable)?;
        from.copy(len.min(FILE_BYTES_MAX), &mut file).await?;
        file.flush().map_err(unwritable)
    }

    pub(crate) async fn receive(
        state: &Path,
        upload: &Upload,
        body: &mut BodyReader,
    ) -> Result<Self, ApiError> {
        let (staging, needed) = Self::begin(state, &upload.manifest)?;
        for (name, len) in &upload.files {
            if !needed.contains(&name.as_str()) {
                return Err(ApiError(
                    ErrorCode::InvalidRequest,
                    format!("unknown boot file {name:?}"),
                ));
            }
            staging.add(name, *len, body).await?;
        }
        Ok(staging)
    }

    /// `None` if the machine was not booted by a server that names itself.
    pub(super) async fn fetch(state: &Path, config_dir: &Path) -> Result<Option<Self>, ApiError> {
        let server = ServerInfo::parse(&boot_facts::read(&config_dir.join(served::FILE))).address;
        let Some(server) = server else { return Ok(None) };
        let (staging, needed) = Self::begin(state, &boot_facts::read(&config_dir.join(MANIFEST)))?;
        for name in needed {
            let body = tokio::time::timeout(IDLE_TIMEOUT, get(server, name)).await;
            let body =
                body.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
                    let advice =
                        "start that server again, or run `quelea node install NODE --boot DIR`";
                    let message = format!(
                        "cannot fetch {name} from the boot server {server}: {error}; {advice}"
                    );
                    ApiError(ErrorCode::UpstreamFailed, message)
                })?;
            staging.add(name, u64::MAX, &mut BodyReader::new(body)).await?;
        }
        Ok(Some(staging))
    }
}

async fn get(server: SocketAddrV4, name: &str) -> io::Result<Body> {
    let stream = tokio::net::TcpStream::connect(server).await?;
    let mut sender = quelea_http::handshake(stream).await.map_err(io::Error::other)?;
    let request = hyper::Request::get(format!("/{name}")).header(hyper::header::HOST, "quelea");
    let request = request.body(client::empty()).map_err(io::Error::other)?;
    let response = sender.send_request(request).await.map_err(io::Error::other)?;
    match response.status() {
        hyper::StatusCode::OK => Ok(Body::new(response.into_body())),
        status => Err(io::Error::other(status.to_string())),
    }
}
