//! The machine's disks, the signed orders for them, and the node's copy of `rack.toml`.

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::Json;
use client::ErrorCode;
use client::types::{MachineDetail, OrderResponse, RackFile};
use netboot::serve::{Rack, rack};
use setup::order::{self, Order, RackOrder};

use crate::audit::AuditAction;
use crate::body::json_within;
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::features::{self, Storage};
use crate::machine::orders::{self, BodyReader, StagingDir};
use crate::node::{Machine, views};
use crate::state::ServerState;

/// Room for the most machines that a `rack.toml` may list.
const RACK_BYTES_MAX: usize = 1 << 20;
/// How long an order waits for the one before it.
const TURN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

pub(super) async fn detail(State(shared): State<ServerState>) -> Answer<MachineDetail> {
    let movable_pods = shared.core.read(views::movable_pods).await?;
    Ok(Json(MachineDetail { movable_pods, ..orders::detail(&shared).await? }))
}

pub(super) async fn order(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<(Extension<AuditAction>, Json<OrderResponse>), ApiError> {
    let operators = shared.core.read(Machine::pool_signers).await?;
    let turn = tokio::time::timeout(TURN_TIMEOUT, shared.machine.turn()).await.map_err(|_| {
        ApiError(
            ErrorCode::Conflict,
            format!("{} is busy with another order for its disks", shared.name),
        )
    })?;
    let mut body = BodyReader::new(body);
    let len = body.take(4).await?.try_into().map_or(0, u32::from_be_bytes) as usize;
    let signed = body.take(len.min(order::BYTES_MAX)).await?;
    let verified = Order::verify(&signed, (&shared.name, &shared.machine.challenge()), &operators);
    let (Order { action, upload, .. }, signer) = verified.map_err(refusal)?;
    shared.machine.end_challenge();
    let audit =
        AuditAction { signer: Some(signer), ..AuditAction::on(&shared.name, &action.describe()) };
    if let order::Action::Pool(action) = action {
        if !features::has(Storage) {
            return Err(features::refusal(&shared.name, Storage));
        }
        let done = boxed::spawn(crate::pools::orders::run(shared, turn, action));
        return Ok((Extension(audit), Json(done.await.map_err(ApiError::interrupted)??)));
    }
    shared.core.read(Machine::order_signers).await??;
    let staging = match &upload {
        Some(upload) => Some(StagingDir::receive(&shared.state, upload, &mut body).await?),
        None => None,
    };
    // A task of its own goes on if the operator disconnects.
    let shared = ServerState { core: shared.core.patient(), ..shared };
    let done = boxed::spawn(async move { orders::run(&shared, turn, action, staging).await });
    Ok((Extension(audit), Json(done.await.map_err(ApiError::interrupted)??)))
}

fn refusal(error: identity::Error) -> ApiError {
    match error {
        identity::Error::Untrusted { .. } => ApiError::new(ErrorCode::Forbidden, error),
        _ => ApiError::new(ErrorCode::InvalidRequest, error),
    }
}

pub(super) async fn rack(State(shared): State<ServerState>) -> Answer<RackFile> {
    shared.machine.note_request();
    let (text, files) = (shared.machine.rack_text(), shared.machine.network());
    let wanted = crate::machine::wanted_network(&text, &shared.name);
    let network_pending = wanted.is_some_and(|wanted| files.is_pending(&wanted));
    let (network_error, challenge) = (files.error(), shared.machine.challenge());
    Ok(Json(RackFile { text, network_pending, network_error, challenge, order: String::new() }))
}

pub(super) async fn set_rack(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<(Extension<AuditAction>, Json<RackFile>), ApiError> {
    let operators = shared.core.read(Machine::order_signers).await??;
    let RackFile { text, order, .. } = json_within(body, RACK_BYTES_MAX).await?;
    let new =
        Rack::parse(&text).map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
    let (node, mut audit) = (&*shared.name, AuditAction::on(&shared.name, "configure"));
    if !order.is_empty() {
        let expected = RackOrder { node, challenge: &shared.machine.challenge(), text: &text };
        audit.signer = Some(expected.verify(&order, &operators).map_err(refusal)?);
        shared.machine.end_challenge();
    } else if crate::machine::changes_machine(&shared.machine.rack_text(), &new, node) {
        let message = format!(
            "this rack.toml changes `network`, `install`, `pools` or `settings` of node {node}, which needs an \
             operator's signed order; run `quelea flock rack apply` with the flock's bundle, and \
             with a `quelea` that is as new as the node"
        );
        return Err(ApiError(ErrorCode::Forbidden, message));
    }
    identity::write_public(&shared.machine.config_dir.join(rack::FILE), text.as_bytes())
        .map_err(|error| ApiError::new(ErrorCode::Internal, error))?;
    if audit.signer.is_some() {
        shared.machine.network().note_operator();
    }
    shared.machine.changed.fire();
    Ok((Extension(audit), rack(State(shared)).await?))
}
