//! The dashboard: one page, served from the operator's machine with the operator's key.
//!
//! Requests carry a token in a header. There is no cookie, so other sites cannot use the session.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use axum::extract::{Query, Request, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use client::history::{Range, Series};
use client::routes::{self, Route};
use imagefs::Digest;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::context::{Context, Target};
use super::flocks;
use super::monitor::usage;

const ASSETS: [(&str, &str, &str); 6] = [
    ("/", "text/html", include_str!("../../dashboard/index.html")),
    ("/style.css", "text/css", include_str!("../../dashboard/style.css")),
    ("/base.js", "text/javascript", include_str!("../../dashboard/base.js")),
    ("/overview.js", "text/javascript", include_str!("../../dashboard/overview.js")),
    ("/detail.js", "text/javascript", include_str!("../../dashboard/detail.js")),
    ("/charts.js", "text/javascript", include_str!("../../dashboard/charts.js")),
];
/// Longer than a node's long poll for events.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
const POLICY: &str =
    "default-src 'self'; img-src data:; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The links to the page, each with its token.
pub struct Links {
    /// The link that allows commands; `None` outside loopback.
    pub operator: Option<String>,
    /// The read-only link.
    pub viewer: String,
}

struct Server {
    /// The target before a node was selected.
    target: Target,
    context: Mutex<Arc<Context>>,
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
    ready: impl FnOnce(&Links),
) -> Result<()> {
    context.endpoint.get::<Value>(&routes::status()).await?;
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
        operator: operator.map(hash),
        viewer: hash(viewer),
    });
    let mut router = Router::new()
        .route("/history", get(history))
        .route("/ingress", get(ingress))
        .route("/command", post(command));
    for route in [Route::Status, Route::Nodes, Route::Watch, Route::Events, Route::Why] {
        router = router.route(route.pattern(), get(proxy));
    }
    router = router.layer(middleware::from_fn_with_state(server.clone(), authorize));
    for (path, kind, text) in ASSETS {
        router = router.route(
            path,
            get(([(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, POLICY)], text)),
        );
    }
    Ok(axum::serve(listener, router.with_state(server)).await?)
}

async fn authorize(State(server): ServerState, request: Request, next: Next) -> Response {
    let token = request
        .headers()
        .get(header::AUTHORIZATION)
        .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    let token = Digest::of(token.unwrap_or_default());
    if Some(token) == server.operator || token == server.viewer && request.method() == Method::GET {
        return next.run(request).await;
    }
    (StatusCode::FORBIDDEN, "Open the link that `quelea dashboard` printed.").into_response()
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
    let response = response?;
    Ok((
        [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")],
        axum::body::Body::new(response.into_body()),
    )
        .into_response())
}

#[derive(Deserialize)]
struct NodeFilter {
    node: Option<String>,
}

async fn history(
    State(server): ServerState,
    Query(range): Query<Range>,
    Query(on): Query<NodeFilter>,
) -> Reply<Json<Value>> {
    let (series, silent) =
        usage::gather::<Series>(&*server.context().await, on.node.as_slice(), &range.path())
            .await
            .map_err(failed)?;
    Ok(Json(json!({ "series": series, "silent": silent })))
}

async fn ingress(State(server): ServerState) -> Reply<Json<Vec<client::types::IngressRoute>>> {
    super::ingress::routes(&*server.context().await).await.map(Json).map_err(failed)
}

/// Runs exactly the command that the page displayed.
async fn command(State(server): ServerState, Json(words): Json<Vec<String>>) -> Reply<String> {
    let option = match words.first().map(String::as_str) {
        Some("scale" | "rollback" | "restart" | "drain") => Some("--detach"),
        Some("logs") => Some("--tail=50"),
        Some("uncordon") => None,
        _ => return Err((StatusCode::FORBIDDEN, "The dashboard has no such command.".into())),
    };
    let mut command = Command::new("/proc/self/exe");
    command.envs(server.target.node.iter().map(|node| ("QUELEA_NODE", node)));
    command.envs(server.target.flock.iter().map(|dir| ("QUELEA_FLOCK", dir)));
    command.arg(&words[0]).args(option).arg("--").args(&words[1..]).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output())
        .await
        .map_err(failed)?
        .map_err(failed)?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err((StatusCode::CONFLICT, text)) }
}
