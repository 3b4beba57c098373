//! The moves that would balance the flock.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::types::Pod;
use client::{only, routes};
use hyper::Method;
use sched::rebalance::Move;

use crate::ops::context::Context;

/// Returns the moves that the connected node proposes.
pub async fn plan(context: &Context) -> Result<Vec<Move>> {
    Ok(context.endpoint.get(&routes::rebalance()).await?)
}

/// Carries out moves one at a time, each within `timeout`.
pub async fn apply(context: &Context, moves: &[Move], timeout: Duration) -> Result<()> {
    for (done, step) in moves.iter().enumerate() {
        let _: Move =
            super::call(context, &step.from, Method::POST, &routes::move_pod(), step).await?;
        let Some(node) = arrival(context, step, timeout).await? else {
            bail!(
                "replica {} has not moved in time, and the remaining {} moves were skipped; see `quelea why`",
                step.pod,
                moves.len() - done - 1
            );
        };
        context.note(format!("{}/{} runs on {node}", step.namespace, step.pod));
    }
    Ok(())
}

/// Waits until the pod is gone and its replacement is ready, and returns the replacement's node.
async fn arrival(context: &Context, step: &Move, timeout: Duration) -> Result<Option<String>> {
    let app = step.pod.rsplit_once('.').map_or(step.pod.as_str(), |(app, _)| app);
    let began = Instant::now();
    while began.elapsed() < timeout {
        let pods: Vec<Pod> =
            context.endpoint.get(&only(&routes::pods(), &step.namespace, app)).await?;
        if pods.iter().all(|pod| pod.claim != step.claim)
            && let Some(new) = pods.into_iter().find(|pod| pod.name == step.pod && pod.ready)
        {
            return Ok(Some(new.node));
        }
        tokio::time::sleep(super::POLL_INTERVAL).await;
    }
    Ok(None)
}
