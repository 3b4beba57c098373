//! Read-only views of a flock: its nodes, apps, events and status.

pub mod cold_start;
pub mod ingress;
pub mod labels;

use client::types::Node;
use std::time::{Duration, Instant};

use anyhow::Result;
use client::types::{App, Event, Nodes, Pod, Status, Why};
use client::{only, routes};
use sched::{Failover, RackLoss};
use serde::Serialize;

use self::cold_start::ColdStart;
use crate::app::watch::AppWatcher;
use ops_context::context::{Context, split_namespace};

/// The minimum interval between requests for events.
const FOLLOW_EVERY: Duration = Duration::from_millis(300);

/// Returns the nodes as the connected node sees them.
pub async fn nodes(context: &Context) -> Result<Nodes> {
    let mut nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    cold_start::mark_behind(&mut nodes.nodes);
    Ok(nodes)
}

/// Apps and their replicas.
#[derive(Debug, Serialize)]
pub struct AppList {
    pub apps: Vec<App>,
    pub pods: Vec<Pod>,
}

impl AppList {
    /// Returns the current state of a watch.
    #[must_use]
    pub fn of(watch: &AppWatcher) -> Self {
        let apps = watch.apps.values().filter_map(|of| of.app.clone()).collect();
        let mut pods: Vec<Pod> = watch.apps.values().flat_map(|of| of.pods.clone()).collect();
        pods.sort_by_cached_key(|pod| (pod.namespace.clone(), pod.app.clone(), slot(pod)));
        Self { apps, pods }
    }
}

/// Returns a pod's slot, so that `web.10` sorts after `web.9`.
fn slot(pod: &Pod) -> u32 {
    pod.name.rsplit_once('.').and_then(|(_, slot)| slot.parse().ok()).unwrap_or(u32::MAX)
}

/// Returns all apps and their replicas, or those of `[NAMESPACE/]APP`.
pub async fn apps(context: &Context, app: Option<&str>) -> Result<AppList> {
    let path = |path: &str| match app.map(split_namespace) {
        Some((namespace, name)) => only(path, namespace, name),
        None => path.to_owned(),
    };
    let mut apps: Vec<App> = context.endpoint.get(&path(&routes::apps())).await?;
    let mut pods: Vec<Pod> = context.endpoint.get(&path(&routes::pods())).await?;
    if let Some(wanted) = app {
        let (namespace, name) = split_namespace(wanted);
        apps.retain(|a| a.namespace == namespace && a.app == name);
        pods.retain(|p| p.namespace == namespace && p.app == name);
    } else {
        apps.retain(|it| context.lists(&it.namespace));
        pods.retain(|it| context.lists(&it.namespace));
    }
    Ok(AppList { apps, pods })
}

/// Returns the scheduler's explanation of an app's state.
pub async fn why(context: &Context, app: &str) -> Result<Why> {
    let (namespace, name) = split_namespace(app);
    let path = routes::why(namespace, name);
    let mut why: Why = context.endpoint.get(&path).await?;
    // Only the coordinator knows what it tried; other nodes know only what it published.
    if let Ok(endpoint) = context.reach(&why.coordinator).await
        && let Ok(better) = endpoint.get(&path).await
    {
        why = better;
    }
    Ok(why)
}

/// Passes the connected node's events to `on_events`: once, or with `follow` as they happen. If
/// `reasons` is not empty, only events with one of them are passed.
pub async fn events(
    context: &Context,
    follow: bool,
    reasons: &[String],
    on_events: &mut dyn FnMut(&[Event]) -> Result<()>,
) -> Result<()> {
    let mut since = 0;
    loop {
        let requested = Instant::now();
        let path = format!("{}?since={since}&wait={follow}", routes::events());
        let mut events: Vec<Event> = context.endpoint.get(&path).await?;
        since = events.last().map_or(since, |event| event.cursor + 1);
        events.retain(|event| is_selected(&event.reason, reasons));
        on_events(&events)?;
        if !follow {
            return Ok(());
        }
        if requested.elapsed() < FOLLOW_EVERY {
            // Events are arriving quickly, or the node is too old for long polling.
            tokio::time::sleep(FOLLOW_EVERY).await;
        }
    }
}

pub fn is_selected(reason: &str, wanted: &[String]) -> bool {
    wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(reason))
}

/// A node's status, and what the loss of each node and of each rack would do.
#[derive(Serialize)]
pub struct StatusView {
    #[serde(flatten)]
    pub status: Status,
    pub failover: Vec<Failover>,
    pub racks: Vec<RackLoss>,
    /// `None` unless Quelea boots a machine of the flock.
    pub cold_start: Option<ColdStart>,
}

/// Returns the connected node's status.
pub async fn status(context: &Context) -> Result<StatusView> {
    let status: Status = context.endpoint.get(&routes::status()).await?;
    // An older node has no forecast, and an operator bound to namespaces may not read it.
    let failover: Vec<Failover> =
        context.endpoint.get(&routes::failover()).await.unwrap_or_default();
    let racks = context.endpoint.get(&routes::rack_failover()).await.unwrap_or_default();
    let cold_start = nodes(context).await.ok().and_then(|all| cold_start::judge(&all.nodes));
    Ok(StatusView { status, failover, racks, cold_start })
}

/// The nodes, also those that are down, whose builds lack a feature.
pub async fn outdated_nodes(
    context: &Context,
    has_feature: impl Fn(&sched::spec::Features) -> bool,
) -> Result<Vec<String>> {
    match context.endpoint.get::<client::types::Offers>(&routes::offers("default")).await {
        Err(error) if error.code() == Some(client::ErrorCode::NoSuchRoute) => {
            Ok(vec![nodes(context).await?.answered_by])
        }
        offers => {
            let outdated = offers?.nodes.into_iter().filter(|(_, features)| !has_feature(features));
            Ok(outdated.map(|(node, _)| node).collect())
        }
    }
}

/// Whether Quelea is the PID 1 of this node's own machine.
#[must_use]
pub fn is_machine(node: &Node) -> bool {
    !node.boot_state.is_empty()
}

#[must_use]
pub fn has_offline_pool(node: &Node) -> bool {
    node.condition_details.iter().any(|it| it.reason == "PoolOffline")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_selected_by_their_whole_reason() {
        let wanted = ["containerexited".to_owned(), "NodeLost".to_owned()];
        assert!(is_selected("ContainerExited", &wanted) && is_selected("NodeLost", &wanted));
        assert!(!is_selected("Node", &wanted));
        assert!(!is_selected("", &wanted), "the events of older nodes have no reason");
        assert!(is_selected("", &[]) && is_selected("NodeLost", &[]));
    }
}
