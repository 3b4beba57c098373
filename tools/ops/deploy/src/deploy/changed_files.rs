//! Finds the mounted files that pods have changed. A node keeps such a file for its replica, so a
//! deployment must neither move that away nor pretend to update the file.

use anyhow::Result;
use client::types::{ChangedFile, Pod};
use client::{only, routes};
use compact::BTreeSet;
use imagefs::Digest;
use sched::Spec;
use sched::spec::{Kind, ValueMount};

use super::grants::require_node;
use super::volumes::inventory::Inventory;
use crate::specs::Change;
use ops_context::context::Context;
use ops_objects::values::versions;

fn writable(spec: &Spec) -> impl Iterator<Item = (&String, &ValueMount)> {
    let all = spec
        .containers
        .iter()
        .flat_map(|c| c.secrets.iter().chain(&c.configs).map(move |it| (&c.name, it)));
    all.filter(|(_, it)| it.writable)
}

/// Returns one line for each conflict.
pub(super) async fn check(
    context: &Context,
    change: &mut Change,
    inventory: &Inventory,
) -> Result<Vec<String>> {
    let mut conflicts = Vec::new();
    for old in inventory.specs().filter(|it| writable(it).next().is_some()) {
        let (namespace, app) = (&old.namespace, format!("{}/{}", old.namespace, old.app));
        let mut source = change.sources.iter_mut().find(|it| it.app() == app);
        let mut home = None;
        for (node, ChangedFile { pod, container, path, digest }) in list(context, old).await? {
            let new = source
                .iter()
                .flat_map(|it| writable(&it.spec))
                .find(|(own, it)| **own == container && it.path.as_ref() == Some(&path));
            let save = format!("`quelea pod cp {namespace}/{pod}:{path} FILE`");
            let Some((_, new)) = new else {
                context.reporter().warn(&format!(
                    "{namespace}/{pod} has changed {path}, and no app of this change gets that \
                     version; {save} saves it"
                ));
                continue;
            };
            let mut values = change
                .stack
                .iter()
                .flat_map(|it| &it.values)
                .filter(|it| versions::belongs_to(&new.name, &it.name));
            if !values.any(|it| Digest::of(&it.bytes).to_string() == digest) {
                conflicts.push(format!(
                    "conflict: {namespace}/{pod} has changed {path} and keeps that version on \
                     {node}, so edits of its source do not arrive; save it over the source with \
                     {save}, and deploy that"
                ));
                home = Some(node);
            }
        }
        if let Some((source, node)) = source.take_if(|it| it.is_converted).zip(home)
            && (source.spec.kind, source.spec.replicas) == (Kind::Service, 1)
            && !source.spec.is_bound_to_node()
            && source.spec.place.require.iter().all(|it| it.key == "arch")
        {
            context.note(format!(
                "this deployment ties {app} to node {node}, until its changed files are in the project"
            ));
            require_node(context, source, &node)?;
        }
    }
    Ok(conflicts)
}

/// Each changed file with its node.
async fn list(
    context: &Context,
    Spec { namespace, app, .. }: &Spec,
) -> Result<Vec<(String, ChangedFile)>> {
    let pods: Vec<Pod> = context.endpoint.get(&only(&routes::pods(), namespace, app)).await?;
    let mut found = Vec::new();
    for node in BTreeSet::from_iter(
        pods.into_iter().filter(|it| it.node_alive && !it.over).map(|it| it.node),
    ) {
        // A silent node keeps its files, and has raised an event for each.
        let files: Vec<_> = context
            .reach(&node)
            .await?
            .get(&routes::changed_files(namespace, app))
            .await
            .unwrap_or_default();
        found.extend(files.into_iter().map(|file| (node.clone(), file)));
    }
    Ok(found)
}
