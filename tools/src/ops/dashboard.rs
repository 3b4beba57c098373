//! The dashboard: one page, served from the operator's machine with the operator's key.
//!
//! Requests carry a token in a header. There is no cookie, so other sites cannot use the session.

mod actions;
mod terminal;
mod views;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use client::routes::{self, Route};
use imagefs::Digest;
use tokio::sync::Mutex;

pub use self::actions::Interpreter;
use super::context::{Context, Target};
use super::flocks;

macro_rules! assets {
    ($($file:literal),*) => { &[$(($file, include_str!(concat!("../../dashboard/", $file)))),*] };
}
const ASSETS: &[(&str, &str)] = assets![
    "index.html",
    "style.css",
    "main.js",
    "api.js",
    "dom.js",
    "flock.js",
    "page.js",
    "actions.js",
    "charts.js",
    "terminal.js",
    "views/overview.js",
    "views/apps.js",
    "views/nodes.js",
    "views/volumes.js",
    "views/objects.js",
    "views/activity.js",
    "vendor/xterm.js",
    "vendor/xterm.css",
    "vendor/addon-fit.js"
];
/// Longer than a node's long poll for events.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
/// The terminal writes style elements.
const POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src data:; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The links to the page, each with its token.
pub struct Links {
    /// The link that allows commands; `None` outside loopback.
    pub operator: Option<String>,
    /// The read-only link.
    pub viewer: String,
}

/// The link that a request came with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Operator,
    /// Sees no logs and no specs, and changes nothing.
    Viewer,
}

impl Role {
    fn require_operator(self) -> Reply<()> {
        let refusal = || (StatusCode::FORBIDDEN, "This link is read-only.".to_owned());
        (self == Self::Operator).then_some(()).ok_or_else(refusal)
    }
}

struct Server {
    /// The target before a node was selected.
    target: Target,
    context: Mutex<Arc<Context>>,
    interpret: Interpreter,
    /// The tokens' hashes, so that comparing them leaks no timing information.
    operator: Option<Digest>,
    viewer: Digest,
}

impl Server {
    async fn context(&self) -> Arc<Context> {
        self.context.lock().await.clone()
    }

    /// Selects a node again, as a new command would.
    async fn fail_over(&self) -> Result<()> {
        let target = self.target.clone();
        let found =
            tokio::task::spawn_blocking(|| Context::find(&flocks::choose(target)?)).await??;
        *self.context.lock().await = Arc::new(found);
        Ok(())
    }

    /// Runs an operation on a thread of its own, because the futures of some are not `Send`.
    async fn run<T: Send + 'static>(
        &self,
        operation: impl AsyncFnOnce(&Context) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (context, runtime) = (self.context().await, tokio::runtime::Handle::current());
        tokio::task::spawn_blocking(move || runtime.block_on(operation(&context))).await?
    }
}

type ServerState = State<Arc<Server>>;
type Reply<T> = Result<T, (StatusCode, String)>;

fn failed(error: impl std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::BAD_GATEWAY, format!("{error:#}"))
}

fn token(role: &str) -> Result<String> {
    let random = ring::rand::generate::<[u8; 16]>(&ring::rand::SystemRandom::new());
    Ok(format!(
        "{role}-{}",
        identity::hex::encode(
            &random.map_err(|_| anyhow!("cannot generate a random token"))?.expose()
        )
    ))
}

/// Serves the dashboard until the process ends. `ready` is called once the port is open.
pub async fn serve(
    context: Context,
    target: Target,
    listen: SocketAddr,
    interpret: Interpreter,
    ready: impl FnOnce(&Links),
) -> Result<()> {
    context.endpoint.get::<serde_json::Value>(&routes::status()).await?;
    let listener = tokio::net::TcpListener::bind(listen).await.with_context(|| {
        format!("cannot listen on {listen}; choose another address with --listen")
    })?;
    let (address, viewer) = (listener.local_addr()?, token("view")?);
    let operator = Some(token("operate")?).filter(|_| address.ip().is_loopback());
    let link = |token: &String| format!("http://{address}/#{token}");
    ready(&Links { operator: operator.as_ref().map(link), viewer: link(&viewer) });
    let hash = |token: String| Digest::of(token.as_bytes());
    let server = Arc::new(Server {
        context: Mutex::new(Arc::new(context)),
        target,
        interpret,
        operator: operator.map(hash),
        viewer: hash(viewer),
    });
    let mut router = Router::new()
        .route("/view/{view}", get(views::serve))
        .route("/command", post(actions::run))
        .route("/terminal", get(terminal::open));
    for route in [Route::Nodes, Route::Watch, Route::Events] {
        router = router.route(route.pattern(), get(proxy));
    }
    router = router.layer(middleware::from_fn_with_state(server.clone(), authorize));
    for &(file, text) in ASSETS {
        let (path, kind) = match file.rsplit('.').next() {
            Some("html") => ("", "text/html"),
            Some("css") => (file, "text/css"),
            _ => (file, "text/javascript"),
        };
        let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, POLICY)];
        router = router.route(&format!("/{path}"), get((headers, text)));
    }
    Ok(axum::serve(listener, router.with_state(server)).await?)
}

/// Whether a browser has sent the request for a page of another site or port.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    // Browsers send this only to secure origins. It stays right behind a proxy that changes `Host`.
    if let Some(site) = text("sec-fetch-site") {
        return site != "same-origin";
    }
    text("origin").is_some_and(|it| it.split_once("://").map(|(_, host)| host) != text("host"))
}

async fn authorize(State(server): ServerState, mut request: Request, next: Next) -> Response {
    let headers = request.headers();
    if is_cross_origin(headers) {
        return (StatusCode::FORBIDDEN, "Requests from other origins are refused.").into_response();
    }
    let after = |name, prefix: &str| headers.get(name)?.to_str().ok()?.strip_prefix(prefix);
    // A page cannot add other headers to the request for a WebSocket.
    let token = after(header::AUTHORIZATION, "Bearer ")
        .or_else(|| after(header::SEC_WEBSOCKET_PROTOCOL, &format!("{}, ", terminal::PROTOCOL)));
    let role = match Digest::of(token.unwrap_or_default().as_bytes()) {
        token if Some(token) == server.operator => Role::Operator,
        token if token == server.viewer => Role::Viewer,
        _ => {
            let text = "Open the link that `quelea dashboard` printed.";
            return (StatusCode::FORBIDDEN, text).into_response();
        }
    };
    request.extensions_mut().insert(role);
    let mut response = next.run(request).await;
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, header::HeaderValue::from_static("no-store"));
    response
}

async fn proxy(State(server): ServerState, uri: Uri) -> Reply<Response> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let context = server.context().await;
    let sent =
        tokio::time::timeout(TIMEOUT, context.endpoint.send(Method::GET, path, client::empty()))
            .await;
    let response = sent.map_err(failed).and_then(|response| response.map_err(failed));
    if response.is_err() {
        server.fail_over().await.map_err(failed)?;
    }
    let body = axum::body::Body::new(response?.into_body());
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}
