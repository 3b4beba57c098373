//! Nodes and machines: status, cordon and drain, power, console, adoption, upgrades.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types;
use identity::tls::Caller;
use records::Grants;
use setup::host;
use setup::upgrade::UpgradeReceiver;
use tokio::sync::oneshot;

use crate::audit::AuditAction;
use crate::body::{json_body, next_chunk};
use crate::error::{Answer, ApiError};
use crate::node::command::{
    AdoptMachine, EndMaintenance, RequestPower, SetAvailability, StartUpgrade,
};
use crate::node::{Cluster, LocalPods, Machine, Network, Outbox, Services, views};
use crate::state::ServerState;

/// If PID 1 has not refused a request by then, it has accepted it.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(700);
/// An upload that sends nothing for this long is aborted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn status(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<client::types::Status> {
    let tasks = crate::monitor::health::statuses(&shared.monitor.tasks, &grants);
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
    Ok(Json(types::Status { tasks, ..status }))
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

pub(super) async fn node(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Path(name): Path<String>,
) -> Answer<types::Node> {
    let asked = name.clone();
    let found =
        shared.core.read(move |cluster: &Cluster| views::node(cluster, &asked, &grants)).await?;
    found.map(Json).ok_or_else(|| no_such_node(&name))
}

fn no_such_node(name: &str) -> ApiError {
    ApiError(ErrorCode::NotFound, format!("no node {name} in this flock; see `quelea node ls`"))
}

pub(super) async fn wish(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<(Extension<AuditAction>, Json<types::Availability>), ApiError> {
    let wanted: types::Availability = json_body(body).await?;
    let shutting_down = shared.core.command(SetAvailability { wanted: wanted.clone() }).await??;
    let wanted = types::Availability { shutting_down, ..wanted };
    let verb = if wanted.wish.is_empty() { "uncordon" } else { &wanted.wish };
    Ok((Extension(AuditAction::on(&shared.name, verb)), Json(wanted)))
}

pub(super) async fn power(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<(Extension<AuditAction>, Json<types::PowerOrder>), ApiError> {
    let order: types::PowerOrder = json_body(body).await?;
    let command = RequestPower { power: order.power.clone(), is_forced: order.force };
    let refusal = shared.core.command(command).await??;
    let order = types::PowerOrder { waits: refusal.is_none(), ..order };
    if let Some(refusal) = refusal {
        await_refusal(refusal).await?;
    }
    Ok((Extension(AuditAction::on(&shared.name, &order.power)), Json(order)))
}

/// Fails if PID 1 refuses the request in time.
async fn await_refusal(refusal: oneshot::Receiver<String>) -> Result<(), ApiError> {
    match tokio::time::timeout(REFUSAL_TIMEOUT, refusal).await {
        Ok(Ok(reason)) => Err(ApiError(
            ErrorCode::Conflict,
            format!("the machine's init process (PID 1) refused the request: {reason}"),
        )),
        // No refusal: the request is under way.
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

pub(super) async fn retry(State(shared): State<ServerState>) -> Answer<types::Availability> {
    shared.core.command(EndMaintenance {}).await??;
    Ok(Json(types::Availability::default()))
}

pub(super) async fn console() -> Answer<types::Console> {
    let (sender, receiver) = oneshot::channel();
    // Reading the kernel log may take a while.
    std::thread::spawn(move || sender.send(crate::console::read()));
    let read = receiver.await.map_err(ApiError::interrupted)?;
    read.map(Json)
        .map_err(|error| ApiError(ErrorCode::Internal, format!("cannot read /dev/kmsg: {error}")))
}

pub(super) async fn agent_log(State(shared): State<ServerState>) -> Answer<types::Console> {
    let crashes = crate::crashes::collect(&shared.state, &shared.machine.run);
    Ok(Json(types::Console { crashes, ..crate::logging::read() }))
}

#[derive(serde::Deserialize)]
pub(super) struct PeerQuery {
    key_epoch: Option<u64>,
}

pub(super) async fn peer_status(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<PeerQuery>,
) -> Answer<types::PeerStatus> {
    let key_epoch = shared.core.read(Cluster::key_status).await?.epoch;
    if let Caller::Node(peer) = &caller
        && query.key_epoch.is_some_and(|theirs| theirs < key_epoch)
    {
        shared.monitor.reject(peer, true);
    }
    Ok(Json(types::PeerStatus { time_ms: gossip::clock::system_ms(), key_epoch }))
}

pub(super) async fn adopt(
    State(shared): State<ServerState>,
    body: Body,
) -> Answer<types::AdoptAnswer> {
    let given: types::Adopt = json_body(body).await?;
    let kept = shared.core.command(AdoptMachine { given }).await??;
    Ok(Json(types::AdoptAnswer { kept }))
}

pub(super) async fn upgrade(
    State(shared): State<ServerState>,
    mut body: Body,
) -> Answer<types::UpgradeResponse> {
    let bad = |error: identity::Error| match error {
        identity::Error::Untrusted { .. } => ApiError::new(ErrorCode::Forbidden, error),
        identity::Error::Io { .. } => ApiError::new(ErrorCode::InsufficientStorage, error),
        _ => ApiError::new(ErrorCode::InvalidRequest, error),
    };
    let mut staging: UpgradeReceiver = shared.core.read(Machine::upgrade_receiver).await??;
    while let Some(chunk) = next_chunk(&mut body, IDLE_TIMEOUT).await? {
        staging.write(&chunk).map_err(bad)?;
    }
    let (dir, order, by) = staging.finish().map_err(bad)?;
    let image = order.image();
    let requested = shared.core.command(StartUpgrade { dir, order, by }).await?;
    let (boot, refusal) = requested?;
    await_refusal(refusal).await?;
    Ok(Json(types::UpgradeResponse { image, boot }))
}
