//! Replicated and network volumes are no directory of a node. A node that can mount one reads and
//! replaces its files.

use anyhow::Result;
use client::types::{NamedVolume, Nodes, Volume};
use client::{Endpoint, routes};
use sched::Owner;
use sched::volume::{Kind, VolumeRecord};

use super::{named, owner, replicated};
use ops_context::context::Context;

/// The kind of a volume. What is left of a named one that does not exist is a directory.
pub async fn kind_of(context: &Context, owner: &Owner) -> Result<Kind> {
    match owner.is_named() {
        true => Ok(named::find(context, owner).await?.map_or(Kind::Named, |it| it.kind())),
        false => Ok(Kind::Local),
    }
}

/// What one node knows of such volumes.
pub(super) async fn on_node(endpoint: &Endpoint) -> Result<Vec<Volume>> {
    let mut all: Vec<Volume> = endpoint.get(&format!("{}?mounted=true", routes::volumes())).await?;
    // An older node lists its directories.
    all.retain(|volume| volume.state == Volume::MOUNTED);
    Ok(all)
}

/// What the live nodes know of them. One that does not answer only makes that less recent.
pub(super) async fn on_live_nodes(context: &Context, silent: &[String]) -> Result<Vec<Volume>> {
    let (nodes, mut found): (Nodes, _) =
        (context.endpoint.get(&routes::nodes()).await?, Vec::new());
    for node in nodes.nodes.iter().filter(|it| super::is_up(it) && !silent.contains(&it.name)) {
        let response = async { on_node(&context.way_to(&nodes.answered_by, &node.name)?).await };
        found.extend(response.await.unwrap_or_default());
    }
    Ok(found)
}

/// The node that is to read or replace a volume, and what it knows of it.
pub(super) async fn reader(context: &Context, volume: &NamedVolume) -> Result<(Endpoint, Volume)> {
    let wanted = named::owner_of(volume);
    let serving = volume.replication.as_ref().map(|it| replicated::serving_node(&wanted, it));
    let node = match volume.reader.clone().or(serving.transpose()?) {
        Some(node) => node,
        None => context.endpoint.get::<Nodes>(&routes::nodes()).await?.answered_by,
    };
    let endpoint = context.reach(&node).await?;
    let known = on_node(&endpoint).await?.into_iter().find(|it| owner(it) == wanted);
    let (Owner { namespace, app, slot }, state) = (wanted, Volume::MOUNTED.into());
    let volumes = vec![app.clone()];
    Ok((
        endpoint,
        Volume { node, namespace, app, slot, state, volumes, ..known.unwrap_or_default() },
    ))
}

/// Signs that a volume has other files now, so that their copies do not displace all earlier ones.
pub(super) async fn sign_replacement(context: &Context, owner: &Owner) {
    let replaced_ms = setup::host::wall_ms();
    let replaced = |last: Option<VolumeRecord>| {
        Ok(VolumeRecord { replaced_ms, ..last.ok_or_else(|| named::not_found(owner))? })
    };
    if let Err(error) = named::update(context, owner, "", replaced).await {
        context.note(format!(
            "volume {owner} has its new files, but `copy.keep` does not start a new count: {error:#}"
        ));
    }
}
