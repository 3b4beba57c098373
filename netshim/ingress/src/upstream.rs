//! Pooled upstream connections to apps' service addresses.
//!
//! The node picks the replica for each connection, and a terminating replica gets no new ones. A
//! connection is reused for at most [`REUSE`], so requests stop before that replica is stopped.

mod connect;
mod retry;

use std::collections::HashMap;
use std::error::Error;
use std::hash::{Hash, Hasher};
use std::net::SocketAddrV4;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use addr::Affinity;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout_at;

use self::connect::connect;
use self::retry::RequestCopy;
use crate::body::Upload;
use crate::counters::Meter;
use crate::debug_log;
use crate::gates::Gates;
use crate::pages::Page;
use crate::task;

/// Shorter than a spec's `drain`, which defaults to 5 s.
const REUSE: Duration = Duration::from_secs(2);
/// Idle connections per app; further ones are closed.
const IDLE_MAX: usize = 256;
/// Header lines of a response. hyper allocates 64 bytes for each, in every response.
const HEADERS_MAX: usize = 250;
/// Open streams on one HTTP/2 connection; further ones get a new connection. Servers should allow
/// at least 100 (RFC 9113, section 6.5.2).
const STREAMS_MAX: usize = 64;
/// The connection's window has room for those of all its streams, so that clients which stop
/// reading do not stall the others.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Retries of a safe request whose connection broke before a response.
const RETRIES_MAX: u32 = 2;

/// How long a request is held while its app starts from zero replicas.
const COLD_START_TIMEOUT: Duration = Duration::from_secs(60);
const COLD_START_PAUSE: Duration = Duration::from_millis(20);

type Http1 = http1::SendRequest<Upload>;
type Http2 = http2::SendRequest<Upload>;

/// Where a request goes. Only requests with equal targets share connections.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) address: SocketAddrV4,
    pub(crate) affinity: Option<Affinity>,
    /// Set if the replicas speak TLS.
    pub(crate) server_name: Option<Arc<str>>,
}

/// A target is hashed twice for each request. Most have only an address, which takes one write.
impl Hash for Target {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { address, affinity, server_name } = self;
        hasher.write_u64(u64::from(address.ip().to_bits()) << 16 | u64::from(address.port()));
        if affinity.is_some() || server_name.is_some() {
            (affinity, server_name).hash(hasher);
        }
    }
}

impl Target {
    pub(crate) fn plain(address: SocketAddrV4) -> Self {
        Self { address, affinity: None, server_name: None }
    }

    /// Logs a failure with its causes, which an error page does not show.
    fn log(&self, step: &str, error: &dyn Error) {
        let causes = std::fmt::from_fn(|f| {
            std::iter::successors(Some(error), |it| (*it).source())
                .try_for_each(|it| write!(f, ": {it}"))
        });
        debug_log::add(format_args!("{step} {} failed{causes}", self.address));
    }
}

/// Idle connections, each with its creation time.
type Idle = HashMap<Target, Vec<(Instant, Http1)>>;

/// An HTTP/2 connection. Each of its open streams holds a clone of `streams`.
#[derive(Clone)]
struct SharedConnection {
    since: Instant,
    sender: Http2,
    streams: Arc<()>,
}

/// Connections of one thread.
#[derive(Clone, Default)]
pub(crate) struct Pool {
    idle: Arc<Mutex<Idle>>,
    shared: Arc<Mutex<HashMap<Target, SharedConnection>>>,
    cold_starts: Arc<Gates>,
}

impl Pool {
    fn take(&self, to: &Target) -> Option<(Instant, Http1)> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let of_app = idle.get_mut(to)?;
        std::iter::from_fn(|| of_app.pop())
            .find(|(since, sender)| since.elapsed() < REUSE && sender.is_ready())
    }

    /// Returns a connection to the pool once its response has been read.
    fn keep(&self, to: Target, since: Instant, mut sender: Http1) {
        if sender.is_ready() {
            return self.put(to, since, sender);
        }
        let pool = self.clone();
        task::spawn(async move {
            if sender.ready().await.is_ok() {
                pool.put(to, since, sender);
            }
        });
    }

    fn put(&self, to: Target, since: Instant, sender: Http1) {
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
        shared.retain(|_, connection| connection.since.elapsed() < REUSE);
    }

    /// Waits until an app accepts a connection, which is kept for the request. Of the requests that
    /// wait for one app, only the first keeps trying, so that a crowd does not occupy the thread.
    pub(crate) async fn await_replica(
        &self,
        to: &Target,
        http2: bool,
        meter: Meter,
    ) -> Result<(), Page> {
        let deadline = tokio::time::Instant::now() + COLD_START_TIMEOUT;
        let mut turn: Option<OwnedSemaphorePermit> = None;
        loop {
            match self.prepare(to, http2, meter).await {
                Err(Page::NoReplica) if tokio::time::Instant::now() < deadline => {}
                Err(Page::NoReplica) => return Err(Page::NoReplica),
                result => {
                    // Closing the gate has all others try again.
                    turn.iter().for_each(|turn| turn.semaphore().close());
                    return result;
                }
            }
            if turn.is_none() {
                let gate = self.cold_starts.of(to.address, None).acquire_owned();
                turn = timeout_at(deadline, gate).await.map_err(|_| Page::NoReplica)?.ok();
            }
            if turn.is_some() {
                tokio::time::sleep(COLD_START_PAUSE).await;
            }
        }
    }

    /// Makes sure that there is a connection for the next request.
    async fn prepare(&self, to: &Target, http2: bool, meter: Meter) -> Result<(), Page> {
        if http2 {
            meter.waiting();
            return self.shared_connection(to).await.map(drop);
        }
        let (since, mut sender) = match self.take(to) {
            Some(idle) => idle,
            None => {
                meter.waiting();
                connect_http1(to).await?
            }
        };
        sender.ready().await.map_err(|_| Page::BadGateway)?;
        self.put(to.clone(), since, sender);
        Ok(())
    }

    /// Sends a request over HTTP/1.1, retrying if that is safe.
    pub(crate) async fn send_http1(
        &self,
        to: Target,
        mut request: Request<Upload>,
    ) -> Result<Response<Incoming>, Page> {
        let mut retries = 0;
        loop {
            // After one failure, the other idle connections may lead to the same dead replica.
            let idle = if retries == 0 { self.take(&to) } else { None };
            let (since, mut sender) = match idle {
                Some(idle) => idle,
                None => Box::pin(connect_http1(&to)).await?,
            };
            let again = RequestCopy::of(&request);
            let mut error = match sender.try_send_request(request).await {
                Ok(response) => {
                    self.keep(to, since, sender);
                    return Ok(response);
                }
                Err(error) => error,
            };
            to.log("a request to", error.error());
            match error.take_message().or_else(|| again?.into_request()) {
                Some(unsent) if retries < RETRIES_MAX => request = unsent,
                _ => return Err(error_page(error.error())),
            }
            retries += 1;
        }
    }

    /// Sends a request over a shared HTTP/2 connection. The stream counts against that
    /// connection's limit until the second result is dropped.
    pub(crate) async fn send_http2(
        &self,
        to: Target,
        request: Request<Upload>,
    ) -> Result<(Response<Incoming>, Arc<()>), Page> {
        let SharedConnection { mut sender, streams, .. } = self.shared_connection(&to).await?;
        let response = sender.send_request(request).await;
        let response = response.inspect_err(|error| to.log("a request to", error));
        Ok((response.map_err(|error| error_page(&error))?, streams))
    }

    async fn shared_connection(&self, to: &Target) -> Result<SharedConnection, Page> {
        let all = || self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let is_usable = |known: &&SharedConnection| {
            known.since.elapsed() < REUSE
                && !known.sender.is_closed()
                && Arc::strong_count(&known.streams) <= STREAMS_MAX
        };
        if let Some(known) = all().get(to).filter(is_usable) {
            return Ok(known.clone());
        }
        let io = TokioIo::new(connect(to, true).await?);
        let handshake = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(2 * STREAMS_MAX as u32 * STREAM_WINDOW_BYTES)
            .handshake(io);
        let shaken =
            handshake.await.inspect_err(|error| to.log("the HTTP/2 handshake with", error));
        let (sender, connection) = shaken.map_err(|_| Page::BadGateway)?;
        task::spawn(async { drop(connection.await) });
        let new = SharedConnection { since: Instant::now(), sender, streams: Arc::default() };
        all().insert(to.clone(), new.clone());
        Ok(new)
    }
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
    if error.is_parse() { Page::InvalidResponse } else { Page::BadGateway }
}

async fn connect_http1(to: &Target) -> Result<(Instant, Http1), Page> {
    let io = TokioIo::new(connect(to, false).await?);
    // A proxy repairs both (RFC 9112, sections 5.1 and 5.2).
    let handshake = http1::Builder::new()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .max_headers(HEADERS_MAX)
        .handshake(io);
    let (sender, connection) = handshake.await.map_err(|_| Page::BadGateway)?;
    task::spawn(async { drop(connection.with_upgrades().await) });
    Ok((Instant::now(), sender))
}
