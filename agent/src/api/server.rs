//! Serves the API: one thread, one tokio runtime. What is asked about the flock is answered by the core thread ([`super::core`]).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post, put};
use axum::{Extension, Router};
use client::opener::Opener;
use client::types::{Failure, Only};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Frame, Incoming, SizeHint};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use identity::tls::{self, Caller};
use imagefs::Store;
use nix::sys::socket::{setsockopt, sockopt};
use records::Grants;
use rustls::ServerConfig;
use serde::Deserialize;
use setup::host;
use storage::journal::Journal;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tokio::sync::{Semaphore, oneshot};
use tokio_rustls::server::TlsStream;

use super::core::Core;
use super::places::{Bounds, Busy, Place, Places};
use super::{access, images, pods, programs, relay};
use crate::node::{Cluster, LocalPods, Network, Outbox, Services, views};

/// Callers from the network whose connections are open; one that asks nothing goes when another comes.
const CONNECTIONS: Bounds = Bounds { all: 512, each: 128 };
/// Connections from this machine; more wait in the listen queue.
const LOCAL_CONNECTIONS: Bounds = Bounds { all: 128, each: 128 };
/// Connections from the network that have not proved who they are: so many that a newcomer proves it long before it is its turn to
/// go, also beside a flood from its own address.
const HANDSHAKES: Bounds = Bounds { all: 2048, each: 1024 };
/// Connections of machines without a certificate, which may show an invite.
const NEWCOMERS: Bounds = Bounds { all: 16, each: 4 };
/// Connections that wait to be taken, as asked of the kernel (`net.core.somaxconn` may allow less): of one more the client waits a second.
const BACKLOG: u32 = 4096;
/// Segments of connections here, both ways: what a link of the least MTU (1,280) takes with IPv6 and TCP. Images and volumes travel by these, also over
/// paths that drop longer packets without a word.
const SEGMENT_MAX_BYTES: u32 = 1_220;
/// Blobs sent at once; more wait.
pub const UPLOADS_MAX: usize = 8;
/// The largest request body but for images, in bytes.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// A TLS handshake that takes longer is given up.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A caller that has proved who it is and finds no place by then is refused.
const PLACE_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection without a request is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the rest of a refused upload is taken in.
const LINGER: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted: out of descriptors, for example.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What the server needs.
#[derive(Clone)]
pub struct ServerState {
    pub core: Core,
    pub store: Arc<Store>,
    /// The node's state directory.
    pub state: PathBuf,
    /// Gets blobs from registries.
    pub puller: Arc<fetch::pull::Puller>,
    /// Nodes that take layers from each other.
    pub chains: Arc<Mutex<fetch::chain::Chains>>,
    /// Bounds [`UPLOADS_MAX`].
    pub slots: Arc<Semaphore>,
    /// Bounds [`relay::RELAYS_MAX`].
    pub relays: Arc<Semaphore>,
    /// Strangers that answered, and when.
    pub strangers: Arc<Mutex<BTreeMap<IpAddr, Instant>>>,
    /// The provisioning network, for one operator at a time.
    pub netboot: Arc<super::netboot::NetbootSession>,
    /// Whose certificate counts, and for what.
    pub trust: Arc<records::Keyring>,
    /// Opens what is sealed for this node.
    pub opener: Arc<Opener>,
    pub name: Arc<str>,
    /// Where changes are written down.
    pub journal: Journal,
}

/// An answer that is no success.
pub(crate) struct Refused(pub(crate) u16, pub(crate) String);

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, Json(Failure { error: self.1 })).into_response()
    }
}

pub(crate) type Answer<T> = Result<Json<T>, Refused>;

/// Serves until the process ends.
///
/// # Errors
/// A socket that cannot be bound: which, and why.
pub async fn serve(
    shared: ServerState,
    socket: PathBuf,
    tcp: SocketAddr,
    tls: Arc<ServerConfig>,
    ready: oneshot::Sender<anyhow::Result<()>>,
) {
    let listeners = bind(&socket, tcp).await;
    let (unix, tcp) = match listeners {
        Ok(listeners) => listeners,
        Err(error) => {
            let _ = ready.send(Err(error));
            return;
        }
    };
    let _ = ready.send(Ok(()));
    let (app, newcomers) = (router(shared.clone()), super::invited::router(shared));
    tokio::join!(serve_local(unix, app.clone()), serve_network(tcp, app, newcomers, tls));
}

/// Root on this machine. Strangers on the network cannot take its connections away: they are counted apart.
async fn serve_local(listener: UnixListener, app: Router) {
    let places = Places::new(LOCAL_CONNECTIONS);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if !stream.peer_cred().is_ok_and(|cred| cred.uid() == 0) {
            continue;
        }
        let place = places.wait(IpAddr::from(Ipv4Addr::UNSPECIFIED)).await;
        tokio::spawn(serve_caller(stream, app.clone(), Some(Caller::Root), place));
    }
}

/// Operators and nodes, by their certificates.
async fn serve_network(
    listener: TcpListener,
    app: Router,
    newcomers: Router,
    tls: Arc<ServerConfig>,
) {
    let acceptor = tokio_rustls::TlsAcceptor::from(tls);
    let (unproven, served) = (Places::new(HANDSHAKES), Places::new(CONNECTIONS));
    let invited = Places::new(NEWCOMERS);
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let client = from.ip().to_canonical();
        // An unfinished handshake can always go, so there is a place.
        let Some(place) = unproven.enter(client) else { continue };
        let (app, acceptor, served) = (app.clone(), acceptor.clone(), served.clone());
        let (newcomers, invited) = (newcomers.clone(), invited.clone());
        tokio::spawn(async move {
            let Place { mut lost, seat } = place;
            let proven = tokio::select! {
                _ = &mut lost => return,
                proven = tokio::time::timeout(HANDSHAKE_TIMEOUT, prove(stream, acceptor, from)) => proven,
            };
            let Ok(Some((stream, caller))) = proven else { return };
            let (app, served) = if caller.is_some() { (app, served) } else { (newcomers, invited) };
            match tokio::time::timeout(PLACE_TIMEOUT, served.wait(client)).await {
                Ok(place) => {
                    drop(seat);
                    serve_caller(stream, app, caller, place).await;
                }
                Err(_) => {
                    let refused = connection(stream, Router::new().fallback(no_place));
                    let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, refused).await;
                }
            }
        });
    }
}

/// Who is there, once its certificate proves it; nobody where there is none.
async fn prove(
    stream: TcpStream,
    acceptor: tokio_rustls::TlsAcceptor,
    from: SocketAddr,
) -> Option<(TlsStream<TcpStream>, Option<Caller>)> {
    // Who is silent costs a descriptor, and no buffers of TLS.
    stream.readable().await.ok()?;
    // Latency only.
    let _ = stream.set_nodelay(true);
    let stream = acceptor.accept(stream).await.ok()?;
    let cert = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let caller = match cert {
        Some(cert) => Some(tls::caller(cert, from)?),
        None => None,
    };
    Some((stream, caller))
}

async fn no_place() -> Refused {
    let Bounds { all, each } = CONNECTIONS;
    Refused(
        503,
        format!(
            "the node serves as many requests as it can ({all}, {each} of them for one address): end some, or ask another node"
        ),
    )
}

/// Serves one caller until it is done, or its place is wanted by another while it has nothing to ask.
async fn serve_caller(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    app: Router,
    caller: Option<Caller>,
    Place { lost, seat }: Place,
) {
    let app = TowerToHyperService::new(app);
    let seat = Arc::new(seat);
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        if let Some(caller) = &caller {
            request.extensions_mut().insert(caller.clone());
        }
        let busy = Busy::new(seat.clone());
        let answer = hyper::service::Service::call(&app, request.map(|body| Asked(Some(body))));
        async move { Ok::<_, Infallible>(answer.await?.map(|body| Served { body, _busy: busy })) }
    });
    // A client that goes away in mid-request is its own affair.
    let served = hyper::server::conn::http1::Builder::new()
        .timer(hyper_util::rt::TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    tokio::select! {
        _ = lost => {}
        _ = served => {}
    }
}

/// The body of a question. Who answers before the end of it, because it is refused, has the rest taken in and thrown away for a
/// while: a client that still sends would lose the answer with the connection.
struct Asked(Option<Incoming>);

impl hyper::body::Body for Asked {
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

impl Drop for Asked {
    fn drop(&mut self) {
        let rest = self.0.take().filter(|body| !hyper::body::Body::is_end_stream(body));
        if let Some(mut rest) = rest {
            tokio::spawn(tokio::time::timeout(LINGER, async move {
                while let Some(Ok(_)) = rest.frame().await {}
            }));
        }
    }
}

/// The body of an answer; its connection is busy until all of it is sent.
struct Served {
    body: Body,
    _busy: Busy,
}

impl hyper::body::Body for Served {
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

async fn bind(
    socket: &std::path::Path,
    tcp: SocketAddr,
) -> anyhow::Result<(UnixListener, TcpListener)> {
    use std::os::unix::fs::PermissionsExt as _;

    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot replace {}", socket.display()));
        }
        _ => {}
    }
    let unix = UnixListener::bind(socket)
        .with_context(|| format!("cannot listen on {}", socket.display()))?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("cannot protect {}", socket.display()))?;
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
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Serves one connection until its client is done.
pub(crate) async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    app: Router,
) {
    // A client that goes away in mid-request is its own affair.
    let _ = hyper::server::conn::http1::Builder::new()
        .timer(hyper_util::rt::TokioTimer::new())
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(app))
        .with_upgrades()
        .await;
}

pub(crate) fn router(shared: ServerState) -> Router {
    // Other nodes may fetch blobs and look at the status; everything else is for operators.
    let for_nodes = Router::new()
        .route("/v1/blobs/{kind}/{digest}/{size}", get(images::blob))
        .route("/v1/pulls/{manifest}/{kind}/{digest}", get(super::pulls::pull))
        .route("/v1/status", get(status))
        .route("/v1/shares/{namespace}/{name}", get(super::shares::share))
        .merge(super::files::routes())
        .layer(middleware::from_fn_with_state(shared.clone(), access::known_keys));
    let for_operators = Router::new()
        .route("/v1/nodes", get(nodes))
        .merge(super::machine::routes())
        .merge(super::netboot::routes())
        .merge(super::volumes::routes())
        .merge(super::net::routes())
        .merge(super::metrics::routes())
        .route("/v1/pods", get(all_pods))
        .route("/v1/apps", get(apps))
        .route("/v1/addresses", get(addresses))
        .route("/v1/apps/{namespace}/{app}", get(app))
        .route("/v1/records", get(super::records::list).post(super::records::submit))
        .route("/v1/plan", post(super::records::plan))
        .route("/v1/apps/{namespace}/{app}/why", get(why))
        .route("/v1/apps/{namespace}/{app}/history", get(super::records::history))
        .route("/v1/audit", get(super::records::audit))
        .route("/v1/images/restore", post(super::restore::image))
        .route("/v1/images/restore/{kind}/{digest}/{size}", put(super::restore::blob))
        .route("/v1/images", get(images::list).post(images::import))
        .route("/v1/images/resolve", get(images::resolve))
        .route("/v1/images/verify", post(images::verify))
        .route("/v1/events", get(events))
        .route("/v1/watch", get(super::watch::watch))
        .route("/v1/usage", get(super::usage::usage))
        .merge(super::keys::routes())
        .route("/v1/pods/{namespace}/{pod}", get(pods::detail))
        .route("/v1/pods/{namespace}/{pod}/logs", get(pods::logs))
        .route("/v1/pods/{namespace}/{pod}/lookup", get(super::lookup::lookup))
        .route("/v1/ended/{namespace}/{pod}", get(pods::ended))
        .route("/v1/pods/{namespace}/{pod}/exec", post(programs::exec_in))
        .route("/v1/pods/{namespace}/{pod}/attach", post(programs::attach))
        .route("/v1/pods/{namespace}/{pod}/forward/{port}", post(programs::forward))
        .route("/v1/relay/{node}", post(relay::relay))
        .route(client::paths::STRANGERS, get(relay::strangers))
        .route("/v1/node/strangers/{address}", post(relay::stranger))
        .layer(middleware::from_fn_with_state(shared.clone(), access::operators));
    for_nodes
        .merge(for_operators)
        .fallback(|request: Request| async move {
            Refused(404, format!("{} {}: no such call", request.method(), request.uri().path()))
        })
        .with_state(shared)
}

async fn status(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<client::types::Status> {
    let mut status = shared
        .core
        .read(
            move |cluster: &Cluster,
                  network: &Network,
                  pods: &LocalPods,
                  services: &Services,
                  out: &Outbox| {
                views::status(cluster, network, pods, services, out, &grants)
            },
        )
        .await?;
    (status.rss_bytes, status.own_bytes) = (host::rss_bytes(), host::own_bytes());
    Ok(Json(status))
}

pub(super) async fn nodes(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<client::types::Nodes> {
    let answered_by = shared.name.to_string();
    let names = Arc::new(shared.core.read(views::member_names).await?);
    let page = move |cluster: &Cluster, after: Option<&str>| {
        views::nodes_page(cluster, &names, &grants, after)
    };
    let nodes = shared.core.list(page).await?;
    Ok(Json(client::types::Nodes { answered_by, nodes }))
}

async fn all_pods(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(only): Query<Only>,
) -> Answer<Vec<client::types::Pod>> {
    let mut pods =
        shared.core.list(move |cluster, after| views::pods_page(cluster, &only, after)).await?;
    pods.retain(|pod| grants.reads(Some(&pod.namespace)));
    pods.sort_by(|a, b| {
        let by = |pod: &client::types::Pod| slot(&pod.name);
        (&a.namespace, &a.app, by(a), &a.name).cmp(&(&b.namespace, &b.app, by(b), &b.name))
    });
    Ok(Json(pods))
}

/// The slot in a pod's name, so that `web.10` sorts after `web.9`.
fn slot(pod: &str) -> u32 {
    pod.rsplit_once('.').and_then(|(_, slot)| slot.parse().ok()).unwrap_or(u32::MAX)
}

pub(super) async fn apps(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(only): Query<Only>,
) -> Answer<Vec<client::types::App>> {
    let mut apps =
        shared.core.list(move |cluster, after| views::apps_page(cluster, &only, after)).await?;
    apps.retain(|app| grants.reads(Some(&app.namespace)));
    Ok(Json(apps))
}

/// The addresses of all services, so that a new app gets another one.
async fn addresses(State(shared): State<ServerState>) -> Answer<Vec<String>> {
    let taken = |cluster: &Cluster| {
        let addresses = cluster.apps.values().map(|stored| &stored.submission.address);
        addresses.filter(|address| !address.is_empty()).cloned().collect()
    };
    shared.core.read(taken).await.map(Json)
}

fn no_such_app(namespace: &str, app: &str) -> Refused {
    Refused(404, format!("no app {namespace}/{app} in this flock; see `quelea ps`"))
}

async fn app(
    State(shared): State<ServerState>,
    Path((namespace, app)): Path<(String, String)>,
) -> Answer<client::types::AppDetail> {
    let asked = (namespace.clone(), app.clone());
    let view =
        shared.core.read(move |cluster: &Cluster| views::app(cluster, &asked.0, &asked.1)).await?;
    view.map(Json).ok_or_else(|| no_such_app(&namespace, &app))
}

async fn why(
    State(shared): State<ServerState>,
    Path((namespace, app)): Path<(String, String)>,
) -> Answer<client::types::Why> {
    let asked = (namespace.clone(), app.clone());
    let view = shared
        .core
        .read(move |cluster: &Cluster, services: &Services| {
            views::why(cluster, services, &asked.0, &asked.1)
        })
        .await?;
    view.map(Json).ok_or_else(|| no_such_app(&namespace, &app))
}

pub(crate) async fn small_body(body: Body) -> Result<Bytes, Refused> {
    axum::body::to_bytes(body, BODY_BYTES_MAX)
        .await
        .map_err(|error| Refused(413, format!("the request's body: {error}")))
}

#[derive(Deserialize)]
struct Since {
    #[serde(default)]
    since: u64,
    /// Wait for one, if there is none.
    #[serde(default)]
    wait: bool,
}

/// How long who waits for an event is left without an answer.
const EVENT_WAIT: Duration = Duration::from_secs(15);

async fn events(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(query): Query<Since>,
) -> Answer<Vec<client::types::Event>> {
    let until = tokio::time::Instant::now() + EVENT_WAIT;
    loop {
        let grants = grants.clone();
        let ask = move |out: &Outbox| {
            let news = out.events().news();
            // What is there already is nothing for this caller.
            let seen = query.since.max(*news.borrow());
            (out.events().since(query.since, &grants), seen, news)
        };
        let (events, seen, mut news) = shared.core.read(ask).await?;
        if !events.is_empty() || !query.wait {
            return Ok(Json(events));
        }
        let more = news.wait_for(|next| *next > seen);
        if !matches!(tokio::time::timeout_at(until, more).await, Ok(Ok(_))) {
            // None until then is an answer, too.
            return Ok(Json(events));
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;

    use super::*;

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
