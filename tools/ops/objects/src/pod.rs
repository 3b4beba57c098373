//! Operations on a replica: its state, logs, commands and ports.

pub mod copy;
pub mod exec;
pub mod forward;
pub mod logs;

use anyhow::{Result, bail};
use client::types::{Container, Pod, PodDetail};
use client::{only, routes};
use serde::Serialize;

use ops_context::context::{Context, split_namespace, staying_first};

/// A replica and its containers.
#[derive(Serialize)]
pub struct Replica {
    #[serde(flatten)]
    pub pod: Pod,
    pub containers: Vec<Container>,
}

/// Returns the replica `[NAMESPACE/]APP.SLOT` as its node reports it.
pub async fn inspect(context: &Context, target: &str) -> Result<Replica> {
    let (namespace, name) = split_namespace(target);
    let app = name.split('.').next().unwrap_or(name);
    let mut pods: Vec<Pod> = context.endpoint.get(&only(&routes::pods(), namespace, app)).await?;
    pods.retain(|p| p.namespace == namespace && p.name == name);
    pods.sort_by_cached_key(staying_first);
    let Some(pod) = pods.into_iter().next() else {
        return Err(context.no_replica(target).await);
    };
    if !pod.node_alive {
        bail!(
            "{namespace}/{name} was on the node {}, which is unreachable; see `quelea why {namespace}/{}`",
            pod.node,
            pod.app
        );
    }
    let path = routes::pod(namespace, name);
    let detail: PodDetail = context.reach(&pod.node).await?.get(&path).await?;
    Ok(Replica { pod, containers: detail.containers })
}
