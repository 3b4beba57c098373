//! Joins the frames that an HTTP/2 connection writes in one poll.
//!
//! `h2` flushes after each DATA frame. That costs a TLS record and a system call for each response,
//! also when several are ready. Nothing here waits for further frames, so no latency is added.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::streams::Stream;

/// The content of one TLS record. A batch is sent before it would grow beyond that, and a larger
/// write is not copied.
const BATCH_BYTES_MAX: usize = 16 << 10;

/// A stream whose small writes are sent by [`BatchWriter::drive`], and not by a flush.
#[derive(Clone)]
pub(crate) struct BatchWriter(Arc<Mutex<Batch>>);

struct Batch {
    stream: Stream,
    /// It is freed once it is sent, so that an idle connection has no buffer.
    unsent: Vec<u8>,
}

impl Batch {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length if length < self.unsent.len() => drop(self.unsent.drain(..length)),
                _ => self.unsent = Vec::new(),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl BatchWriter {
    pub(crate) fn new(stream: Stream) -> Self {
        Self(Arc::new(Mutex::new(Batch { stream, unsent: Vec::new() })))
    }

    fn lock(&self) -> MutexGuard<'_, Batch> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the connection that writes to a clone of this stream, until it ends or a write fails.
    pub(crate) async fn drive(&self, mut connection: Pin<&mut impl Future>) {
        let poll = |cx: &mut Context<'_>| {
            let has_ended = connection.as_mut().poll(cx).is_ready();
            let mut batch = self.lock();
            let sent = match batch.poll_send(cx) {
                Poll::Ready(Ok(())) => Pin::new(&mut batch.stream).poll_flush(cx),
                other => other,
            };
            // A connection that ends in good order has already waited for its shutdown.
            match has_ended || matches!(sent, Poll::Ready(Err(_))) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        };
        std::future::poll_fn(poll).await;
    }
}

impl AsyncRead for BatchWriter {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for BatchWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (mut batch, length) = (self.lock(), parts.iter().map(|part| part.len()).sum());
        if batch.unsent.len() + length > BATCH_BYTES_MAX {
            ready!(batch.poll_send(cx))?;
        }
        if length > BATCH_BYTES_MAX {
            return Pin::new(&mut batch.stream).poll_write_vectored(cx, parts);
        }
        batch.unsent.reserve(length);
        parts.iter().for_each(|part| batch.unsent.extend_from_slice(part));
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.lock();
        ready!(batch.poll_send(cx))?;
        Pin::new(&mut batch.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Waker;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[test]
    fn flushed_frames_are_sent_together_at_the_end_of_the_poll() {
        let (near, mut far) = duplex(64);
        let batched = BatchWriter::new(Stream::to_replica(near));
        let (mut writer, cx) = (batched.clone(), &mut Context::from_waker(Waker::noop()));
        let connection = pin!(async {
            for frame in [b"one", b"two"] {
                writer.write_all(frame).await.unwrap();
                writer.flush().await.unwrap();
            }
            assert_eq!(batched.lock().unsent, b"onetwo");
            std::future::pending::<()>().await;
        });
        assert!(pin!(batched.drive(connection)).poll(cx).is_pending());
        assert!(matches!(pin!(far.read(&mut [0; 64])).poll(cx), Poll::Ready(Ok(6))));
        assert_eq!(batched.lock().unsent.capacity(), 0);
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_bytes_in_order_and_bounds_the_batch() {
        let (near, mut far) = duplex(1000);
        let batched = BatchWriter::new(Stream::to_replica(near));
        let frames = [9, 16_000, 400, BATCH_BYTES_MAX, 1, 40_000, 7];
        let frames = frames.map(|length| vec![length as u8; length]);
        let mut writer = batched.clone();
        let connection = pin!(async {
            for frame in &frames {
                writer.write_all(frame).await.unwrap();
                assert!(batched.lock().unsent.len() <= BATCH_BYTES_MAX);
            }
            writer.shutdown().await.unwrap();
        });
        let mut received = Vec::new();
        tokio::join!(batched.drive(connection), far.read_to_end(&mut received)).1.unwrap();
        assert!(received == frames.concat());
    }
}
