//! Reads a blob from a registry, resuming interrupted downloads with `Range`.

use std::io::{self, Read};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::{Bytes, Incoming};
use imagefs::{Digest, Remote};
use tokio::runtime::Runtime;

use super::{Client, Fault, IDLE_TIMEOUT, Resource};

/// Interruptions within one step of a download. A step bounds the attempts of a dripping server.
const RESUMES_MAX: u32 = 10;
const STEPS: u64 = 64;
const RESUME_DELAY: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 500 });

/// A blocking reader of a registry blob.
pub struct Blob<'a> {
    client: &'a Client,
    runtime: &'a Runtime,
    remote: Remote,
    digest: String,
    size_bytes: u64,
    at: u64,
    body: Option<Incoming>,
    chunk: Bytes,
    resumes: u32,
    /// The cause of a failed read.
    pub fault: Option<Fault>,
}

impl<'a> Blob<'a> {
    /// No request is sent before the first read.
    pub fn new(
        client: &'a Client,
        runtime: &'a Runtime,
        remote: Remote,
        digest: &Digest,
        size_bytes: u64,
    ) -> Self {
        let digest = digest.to_string();
        let (body, chunk) = (None, Bytes::new());
        Self {
            client,
            runtime,
            remote,
            digest,
            size_bytes,
            at: 0,
            body,
            chunk,
            resumes: 0,
            fault: None,
        }
    }

    /// The next bytes; empty if the connection ended or broke.
    async fn next(&mut self) -> Result<Bytes, Fault> {
        if self.body.is_none() {
            let answer =
                self.client.get(&self.remote, Resource::Blob(&self.digest, self.at)).await?;
            // A server without range support starts from the beginning.
            let mut skip = if answer.status() == StatusCode::PARTIAL_CONTENT { 0 } else { self.at };
            let mut body = answer.into_body();
            while skip > 0 {
                let mut bytes = frame(&mut body).await;
                if bytes.is_empty() {
                    return Ok(bytes);
                }
                let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
                if length > skip {
                    let rest = bytes.split_off(usize::try_from(skip).unwrap_or(0));
                    self.body = Some(body);
                    return Ok(rest);
                }
                skip -= length;
            }
            self.body = Some(body);
        }
        match &mut self.body {
            Some(body) => Ok(frame(body).await),
            None => Ok(Bytes::new()),
        }
    }
}

/// The next bytes of a body; empty at its end, on a timeout or on an error.
async fn frame(body: &mut Incoming) -> Bytes {
    loop {
        match tokio::time::timeout(IDLE_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => match frame.into_data() {
                Ok(data) if !data.is_empty() => return data,
                _ => {}
            },
            _ => return Bytes::new(),
        }
    }
}

impl Read for Blob<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let left = self.size_bytes - self.at;
            if left == 0 || self.fault.is_some() {
                return Ok(0);
            }
            let runtime = self.runtime;
            match runtime.block_on(self.next()) {
                Ok(bytes) if !bytes.is_empty() => {
                    // More than was announced is not read: the digest would be wrong anyway.
                    let take = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                    self.chunk = bytes.slice(..take);
                    let step_bytes = self.size_bytes.div_ceil(STEPS);
                    if self.at % step_bytes + take as u64 >= step_bytes {
                        self.resumes = 0;
                    }
                    self.at += take as u64;
                }
                Ok(_) => {
                    self.body = None;
                    self.resumes += 1;
                    if self.resumes > RESUMES_MAX {
                        let words = format!(
                            "download of blob {} was interrupted {RESUMES_MAX} times, last after {} of {} bytes",
                            self.digest, self.at, self.size_bytes
                        );
                        self.fault =
                            Some(Fault::Unreachable { origin: self.remote.origin(), words });
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    // The timer must be created inside the runtime.
                    runtime.block_on(async { tokio::time::sleep(RESUME_DELAY).await });
                }
                Err(fault) => {
                    self.fault = Some(fault);
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
            }
        }
        let length = out.len().min(self.chunk.len());
        let bytes = self.chunk.split_to(length);
        out.get_mut(..length).unwrap_or_default().copy_from_slice(&bytes);
        Ok(length)
    }
}
