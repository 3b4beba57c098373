//! Rotation of the gossip keys, which an operator drives node by node.

use axum::extract::State;
use axum::{Json, body::Body};
use client::ErrorCode;
use identity::rotation::{KeyStatus, Step};

use super::body::small_body;
use crate::error::{Answer, ApiError};
use crate::node::Cluster;
use crate::node::command::InstallKeys;
use crate::state::ServerState;

/// Serialises steps: each is planned on the core thread, written here, and installed on the core
/// thread.
static STEP: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(super) async fn stand(State(shared): State<ServerState>) -> Answer<KeyStatus> {
    shared.core.read(|cluster: &Cluster| cluster.key_status()).await.map(Json)
}

pub(super) async fn step(State(shared): State<ServerState>, body: Body) -> Answer<KeyStatus> {
    let bytes = small_body(body).await?;
    // The error would show what was sent, and that holds a key.
    let step: Step = serde_json::from_slice(&bytes).map_err(|_| {
        ApiError(
            ErrorCode::InvalidRequest,
            "invalid request body: expected a key rotation step, which `quelea flock key rotate` \
             creates; use that command"
                .into(),
        )
    })?;
    let _one = STEP.lock().await;
    let planned = shared.core.read(move |cluster: &Cluster| cluster.plan_key_step(&step)).await?;
    let (ring, path) = planned?;
    let written = ring.clone();
    tokio::task::spawn_blocking(move || written.write(&path))
        .await
        .map_err(ApiError::interrupted)?
        .map_err(|error| {
            ApiError(
                ErrorCode::Internal,
                format!("cannot save the new gossip keys; the old keys stay in use: {error}"),
            )
        })?;
    let applied = shared.core.command(InstallKeys { ring }).await?;
    applied.map(Json).map_err(ApiError::from)
}
