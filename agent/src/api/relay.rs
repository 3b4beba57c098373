//! Tunnels for callers that can reach this node but not the one they need.
//!
//! The caller runs TLS with the target through the tunnel, with its own certificate. This node sees
//! only ciphertext and never uses its own authority. It connects only to the API of the flock's
//! nodes and to unadopted machines that answered a recent search.

use std::net::{IpAddr, SocketAddr};
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Json, Response};
use client::strangers::{self, Card};
use client::{API_PORT, ErrorCode, exec, paths};
use hyper_util::rt::TokioIo;
use sched::paths::Port;
use tokio::net::TcpStream;

use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::node::{Cluster, path_condition};
use crate::state::{RELAYS_MAX, ServerState};

/// How long an unadopted machine stays reachable after it answered a search.
const SEEN_FOR: Duration = Duration::from_secs(600);
/// A tunnel ends when its node has been dead at so many checks in a row. With data under way, TCP
/// would take a quarter of an hour.
const DEAD_CHECKS_MAX: u32 = 6;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Per direction.
const BUFFER_BYTES: usize = 32 * 1024;

pub(super) async fn relay(
    State(shared): State<ServerState>,
    Path(node): Path<String>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let name = node.clone();
    let addr = shared.core.read(move |cluster: &Cluster| cluster.api_of(&name)).await?;
    let addr = addr.map_err(|error| ApiError::new(ErrorCode::NotFound, error))?;
    let ApiError(code, error) = match tunnel(&shared, Some(&node), addr, &mut request).await {
        Err(error) => error,
        opened => return opened,
    };
    let cause = shared.core.read(move |cluster: &Cluster| {
        let mut paths = cluster.sched.broken_paths().iter().filter(|it| it.port == Port::Api);
        let path = paths.find(|it| it.peer_of(cluster.name()) == Some(&node))?;
        Some(format!("; {}", path_condition(path, cluster)))
    });
    Err(ApiError(code, error + &cause.await?.unwrap_or_default()))
}

/// Searches this node's links for unadopted machines.
pub(super) async fn strangers(State(shared): State<ServerState>) -> Answer<Vec<Card>> {
    let failed = |e: std::io::Error| {
        ApiError(ErrorCode::Internal, format!("cannot search for unadopted machines: {e}"))
    };
    let found = strangers::search().await.map_err(failed)?;
    let now = Instant::now();
    let mut seen = shared.relays.strangers.lock().unwrap_or_else(PoisonError::into_inner);
    seen.retain(|_, at| now.duration_since(*at) <= SEEN_FOR);
    let room = strangers::STRANGERS_MAX.saturating_sub(seen.len());
    seen.extend(found.iter().take(room).filter_map(|c| Some((c.address.parse().ok()?, now))));
    Ok(Json(found))
}

/// Tunnels to a machine that the search found.
pub(super) async fn stranger(
    State(shared): State<ServerState>,
    Path(address): Path<IpAddr>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let seen = shared
        .relays
        .strangers
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .get(&address)
        .copied();
    if seen.is_none_or(|at| at.elapsed() > SEEN_FOR) {
        return Err(ApiError(
            ErrorCode::NotFound,
            format!(
                "this node has not discovered an unadopted machine at {address} in the last {SEEN_FOR:?}; run `quelea node strangers`"
            ),
        ));
    }
    let addr = SocketAddr::new(address, API_PORT);
    tunnel(&shared, None, addr, &mut request).await
}

/// Never returns for an unadopted machine.
async fn await_death(shared: ServerState, node: Option<String>) {
    let mut checks = 0;
    while checks < DEAD_CHECKS_MAX {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(node) = node.clone() else { continue };
        let is_live = shared.core.read(move |cluster: &Cluster| cluster.is_live(&node)).await;
        checks = if matches!(is_live, Ok(false)) { checks + 1 } else { 0 };
    }
}

async fn tunnel(
    shared: &ServerState,
    node: Option<&str>,
    addr: SocketAddr,
    request: &mut Request,
) -> Result<Response, ApiError> {
    let slot = shared.relays.slots.clone().try_acquire_owned().map_err(|_| {
        ApiError(
            ErrorCode::Unavailable,
            format!(
                "this node already relays {RELAYS_MAX} connections, the maximum; use another node"
            ),
        )
    })?;
    let answer = upgraded(request, paths::RELAY_PROTOCOL);
    let upgrade = hyper::upgrade::on(request);
    let target = node.unwrap_or("the unadopted machine");
    let failed = |why: String| {
        ApiError(ErrorCode::UpstreamFailed, format!("cannot reach {target} at {addr}: {why}"))
    };
    let mut stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(addr))
        .await
        .map_err(|_| failed(format!("no answer within {CONNECT_TIMEOUT:?}")))?
        .map_err(|error| failed(error.to_string()))?;
    // A failure only costs latency.
    let _ = stream.set_nodelay(true);
    super::server::keep_alive(&stream);
    let death = await_death(shared.clone(), node.map(str::to_owned));
    boxed::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let mut caller = TokioIo::new(upgraded);
            // When one side closes, the tunnel ends.
            let copy = tokio::io::copy_bidirectional_with_sizes(
                &mut caller,
                &mut stream,
                BUFFER_BYTES,
                BUFFER_BYTES,
            );
            tokio::select! {
                _ = copy => {}
                () = death => {}
            }
        }
        drop(slot);
    });
    Ok(answer)
}

/// The 101 response for one of Quelea's protocols, in a version that the caller knows.
pub(super) fn upgraded(request: &Request, protocol: &str) -> Response {
    let offered = request.headers().get(header::UPGRADE).and_then(|value| value.to_str().ok());
    let protocol = exec::agreed(protocol, offered.unwrap_or_default());
    let headers = [(header::CONNECTION, "upgrade".to_owned()), (header::UPGRADE, protocol)];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}
