//! What a restore means for the apps, beyond the volume itself.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::routes;
use client::types::{Pod, Volume};

use super::Restoration;
use crate::volumes::{POLL_INTERVAL, files_of, named, owner, target};
use ops_context::context::Context;
use ops_context::text;

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Says so if the chosen one of a node's copies restores less than the operator may expect.
pub(super) async fn note_choice(context: &Context, chosen: &Volume, all: &[&Volume]) -> Result<()> {
    let (owner, node) = (owner(chosen), &chosen.node);
    let advice = format!("`quelea volume inspect {owner}` lists the copies that --kept selects");
    if chosen.live && all.len() > 1 && files_of(context, &owner).await?.newest == chosen.epoch {
        context.note(format!("no file changes: the newest data on {node} is live; {advice}"));
    } else if chosen.state != "copy" && all.iter().any(|copy| copy.state == "copy") {
        context.note(format!(
            "restoring the former data of {node}, which was written after its copies; {advice}"
        ));
    }
    let spec = target::spec_of(context, &owner).await?;
    for entry in spec.iter().flat_map(|spec| &spec.volumes).filter(|entry| entry.is_local()) {
        if !chosen.volumes.contains(&entry.name) {
            let name = &entry.name;
            context.note(format!("volume {name} is not in this copy, and starts anew; {advice}"));
        }
    }
    Ok(())
}

/// Names the volumes that have to follow a restored one before its apps can start.
pub(super) async fn note_split_apps(context: &Context, restored: &Restoration) -> Result<()> {
    let Restoration { owner, node: to, .. } = restored;
    let mut volumes = named::list(context).await?;
    volumes.retain(|volume| !volume.kind().is_mounted());
    let (own, others): (Vec<_>, Vec<_>) =
        volumes.into_iter().partition(|volume| named::owner_of(volume) == *owner);
    let apps = Vec::from_iter(own.iter().flat_map(named::apps_of));
    for other in others {
        let shared = named::apps_of(&other).into_iter().find(|app| apps.contains(app));
        if let Some((app, node)) = shared.zip(other.node.as_ref().filter(|node| *node != to)) {
            context.note(format!(
                "app {app} cannot start, because its volume {} is on {node}. Restore that on {to} \
                 too, or run `quelea volume move {owner} --to {node}`",
                named::owner_of(&other)
            ));
        }
    }
    Ok(())
}

/// Waits for the pods on the replaced data to end: what they still write is not in the volume.
pub(super) async fn await_old_pods(context: &Context, restored: &Restoration) -> Result<()> {
    let Restoration { owner, node, .. } = restored;
    let volume = if owner.is_named() { named::find(context, owner).await? } else { None };
    let users = volume.filter(|it| !it.kind().is_mounted()).map(|it| it.apps).unwrap_or_default();
    let name = |pod: &Pod| text::name(&pod.namespace, &pod.name);
    let is_user = |pod: &Pod| {
        name(pod) == owner.to_string()
            || users.iter().any(|user| user.namespace == pod.namespace && user.app == pod.app)
    };
    let is_old = |pod: &Pod| pod.node != *node && pod.node_alive && !pod.over && is_user(pod);
    let began = Instant::now();
    loop {
        let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
        let Some(pod) = pods.into_iter().find(is_old) else { return Ok(()) };
        if began.elapsed() > STOP_TIMEOUT {
            context.note(format!(
                "pod {} still runs on the replaced data on {}; wait until `quelea ps` no longer \
                 lists it there",
                name(&pod),
                pod.node
            ));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
