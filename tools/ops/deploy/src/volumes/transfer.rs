//! Moves and copies volumes to other nodes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use client::types::{App, AppPhase, CopyFiles, MoveFiles, Pod, Volume};
use client::{Endpoint, escape, routes};
use compact::BTreeSet;
use http_body_util::BodyExt as _;
use hyper::Method;
use sched::Owner;
use serde::Serialize;

use super::target::{self, Target};
use super::{POLL_INTERVAL, current, named, on_node, owner, path, refresh};
use crate::app::deployment;
use ops_context::context::Context;
use ops_context::failure::{missing, undecided};
use ops_context::site::destination::Destination;
use ops_context::text;

/// How long the apps of a volume may take to be ready on its new node.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// The move of one group of volumes.
#[derive(Clone, Debug, Serialize)]
pub struct Move {
    pub from: String,
    pub to: String,
    /// All volumes and replicas whose data moves, the requested one first.
    pub group: Vec<String>,
    /// The apps that use them.
    pub apps: Vec<String>,
}

/// Moves a target with all volumes and apps that are connected to it, to the node `to` or to one
/// that the scheduler chooses. A replica's volumes on several nodes make several moves.
pub async fn move_target(
    context: &Context,
    target: &Target,
    mut to: Option<String>,
    detach: bool,
    force: bool,
) -> Result<Vec<Move>> {
    let mut sources: Vec<(Endpoint, Volume)> = Vec::new();
    for owner in target.owners() {
        let (endpoint, volume) = current(context, &owner).await?;
        // The volumes of one app on one node are one group.
        if sources.iter().all(|(_, other)| other.node != volume.node) {
            sources.push((endpoint, volume));
        }
    }
    if let [(_, first), _, ..] = sources.as_slice() {
        let node = to.get_or_insert_with(|| first.node.clone());
        sources.retain(|(_, volume)| volume.node != *node);
    }
    let mut moves = Vec::new();
    for (endpoint, volume) in sources {
        let request = MoveFiles { to: to.clone(), force, ..MoveFiles::default() };
        moves.push(move_group(context, &endpoint, &volume, &request, detach).await?);
    }
    Ok(moves)
}

async fn move_group(
    context: &Context,
    source: &Endpoint,
    volume: &Volume,
    request: &MoveFiles,
    detach: bool,
) -> Result<Move> {
    let (first, from) = (owner(volume), volume.node.clone());
    let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
    let answer: MoveFiles = source.post(&path(routes::move_volume, &first), request).await?;
    // An older node moves one replica, and does not name it.
    let group = if answer.group.is_empty() { vec![first.to_string()] } else { answer.group };
    let owners: Vec<Owner> = group.iter().map(|name| target::parse(name)).collect::<Result<_>>()?;
    let replicas = owners.iter().filter(|owner| !owner.is_named());
    let mut apps: BTreeSet<String> =
        replicas.clone().map(|owner| text::name(&owner.namespace, &owner.app)).collect();
    if owners.iter().any(Owner::is_named) {
        let volumes = named::list(context).await?;
        let moving = volumes.iter().filter(|volume| owners.contains(&named::owner_of(volume)));
        apps.extend(moving.flat_map(named::apps_of));
    }
    let to = answer.to.unwrap_or_default();
    let moved = Move { from, to, group, apps: apps.into_iter().collect() };
    if detach {
        return Ok(moved);
    }
    await_departure(context, source, &first, &owners).await?;
    if owners.iter().any(Owner::is_named) {
        await_arrival(context, &moved, &owners, pods).await?;
    } else {
        await_pods(context, &moved, replicas.map(Owner::to_string).collect()).await?;
    }
    Ok(moved)
}

/// Waits until the source has handed all of a group over, and reports the progress.
async fn await_departure(
    context: &Context,
    source: &Endpoint,
    first: &Owner,
    owners: &[Owner],
) -> Result<()> {
    let mut note = String::new();
    loop {
        let mut own = on_node(source).await?;
        own.retain(|volume| volume.kept.is_none() && owners.contains(&owner(volume)));
        if let Some(failed) = own.iter().find(|volume| !volume.fault.is_empty()) {
            let Volume { node, fault, .. } = failed;
            match own.iter().all(|volume| volume.live) {
                true => bail!("cannot move {first}, which stays on {node}: {fault}"),
                false => bail!("{first} is not moved completely, and {node} retries: {fault}"),
            }
        }
        let Some(live) = own.into_iter().find(|volume| volume.live) else { return Ok(()) };
        if note != live.note {
            note = live.note;
            context.note(format!("{first}: {note}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the target has a group with named volumes, and the services that were ready among
/// `pods` are ready there.
async fn await_arrival(
    context: &Context,
    moved: &Move,
    owners: &[Owner],
    pods: Vec<Pod>,
) -> Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    for owner in owners.iter().filter(|owner| owner.is_named()) {
        while named::get(context, owner).await?.node.is_none_or(|node| node == moved.from) {
            if Instant::now() > deadline {
                return Err(undecided(format!(
                    "volume {owner} has left {}, but {} has not confirmed it yet; see \
                     `quelea volume ls`",
                    moved.from, moved.to
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
    let services = apps.iter().filter(|app| app.kind == "service");
    let mut services: BTreeSet<String> =
        services.map(|app| text::name(&app.namespace, &app.app)).collect();
    services.retain(|app| moved.apps.contains(app));
    let awaited = pods.iter().filter(|pod| {
        pod.ready
            && pod.node == moved.from
            && services.contains(&text::name(&pod.namespace, &pod.app))
    });
    let awaited = awaited.map(|pod| text::name(&pod.namespace, &pod.name)).collect();
    await_pods(context, moved, awaited).await
}

/// Waits until these replicas are ready on their new node, or another command has ended them.
async fn await_pods(context: &Context, moved: &Move, mut awaited: BTreeSet<String>) -> Result<()> {
    let (mut node, deadline) = (context.endpoint.kept(), Instant::now() + READY_TIMEOUT);
    while let Some(replica) = awaited.first().cloned() {
        let Owner { namespace, app, slot } = target::parse(&replica)?;
        let pods: Vec<Pod> = node.get(&client::only(&routes::pods(), &namespace, &app)).await?;
        for pod in pods.iter().filter(|pod| pod.ready && pod.node != moved.from) {
            awaited.remove(&text::name(&pod.namespace, &pod.name));
        }
        let status = deployment::current(&mut node, &namespace, &app).await?;
        if status
            .is_none_or(|it| it.stopped || slot >= it.desired || it.phase == AppPhase::Completed)
        {
            awaited.remove(&replica);
        }
        if !awaited.contains(&replica) {
            continue;
        }
        if Instant::now() > deadline {
            return Err(undecided(format!(
                "the volumes are now on {}, but {replica} is not ready there yet; see \
                 `quelea why {namespace}/{app}`",
                moved.to
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the named volumes that a draining node still has, each with the reason if its last move
/// failed or could not start.
pub async fn left_on(context: &Context, node: &str) -> Result<Vec<(Owner, Option<String>)>> {
    let mut owners = Vec::new();
    for volume in named::list(context).await? {
        // While a volume is handed over, no node has the current copy.
        let newest = volume.nodes.values().max();
        if newest.is_some() && volume.nodes.get(node) == newest {
            owners.push(named::owner_of(&volume));
        }
    }
    if owners.is_empty() {
        return Ok(Vec::new());
    }
    let found = on_node(&context.reach(node).await?).await?;
    let fault = |wanted: &Owner| {
        let own = found.iter().find(|volume| owner(volume) == *wanted && volume.kept.is_none());
        own.map(|volume| volume.fault.clone()).filter(|fault| !fault.is_empty())
    };
    Ok(owners.iter().map(|owner| (owner.clone(), fault(owner))).collect())
}

/// The replicas whose current local volumes are on a node. One that does not answer names none.
pub async fn replicas_on(context: &Context, node: &str) -> Vec<Owner> {
    let Ok(endpoint) = context.reach(node).await else { return Vec::new() };
    let volumes = on_node(&endpoint).await.unwrap_or_default();
    let current = volumes.iter().filter(|volume| volume.live && volume.kept.is_none());
    let owners = BTreeSet::from_iter(current.map(owner).filter(|it| !it.is_named()));
    owners.into_iter().collect()
}

/// Returns the app or replica in which a command writes a dump to a target's volume. `app` is the
/// operator's choice among several.
pub async fn dump_runner(context: &Context, target: &Target, app: Option<&str>) -> Result<String> {
    let owner = match target {
        Target::One(owner) if owner.is_named() => owner,
        Target::One(replica) | Target::Mounts { replica, .. } => return Ok(replica.to_string()),
    };
    let users = named::get(context, owner).await?.apps;
    let writers = users.iter().filter(|user| !user.read_only && !user.stopped);
    let writers: Vec<String> = writers.map(|user| text::name(&user.namespace, &user.app)).collect();
    let in_namespace = app.map(|app| text::name(&owner.namespace, app));
    let is_chosen = |writer: &&String| {
        app.is_none_or(|app| *writer == app) || in_namespace.as_ref() == Some(*writer)
    };
    match writers.iter().filter(is_chosen).collect::<Vec<_>>().as_slice() {
        [writer] => Ok((*writer).clone()),
        _ if writers.is_empty() => bail!(
            "no running app can write to volume {owner}, so there is no pod for the command; copy \
             the volume without one"
        ),
        _ => bail!(
            "choose the app that runs the command with --in APP; volume {owner} is written by {}",
            writers.join(", ")
        ),
    }
}

/// Copies an owner's data to `site`, or else to the node or directory `wanted.to`.
pub async fn copy(
    context: &Context,
    owner: &Owner,
    wanted: &CopyFiles,
    site: Option<&Destination>,
) -> Result<()> {
    let (endpoint, from) = current(context, owner).await?;
    // The copies of a named volume are counted under its name, as the scheduled ones are.
    let volume = if owner.is_named() { Some(owner.app.clone()) } else { wanted.volume.clone() };
    if let Some(volume) = volume.as_ref().filter(|name| !from.volumes.contains(name)) {
        let names = from.volumes.join(", ");
        return Err(missing(format!("{owner} has no volume {volume}; it has: {names}")));
    }
    let wanted = &CopyFiles { volume, ..wanted.clone() };
    if let Some(Destination { source, site, context: there, .. }) = site {
        let request = client::full(serde_json::to_vec(wanted)?);
        let files =
            endpoint.send(Method::POST, &path(routes::export_volume, owner), request).await?;
        let files = files.into_body().map_err(std::io::Error::other).boxed();
        let volume = escape(wanted.volume.as_deref().unwrap_or_default());
        // Only the size of all volumes is known.
        let bytes = if wanted.volume.is_none() || owner.is_named() { from.bytes } else { 0 };
        let path = path(routes::import_volume, owner);
        let path = format!("{path}?from={source}&volume={volume}&bytes={bytes}");
        let kept = there.endpoint.json::<()>(Method::PUT, &path, files).await;
        let kept =
            super::archive::with_senders_cause(kept.map_err(Into::into), &endpoint, &from).await;
        return kept.with_context(|| format!("{owner} was not copied to {site}"));
    }
    // An older node answers at once.
    endpoint.post::<()>(&(path(routes::copy_volume, owner) + "?wait=true"), wanted).await?;
    loop {
        match refresh(&endpoint, &from).await? {
            Some(own) if !own.fault.is_empty() => bail!("{owner} was not copied: {}", own.fault),
            // The only note that lasts.
            Some(own) if super::is_diverged(&own) => {
                bail!("{owner} on {} has {}; copy it again", own.node, own.note)
            }
            Some(own) if !own.note.is_empty() => tokio::time::sleep(POLL_INTERVAL).await,
            _ => return Ok(()),
        }
    }
}
