//! Pooled upstream connections to apps' service addresses.
//!
//! The node picks the replica for each connection, and a terminating replica gets no new ones. A
//! connection is reused for at most [`REUSE`], so requests stop before that replica is stopped.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::net::SocketAddrV4;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hyper::body::{Body as _, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::body::Upload;
use crate::counters::Meter;
use crate::pages::Page;

/// Shorter than a spec's `drain`, which defaults to 5 s.
const REUSE: Duration = Duration::from_secs(2);
/// Idle connections per app; further ones are closed.
const IDLE_MAX: usize = 256;
/// Attempts when a connection is refused. Each goes to the next replica.
const TRIES: u32 = 4;
/// The pause before the last attempt, in case the app's only replica is restarting.
const PAUSE: Duration = Duration::from_millis(250);
/// Long enough for SYN retransmissions to reach four replicas, and to outlast a restart of the
/// agent, which carries the packets. The fourth is sent after 15 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(16);
/// Retries of a safe request whose connection broke before a response.
const RETRIES_MAX: u32 = 2;

/// How long a request is held while its app starts from zero replicas.
const COLD_START_TIMEOUT: Duration = Duration::from_secs(60);

type Http1 = http1::SendRequest<Upload>;
type Http2 = http2::SendRequest<Upload>;

/// Idle connections by app, each with its creation time.
type Idle = HashMap<SocketAddrV4, Vec<(Instant, Http1)>>;

/// Connections of one thread.
#[derive(Clone, Default)]
pub(crate) struct Pool {
    idle: Arc<Mutex<Idle>>,
    shared: Arc<Mutex<HashMap<SocketAddrV4, (Instant, Http2)>>>,
}

impl Pool {
    fn take(&self, to: SocketAddrV4) -> Option<(Instant, Http1)> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let of_app = idle.get_mut(&to)?;
        std::iter::from_fn(|| of_app.pop())
            .find(|(since, sender)| since.elapsed() < REUSE && sender.is_ready())
    }

    /// Returns a connection to the pool once its response has been read.
    fn keep(&self, to: SocketAddrV4, since: Instant, mut sender: Http1) {
        if sender.is_ready() {
            return self.put(to, since, sender);
        }
        let pool = self.clone();
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                pool.put(to, since, sender);
            }
        });
    }

    fn put(&self, to: SocketAddrV4, since: Instant, sender: Http1) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let of_app = idle.entry(to).or_default();
        if of_app.len() < IDLE_MAX {
            of_app.push((since, sender));
        }
    }

    /// Closes idle connections that are too old to reuse.
    pub(crate) fn sweep(&self) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|_, of_app| {
            of_app.retain(|(since, _)| since.elapsed() < REUSE);
            !of_app.is_empty()
        });
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.retain(|_, (since, _)| since.elapsed() < REUSE);
    }

    /// Waits until an app accepts a connection, which is kept for the request.
    pub(crate) async fn await_replica(&self, to: SocketAddrV4, meter: &Meter) -> Result<(), Page> {
        let began = Instant::now();
        let (since, sender) = loop {
            if let Some(idle) = self.take(to) {
                break idle;
            }
            meter.waiting();
            match connect_http1(to).await {
                Ok((since, mut sender)) => {
                    sender.ready().await.map_err(|_| Page::BadGateway)?;
                    break (since, sender);
                }
                Err(page) if began.elapsed() > COLD_START_TIMEOUT => return Err(page),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        };
        self.put(to, since, sender);
        Ok(())
    }

    /// Sends a request over HTTP/1.1, retrying if that is safe.
    pub(crate) async fn send_http1(
        &self,
        to: SocketAddrV4,
        mut request: Request<Upload>,
    ) -> Result<Response<Incoming>, Page> {
        let mut retries = 0;
        loop {
            // After one failure, the other idle connections may lead to the same dead replica.
            let idle = if retries == 0 { self.take(to) } else { None };
            let (since, mut sender) = match idle {
                Some(idle) => idle,
                None => Box::pin(connect_http1(to)).await?,
            };
            let again = copy(&request);
            let mut error = match sender.try_send_request(request).await {
                Ok(response) => {
                    self.keep(to, since, sender);
                    return Ok(response);
                }
                Err(error) => error,
            };
            match error.take_message().or(again) {
                Some(unsent) if retries < RETRIES_MAX => request = unsent,
                _ => return Err(error_page(error.error())),
            }
            retries += 1;
        }
    }

    /// Sends a request over a shared HTTP/2 connection.
    pub(crate) async fn send_http2(
        &self,
        to: SocketAddrV4,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, Page> {
        let known = {
            let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
            shared.retain(|_, (since, sender)| since.elapsed() < REUSE && !sender.is_closed());
            shared.get(&to).map(|(_, sender)| sender.clone())
        };
        let mut sender = match known {
            Some(sender) => sender,
            None => {
                let io = TokioIo::new(connect(to).await?);
                let made = http2::handshake(TokioExecutor::new(), io).await;
                let (sender, connection) = made.map_err(|_| Page::BadGateway)?;
                tokio::spawn(connection);
                let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
                shared.insert(to, (Instant::now(), sender.clone()));
                sender
            }
        };
        sender.send_request(request).await.map_err(|error| error_page(&error))
    }
}

/// Copies a request for a retry, if it is safe and has no body.
fn copy(request: &Request<Upload>) -> Option<Request<Upload>> {
    let safe = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    if !safe || !request.body().is_end_stream() {
        return None;
    }
    let mut copy = Request::new(Upload::default());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    Some(copy)
}

/// The error page: that of a failed upload, otherwise 502.
fn error_page(error: &hyper::Error) -> Page {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(page) = error.downcast_ref() {
            return *page;
        }
        cause = error.source();
    }
    Page::BadGateway
}

async fn connect_http1(to: SocketAddrV4) -> Result<(Instant, Http1), Page> {
    let io = TokioIo::new(connect(to).await?);
    let (sender, connection) = http1::handshake(io).await.map_err(|_| Page::BadGateway)?;
    tokio::spawn(connection.with_upgrades());
    Ok((Instant::now(), sender))
}

async fn connect(to: SocketAddrV4) -> Result<TcpStream, Page> {
    let tried = async {
        let mut tries = 1;
        loop {
            match TcpStream::connect(to).await {
                Err(error)
                    if tries == TRIES || error.kind() != io::ErrorKind::ConnectionRefused =>
                {
                    return Err(error);
                }
                Err(_) if tries + 1 == TRIES => tokio::time::sleep(PAUSE).await,
                Err(_) => {}
                Ok(stream) => {
                    // Only an optimization, so errors are ignored.
                    let _ = stream.set_nodelay(true);
                    return Ok(stream);
                }
            }
            tries += 1;
        }
    };
    let tried = tokio::time::timeout(CONNECT_TIMEOUT, tried).await;
    tried.ok().and_then(Result::ok).ok_or(Page::NoReplica)
}
