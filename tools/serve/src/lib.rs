//! The HTTP server of `quelea dashboard` and `quelea serve`: the page, and a JSON API (ADR 046).
//!
//! It is a client of the flock like any command, and signs with an operator's key. It stores
//! nothing itself. Requests carry their token in a header, so other sites cannot use a session.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod api;
mod auth;
mod connection;
pub mod install;
mod limits;
mod listener;
mod oidc;
mod page;
mod problem;
mod role;
mod session;
pub mod setup;
mod sys;
mod team;
pub mod tokens;
mod worker;

pub use self::sys::Allocator;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use axum::{Router, middleware};
use client::routes;
use tokio::net::TcpListener;

pub use self::api::{UPLOAD_PROGRAM, run_upload};
pub use self::auth::Links;
use self::auth::{Access, LinkTokens};
use self::connection::Connection;
use self::limits::Limits;
pub use self::page::Interpreter;
use self::setup::Setup;
use self::team::Team;
use ops_context::context::{Context, Target};
use ops_objects::pod::logs::Streams;

struct Server {
    access: Access,
    interpret: Interpreter,
    limits: Limits,
    streams: Arc<Streams>,
}

type ServerState = axum::extract::State<Arc<Server>>;

/// 256 random bits, in hex.
fn random_secret() -> Result<String> {
    let random = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    let random = random.map_err(|_| anyhow!("the system provides no random numbers"))?;
    Ok(identity::hex::encode(&random.expose()))
}

fn router(access: Access, interpret: Interpreter) -> Router {
    let (limits, streams) = Default::default();
    let server = Arc::new(Server { access, interpret, limits, streams });
    let guard = middleware::from_fn_with_state(server.clone(), auth::authorize);
    let private = page::router().merge(api::router()).route_layer(guard);
    let all = private.merge(page::assets()).merge(api::documents()).merge(oidc::router());
    let all = all.fallback(problem::no_route).method_not_allowed_fallback(problem::no_method);
    all.with_state(server)
}

/// Serves one operator with their own key, until the process ends. `target` is as it was before a
/// node was selected. `ready` is called once the port is open.
pub async fn dashboard(
    context: Context,
    target: Target,
    listen: SocketAddr,
    interpret: Interpreter,
    ready: impl FnOnce(&Links),
) -> Result<()> {
    context.endpoint.get::<serde_json::Value>(&routes::status()).await?;
    let listener = TcpListener::bind(listen).await.with_context(|| {
        format!("cannot listen on {listen}; choose another address with --listen")
    })?;
    let (tokens, links) = LinkTokens::new(Connection::personal(target), listener.local_addr()?)?;
    ready(&links);
    listener::run(listener, None, router(Access::Links(tokens), interpret)).await
}

/// Serves a team with the keys of its roles, until the process ends. It starts even while neither
/// a node nor the provider answers. `ready` gets the address.
pub async fn service(
    setup: Setup,
    target: &Target,
    interpret: Interpreter,
    ready: impl FnOnce(&str),
) -> Result<()> {
    let (listen, tls) = (setup.listen(), setup.certificate()?.map(listener::tls).transpose()?);
    let team = Team::new(&setup, target)?;
    page::hide_local_files()?;
    let listener = TcpListener::bind(listen).await.with_context(|| {
        format!("cannot listen on {listen}; set another address as `listen` in {}", setup::FILE)
    })?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    ready(&format!("{scheme}://{}", listener.local_addr()?));
    listener::run(listener, tls, router(Access::Team(Box::new(team)), interpret)).await
}
