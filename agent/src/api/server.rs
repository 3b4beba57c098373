//! The API server: one thread with one tokio runtime. Queries about the flock go to the core thread
//! ([`crate::calls`]).
//!
//! The listener thread accepts the network's connections. It keeps those that carry the votes of
//! replicated volumes, so that no slow handler and no crowd of clients delays a failover.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::body::Body;
use client::ErrorCode;
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Frame, Incoming, SizeHint};
use hyper_util::service::TowerToHyperService;
use identity::tls::{self, Caller};
use limits::Limit;
use netshim::podnet::HostNetwork;
use nix::sys::socket::{setsockopt, sockopt};
use quelea_http::Stream;
use rustls::{ClientConfig, ServerConfig};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::server::TlsStream;

use super::invited::Invitee;
use super::limiter::{Bounds, BusyGuard, Limiter, Permit};
use super::revocable::Revocable;
use super::router;
use crate::boxed;
use crate::error::ApiError;
use crate::node::{Limits, Network};
use crate::state::ServerState;

/// Authenticated connections from the network; an idle one is evicted for a new one.
const CONNECTIONS: Bounds = Bounds { all: 512, each: 128 };
/// Connections from this machine; more wait in the listen queue.
const LOCAL_CONNECTIONS: Bounds = Bounds { all: 128, each: 128 };
/// Connections in their TLS handshake. The limit is high enough for a real client to finish before
/// it is evicted, even during a flood from its own address.
const HANDSHAKES: Bounds = Bounds { all: 2048, each: 1024 };
/// Connections without a certificate, which may present an invite.
const INVITEES: Bounds = Bounds { all: 16, each: 4 };
/// The listen backlog (`net.core.somaxconn` may cap it). Beyond it a client waits a second.
const BACKLOG: u32 = 4096;
/// The TCP MSS in both directions: it fits the minimum MTU of 1,280 with IPv6. Images and volumes
/// must also cross paths that silently drop larger packets.
const SEGMENT_MAX_BYTES: u32 = 1_220;
/// A client that sends nothing for this long is disconnected.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Much longer than a client's own limit. A client is done first, and would lose its request if a
/// busy node gave up after that.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// An authenticated caller that gets no slot by then is refused.
const SLOT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection without a request is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the rest of a refused upload is drained.
const LINGER: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted: out of descriptors, for example.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Connections that a thread has been given but not yet taken. Further ones stay with the listener,
/// which can evict them.
const HANDOVERS_MAX: usize = 64;
/// A client offers this protocol (ALPN, RFC 7301) on a connection for votes. No server selects it,
/// so an older one serves the connection like any other.
const VOTES_PROTOCOL: &[u8] = b"quelea-votes/1";
/// An operator's connection ends after 30 s without an answer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 5;
/// A node's TLS `ClientHello` is shorter.
const HELLO_BYTES_MAX: usize = 1024;

/// The TLS configuration for sending votes.
pub(crate) fn for_votes(tls: &ClientConfig) -> Arc<ClientConfig> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![VOTES_PROTOCOL.to_vec()];
    Arc::new(tls)
}

/// Serves until the process ends.
///
/// # Errors
/// A socket that cannot be bound: which, and why.
pub(crate) async fn serve(
    shared: ServerState,
    (socket, owner): (PathBuf, u32),
    tcp: SocketAddr,
    tls: Arc<ServerConfig>,
    listener: Handle,
    ready: oneshot::Sender<anyhow::Result<()>>,
) {
    let listeners = bind(&socket, owner, tcp, &listener);
    let (unix, tcp) = match listeners {
        Ok(listeners) => listeners,
        Err(error) => {
            let _ = ready.send(Err(error));
            return;
        }
    };
    let _ = ready.send(Ok(()));
    crate::debugger::kill_leftovers(&shared.machine.run);
    let app = router::members(shared.clone());
    listener.spawn(serve_network(tcp, shared, (Handle::current(), app.clone()), tls));
    serve_local(unix, owner, app).await;
}

/// Serves root and `owner` on the unix socket. It has its own limit, so that the network cannot
/// lock it out.
async fn serve_local(listener: UnixListener, owner: u32, app: Router) {
    let limiter = Limiter::new(Limit::ApiConnections, LOCAL_CONNECTIONS);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if !stream.peer_cred().is_ok_and(|cred| [0, owner].contains(&cred.uid())) {
            continue;
        }
        let permit = limiter.wait(IpAddr::from(Ipv4Addr::UNSPECIFIED)).await;
        boxed::spawn(serve_caller(stream, app.clone(), Ok(Caller::Root), permit));
    }
}

/// A thread that serves connections from the network, with its routes and limits.
struct Server {
    runtime: Handle,
    /// Enforces [`HANDOVERS_MAX`].
    handovers: Arc<Semaphore>,
    acceptor: tokio_rustls::TlsAcceptor,
    trust: Arc<records::Keyring>,
    members: (Router, Limiter),
    invitees: (Router, Limiter),
}

/// Accepts connections. It serves those with votes on its own thread, and the others on `api`.
async fn serve_network(
    listener: TcpListener,
    shared: ServerState,
    (api, app): (Handle, Router),
    tls: Arc<ServerConfig>,
) {
    let server = |runtime, members, invitees| {
        Arc::new(Server {
            runtime,
            handovers: Arc::new(Semaphore::new(HANDOVERS_MAX)),
            acceptor: tls.clone().into(),
            trust: shared.trust.clone(),
            members: (members, Limiter::new(Limit::ApiConnections, CONNECTIONS)),
            invitees: (invitees, Limiter::new(Limit::ApiInviteConnections, INVITEES)),
        })
    };
    let api = server(api, app, router::invitees(shared.clone()));
    let votes = server(Handle::current(), router::voters(shared.clone()), Router::new());
    let unproven = Arc::new(Limiter::new(Limit::ApiHandshakes, HANDSHAKES));
    let sources = [
        unproven.source(0),
        api.members.1.source(0),
        api.invitees.1.source(0),
        votes.members.1.source(1),
    ];
    let (servers, core) = ([api, votes], shared.core.patient());
    boxed::spawn(async move {
        // This fails only while the agent exits.
        let _ = core.read(move |all: &Limits| sources.iter().for_each(|it| all.watch(it))).await;
    });
    // A wildcard covers the overlay's address too.
    let is_covered = listener.local_addr().is_ok_and(|addr| addr.ip().is_unspecified());
    boxed::spawn(serve_overlay(shared, is_covered, unproven.clone(), servers.clone()));
    accept(listener, &unproven, &servers).await;
}

/// Serves the nodes from which NAT hides this one.
async fn serve_overlay(
    shared: ServerState,
    is_covered: bool,
    unproven: Arc<Limiter>,
    servers: [Arc<Server>; 2],
) {
    let Ok(mut wanted) = shared.core.patient().read(Network::overlay_api).await else { return };
    let firewall = HostNetwork::default();
    loop {
        let addr = *wanted.borrow_and_update();
        firewall.set_overlay_api(addr);
        let serve = async {
            match addr.filter(|_| !is_covered).map(listen) {
                Some(Ok(listener)) => accept(listener, &unproven, &servers).await,
                // `mesh0` may be under repair. Peers report a port that stays closed.
                Some(Err(_)) => tokio::time::sleep(10 * ACCEPT_PAUSE).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = serve => {}
        }
    }
}

async fn accept(listener: TcpListener, unproven: &Limiter, servers: &[Arc<Server>; 2]) {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // A handshake can always be evicted, so this does not fail.
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let Some(permit) = unproven.enter(from.ip()) else { continue };
        boxed::spawn(hand_over(stream, from, permit, servers.clone()));
    }
}

/// Gives a connection to its thread, once it has sent its first bytes. Until then it costs a
/// descriptor, but no TLS buffers.
async fn hand_over(
    stream: TcpStream,
    from: SocketAddr,
    mut permit: Permit,
    [api, votes]: [Arc<Server>; 2],
) {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let choice = async {
        let server = if carries_votes(&stream).await.ok()? { votes } else { api };
        let handover = server.handovers.clone().acquire_owned().await.ok()?;
        Some((server, handover))
    };
    let choice = tokio::select! {
        _ = &mut permit.evicted => return,
        choice = tokio::time::timeout(HELLO_TIMEOUT, choice) => choice,
    };
    let (Ok(Some((server, handover))), Ok(stream)) = (choice, stream.into_std()) else { return };
    server.runtime.clone().spawn(async move {
        drop(handover);
        if let Ok(stream) = TcpStream::from_std(stream) {
            server.admit(stream, from, permit, deadline).await;
        }
    });
}

/// The answer only chooses a thread and grants nothing, so the `ClientHello` is not parsed.
async fn carries_votes(stream: &TcpStream) -> std::io::Result<bool> {
    stream.readable().await?;
    let mut hello = vec![0; HELLO_BYTES_MAX];
    stream.peek(&mut hello).await?;
    Ok(hello.windows(VOTES_PROTOCOL.len()).any(|bytes| bytes == VOTES_PROTOCOL))
}

impl Server {
    /// Serves an operator or a node by its certificate, and an invitee without one.
    async fn admit(&self, stream: TcpStream, from: SocketAddr, permit: Permit, deadline: Instant) {
        let Permit { mut evicted, slot } = permit;
        let proven = tokio::select! {
            _ = &mut evicted => return,
            proven = timeout_at(deadline, handshake(stream, self.acceptor.clone(), from)) => proven,
        };
        let Ok(Some((stream, caller))) = proven else { return };
        let stream = Revocable::new(stream, caller.as_ref(), &self.trust);
        let (app, limiter) = if caller.is_some() { &self.members } else { &self.invitees };
        match tokio::time::timeout(SLOT_TIMEOUT, limiter.wait(from.ip())).await {
            Ok(permit) => {
                drop(slot);
                serve_caller(stream, app.clone(), caller.ok_or(Invitee(from.ip())), permit).await;
            }
            Err(_) => {
                limiter.count_refusal();
                let refused = connection(stream, Router::new().fallback(overloaded));
                let _ = tokio::time::timeout(HELLO_TIMEOUT, refused).await;
            }
        }
    }
}

/// Completes the TLS handshake. The caller is `None` without a client certificate.
async fn handshake(
    stream: TcpStream,
    acceptor: tokio_rustls::TlsAcceptor,
    from: SocketAddr,
) -> Option<(TlsStream<TcpStream>, Option<Caller>)> {
    // A failure only costs latency.
    let _ = stream.set_nodelay(true);
    let stream = acceptor.accept(stream).await.ok()?;
    let cert = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let caller = match cert {
        Some(cert) => Some(tls::caller(cert, from)?),
        None => None,
    };
    if matches!(caller, Some(Caller::Operator(_))) {
        keep_alive(stream.get_ref().0);
    }
    Some((stream, caller))
}

/// Has the kernel close an idle connection whose peer is gone without a trace (tcp(7)).
pub(super) fn keep_alive(stream: &TcpStream) {
    use rustix::net::sockopt as tcp;

    // Without the probes the connection works all the same.
    let _ = tcp::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)
        .and_then(|()| tcp::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL))
        .and_then(|()| tcp::set_tcp_keepcnt(stream, KEEPALIVE_PROBES))
        .and_then(|()| tcp::set_socket_keepalive(stream, true));
}

async fn overloaded() -> ApiError {
    let Bounds { all, each } = CONNECTIONS;
    ApiError(
        ErrorCode::Unavailable,
        format!(
            "too many API connections to this node (limit {all}, {each} per client address); close some, or use another node"
        ),
    )
}

/// Serves a connection until it closes or is evicted.
async fn serve_caller(
    stream: impl Stream,
    app: Router,
    caller: Result<Caller, Invitee>,
    Permit { evicted, slot }: Permit,
) {
    let app = TowerToHyperService::new(app);
    let slot = Arc::new(slot);
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        match &caller {
            Ok(caller) => drop(request.extensions_mut().insert(caller.clone())),
            Err(invitee) => drop(request.extensions_mut().insert(*invitee)),
        }
        let busy = BusyGuard::new(slot.clone());
        let answer =
            hyper::service::Service::call(&app, request.map(|body| RequestBody(Some(body))));
        async move { Ok::<_, Infallible>(answer.await?.map(|body| ResponseBody { body, _busy: busy })) }
    });
    let served = quelea_http::serve(stream, service, Some(IDLE_TIMEOUT));
    tokio::select! {
        _ = evicted => {}
        () = served => {}
    }
}

/// A request body. If the handler answers early, the rest is drained for a while: a client that is
/// still sending would otherwise lose the response to a reset.
struct RequestBody(Option<Incoming>);

impl hyper::body::Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(hyper::body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map(hyper::body::Body::size_hint).unwrap_or_default()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let rest = self.0.take().filter(|body| !hyper::body::Body::is_end_stream(body));
        if let Some(mut rest) = rest {
            boxed::spawn(tokio::time::timeout(LINGER, async move {
                while let Some(Ok(_)) = rest.frame().await {}
            }));
        }
    }
}

/// A response body, which keeps its connection busy until it is sent.
struct ResponseBody {
    body: Body,
    _busy: BusyGuard,
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn bind(
    socket: &std::path::Path,
    owner: u32,
    tcp: SocketAddr,
    listener: &Handle,
) -> anyhow::Result<(UnixListener, TcpListener)> {
    use std::os::unix::fs::PermissionsExt as _;

    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error)
                .with_context(|| format!("cannot replace the API socket {}", socket.display()));
        }
        _ => {}
    }
    let unix = UnixListener::bind(socket)
        .with_context(|| format!("cannot listen on {}", socket.display()))?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600))
        .and_then(|()| std::os::unix::fs::lchown(socket, Some(owner), None))
        .with_context(|| format!("cannot set the permissions of {}", socket.display()))?;
    let _context = listener.enter();
    let tcp = listen(tcp).with_context(|| {
        format!("cannot listen on TCP {tcp}: is another agent running, or is the address not this machine's? See `ports.api` and `address` in node.toml")
    })?;
    Ok((unix, tcp))
}

fn listen(addr: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // An earlier agent's connections may linger.
    socket.set_reuseaddr(true)?;
    setsockopt(&socket, sockopt::TcpMaxSeg, &SEGMENT_MAX_BYTES)?;
    if addr.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
    }
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Serves one connection until its client is done.
pub(crate) async fn connection(stream: impl Stream, app: Router) {
    quelea_http::serve(stream, TowerToHyperService::new(app), Some(IDLE_TIMEOUT)).await;
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;

    use super::*;
    use crate::replicas::Envelope;
    use crate::rig::Rig;

    /// Nothing drives the API's runtime or the core's loop in this test.
    #[test]
    fn votes_are_answered_while_the_api_and_core_threads_are_blocked() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
        let (rig, api) = (Rig::new(), runtime().unwrap());
        let config = &rig.cluster().config;
        let plain = tls::client(&config.credentials, "node").unwrap();
        runtime().unwrap().block_on(async {
            let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
            let addr = listener.local_addr().unwrap();
            let app = (api.handle().clone(), router::members(rig.shared.clone()));
            let server = tls::server(&config.credentials).unwrap();
            tokio::spawn(serve_network(listener, rig.shared.clone(), app, server));
            let post = |tls, path: String| {
                let node = client::Endpoint::Https { addr, node: config.name.clone(), tls };
                let body = client::full(Envelope::default().encode());
                tokio::spawn(async move { node.send(hyper::Method::POST, &path, body).await })
            };
            let vote = || client::routes::replica_message(1);
            let crowd = Vec::from_iter((0..2 * HANDOVERS_MAX).map(|_| post(plain.clone(), vote())));
            post(for_votes(&plain), vote()).await.unwrap().unwrap();
            assert!(crowd.iter().any(|request| !request.is_finished()));
            let other = post(for_votes(&plain), client::routes::event_copies()).await.unwrap();
            assert_eq!(other.unwrap_err().code(), Some(ErrorCode::NoSuchRoute));
        });
    }

    #[tokio::test]
    async fn segments_pass_the_least_link_in_both_directions() {
        for addr in ["127.0.0.1:0", "[::1]:0"] {
            let listener = listen(addr.parse().unwrap()).unwrap();
            let connecting = TcpStream::connect(listener.local_addr().unwrap());
            let (there, here) = tokio::join!(connecting, listener.accept());
            for stream in [there.unwrap(), here.unwrap().0] {
                let segment = getsockopt(&stream, sockopt::TcpMaxSeg).unwrap();
                assert!(segment <= SEGMENT_MAX_BYTES, "{segment}");
            }
        }
    }
}
