//! Inspects the pod network.

use anyhow::Result;
use client::types::{Flow, Lookup, NetPeer, Pod, Trace};
use client::{escape, routes};

use crate::context::Context;

/// Returns the overlay peers of the connected node.
pub async fn peers(context: &Context) -> Result<Vec<NetPeer>> {
    Ok(context.endpoint.get(&routes::net_peers()).await?)
}

/// Returns the connections to service addresses that the connected node tracks.
pub async fn flows(context: &Context) -> Result<Vec<Flow>> {
    Ok(context.endpoint.get(&routes::net_flows()).await?)
}

/// Resolves `name` as a replica would. Also returns the replica that `pod` selected.
pub async fn lookup(context: &Context, pod: &str, name: &str) -> Result<(Lookup, Pod)> {
    let (endpoint, pod) = context.find_pod(pod).await?;
    let path = format!("{}?name={}", routes::lookup(&pod.namespace, &pod.name), escape(name));
    Ok((endpoint.get(&path).await?, pod))
}

/// Evaluates the network policies between two replicas, apps or addresses.
pub async fn trace(context: &Context, from: &str, to: &str) -> Result<Trace> {
    let path = format!("{}?from={}&to={}", routes::net_trace(), escape(from), escape(to));
    Ok(context.endpoint.get(&path).await?)
}
