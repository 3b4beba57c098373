//! Byte streams that do not lose a response which comes before the end of its request.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::server::TlsStream;

use crate::batch::BatchWriter;
use crate::read_waker::ReadWaker;

/// How long the rest of an upload is read and dropped: in total, and while nothing arrives.
const LINGER_MAX: Duration = Duration::from_secs(30);
const LINGER_IDLE: Duration = Duration::from_secs(5);

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Duplex for T {}

/// One type for plain and TLS streams to clients and replicas, so that hyper is compiled once.
pub(crate) struct Stream {
    inner: Pin<Box<dyn Duplex>>,
    peer: Peer,
    read_waker: ReadWaker,
}

enum Peer {
    /// The socket below a TLS session, or a batch above one. The session is in a stream of its own.
    Indirect,
    /// A replica may answer and close while it is still written to. Such a write counts as done,
    /// so that the answer is read.
    Replica,
    /// Closing a socket with unread data resets the connection, which erases the response at the
    /// client (RFC 9112, section 9.6). So the rest of an upload is read first.
    Client { is_uploading: Arc<AtomicBool>, linger: Option<(Instant, Pin<Box<Sleep>>)> },
}

/// The constructors that a handshake calls are neither generic nor inlined, so that reading and
/// writing are compiled with this crate, for speed.
impl Stream {
    fn new(inner: Pin<Box<dyn Duplex>>, peer: Peer) -> Self {
        Self { inner, peer, read_waker: ReadWaker::default() }
    }

    #[inline(never)]
    pub(crate) fn below_tls(inner: TcpStream) -> Self {
        Self::new(Box::pin(inner), Peer::Indirect)
    }

    pub(crate) fn batched(inner: BatchWriter) -> Self {
        Self::new(Box::pin(inner), Peer::Indirect)
    }

    pub(crate) fn to_replica(inner: impl Duplex + 'static) -> Self {
        Self::new(Box::pin(inner), Peer::Replica)
    }

    /// `is_uploading` says whether the last request had a body.
    #[inline(never)]
    pub(crate) fn to_client(inner: TcpStream, is_uploading: Arc<AtomicBool>) -> Self {
        Self::new(Box::pin(inner), Peer::Client { is_uploading, linger: None })
    }

    #[inline(never)]
    pub(crate) fn to_tls_client(inner: TlsStream<Self>, is_uploading: Arc<AtomicBool>) -> Self {
        Self::new(Box::pin(inner), Peer::Client { is_uploading, linger: None })
    }

    fn tolerate<T>(&self, result: io::Result<T>, otherwise: T) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        Poll::Ready(match (&self.peer, result.as_ref().map_err(io::Error::kind)) {
            (Peer::Replica, Err(BrokenPipe | ConnectionReset)) => Ok(otherwise),
            _ => result,
        })
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { inner, peer, read_waker } = &mut *self;
        match peer {
            Peer::Indirect => inner.as_mut().poll_read(cx, buffer),
            _ => read_waker.poll(cx, |cx| inner.as_mut().poll_read(cx, buffer)),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(self.inner.as_mut().poll_write(cx, bytes));
        self.tolerate(result, bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // The kernel has a shorter path for send(2) than for writev(2).
        if let [only] = parts {
            return self.poll_write(cx, only);
        }
        let result = ready!(self.inner.as_mut().poll_write_vectored(cx, parts));
        self.tolerate(result, parts.iter().map(|part| part.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(self.inner.as_mut().poll_flush(cx));
        self.tolerate(result, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { inner, peer, read_waker } = &mut *self;
        let Peer::Client { is_uploading, linger } = peer else {
            return inner.as_mut().poll_shutdown(cx);
        };
        if linger.is_none() {
            ready!(inner.as_mut().poll_shutdown(cx))?;
            if !is_uploading.load(Relaxed) {
                return Poll::Ready(Ok(()));
            }
        }
        let start = || (Instant::now() + LINGER_MAX, Box::pin(sleep(LINGER_IDLE)));
        let (end, timer) = linger.get_or_insert_with(start);
        let mut space = [MaybeUninit::uninit(); 16 << 10];
        while Instant::now() < *end {
            let mut buffer = ReadBuf::uninit(&mut space);
            match read_waker.poll(cx, |cx| inner.as_mut().poll_read(cx, &mut buffer)) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    timer.as_mut().reset(Instant::now() + LINGER_IDLE);
                }
                Poll::Ready(_) => break,
                Poll::Pending => return timer.as_mut().poll(cx).map(Ok),
            }
        }
        Poll::Ready(Ok(()))
    }
}
