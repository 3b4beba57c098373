//! The moves that would balance the flock.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::types::Pod;
use client::{only, routes};
use hyper::Method;
use sched::rebalance::Move;

use ops_context::context::Context;
use ops_deploy::volumes::target::Target;
use ops_deploy::volumes::{replicated, transfer};

/// Returns the moves that the connected node proposes.
pub async fn plan(context: &Context, with_volumes: bool) -> Result<Vec<Move>> {
    let query = if with_volumes { "?volumes=true" } else { "" };
    Ok(context.endpoint.get(&(routes::rebalance() + query)).await?)
}

/// Carries out moves one at a time, each within `timeout`.
pub async fn apply(context: &Context, moves: &[Move], timeout: Duration) -> Result<()> {
    for (done, step) in moves.iter().enumerate() {
        if step.has_volumes {
            move_volumes(context, step).await?;
        } else {
            let _: Move =
                super::call(context, &step.from, Method::POST, &routes::move_pod(), step).await?;
        }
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

/// Moves a replica as `quelea volume move` does.
async fn move_volumes(context: &Context, step: &Move) -> Result<()> {
    let name = format!("{}/{}", step.namespace, step.pod);
    let target = Target::resolve_any(context, &name, None).await?;
    for owner in target.owners() {
        if let Some(state) = replicated::find(context, &owner).await? {
            let how = (Some(step.to.as_str()), false);
            return replicated::switch_over(context, &owner, &state, how).await.map(drop);
        }
    }
    transfer::move_target(context, &target, Some(step.to.clone()), false, false).await.map(drop)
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
