//! Whether a flock can lose another node, and whether it has recovered from the last ones.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::routes;
use client::types::{App, AppPhase, NamedVolume, Node, Nodes, Pod};
use compact::{BTreeMap, BTreeSet};

use super::select::names;
use super::waves::Peers;
use ops_context::context::Context;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks that all nodes are alive, all apps have their replicas, and replicated volumes have both
/// copies. `advice` says how to go on regardless. The nodes `excused` may be down.
///
/// # Errors
/// Names the first unhealthy node, app or volume.
pub(crate) async fn check(context: &Context, advice: &str, excused: &[Node]) -> Result<()> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let is_missing =
        |node: &&Node| node.state != "alive" && excused.iter().all(|it| it.name != node.name);
    if let Some(node) = nodes.nodes.iter().find(is_missing) {
        let name = &node.name;
        bail!(
            "the node {name} is {}: bring it back, or run `quelea node forget {name}`; {advice}",
            node.state
        );
    }
    check_apps(context, advice, |_| true).await?;
    // An older node has no such volumes.
    let volumes: Vec<NamedVolume> =
        context.endpoint.get(&routes::named_volumes()).await.unwrap_or_default();
    for volume in volumes {
        if let Some(replication) = volume.replication.filter(|it| it.state != "healthy") {
            let name = ops_context::text::name(&volume.namespace, &volume.name);
            bail!("volume {name} is {}: see `quelea volume ls`; {advice}", replication.state);
        }
    }
    Ok(())
}

/// Fails for the first app that lacks a replica and `counts`.
async fn check_apps(context: &Context, advice: &str, counts: impl Fn(&App) -> bool) -> Result<()> {
    let apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
    let lacks = |app: &&App| {
        !app.stopped && app.serving() < app.desired && app.phase != AppPhase::Completed
    };
    if let Some(app) = apps.iter().filter(lacks).find(|app| counts(app)) {
        let name = ops_context::text::name(&app.namespace, &app.app);
        bail!(
            "app {name} has only {} of {} replicas ready: see `quelea why {name}`; {advice}",
            app.serving(),
            app.desired
        );
    }
    Ok(())
}

/// Repeats [`check`] until it passes or the time is over.
pub(crate) async fn wait(
    context: &Context,
    timeout: Duration,
    advice: &str,
    excused: &[Node],
) -> Result<()> {
    repeat(timeout, async || check(context, advice, excused).await).await
}

async fn repeat(timeout: Duration, check: impl AsyncFn() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    loop {
        match check().await {
            Err(_) if started.elapsed() < timeout => tokio::time::sleep(POLL_INTERVAL).await,
            done => return done,
        }
    }
}

/// Says which of these nodes have no gate, so that [`check`] stands in. Returns whether any.
pub(crate) fn report_older(context: &Context, nodes: &[Node]) -> bool {
    let older = Vec::from_iter(nodes.iter().filter(|node| !node.has_gate));
    if !older.is_empty() {
        context.note(format!(
            "nodes of a release before 0.6 go one at a time, while the whole flock is healthy: {}",
            names(older.iter().copied())
        ));
    }
    !older.is_empty()
}

/// The context of an error after these nodes were `done`, such as "upgraded".
pub(crate) fn unhealthy_since(nodes: &[Node], done: &str) -> String {
    let (noun, verb) = if nodes.len() == 1 { ("node", "was") } else { ("nodes", "were") };
    format!("the flock has been unhealthy since {noun} {} {verb} {done}", names(nodes))
}

/// The ready replicas of the apps that run on some nodes, before those go down.
pub(crate) struct Baseline(BTreeMap<(String, String), u32>);

impl Baseline {
    pub(crate) async fn of(context: &Context, nodes: &[Node]) -> Result<Self> {
        let hosts = ready_nodes(context).await?;
        let apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
        let counts = apps.iter().map(|it| ((it.namespace.clone(), it.app.clone()), it.serving()));
        let is_affected = |app: &(String, String)| {
            hosts.get(app).is_some_and(|hosts| nodes.iter().any(|it| hosts.contains(&it.name)))
        };
        Ok(Self(counts.filter(|(app, _)| is_affected(app)).collect()))
    }

    /// Waits until each of those apps has as many again, or all that it wants now.
    pub(crate) async fn await_recovery(
        &self,
        context: &Context,
        timeout: Duration,
        advice: &str,
    ) -> Result<()> {
        let has_fewer = |app: &App| {
            let before = self.0.get(&(app.namespace.clone(), app.app.clone()));
            before.is_some_and(|before| app.serving() < *before)
        };
        repeat(timeout, async || check_apps(context, advice, has_fewer).await).await
    }
}

/// The nodes of each app's ready replicas.
async fn ready_nodes(context: &Context) -> Result<BTreeMap<(String, String), BTreeSet<String>>> {
    let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
    let mut all = BTreeMap::<_, BTreeSet<String>>::new();
    for pod in pods.into_iter().filter(|pod| pod.ready && pod.node_alive) {
        all.entry((pod.namespace, pod.app)).or_default().insert(pod.node);
    }
    Ok(all)
}

/// The limits for restarts of agents: an app keeps one node, and a replicated volume its quorum.
pub(crate) async fn peers(context: &Context) -> Result<Vec<Peers>> {
    let of_apps = ready_nodes(context).await?.into_values();
    let of_apps = of_apps.map(|nodes| Peers { away_max: (nodes.len() - 1).max(1), nodes });
    // An older node has no such volumes.
    let volumes: Vec<NamedVolume> =
        context.endpoint.get(&routes::named_volumes()).await.unwrap_or_default();
    let of_volumes = volumes.into_iter().filter_map(|volume| volume.replication).map(|it| Peers {
        nodes: it.members.into_iter().map(|member| member.node).collect(),
        away_max: 1,
    });
    Ok(of_apps.chain(of_volumes).collect())
}
