//! Persistent volumes: lists, moves, copies, restores and deletes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Error, Result, bail};
use client::types::{CopyFiles, FilesOf, MoveFiles, Nodes, Pod, RestoreFiles, Volume, Why};
use client::{ErrorCode, escape, only, routes};
use http_body_util::BodyExt as _;
use hyper::Method;
use records::Submission;

use super::app::deployment::{Deployment, newest};
use super::app::submit::submit;
use super::context::{Context, split_namespace};
use super::failure::missing;
use super::site::destination::Destination;
use crate::text;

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

fn named(namespace: &str, app: &str, slot: u32) -> String {
    text::name(namespace, &format!("{app}.{slot}"))
}

/// Returns the name of the replica that owns a volume.
pub fn name(volume: &Volume) -> String {
    named(&volume.namespace, &volume.app, volume.slot)
}

/// A replica, parsed from `[NAMESPACE/]APP.SLOT`.
struct Slot<'a> {
    namespace: &'a str,
    app: &'a str,
    slot: u32,
}

impl<'a> Slot<'a> {
    fn parse(text: &'a str) -> Result<Self> {
        let (namespace, pod) = split_namespace(text);
        let parts = pod.split_once('.').and_then(|(app, slot)| Some((app, slot.parse().ok()?)));
        let (app, slot) = parts.with_context(|| {
            format!("{text} is not a replica: expected APP.SLOT, as `quelea ps` shows it")
        })?;
        Ok(Self { namespace, app, slot })
    }

    /// Returns the path of one of the volume routes for this replica.
    fn path(&self, route: fn(String, String, u32) -> String) -> String {
        route(escape(self.namespace), escape(self.app), self.slot)
    }

    fn owns(&self, volume: &Volume) -> bool {
        (&*volume.namespace, &*volume.app, volume.slot) == (self.namespace, self.app, self.slot)
    }

    /// Restores the replica's volumes on the node `from`, and signs that decision.
    async fn restore(
        &self,
        context: &Context,
        from: &str,
        wanted: &RestoreFiles,
    ) -> Result<RestoreFiles> {
        let endpoint = context.reach(from).await?;
        let answer: RestoreFiles =
            endpoint.post(&self.path(routes::restore_volume), wanted).await?;
        self.choose(context, answer.epoch, from).await?;
        Ok(answer)
    }

    /// Signs which epoch and node hold the replica's volumes, if the app exists.
    async fn choose(&self, context: &Context, epoch: u64, node: &str) -> Result<()> {
        let last = Deployment::find(context, self.namespace, self.app).await?;
        let Some(last) = last.map(|last| last.in_effect()).transpose()? else { return Ok(()) };
        let files = BTreeMap::from([(self.slot, (epoch, node.to_owned()))]);
        submit(context, Submission { files, run: 0, ..last }).await.map(drop)
    }
}

/// Fails if `target` does not have the form `[NAMESPACE/]APP.SLOT`.
pub fn check_replica(target: &str) -> Result<()> {
    Slot::parse(target).map(drop)
}

/// Gives up a replica's volumes, so that it starts with new ones. Returns where the old ones are,
/// and their newest retained copy.
pub async fn abandon(context: &Context, target: &str) -> Result<(FilesOf, Option<Volume>)> {
    let slot = Slot::parse(target)?;
    let files: FilesOf = context.endpoint.get(&slot.path(routes::volume)).await?;
    if newest(context, slot.namespace, slot.app).await?.is_none() {
        return Err(missing(format!(
            "no app {}/{} in this flock: only the volumes of a deployed app can be abandoned",
            slot.namespace, slot.app
        )));
    }
    slot.choose(context, files.newest.saturating_add(1), "").await?;
    let (found, _) = all(context).await?;
    Ok((files, newest_kept(&found, &slot).cloned()))
}

/// Returns the newest retained copy of a replica's volumes on any node.
fn newest_kept<'a>(found: &'a [Volume], slot: &Slot<'_>) -> Option<&'a Volume> {
    let kept = found.iter().filter(|volume| volume.kept.is_some() && slot.owns(volume));
    kept.max_by_key(|volume| volume.since_ms)
}

/// Formats a copy's location and age, and the command that restores it.
pub fn restore_hint(copy: &Volume) -> String {
    let Volume { node, volumes, since_ms, .. } = copy;
    format!(
        "{node} keeps a copy of the volumes ({}) from {} ago: restore it with `quelea volume restore {} --from {node}`",
        volumes.join(", "),
        age(*since_ms),
        name(copy)
    )
}

/// Returns a restore hint for each replica that, according to `why`, waits for its volumes. The
/// client collects this because nodes do not gossip their copies.
pub async fn copies_for(context: &Context, why: &Why) -> Vec<String> {
    let waiting = waiting_replicas(why);
    if waiting.is_empty() {
        return Vec::new();
    }
    // An operator who may not list volumes still gets the rest of the explanation.
    let Ok(mut nodes) = context.endpoint.get::<Nodes>(&routes::nodes()).await else {
        return Vec::new();
    };
    // Each dead node would take seconds.
    nodes.nodes.retain(|node| node.state == "alive");
    restore_hints(&waiting, &volumes_on(context, &nodes).await.0)
}

/// Returns the replicas that wait for their volumes, as `[NAMESPACE/]APP.SLOT`.
fn waiting_replicas(why: &Why) -> Vec<&str> {
    match &why.awaiting_volumes {
        Some(replicas) => replicas.iter().map(String::as_str).collect(),
        // An older node names them only in the command that its text suggests.
        None => {
            let commands = why.text.split("`quelea volume restore ").skip(1);
            commands.filter_map(|arguments| arguments.split(' ').next()).collect()
        }
    }
}

fn restore_hints(waiting: &[&str], found: &[Volume]) -> Vec<String> {
    let waits = |v: &&Volume| waiting.iter().any(|pod| Slot::parse(pod).is_ok_and(|s| s.owns(v)));
    let slots: BTreeMap<String, Slot<'_>> = found
        .iter()
        .filter(waits)
        .map(|v| (name(v), Slot { namespace: &v.namespace, app: &v.app, slot: v.slot }))
        .collect();
    let newest = slots.iter().filter_map(|(pod, slot)| Some((pod, newest_kept(found, slot)?)));
    newest.map(|(pod, copy)| format!("{pod}: {}", restore_hint(copy))).collect()
}

/// Returns the volumes of all nodes, and the nodes that did not answer.
pub async fn all(context: &Context) -> Result<(Vec<Volume>, Vec<String>)> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    Ok(volumes_on(context, &nodes).await)
}

async fn volumes_on(context: &Context, nodes: &Nodes) -> (Vec<Volume>, Vec<String>) {
    let (mut found, mut unreachable) = (Vec::new(), Vec::new());
    for node in &nodes.nodes {
        let response = async {
            let endpoint = context.way_to(&nodes.answered_by, &node.name)?;
            anyhow::Ok(endpoint.get::<Vec<Volume>>(&routes::volumes()).await?)
        };
        match response.await {
            Ok(volumes) => found.extend(volumes),
            Err(_) => unreachable.push(node.name.clone()),
        }
    }
    found.sort_by_key(|v| (name(v), v.kept.clone(), v.node.clone()));
    (found, unreachable)
}

fn no_files(target: &str, unreachable: &[String]) -> Error {
    let message = format!("no node has volumes of {target}; see `quelea volume ls`");
    match unreachable {
        [] => missing(message),
        // The unreachable nodes may have them.
        unreachable => anyhow::anyhow!("{message}; {} did not answer", unreachable.join(", ")),
    }
}

/// Moves a replica and its volumes to the node `to`, or to one that the scheduler chooses. Returns
/// the source node and the destination.
pub async fn move_files(
    context: &Context,
    target: &str,
    to: Option<String>,
    detach: bool,
) -> Result<(String, MoveFiles)> {
    let slot = Slot::parse(target)?;
    let (found, unreachable) = all(context).await?;
    let live = found.iter().filter(|v| slot.owns(v) && v.live);
    let from = live.max_by_key(|v| v.epoch).map(|v| v.node.clone());
    let from = from.ok_or_else(|| no_files(target, &unreachable))?;
    let endpoint = context.reach(&from).await?;
    let path = slot.path(routes::move_volume);
    let answer: MoveFiles = endpoint.post(&path, &MoveFiles { to }).await?;
    let to = answer.to.clone().unwrap_or_default();
    if detach {
        return Ok((from, answer));
    }
    let mut note = String::new();
    loop {
        let volumes: Vec<Volume> = endpoint.get(&routes::volumes()).await?;
        let own = volumes.into_iter().find(|v| slot.owns(v) && v.kept.is_none());
        match own {
            Some(own) if !own.fault.is_empty() => {
                bail!("cannot move {target}, which stays on {from}: {}", own.fault);
            }
            Some(own) if own.live => {
                if note != own.note {
                    note.clone_from(&own.note);
                    context.note(format!("{target}: {note}"));
                }
            }
            _ => break,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut node = context.endpoint.kept();
    loop {
        let pods: Vec<Pod> = node.get(&only(&routes::pods(), slot.namespace, slot.app)).await?;
        let name = format!("{}.{}", slot.app, slot.slot);
        if pods.iter().any(|pod| pod.name == name && pod.node == to && pod.ready) {
            return Ok((from, answer));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Copies a replica's volumes to `site`, or else to the node or directory `wanted.to`.
pub async fn copy(
    context: &Context,
    target: &str,
    wanted: &CopyFiles,
    site: Option<&Destination>,
) -> Result<()> {
    let slot = Slot::parse(target)?;
    let (found, unreachable) = all(context).await?;
    let live = found.iter().filter(|v| slot.owns(v) && v.live).max_by_key(|v| v.epoch);
    let from = live.ok_or_else(|| no_files(target, &unreachable))?;
    if let Some(volume) = wanted.volume.as_ref().filter(|name| !from.volumes.contains(name)) {
        return Err(missing(format!(
            "{target} has no volume {volume}; it has: {}",
            from.volumes.join(", ")
        )));
    }
    let endpoint = context.reach(&from.node).await?;
    if let Some(Destination { source, site, context: there, .. }) = site {
        let request = client::full(serde_json::to_vec(wanted)?);
        let files = endpoint.send(Method::POST, &slot.path(routes::export_volume), request).await?;
        let files = files.into_body().map_err(std::io::Error::other).boxed();
        let volume = escape(wanted.volume.as_deref().unwrap_or_default());
        // Only the size of all volumes is known.
        let bytes = if wanted.volume.is_none() { from.bytes } else { 0 };
        let path = slot.path(routes::import_volume);
        let path = format!("{path}?from={source}&volume={volume}&bytes={bytes}");
        let kept = there.endpoint.json::<()>(Method::PUT, &path, files).await;
        return kept.with_context(|| format!("{target} was not copied to {site}"));
    }
    endpoint.post::<()>(&slot.path(routes::copy_volume), wanted).await?;
    loop {
        let volumes: Vec<Volume> = endpoint.get(&routes::volumes()).await?;
        let own = volumes.into_iter().find(|v| slot.owns(v) && v.kept.is_none());
        match own {
            Some(own) if !own.fault.is_empty() => bail!("{target} was not copied: {}", own.fault),
            Some(own) if !own.note.is_empty() => tokio::time::sleep(POLL_INTERVAL).await,
            _ => return Ok(()),
        }
    }
}

/// Restores a replica's volumes from a directory on the node `from`.
pub async fn restore_directory(
    context: &Context,
    target: &str,
    from: &str,
    path: &str,
) -> Result<RestoreFiles> {
    let wanted = RestoreFiles { path: Some(path.to_owned()), ..RestoreFiles::default() };
    Slot::parse(target)?.restore(context, from, &wanted).await
}

/// Restores a replica's volumes from the copy `kept` on the node `from`, or from its newest one.
/// Returns that copy and the node's answer.
pub async fn restore(
    context: &Context,
    target: &str,
    from: &str,
    kept: Option<String>,
    max_age_ms: Option<u64>,
) -> Result<(Volume, RestoreFiles)> {
    let slot = Slot::parse(target)?;
    let endpoint = context.reach(from).await?;
    let volumes: Vec<Volume> = endpoint.get(&routes::volumes()).await?;
    let mut own: Vec<Volume> = volumes.into_iter().filter(|v| slot.owns(v)).collect();
    own.retain(|v| kept.is_none() || v.kept == kept);
    own.sort_by_key(|v| v.written_ms);
    let chosen = own.pop().ok_or_else(|| {
        missing(format!(
            "{from} has no matching copy of the volumes of {target}; see `quelea volume ls`"
        ))
    })?;
    let age_ms = setup::host::wall_ms().saturating_sub(chosen.since_ms);
    if max_age_ms.is_some_and(|max| age_ms > max) {
        bail!(
            "the newest copy of {target} on {from} is from {} ago, older than --max-age: `quelea volume ls` shows the copies on other nodes",
            age(chosen.since_ms)
        );
    }
    let wanted = RestoreFiles { kept: chosen.kept.clone(), ..RestoreFiles::default() };
    let answer = slot.restore(context, from, &wanted).await?;
    Ok((chosen, answer))
}

/// Deletes the volumes of an app or replica; permanently if `now` is set. `on_removed` is called
/// for each replica and node.
pub async fn remove(
    context: &Context,
    target: &str,
    now: bool,
    on_removed: &mut dyn FnMut(&Volume) -> Result<()>,
) -> Result<()> {
    let (namespace, pod) = split_namespace(target);
    let (app, slot) = match pod.split_once('.') {
        Some((app, slot)) => (app, Some(slot.parse::<u32>()?)),
        None => (pod, None),
    };
    let (found, unreachable) = all(context).await?;
    let is_selected = |v: &&Volume| {
        let old = v.kept.is_some() && !now;
        !old && v.namespace == namespace && v.app == app && slot.is_none_or(|slot| slot == v.slot)
    };
    let targets = one_per_node(found.iter().filter(is_selected));
    if targets.is_empty() {
        return Err(no_files(target, &unreachable));
    }
    for volume in targets {
        let endpoint = context.reach(&volume.node).await?;
        let slot = Slot { namespace, app, slot: volume.slot };
        let path = format!("{}?now={now}", slot.path(routes::delete_volume));
        endpoint.json::<()>(Method::DELETE, &path, client::empty()).await?;
        on_removed(volume)?;
    }
    Ok(())
}

/// Keeps one entry per slot and node, because a node removes all copies of a slot at once.
fn one_per_node<'a>(found: impl Iterator<Item = &'a Volume>) -> Vec<&'a Volume> {
    let mut seen = BTreeSet::new();
    found.filter(|volume| seen.insert((volume.slot, &volume.node))).collect()
}

/// Makes the slots whose only volumes are on a revoked node wait for an operator's decision,
/// instead of starting empty.
pub async fn keep_waiting(context: &Context, node: &str) -> Result<()> {
    let response = context.endpoint.get(&routes::node_volumes(escape(node))).await;
    let only: Vec<FilesOf> = match response {
        // An older node lacks this route.
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => return Ok(()),
        only => only?,
    };
    for files in only {
        let slot = Slot { namespace: &files.namespace, app: &files.app, slot: files.slot };
        slot.choose(context, files.newest, node).await?;
        let name = named(&files.namespace, &files.app, files.slot);
        context.note(format!(
            "{name} has its volumes on {node} and waits for them: `quelea volume restore {name} --from NODE` uses an older copy, `quelea volume abandon {name}` starts it with new ones"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_copy_is_named_for_each_replica_that_waits_for_files() {
        let copy = |slot, node: &str, kept: Option<&str>, since_ms| Volume {
            node: node.into(),
            namespace: "shop".into(),
            app: "db".into(),
            slot,
            volumes: vec!["data".into()],
            kept: kept.map(Into::into),
            since_ms,
            epoch: 1,
            live: kept.is_none(),
            state: String::new(),
            note: String::new(),
            fault: String::new(),
            written_ms: since_ms,
            bytes: 0,
            copied: BTreeMap::new(),
        };
        let found = [
            copy(1, "n1", Some("1"), 1),
            copy(1, "n3", Some("4"), 2),
            copy(1, "n2", None, 3),
            copy(11, "n2", Some("1"), 3),
        ];
        let why = "shop/db.1: its files are on n2. `quelea volume restore shop/db.1 --from NODE` goes on with that";
        let old_node = |text: &str| Why { text: text.into(), ..Why::default() };
        let named = restore_hints(&waiting_replicas(&old_node(why)), &found);
        let why = Why { awaiting_volumes: Some(vec!["shop/db.11".into()]), ..old_node(why) };
        assert_eq!(waiting_replicas(&why), ["shop/db.11"], "the field takes precedence");
        assert_eq!(named.len(), 1, "{named:?}");
        assert!(
            named[0].starts_with("shop/db.1: n3 keeps a copy of the volumes (data) from "),
            "{named:?}"
        );
        assert!(named[0].contains("`quelea volume restore shop/db.1 --from n3`"), "{named:?}");
        assert!(waiting_replicas(&old_node("shop/db.1 runs")).is_empty());
        let kept = [
            copy(0, "n1", None, 1),
            copy(1, "n1", None, 1),
            copy(0, "n1", Some("0"), 1),
            copy(0, "n1", Some("1"), 1),
            copy(0, "n2", Some("0"), 1),
        ];
        let told = one_per_node(kept.iter()).into_iter().map(|v| (v.slot, v.node.as_str()));
        assert_eq!(told.collect::<Vec<_>>(), [(0, "n1"), (1, "n1"), (0, "n2")]);
    }
}
