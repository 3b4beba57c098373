//! Reads the tar of an import on a thread, and decompresses gzip.
//!
//! The decoders of `imagefs` skip checksums, because a layer has a digest. An import has none.

use std::collections::VecDeque;
use std::io::{self, BufReader, Read, Write};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use anyhow::{Context as _, Result, bail};
use client::Body;
use flate2::bufread::MultiGzDecoder;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Bytes, Frame};
use tokio::sync::mpsc;

const CHUNK_BYTES: usize = 256 * 1024;
/// Chunks that wait for the node; the thread blocks beyond that.
const QUEUE_MAX: usize = 4;
/// The last chunks, which hold the tar's end marker, are sent only after the checksum has matched.
const WITHHELD_CHUNKS: usize = 2;

/// The tar of an import.
pub struct Input {
    /// The file or stream, for messages.
    name: String,
    first: Option<Bytes>,
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    progress: Progress,
}

/// What has been read so far.
#[derive(Clone, Default)]
pub(super) struct Progress(Arc<Mutex<(u64, Option<anyhow::Error>)>>);

impl Progress {
    /// The bytes sent, or why the input could not be read.
    pub(super) fn result(&self) -> Result<u64> {
        let (bytes, error) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        error.take().map_or(Ok(*bytes), Err)
    }
}

impl Input {
    /// Starts reading. `on_read` gets the size of each read from `source`, and 0 at its end.
    pub fn new(
        name: String,
        source: impl Read + Send + 'static,
        on_read: impl FnMut(u64) + Send + 'static,
    ) -> Self {
        Self::produced_by(name, |out| decompress(WithProgress(source, on_read), out))
    }

    /// The same for files that it packs itself.
    pub fn of_files(
        name: String,
        files: super::LocalFiles,
        mut on_read: impl FnMut(u64) + Send + 'static,
    ) -> Self {
        Self::produced_by(name, move |out| {
            files.pack(WithProgress(out, &mut on_read)).map(|()| on_read(0))
        })
    }

    fn produced_by(
        name: String,
        produce: impl FnOnce(&mut Chunker) -> io::Result<()> + Send + 'static,
    ) -> Self {
        let (sender, chunks) = mpsc::channel(QUEUE_MAX);
        std::thread::spawn(move || {
            let mut out = Chunker { sender, withheld: VecDeque::new(), filling: Vec::new() };
            let result = produce(&mut out);
            if let Err(error) = result.and_then(|()| out.finish()) {
                // Nobody listens if the import has failed already.
                let _ = out.sender.blocking_send(Err(error));
            }
        });
        Self { name, first: None, chunks, progress: Progress::default() }
    }

    /// Waits for the first bytes, so that an unreadable or empty input changes nothing.
    pub(super) async fn check(&mut self) -> Result<()> {
        let first = self.chunks.recv().await.transpose();
        self.first = first.with_context(|| format!("cannot read {}", self.name))?;
        if self.first.is_none() {
            bail!("{} is empty; expected a tar", self.name);
        }
        Ok(())
    }

    pub(super) fn into_body(self) -> (Body, Progress) {
        let progress = self.progress.clone();
        (StreamBody::new(self).boxed(), progress)
    }
}

impl futures_core::Stream for Input {
    type Item = io::Result<Frame<Bytes>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = match self.first.take() {
            Some(first) => Some(Ok(first)),
            None => std::task::ready!(self.chunks.poll_recv(context)),
        };
        let (bytes, fault) = &mut *self.progress.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &next {
            Some(Ok(chunk)) => *bytes += chunk.len() as u64,
            Some(Err(error)) => {
                *fault = Some(anyhow::anyhow!("cannot read {}: {error}", self.name))
            }
            None => {}
        }
        Poll::Ready(next.map(|chunk| chunk.map(Frame::data)))
    }
}

/// A reader or writer that reports its progress.
struct WithProgress<R, F>(R, F);

impl<R: Read, F: FnMut(u64)> Read for WithProgress<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| (self.1)(*bytes as u64))
    }
}

impl<W: Write, F: FnMut(u64)> Write for WithProgress<W, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|bytes| (self.1)(*bytes as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Cuts what is written into chunks for the request body.
struct Chunker {
    sender: mpsc::Sender<io::Result<Bytes>>,
    withheld: VecDeque<Vec<u8>>,
    filling: Vec<u8>,
}

impl Chunker {
    fn send_until(&mut self, left: usize) -> io::Result<()> {
        let count = self.withheld.len().saturating_sub(left);
        for chunk in self.withheld.drain(..count).filter(|chunk| !chunk.is_empty()) {
            let sent = self.sender.blocking_send(Ok(chunk.into()));
            sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        }
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.withheld.push_back(std::mem::take(&mut self.filling));
        self.send_until(0)
    }
}

impl Write for Chunker {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.filling.extend_from_slice(bytes);
        if self.filling.len() >= CHUNK_BYTES {
            self.withheld.push_back(std::mem::take(&mut self.filling));
            self.send_until(WITHHELD_CHUNKS)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Copies `source`, decompressed if its first bytes say so.
fn decompress(mut source: impl Read, out: &mut impl Write) -> io::Result<()> {
    let mut head = Vec::new();
    source.by_ref().take(6).read_to_end(&mut head)?;
    let mut source = BufReader::with_capacity(CHUNK_BYTES, head.as_slice().chain(source));
    let unsupported = |format: &str, program: &str| {
        let message = format!("{format} is not supported; pipe the file through `{program}`");
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    };
    match head.as_slice() {
        [0x1f, 0x8b, ..] => io::copy(&mut MultiGzDecoder::new(source), out).map(drop),
        // A frame, or a skippable one (RFC 8878, section 3.1).
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            unsupported("zstd", "zstd -d")
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0] => unsupported("xz", "xz -d"),
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31, 0x41] => unsupported("bzip2", "bzip2 -d"),
        _ => io::copy(&mut source, out).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    /// What reaches the node, and whether the input ended without an error.
    fn read(bytes: Vec<u8>) -> (Vec<u8>, bool) {
        let mut input = Input::new("test".into(), io::Cursor::new(bytes), |_| {});
        let mut sent = Vec::new();
        while let Some(chunk) = input.chunks.blocking_recv() {
            let Ok(chunk) = chunk else { return (sent, false) };
            sent.extend(chunk);
        }
        (sent, true)
    }

    #[test]
    fn compressed_input_is_detected_and_may_have_several_parts() {
        for input in [b"one two".to_vec(), [gzip(b"one "), gzip(b"two")].concat()] {
            assert_eq!(read(input), (b"one two".to_vec(), true));
        }
        assert_eq!(read(b"\xfd7zXZ\0...".to_vec()), (Vec::new(), false));
    }

    #[test]
    fn the_end_of_a_damaged_archive_never_reaches_the_node() {
        let plain = vec![7; 4 * CHUNK_BYTES];
        assert_eq!(read(gzip(&plain)), (plain.clone(), true));
        let mut damaged = gzip(&plain);
        let checksum = damaged.len() - 8;
        damaged[checksum] ^= 1;
        let (sent, is_complete) = read(damaged);
        assert!(!is_complete && sent.len() <= plain.len() - CHUNK_BYTES, "{}", sent.len());
    }
}
