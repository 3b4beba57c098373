//! One client connection: PROXY header, TLS handshake, HTTP, and the timeouts of each.

use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

use crate::server::{Permit, ProcessState};
use crate::tls::ACME_TLS;
use crate::upstream::Pool;
use crate::{proxy_protocol, request, routes};

/// For PROXY header and TLS handshake together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;
/// Buffered response data per HTTP/2 stream.
const STREAM_BUFFER_BYTES: usize = 64 << 10;
/// TCP keepalive finds vanished clients of WebSockets and event streams.
const KEEPALIVE: Duration = Duration::from_secs(45);

/// One type for plain and TLS streams, so that hyper is compiled once.
trait Stream: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}
type Io = TokioIo<Pin<Box<dyn Stream>>>;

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
    pub(crate) server: Server,
    /// The name in the TLS handshake.
    pub(crate) sni: Option<String>,
    /// The CA that verified the client's certificate, and the certificate as a `Client-Cert` value
    /// (RFC 9440).
    pub(crate) identity: Option<(Arc<str>, HeaderValue)>,
    /// Requests waiting for a replica. That time does not count as client idleness.
    waiting: AtomicU32,
    progress: AtomicBool,
    _permit: Permit,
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
    let _ = sockopt::set_tcp_keepidle(&stream, KEEPALIVE);
    let _ = sockopt::set_socket_keepalive(&stream, true);
    let handshake = Box::pin(handshake(stream, peer, server, permit));
    match timeout(HANDSHAKE_TIMEOUT.min(client_timeout), handshake).await {
        Ok(Some((io, client, true))) => Box::pin(serve_http2(io, client, client_timeout)).await,
        Ok(Some((io, client, false))) => Box::pin(serve_http1(io, client, client_timeout)).await,
        Ok(None) | Err(_) => {}
    }
}

/// Also returns whether HTTP/2 was negotiated.
async fn handshake(
    mut stream: TcpStream,
    peer: IpAddr,
    server: Server,
    permit: Permit,
) -> Option<(Io, Arc<Client>, bool)> {
    let snapshot = server.shared.snapshot();
    let ip = match routes::contains(&snapshot.proxies, peer) {
        true => proxy_protocol::read(&mut stream, peer).await?.to_canonical(),
        false => peer,
    };
    let (sni, identity, waiting, progress) = Default::default();
    let mut client =
        Client { ip, server, sni, identity, waiting, progress, _permit: permit.of_client(ip)? };
    if !client.server.https {
        return Some((TokioIo::new(Box::pin(stream)), Arc::new(client), false));
    }
    let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await.ok()?;
    let (config, ca) = snapshot.tls.choose(&hello.client_hello())?;
    let stream = hello.into_stream(config).await.ok()?;
    let session = stream.get_ref().1;
    if session.alpn_protocol() == Some(ACME_TLS) {
        return None;
    }
    let leaf = session.peer_certificates().and_then(<[_]>::first);
    client.identity =
        ca.zip(leaf.and_then(|der| format!(":{}:", STANDARD.encode(der)).try_into().ok()));
    client.sni = session.server_name().map(str::to_owned);
    let http2 = session.alpn_protocol() == Some(b"h2");
    Some((TokioIo::new(Box::pin(stream)), Arc::new(client), http2))
}

async fn serve_http1(io: Io, client: Arc<Client>, client_timeout: Duration) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(client_timeout).max_buf_size(HEAD_BYTES_MAX);
    let service = service_fn(move |request| Box::pin(request::serve(client.clone(), request)));
    // Client disconnects are routine and not logged.
    let _ = http.serve_connection(io, service).with_upgrades().await;
}

async fn serve_http2(io: Io, client: Arc<Client>, client_timeout: Duration) {
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(STREAMS_MAX)
        .max_send_buf_size(STREAM_BUFFER_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX as u32);
    let (mut retiring, own) = (client.server.retiring.clone(), client.clone());
    let service = service_fn(move |request| Box::pin(request::serve(own.clone(), request)));
    let mut connection = pin!(http.serve_connection(io, service));
    tokio::select! {
        _ = connection.as_mut() => return,
        _ = retiring.changed() => {}
        () = client.idle(client_timeout) => {}
    }
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        _ = connection => {}
        () = client.idle(client_timeout) => {}
    }
}
