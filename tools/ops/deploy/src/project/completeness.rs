//! Checks that the mounted files of a revision still exist, before a rollback changes anything.

use anyhow::{Result, bail};
use client::types::{CONTENT_REPOSITORY, RestoreResponse};
use client::{full, routes};
use compact::BTreeSet;
use hyper::Method;
use imagefs::ImageRecord;
use ops_context::context::Context;
use ops_context::failure::hazard;
use planner::{DesiredState, HazardKind, Removal};

use crate::release::edits::{self, Plan, Reversal};
use crate::release::revisions::Entry;
use crate::release::{Release, State};

/// Plans the return of the copied files that later revisions have edited, and stops their apps.
pub(super) async fn files(
    context: &Context,
    (later, force): (&[&Entry], &[String]),
    state: &State,
    wanted: &mut DesiredState,
) -> Result<Vec<Reversal>> {
    let (mut reversals, word) = (Vec::new(), HazardKind::Volumes.word());
    for volume in BTreeSet::from_iter(later.iter().flat_map(|entry| &entry.edited_volumes)) {
        match edits::plan(context, volume, later).await? {
            Plan::Nothing => {}
            Plan::HasData => context.reporter().warn(&edits::has_data(volume)),
            Plan::Incomplete if force.iter().any(|it| it == word) => {}
            Plan::Incomplete => {
                return Err(hazard(
                    word,
                    format!(
                        "the former files of volume {volume} are gone; run the old files again, or pass \
                     --force {word} to keep the present ones"
                    ),
                ));
            }
            Plan::Reverse(reversal) => {
                for (name, app) in
                    state.apps.iter().filter(|(_, it)| !it.version.submission.stopped)
                {
                    let mut mounts = app.version.spec.iter().flat_map(sched::Spec::named_volumes);
                    if !mounts.any(|(owner, _)| owner == reversal.owner) {
                        continue;
                    }
                    if !wanted.removals.contains_key(name)
                        && wanted.apps.iter().all(|it| it.name != *name)
                    {
                        wanted.apps.push(planner::App::wanted(app.version.submission.clone()));
                    }
                    wanted.removals.entry(name.clone()).or_insert(Removal::Stop);
                }
                reversals.push(*reversal);
            }
        }
    }
    Ok(reversals)
}

/// Fails if no node has the content that one of the release's versions mounts.
pub(super) async fn content(context: &Context, release: &Release) -> Result<()> {
    let running = release.state.apps.values().map(|app| &app.version.submission);
    let mut found = BTreeSet::from_iter(running.flat_map(|it| it.images.keys().cloned()));
    for version in release.updates().filter(|it| !it.stopped) {
        for (name, image) in version.image_records()? {
            if name.starts_with(CONTENT_REPOSITORY)
                && found.insert(name)
                && !is_held(context, &version.namespace, &image).await?
            {
                bail!(
                    "{}/{}: the nodes have deleted the files that it mounted then; run the old \
                     files again. Nothing was submitted",
                    version.namespace,
                    version.app
                );
            }
        }
    }
    Ok(())
}

/// A key for one namespace cannot list unused images, so this asks as an upload would.
async fn is_held(context: &Context, namespace: &str, image: &ImageRecord) -> Result<bool> {
    let nodes = crate::list::nodes(context).await?;
    let mut live =
        Vec::from_iter(nodes.nodes.iter().filter(|it| it.state == "alive").map(|it| &it.name));
    live.sort_by_key(|name| **name != nodes.answered_by);
    for node in live {
        let (endpoint, route) =
            (context.way_to(&nodes.answered_by, node)?, routes::add_content(namespace));
        let answer =
            endpoint.json::<RestoreResponse>(Method::POST, &route, full(image.encode())).await;
        if answer.is_ok_and(|it| it.missing.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}
