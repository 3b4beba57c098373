//! Quotas, the failover forecast, and rebalancing.

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::Json;
use records::Grants;
use sched::rebalance::Move;
use sched::{Failover, NamespaceStatus};

use super::server::{Answer, ApiError, ServerState};
use crate::node::Cluster;
use crate::node::command::{ForecastFailover, MovePod, PlanRebalance};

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

pub(super) async fn rebalance(State(shared): State<ServerState>) -> Answer<Vec<Move>> {
    Ok(Json(shared.core.command(PlanRebalance {}).await?))
}

pub(super) async fn move_pod(State(shared): State<ServerState>, body: Body) -> Answer<Move> {
    let step: Move = super::machine::read(body).await?;
    let command = MovePod { claim: step.claim.clone(), to: step.to.clone() };
    shared.core.command(command).await?.map_err(|reason| ApiError(409, reason))?;
    Ok(Json(step))
}
