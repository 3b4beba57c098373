//! The events of this node, the copies of other nodes' events, and alerts.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{Alert, FlockEvent, Timeline};
use identity::tls::{Caller, Peer};
use journal::NodeEvent;
use journal::peer_events;
use records::Grants;
use serde::Deserialize;

use crate::body::{json_body, small_body};
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::monitor::courier::{self, Rejection};
use crate::node::{Outbox, metrics};
use crate::state::ServerState;

#[derive(Deserialize)]
pub(super) struct Since {
    #[serde(default)]
    since: u64,
    /// Wait for an event if there is none.
    #[serde(default)]
    wait: bool,
}

/// The longest wait of a long poll.
const EVENT_WAIT: Duration = Duration::from_secs(15);

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(query): Query<Since>,
) -> Answer<Vec<client::types::Event>> {
    let until = tokio::time::Instant::now() + EVENT_WAIT;
    loop {
        let grants = grants.clone();
        let read = move |out: &Outbox| {
            let cursor = out.events().subscribe();
            // Existing events that the caller may not read must not end the wait.
            let seen = query.since.max(*cursor.borrow());
            (out.events().since(query.since, &grants), seen, cursor)
        };
        let (events, seen, mut cursor) = shared.core.read(read).await?;
        if !events.is_empty() || !query.wait {
            return Ok(Json(events));
        }
        let more = cursor.wait_for(|next| *next > seen);
        if !matches!(tokio::time::timeout_at(until, more).await, Ok(Ok(_))) {
            // After the timeout the response is empty.
            return Ok(Json(events));
        }
    }
}

#[derive(Deserialize)]
pub(super) struct TimelineQuery {
    #[serde(default)]
    since_ms: u64,
    #[serde(default)]
    observations: bool,
}

pub(super) async fn timeline(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(TimelineQuery { since_ms, observations }): Query<TimelineQuery>,
) -> Answer<Timeline> {
    let is_wanted = move |NodeEvent { event, .. }: &NodeEvent| {
        // Events of a clock that was ahead would be in every recent period.
        let at_ms = if gossip::clock::is_in_future(event.at_ms) { 0 } else { event.at_ms };
        at_ms >= since_ms && (observations || !event.is_observation())
    };
    let (now_ms, own_grants) = (setup::host::wall_ms(), grants.clone());
    let read = move |out: &Outbox| {
        let own = out.events().stored(0, &own_grants).filter(is_wanted);
        (Vec::from_iter(own), out.events().oldest_ms().unwrap_or(0))
    };
    let (own, oldest_ms) = shared.core.read(read).await?;
    let dir = shared.journal.peer_events();
    let copies = boxed::spawn_blocking(move || {
        let is_shown = |it: &NodeEvent| is_wanted(it) && grants.reads(it.namespace.as_deref());
        Vec::from_iter(peer_events::read(&dir).filter(|(_, it)| is_shown(it)))
    });
    let own = own.into_iter().map(|event| (shared.name.to_string(), event));
    let all = own.chain(copies.await.map_err(ApiError::interrupted)?);
    let events =
        all.map(|(node, NodeEvent { event, namespace })| FlockEvent { event, node, namespace });
    Ok(Json(Timeline { events: events.collect(), now_ms, oldest_ms }))
}

/// A node can add only to the copies of its own events.
pub(super) async fn store_copies(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Answer<()> {
    let peer = calling_node(caller)?;
    let events: Vec<NodeEvent> = serde_json::from_slice(&small_body(body).await?)
        .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
    let dir = shared.journal.peer_events();
    let added = boxed::spawn_blocking(move || peer_events::add(&dir, &peer.name, &events));
    let added = added.await.map_err(ApiError::interrupted)?;
    added.map(Json).map_err(|error| ApiError::new(ErrorCode::Internal, error))
}

#[derive(Deserialize)]
pub(super) struct AlertQuery {
    #[serde(default)]
    own: bool,
}

pub(super) async fn alerts(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(AlertQuery { own }): Query<AlertQuery>,
) -> Answer<Vec<Alert>> {
    let mut alerts = crate::problems::current(&shared, own).await?;
    alerts.retain(|it| grants.reads(it.subject.split_once('/').map(|(namespace, _)| namespace)));
    Ok(Json(alerts))
}

/// The URL is from this node's settings, so a caller reaches no other server through it.
pub(super) async fn notify(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Answer<Rejection> {
    calling_node(caller)?;
    let alert: Option<serde_json::Value> = json_body(body).await?;
    let settings = shared.core.read(metrics::settings).await?;
    let http = shared.core.read(courier::http_client).await?;
    let sent = courier::send(&http, &settings, alert.as_ref()).await;
    sent.map(Json).map_err(|error| ApiError::new(ErrorCode::UpstreamFailed, error))
}

fn calling_node(caller: Caller) -> Result<Peer, ApiError> {
    let Caller::Node(peer) = caller else {
        let message = "permission denied: this API route is for nodes, not operators";
        return Err(ApiError(ErrorCode::Forbidden, message.into()));
    };
    Ok(peer)
}
