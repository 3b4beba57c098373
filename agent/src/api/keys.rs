//! Rotation of the gossip keys, which an operator drives node by node, and their recovery.

use axum::extract::State;
use axum::{Extension, Json, body::Body};
use client::ErrorCode;
use client::types::GossipKeys;
use identity::rotation::{KeyStatus, Step, recovery_statement};
use identity::tls::Caller;
use ring::signature::{ED25519, UnparsedPublicKey};

use crate::body::small_body;
use crate::boxed;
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
    boxed::spawn_blocking(move || written.write(&path))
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

/// Root needs no signature, since it can read the keys from the disk. Nor does an administrator,
/// who seals invites with them.
pub(super) async fn recover(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Answer<GossipKeys> {
    let signature = small_body(body).await?;
    let (dir, ring) =
        shared.core.read(|it: &Cluster| (it.credentials.dir.clone(), it.keys.text())).await?;
    let failed = |error| ApiError::new(ErrorCode::Internal, error);
    let is_admin = matches!(&caller, Caller::Operator(peer)
        if shared.trust.operator(&peer.name).is_some_and(|key| key.is_admin()));
    if !is_admin && let Caller::Operator(peer) | Caller::Node(peer) = caller {
        let authority = identity::tls::authority(&dir).map_err(failed)?;
        UnparsedPublicKey::new(&ED25519, authority)
            .verify(&recovery_statement(&peer.public), &signature)
            .map_err(|_| {
                ApiError::new(ErrorCode::Forbidden, "the gossip keys need a signature by ca.key")
            })?;
    }
    let key = identity::read_text(&dir.join("gossip.key")).map_err(failed)?;
    Ok(Json(GossipKeys { key, ring }))
}
