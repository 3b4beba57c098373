//! Keeps a second server off a database in a host path. Only the command checks that: a host path
//! has no record that could hold a consent.

use anyhow::Result;
use client::routes;
use client::types::HostDatabase;
use planner::HazardKind;
use sched::Spec;
use sched::spec::expr::Op;

use super::grants::{data_paths, offers_for};
use ops_context::context::Context;

/// An app that may run on more nodes keeps no database in their directories.
const NODES_MAX: usize = 8;

/// Fails if `new`, which replaces `old`, adds a writer. `is_beside` tells the apps of the same
/// command.
pub async fn check(
    context: &Context,
    (old, new): (Option<&Spec>, &Spec),
    is_beside: impl Fn(&str) -> bool,
    force: &[String],
) -> Result<()> {
    let (word, name) = (HazardKind::Writers.word(), format!("{}/{}", new.namespace, new.app));
    let pods_before =
        |path| old.filter(|it| data_paths(it).contains(&path)).map_or(0, |it| it.replicas);
    let mut paths = data_paths(new);
    paths.retain(|path| new.replicas > pods_before(*path));
    if paths.is_empty() || force.iter().any(|it| it == word) {
        return Ok(());
    }

    let offers = offers_for(context, &new.namespace).await?.unwrap_or_default();
    let tie = new.place.require.iter().find(|it| it.key == "node" && it.op == Op::Eq);
    let nodes = offers.nodes.iter().filter(|(node, features)| {
        new.lacking(features).is_none() && tie.is_none_or(|it| it.values.contains(node))
    });
    let nodes = Vec::from_iter(nodes.map(|(node, _)| node));
    let is_crowded = new.replicas as usize > nodes.len() && !new.place.unique_host;
    for (node, mounted) in
        nodes.iter().take(NODES_MAX).flat_map(|it| paths.iter().map(move |path| (it, path)))
    {
        let route = routes::host_databases(&new.namespace) + "?path=" + &client::escape(mounted);
        let ask = async { context.reach(node).await.ok()?.get(&route).await.ok() };
        // An older or silent node cannot tell.
        let found: Vec<HostDatabase> = ask.await.unwrap_or_default();
        for HostDatabase { path, server, writers } in found {
            let rival = writers.iter().find(|it| **it != name && !is_beside(it));
            let rival = match rival.filter(|_| pods_before(*mounted) == 0).map(String::as_str) {
                Some("") => "an app of another namespace",
                Some(app) => app,
                None if is_crowded => "its own replicas",
                None => continue,
            };
            let text = format!(
                "{name} would write {path} on {node} beside {rival}; it holds a data directory of \
                 {server}, which a second server would destroy. Use another path, mount it \
                 read-only, or pass --force {word}"
            );
            return Err(ops_context::failure::hazard(word, text));
        }
    }
    Ok(())
}
