//! Drains a node, and waits until its pods and volumes are elsewhere.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::routes;
use client::types::{Availability, ChangedFile, Pod, Why};
use compact::BTreeSet;
use sched::record::DRAIN;

use super::{POLL_INTERVAL, set_wish};
use crate::ops::context::Context;
use crate::ops::failure::undecided;
use crate::ops::{ingress, volumes};

/// After this time a drain explains why pods have not moved.
const WHY_AFTER: Duration = Duration::from_secs(10);
/// A pod that has not been replaced by then is no longer wanted, or has no place.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);
/// The longest wait for replacements that are starting.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Drains a node and waits until only daemons are left, its named volumes and floating addresses
/// have moved, and the pods that were ready are so again.
///
/// # Errors
/// Pods remain after the timeout.
pub async fn drain(context: &Context, target: &str, timeout_s: u64) -> Result<Availability> {
    let mut serving = left_on(context, target).await?;
    warn_of_changed_files(context, target, &serving).await;
    serving.retain(|pod| pod.ready);
    context.prepare_failover().await;
    let answer = set_wish(context, target, DRAIN).await?;
    let (start, timeout) = (Instant::now(), Duration::from_secs(timeout_s));
    loop {
        let watcher = context.after_failover();
        match await_drained(&watcher, target, &serving, start, timeout).await {
            // The error may also be about another node, such as the drained one.
            Err(_) if !watcher.answers().await => context.fail_over(start + timeout).await?,
            drained => return drained.map(|()| answer),
        }
    }
}

/// Follows a drain through one node.
async fn await_drained(
    context: &Context,
    target: &str,
    serving: &[Pod],
    start: Instant,
    timeout: Duration,
) -> Result<()> {
    let timeout_s = timeout.as_secs();
    let mut reported_why = false;
    loop {
        let mut left = left_on(context, target).await?;
        // Only the node itself knows its newest pods for sure. It may have died meanwhile.
        if left.is_empty()
            && let Ok(node) = context.reach(target).await
        {
            left = left_on(&context.at(node), target).await.unwrap_or_default();
        }
        let late = start.elapsed() > timeout;
        if left.is_empty() && have_volumes_left(context, target, late).await? {
            ingress::floating::await_handover(context, target).await?;
            let patience = timeout.saturating_sub(start.elapsed()).min(READY_WITHIN);
            return await_replacements(context, serving, patience).await;
        }
        if !reported_why && !left.is_empty() && (late || start.elapsed() > WHY_AFTER) {
            reported_why = true;
            let apps: BTreeSet<_> = left.iter().map(|p| (&p.namespace, &p.app)).collect();
            for (namespace, app) in apps {
                let path = routes::why(namespace, app);
                let why: Why = context.endpoint.get(&path).await?;
                context.note(why.text.trim_end());
            }
        }
        if late {
            let pod = |p: &Pod| format!("{}/{} ({})", p.namespace, p.name, p.state);
            let pods: Vec<String> = left.iter().map(pod).collect();
            return Err(undecided(format!(
                "node {target} still runs {} after {timeout_s} s; the drain continues. `quelea why APP` shows what a replica waits for, and `quelea node uncordon {target}` cancels the drain",
                pods.join(", ")
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// An older or silent node names none.
async fn warn_of_changed_files(context: &Context, target: &str, pods: &[Pod]) {
    let Ok(node) = context.reach(target).await else { return };
    for (namespace, app) in BTreeSet::from_iter(pods.iter().map(|it| (&it.namespace, &it.app))) {
        let Ok(files) = node.get::<Vec<_>>(&routes::changed_files(namespace, app)).await else {
            return;
        };
        for ChangedFile { pod, path, .. } in files {
            context.reporter().warn(&format!(
                "{namespace}/{pod} has changed {path}; that version stays on {target}, and the \
                 replica has it only there"
            ));
        }
    }
}

/// A pod with volumes starts on its new node only after it has stopped on the old one. If it does
/// not get ready there, the node is drained all the same.
async fn await_replacements(context: &Context, moved: &[Pod], patience: Duration) -> Result<()> {
    let start = Instant::now();
    loop {
        let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
        let is_awaited = |old: &&Pod| {
            let is_same = |new: &&Pod| (&new.namespace, &new.name) == (&old.namespace, &old.name);
            let mut new = pods.iter().filter(|pod| pod.node_alive).filter(is_same).peekable();
            let may_come = new.peek().is_some() || start.elapsed() < REPLACED_WITHIN;
            may_come && !new.any(|pod| pod.ready || pod.over)
        };
        let mut awaited = moved.iter().filter(is_awaited).peekable();
        if awaited.peek().is_none() || start.elapsed() > patience {
            for Pod { namespace, app, name, .. } in awaited {
                context.note(format!(
                    "warning: {namespace}/{name} is not ready again yet; see `quelea why {namespace}/{app}`"
                ));
            }
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the named volumes of a drained node are elsewhere, or cannot move. Those without a pod
/// hold nothing else up.
async fn have_volumes_left(context: &Context, node: &str, late: bool) -> Result<bool> {
    let left = volumes::transfer::left_on(context, node).await?;
    if let Some((volume, _)) = left.iter().find(|(_, fault)| fault.is_none()) {
        if late {
            return Err(undecided(format!(
                "node {node} still has volume {volume}; the drain continues. `quelea volume ls` \
                 shows the progress, and `quelea node uncordon {node}` cancels the drain"
            )));
        }
        return Ok(false);
    }
    for (volume, fault) in left {
        context.note(format!("volume {volume} stays on {node}: {}", fault.unwrap_or_default()));
    }
    Ok(true)
}

/// Returns the pods on a node that a drain must move: all except daemons.
async fn left_on(context: &Context, name: &str) -> Result<Vec<Pod>> {
    let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
    let daemon = |p: &Pod| p.name == format!("{}.{}", p.app, p.node);
    let stays = |p: &Pod| daemon(p) || p.over || p.state == "failed";
    Ok(pods.into_iter().filter(|p| p.node == name && !stays(p)).collect())
}
