//! Persistent volumes: the local ones of replicas, and [`named`] ones.

pub use ops_context::volume_api::{files_of, owner};
use ops_context::volume_api::{on_node, path};
use std::time::Duration;

use anyhow::{Error, Result, ensure};
use client::types::{Nodes, Volume};
use client::{Endpoint, routes};
use sched::Owner;
pub use volume_steps::command::replicated;

use ops_context::context::Context;
use ops_context::failure::missing;

pub mod archive;
pub mod classes;
pub mod from_backup;
pub mod from_source;
pub mod list;
pub mod lost;
pub mod mounted;
pub mod named;
pub mod network;
pub mod placement;
pub mod receipt;
pub mod remove;
pub mod resize;
pub mod restore;
pub mod retired;
pub mod sources;
pub mod target;
pub mod transfer;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Formats the time since `at_ms` in its largest unit.
pub fn age(at_ms: u64) -> String {
    let seconds = setup::host::wall_ms().saturating_sub(at_ms) / 1000;
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// The name of that replica or volume, as commands take it.
pub fn name(volume: &Volume) -> String {
    owner(volume).to_string()
}

/// Whether this is only the trace of a replica whose volumes have all become named ones.
fn is_adopted(volume: &Volume) -> bool {
    volume.volumes.is_empty() && !volume.adopted.is_empty()
}

/// Whether a node holds this as live, although other data has taken its place.
pub fn is_diverged(volume: &Volume) -> bool {
    volume.note.starts_with("diverged:")
}

/// Says what a lost connection means for an operation on a volume.
pub fn explain_lost_node(error: Error, operation: &str, name: &str) -> Error {
    use client::Error::{Request, Unreachable};
    match error
        .chain()
        .any(|it| matches!(it.downcast_ref(), Some(Request { .. } | Unreachable { .. })))
    {
        true => error.context(format!(
            "the {operation} of {name} needs a node that does not answer; `quelea volume ls` shows \
             where the data is, and the command can be repeated"
        )),
        false => error,
    }
}

/// Returns the volumes of all nodes, and the nodes that did not answer.
pub async fn all(context: &Context) -> Result<(Vec<Volume>, Vec<String>)> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    Ok(volumes_on(context, &nodes, "").await)
}

/// Like [`all`], with an entry for the local volumes that a node has lost.
async fn all_and_lost(context: &Context) -> Result<(Vec<Volume>, Vec<String>)> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    Ok(volumes_on(context, &nodes, "?lost=true").await)
}

/// Like [`all_and_lost`], with the retired copies of replicated volumes.
async fn everything(context: &Context) -> Result<(Vec<Volume>, Vec<String>)> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    Ok(volumes_on(context, &nodes, "?lost=true&retired=true").await)
}

/// A suspected node is mostly just slow, and its data is not lost.
pub fn is_up(node: &client::types::Node) -> bool {
    matches!(&*node.state, "alive" | "suspect")
}

/// Returns the volumes of the live nodes. Each dead one would take seconds.
async fn on_live_nodes(context: &Context) -> Result<Vec<Volume>> {
    query_live_nodes(context, "").await
}

async fn query_live_nodes(context: &Context, query: &str) -> Result<Vec<Volume>> {
    let mut nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    nodes.nodes.retain(is_up);
    Ok(volumes_on(context, &nodes, query).await.0)
}

async fn volumes_on(context: &Context, nodes: &Nodes, query: &str) -> (Vec<Volume>, Vec<String>) {
    let (mut found, mut unreachable) = (Vec::new(), Vec::new());
    for node in &nodes.nodes {
        let response = async {
            let endpoint = context.way_to(&nodes.answered_by, &node.name)?;
            anyhow::Ok(endpoint.get::<Vec<Volume>>(&(routes::volumes() + query)).await?)
        };
        match response.await {
            Ok(volumes) => found.extend(volumes),
            Err(_) => unreachable.push(node.name.clone()),
        }
    }
    found.sort_by_cached_key(order);
    (found, unreachable)
}

/// The sort key of lists.
fn order(volume: &Volume) -> impl Ord + use<> {
    (name(volume), volume.kept.clone(), volume.node.clone())
}

/// Returns an owner's data on one node, without the copies that are kept beside it.
async fn data_on(endpoint: &Endpoint, wanted: &Owner) -> Result<Option<Volume>> {
    Ok(on_node(endpoint).await?.into_iter().find(|v| owner(v) == *wanted && v.kept.is_none()))
}

/// Asks the node of [`current`] again.
async fn refresh(endpoint: &Endpoint, before: &Volume) -> Result<Option<Volume>> {
    match before.state == Volume::MOUNTED {
        true => {
            Ok(mounted::on_node(endpoint).await?.into_iter().find(|it| owner(it) == owner(before)))
        }
        false => data_on(endpoint, &owner(before)).await,
    }
}

/// Returns an owner's current data, of any kind, and the endpoint of the node that reads it.
pub(crate) async fn current(context: &Context, wanted: &Owner) -> Result<(Endpoint, Volume)> {
    if wanted.is_named() {
        let volume = named::get(context, wanted).await?;
        if volume.kind().is_mounted() {
            return mounted::reader(context, &volume).await;
        }
        let node = named::node_of(&volume)?;
        let endpoint = context.reach(&node).await?;
        let found = data_on(&endpoint, wanted).await.map_err(|error| {
            error.context(format!("cannot use volume {wanted}, which is on node {node}"))
        })?;
        let found = found.filter(|volume| volume.live).ok_or_else(|| {
            anyhow::anyhow!("volume {wanted} has just left node {node}; try again")
        })?;
        return Ok((endpoint, found));
    }
    let (found, unreachable) = all(context).await?;
    let live = found.into_iter().filter(|v| owner(v) == *wanted && v.live && !is_adopted(v));
    let live = live.max_by_key(|volume| volume.epoch);
    let live = live.ok_or_else(|| no_files(&wanted.to_string(), &unreachable))?;
    for (node, epoch) in files_of(context, wanted).await?.nodes {
        ensure!(
            epoch <= live.epoch || !unreachable.contains(&node),
            "the current volumes of {wanted} are on {node}, which does not answer, and those on \
             {old} are outdated. Start {node}, or go back to the outdated ones with \
             `quelea volume restore {wanted} --from {old}`",
            old = live.node
        );
    }
    Ok((context.reach(&live.node).await?, live))
}

fn no_files(target: &str, unreachable: &[String]) -> Error {
    let message = format!("no node has volumes of {target}; see `quelea volume ls`");
    match unreachable {
        [] => missing(message),
        // The unreachable nodes may have them.
        unreachable => anyhow::anyhow!("{message}; {} did not answer", unreachable.join(", ")),
    }
}
