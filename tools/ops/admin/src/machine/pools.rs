//! Lists pools, and moves one with its volumes to another node.

use anyhow::{Context as _, Result, ensure};
use client::types::{OrderResponse, Pool, Volume};
use serde::Serialize;
use setup::order::{Action, DiskKey, PoolAction, PoolPlace};

use ops_context::context::Context;
use ops_deploy::volumes::{self, classes, named, restore};

/// A pool with its node.
#[derive(Serialize)]
pub struct NodePool {
    pub node: String,
    #[serde(flatten)]
    pub pool: Pool,
}

/// The pools of one node, or of all that are alive.
pub async fn list(context: &Context, only: Option<&str>) -> Result<Vec<NodePool>> {
    let all = super::details(context, only).await?.into_iter();
    Ok(all
        .flat_map(|(node, it)| {
            it.pools.into_iter().map(move |pool| NodePool { node: node.clone(), pool })
        })
        .collect())
}

/// Fails if a drain had to leave volumes behind because their pool is offline.
pub async fn check_drained(context: &Context, node: &str) -> Result<()> {
    if ops_deploy::list::has_offline_pool(&crate::node::get(context, node).await?) {
        let offline =
            list(context, Some(node)).await?.into_iter().filter(|it| !it.pool.is_usable());
        let left = Vec::from_iter(offline.flat_map(|it| it.pool.volumes)).join(", ");
        ensure!(
            left.is_empty(),
            "node {node} still has {left} on a pool that is offline; see `quelea node pool ls`"
        );
    }
    Ok(())
}

/// A storage class would take the volumes of the pools that have its name.
pub async fn check_no_pool(context: &Context, class: &str) -> Result<()> {
    let is_free =
        list(context, None).await.unwrap_or_default().iter().all(|it| it.pool.class != class);
    ensure!(is_free, "{class} is the class of a pool; choose another name");
    Ok(())
}

pub async fn check_class(context: &Context, class: &str) -> Result<()> {
    let is_free = !classes::list(context).await?.contains_key(class);
    ensure!(
        is_free,
        "{class} is a storage class, whose volumes would not go to a pool; choose another name"
    );
    Ok(())
}

/// The node keeps the pool's volumes as copies, and those that are current are then restored like
/// any other copy. An interrupted import can be repeated.
pub async fn import(
    context: &Context,
    node: &str,
    place: PoolPlace,
    key: Option<DiskKey>,
) -> Result<OrderResponse> {
    let mut others = list(context, None).await?;
    others.retain(|it| it.node != node);
    let in_use = others
        .iter()
        .filter(|it| it.pool.state != Pool::OFFLINE)
        .map(|it| it.pool.id.clone())
        .collect();
    let action = Action::Pool(PoolAction::Import { place, key, in_use });
    let response = super::order(context, node, action, None).await?;
    let (note, (all, _)) =
        (format!("{} {}", Pool::IMPORTED, response.pool), volumes::all(context).await?);
    for copy in all.iter().filter(|it| it.node == node && it.note.ends_with(&note)) {
        let owner = volumes::owner(copy);
        if is_current(context, copy, &all).await? {
            let failed = || format!("cannot use {}; repeat the command", owner.subject());
            restore::restore_copy(context, copy).await.with_context(failed)?;
            context.note(format!("{owner} is now on {node}"));
        } else {
            context.note(format!(
                "{owner} was replaced, deleted or given up meanwhile; `quelea volume restore {owner} \
                 --from {node} --kept {}` goes back to the pool's data",
                copy.kept.as_deref().unwrap_or_default()
            ));
        }
    }
    for NodePool { node, pool } in others.into_iter().filter(|it| it.pool.id == response.pool) {
        let action = Action::Pool(PoolAction::Remove { pool: pool.id, force: true });
        super::order(context, &node, action, None).await?;
    }
    Ok(response)
}

/// Whether the flock still waits for exactly this data.
async fn is_current(context: &Context, copy: &Volume, all: &[Volume]) -> Result<bool> {
    let owner = volumes::owner(copy);
    if all.iter().any(|it| it.live && it.epoch >= copy.epoch && volumes::owner(it) == owner) {
        return Ok(false);
    }
    let newest = volumes::files_of(context, &owner).await?.newest;
    if !owner.is_named() {
        return Ok(newest == copy.epoch);
    }
    let record = named::record(context, &owner).await?;
    Ok(record.is_some_and(|it| !it.deleted && !it.on_network && it.epoch.max(newest) <= copy.epoch))
}
