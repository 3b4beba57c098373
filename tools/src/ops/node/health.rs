//! Whether a flock can lose another node for an upgrade.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::routes;
use client::types::{App, AppPhase, NamedVolume, Nodes};

use crate::ops::context::Context;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks that all nodes are alive, all apps have their replicas, and replicated volumes have both
/// copies. `advice` says how to go on regardless.
///
/// # Errors
/// Names the first unhealthy node, app or volume.
pub(crate) async fn check(context: &Context, advice: &str) -> Result<()> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    if let Some(node) = nodes.nodes.iter().find(|node| node.state != "alive") {
        let name = &node.name;
        bail!(
            "the node {name} is {}: bring it back, or run `quelea node forget {name}`; {advice}",
            node.state
        );
    }
    let apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
    let lacks = |app: &&App| {
        !app.stopped && app.serving() < app.desired && app.phase != AppPhase::Completed
    };
    if let Some(app) = apps.iter().find(lacks) {
        let name = crate::text::name(&app.namespace, &app.app);
        bail!(
            "app {name} has only {} of {} replicas ready: see `quelea why {name}`; {advice}",
            app.serving(),
            app.desired
        );
    }
    // An older node has no such volumes.
    let volumes: Vec<NamedVolume> =
        context.endpoint.get(&routes::named_volumes()).await.unwrap_or_default();
    for volume in volumes {
        if let Some(replication) = volume.replication.filter(|it| it.state != "healthy") {
            let name = crate::text::name(&volume.namespace, &volume.name);
            bail!("volume {name} is {}: see `quelea volume ls`; {advice}", replication.state);
        }
    }
    Ok(())
}

/// Repeats [`check`] until it passes or the time is over.
pub(crate) async fn wait(context: &Context, timeout: Duration, advice: &str) -> Result<()> {
    let started = Instant::now();
    loop {
        match check(context, advice).await {
            Err(_) if started.elapsed() < timeout => tokio::time::sleep(POLL_INTERVAL).await,
            done => return done,
        }
    }
}
