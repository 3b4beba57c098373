//! Quotas, the failover forecast, and rebalancing.

use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Json;
use client::ErrorCode;
use records::Grants;
use sched::rebalance::Move;
use sched::{Failover, NamespaceStatus, RackForecast, RackLoss};

use crate::body::json_body;
use crate::error::{Answer, ApiError};
use crate::node::Cluster;
use crate::node::command::{ForecastFailover, ForecastRacks, MovePod, PlanRebalance};
use crate::state::ServerState;

pub(super) async fn namespaces(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Vec<NamespaceStatus>> {
    let mut all = shared.core.read(|cluster: &Cluster| cluster.sched.namespaces()).await?;
    all.retain(|status| grants.reads(Some(&status.namespace)));
    Ok(Json(all))
}

pub(super) async fn failover(State(shared): State<ServerState>) -> Answer<Vec<Failover>> {
    Ok(Json(shared.core.command(ForecastFailover {}).await?))
}

/// Each step is a command of its own, so that the core does its other work in between.
pub(super) async fn rack_failover(State(shared): State<ServerState>) -> Answer<Vec<RackLoss>> {
    let mut forecast = RackForecast::default();
    while !forecast.is_done() {
        forecast = shared.core.command(ForecastRacks { forecast }).await?;
    }
    Ok(Json(forecast.into_losses()))
}

#[derive(serde::Deserialize)]
pub(super) struct RebalanceScope {
    #[serde(default)]
    volumes: bool,
}

pub(super) async fn rebalance(
    State(shared): State<ServerState>,
    Query(scope): Query<RebalanceScope>,
) -> Answer<Vec<Move>> {
    Ok(Json(shared.core.command(PlanRebalance { with_volumes: scope.volumes }).await?))
}

pub(super) async fn move_pod(State(shared): State<ServerState>, body: Body) -> Answer<Move> {
    let step: Move = json_body(body).await?;
    let command = MovePod { claim: step.claim.clone(), to: step.to.clone() };
    shared
        .core
        .command(command)
        .await?
        .map_err(|error| ApiError::new(ErrorCode::Conflict, error))?;
    Ok(Json(step))
}
