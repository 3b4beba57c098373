//! One client connection: PROXY header, TLS handshake, HTTP, and the timeouts of each.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use hyper::header::HeaderValue;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::LazyConfigAcceptor;

use crate::admission::Permit;
use crate::batch::BatchWriter;
use crate::head_timer::HeadTimer;
use crate::server::ProcessState;
use crate::streams::Stream;
use crate::task::Task;
use crate::tls::{ACME_TLS, Identity};
use crate::upstream::Pool;
use crate::{headers, options, proxy_protocol, request};

/// For PROXY header and TLS handshake together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;
/// Buffered response data per HTTP/2 stream.
const STREAM_BUFFER_BYTES: usize = 64 << 10;
/// NAT gateways forget connections that are silent for longer.
const KEEPALIVE_MAX: Duration = Duration::from_secs(45);
/// How a client of HTTP/2 without TLS begins (RFC 9113, section 3.4).
const HTTP2_PREFACE: [u8; 4] = *b"PRI ";
/// The pause while only a part of that has arrived.
const PREFACE_PAUSE: Duration = Duration::from_millis(20);

/// The context of one listener on one thread.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) shared: Arc<ProcessState>,
    pub(crate) pool: Pool,
    pub(crate) https: bool,
    /// Closed once another process has taken over.
    pub(crate) retiring: watch::Receiver<()>,
}

/// The context of one connection's requests.
pub(crate) struct Client {
    pub(crate) ip: IpAddr,
    /// `ip` as text, so that it is not formatted for each request.
    ip_header: Option<HeaderValue>,
    pub(crate) server: Server,
    /// The name in the TLS handshake.
    pub(crate) sni: Option<String>,
    pub(crate) identity: Option<Box<Identity>>,
    /// The last HTTP/1 request had a body, of which a part may be unread.
    pub(crate) is_uploading: Arc<AtomicBool>,
    /// Requests waiting for a replica. That time does not count as client idleness.
    waiting: AtomicU32,
    progress: AtomicBool,
    pub(crate) permit: Permit,
}

/// Suspends the connection's idle timeout while a replica is working.
pub(crate) struct BusyGuard(Arc<Client>);

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
        self.0.mark_progress();
    }
}

impl Client {
    pub(crate) fn busy(self: &Arc<Self>) -> BusyGuard {
        self.waiting.fetch_add(1, Relaxed);
        BusyGuard(self.clone())
    }

    /// The address of a request's origin, which behind a proxy is not the connection's.
    pub(crate) fn ip_header(&self, origin: IpAddr) -> Option<HeaderValue> {
        if origin == self.ip { self.ip_header.clone() } else { headers::of_address(origin) }
    }

    pub(crate) fn mark_progress(&self) {
        self.progress.store(true, Relaxed);
    }

    /// Completes after a period in which the client neither sent a request nor took a response.
    async fn idle(&self, period: Duration) {
        loop {
            sleep(period).await;
            if !self.progress.swap(false, Relaxed) && self.waiting.load(Relaxed) == 0 {
                return;
            }
        }
    }
}

/// Each phase is boxed: an idle connection pays only for the one that it is in.
pub(crate) async fn serve(stream: TcpStream, peer: IpAddr, server: Server, permit: Permit) {
    let client_timeout = server.shared.snapshot().client_timeout;
    // These fail only on a closed connection. The user timeout ends a client that stops reading.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_tcp_user_timeout(&stream, client_timeout.as_millis() as u32);
    // Keepalive finds vanished clients of WebSockets and event streams. The user timeout also ends
    // a connection whose probes go unanswered, so many must fit into it.
    let share = |parts: u32| (client_timeout / parts).clamp(Duration::from_secs(1), KEEPALIVE_MAX);
    let _ = sockopt::set_tcp_keepidle(&stream, share(4));
    let _ = sockopt::set_tcp_keepintvl(&stream, share(12));
    let _ = sockopt::set_socket_keepalive(&stream, true);
    let mut eviction = permit.eviction();
    let handshake = Box::pin(handshake(stream, peer, server, permit));
    let Some(Some((io, client, http2))) = eviction.guard(handshake).await else {
        return;
    };
    eviction.guard(serve_http(io, client, http2, client_timeout)).await;
}

/// What is behind this box is compiled with this crate, for speed.
#[inline(never)]
fn serve_http(io: Stream, client: Arc<Client>, http2: bool, client_timeout: Duration) -> Task {
    match http2 {
        true => Box::pin(serve_http2(io, client, client_timeout)),
        false => Box::pin(serve_http1(io, client, client_timeout)),
    }
}

/// Also returns whether the client speaks HTTP/2.
async fn handshake(
    mut stream: TcpStream,
    peer: IpAddr,
    server: Server,
    permit: Permit,
) -> Option<(Stream, Arc<Client>, bool)> {
    let snapshot = server.shared.snapshot();
    let client_timeout = snapshot.client_timeout;
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT.min(client_timeout);
    let ip = match options::contains(&snapshot.proxies, peer) {
        true => timeout_at(deadline, proxy_protocol::read(&mut stream, peer)).await.ok()??,
        false => peer,
    };
    let (ip, (sni, identity, is_uploading, waiting, progress)) =
        (ip.to_canonical(), Default::default());
    let permit = permit.of_client(ip)?;
    let ip_header = headers::of_address(ip);
    let mut client =
        Client { ip, ip_header, server, sni, identity, is_uploading, waiting, progress, permit };
    let is_uploading = client.is_uploading.clone();
    if !client.server.https {
        drop(snapshot);
        let http2 = timeout(client_timeout, has_http2_preface(&stream)).await.ok()??;
        return Some((Stream::to_client(stream, is_uploading), Arc::new(client), http2));
    }
    let hello =
        LazyConfigAcceptor::new(rustls::server::Acceptor::default(), Stream::below_tls(stream));
    let hello = timeout_at(deadline, hello).await.ok()?.ok()?;
    let (config, verifier) = snapshot.tls.choose(&hello.client_hello())?;
    let stream = timeout_at(deadline, hello.into_stream(config)).await.ok()?.ok()?;
    let session = stream.get_ref().1;
    if session.alpn_protocol() == Some(ACME_TLS) {
        return None;
    }
    let chain = verifier.zip(session.peer_certificates());
    client.identity = chain.and_then(|(verifier, chain)| verifier.identify(chain)).map(Box::new);
    client.sni = session.server_name().map(str::to_owned);
    let http2 = session.alpn_protocol() == Some(b"h2");
    Some((Stream::to_tls_client(stream, is_uploading), Arc::new(client), http2))
}

/// `None` if the client has gone.
async fn has_http2_preface(stream: &TcpStream) -> Option<bool> {
    let mut start = [0; HTTP2_PREFACE.len()];
    loop {
        let length = stream.peek(&mut start).await.ok().filter(|length| *length > 0)?;
        if length == start.len() || !HTTP2_PREFACE.starts_with(start.get(..length)?) {
            return Some(start == HTTP2_PREFACE);
        }
        sleep(PREFACE_PAUSE).await;
    }
}

async fn serve_http1(io: Stream, client: Arc<Client>, client_timeout: Duration) {
    let mut http = http1::Builder::new();
    http.timer(HeadTimer::new(client_timeout))
        .header_read_timeout(client_timeout)
        .max_buf_size(HEAD_BYTES_MAX);
    let service = service_fn(move |request| request::serve(client.clone(), request));
    // Client disconnects are routine and not logged.
    let _ = http.serve_connection(TokioIo::new(io), service).with_upgrades().await;
}

async fn serve_http2(io: Stream, client: Arc<Client>, client_timeout: Duration) {
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(STREAMS_MAX)
        .max_send_buf_size(STREAM_BUFFER_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX as u32);
    let (mut retiring, own) = (client.server.retiring.clone(), client.clone());
    let service = service_fn(move |request| request::serve(own.clone(), request));
    let batched = BatchWriter::new(io);
    let io = TokioIo::new(Stream::batched(batched.clone()));
    let mut connection = pin!(http.serve_connection(io, service));
    tokio::select! {
        () = batched.drive(connection.as_mut()) => return,
        _ = retiring.changed() => {}
        () = client.idle(client_timeout) => {}
    }
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        () = batched.drive(connection) => {}
        () = client.idle(client_timeout) => {}
    }
}
