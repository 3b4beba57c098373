//! The dashboard's page: its files, and the routes that only it uses. They are no promised API.

mod actions;
mod terminal;
mod views;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use client::routes::Route;
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;

pub use self::actions::Interpreter;
pub(super) use self::terminal::PROTOCOL as TERMINAL_PROTOCOL;
use super::auth::Caller;
use super::problem::Problem;
use super::{Server, ServerState};
use ops_context::workspace::Workspace;

macro_rules! assets {
    ($($file:literal),*) => { &[$(($file, include_str!(concat!("../dashboard/", $file)))),*] };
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
    "session.js",
    "terminal.js",
    "views/overview.js",
    "views/apps.js",
    "views/deploy.js",
    "views/files.js",
    "views/nodes.js",
    "views/volumes.js",
    "views/objects.js",
    "views/activity.js",
    "vendor/xterm.js",
    "vendor/xterm.css",
    "vendor/addon-fit.js"
];
/// Longer than a node's long poll for events.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The terminal writes style elements.
const POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src data:; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

type Reply<T> = Result<T, (StatusCode, String)>;

fn failed(error: impl Into<anyhow::Error>) -> (StatusCode, String) {
    Problem::from(error.into()).into_text()
}

pub(super) fn router() -> Router<Arc<Server>> {
    let router = Router::new()
        .route("/view/{view}", get(views::serve))
        .route("/command", post(actions::run))
        .route("/terminal", get(terminal::open));
    let routes = [Route::Nodes, Route::Watch, Route::Events].into_iter();
    routes.fold(router, |router, route| router.route(route.pattern(), get(proxy)))
}

pub(super) fn assets() -> Router<Arc<Server>> {
    ASSETS.iter().fold(Router::new(), |router, &(file, text)| {
        let (path, kind) = match file.rsplit('.').next() {
            Some("html") => ("", "text/html"),
            Some("css") => (file, "text/css"),
            _ => (file, "text/javascript"),
        };
        let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, POLICY)];
        router.route(&format!("/{path}"), get((headers, text)))
    })
}

/// A command takes a name for a file if there is one. So the process moves to a directory that is
/// deleted, where no relative path finds anything.
pub(super) fn hide_local_files() -> Result<()> {
    let empty = Workspace::create()?;
    std::env::set_current_dir(empty.path()).context("cannot leave the working directory")
}

async fn proxy(
    State(server): ServerState,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Reply<Response> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let endpoint = server.read(&caller, async |context| Ok(context.endpoint.clone())).await;
    let endpoint = endpoint.map_err(failed)?;
    let sent = tokio::time::timeout(TIMEOUT, endpoint.send(Method::GET, path, client::empty()));
    let silent = |_| (StatusCode::BAD_GATEWAY, format!("{endpoint} does not answer"));
    let parts = sent.await.map_err(silent)?.map_err(failed)?.into_body().into_data_stream();
    let parts = parts.take_until(async move { server.revocation(&caller).await });
    let body = axum::body::Body::from_stream(parts);
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}
