//! The way to an app's replicas: connections to its own address, used for more than one request.
//!
//! Which replica a connection leads to is the node's choice, and one that leaves gets no new ones. A connection is used again for
//! [`REUSE`] at most: before a leaving replica is told to stop, no request goes there any more.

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
use crate::pages::Page;

/// Less than `drain` of a spec, which is 5 s unless it says otherwise.
const REUSE: Duration = Duration::from_secs(2);
/// Unused connections to one app; one more is closed.
const IDLE_MAX: usize = 256;
/// Replicas that are tried where one refuses the connection; each gets another one's turn.
const TRIES: u32 = 4;
/// Before the last try: an app may just have lost its only replica's program.
const PAUSE: Duration = Duration::from_millis(250);
/// Within it, TCP has asked four replicas.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Retries of a safe request whose connection broke before a response.
const RETRIES_MAX: u32 = 2;

type Http1 = http1::SendRequest<Upload>;
type Http2 = http2::SendRequest<Upload>;

/// Unused ones by app, each with its beginning.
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

    /// Keeps a connection as soon as its answer has been read.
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

    /// Closes what nobody uses.
    pub(crate) fn sweep(&self) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|_, of_app| {
            of_app.retain(|(since, _)| since.elapsed() < REUSE);
            !of_app.is_empty()
        });
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.retain(|_, (since, _)| since.elapsed() < REUSE);
    }

    /// Asks an app, by HTTP/1.1.
    pub(crate) async fn ask(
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
                _ => return Err(page_of(error.error())),
            }
            retries += 1;
        }
    }

    /// Asks an app by HTTP/2, whose connections carry many requests at once.
    pub(crate) async fn ask_http2(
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
                let (sender, connection) = made.map_err(|_| Page::Broken)?;
                tokio::spawn(connection);
                let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
                shared.insert(to, (Instant::now(), sender.clone()));
                sender
            }
        };
        sender.send_request(request).await.map_err(|error| page_of(&error))
    }
}

/// The same request for another connection, if asking twice does no harm.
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

/// Whose fault it is.
fn page_of(error: &hyper::Error) -> Page {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(page) = error.downcast_ref() {
            return *page;
        }
        cause = error.source();
    }
    Page::Broken
}

async fn connect_http1(to: SocketAddrV4) -> Result<(Instant, Http1), Page> {
    let io = TokioIo::new(connect(to).await?);
    let (sender, connection) = http1::handshake(io).await.map_err(|_| Page::Broken)?;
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
                    // It only saves time.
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
