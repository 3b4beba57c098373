//! Restores volumes from the backup repository.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::routes;
use client::types::{BackupItem, BackupSnapshot, CreateVolume, Nodes, PlaceVolumes, RestoreBackup};
use client::types::{VolumeEpoch, WantedVolume};
use sched::Owner;
use sched::volume::VolumeRecord;
use serde::Serialize;

use super::archive::{discard, refuse_waiting_apps};
use super::sources::choice::{Choice, by_id, is_in_time, lacking, no_backup};
use super::{lost, mounted, named, on_live_nodes, owner, path, target};
use crate::app::deployment::newest as newest_submission;
use crate::backup::repository::{or_too_old, runner, runners};
use ops_context::context::Context;

/// What to restore, and where.
#[derive(Clone, Debug)]
pub struct Request {
    pub source: Owner,
    /// The last backup up to this time, in the format of [`BackupSnapshot::time`].
    pub at: Option<String>,
    /// The start of a snapshot's id.
    pub snapshot: Option<String>,
    /// The named volume that gets the files in place of the source.
    pub new_name: Option<Owner>,
    /// Which of a replica's volumes that one gets.
    pub volume: Option<String>,
    pub node: Option<String>,
    /// A volume on network storage may lose its present files.
    pub overwrite: bool,
}

impl Request {
    /// The newest backup, in place.
    #[must_use]
    pub fn of(source: &Owner) -> Self {
        let source = source.clone();
        Self {
            source,
            at: None,
            snapshot: None,
            new_name: None,
            volume: None,
            node: None,
            overwrite: false,
        }
    }
}

/// A completed restore.
#[derive(Clone, Debug, Serialize)]
pub struct Summary {
    pub volume: String,
    pub node: String,
    pub snapshot: BackupSnapshot,
}

/// Lists the backups of volumes, or of the flock's state, oldest first.
pub async fn snapshots(context: &Context, owner: Option<&Owner>) -> Result<Vec<BackupSnapshot>> {
    let route =
        owner.map_or_else(routes::flock_snapshots, |own| path(routes::volume_snapshots, own));
    runner(context).await?.endpoint.get(&route).await.map_err(or_too_old)
}

/// Lists all backups that the operator may read, oldest first.
pub async fn all_snapshots(context: &Context) -> Result<Vec<BackupSnapshot>> {
    runner(context).await?.endpoint.get(&routes::all_snapshots()).await.map_err(or_too_old)
}

/// A node's reports go with the node, so the repository is asked about the volumes of a lost one.
pub async fn add_unreported(context: &Context, items: &mut [BackupItem]) {
    let is_unreported =
        |item: &BackupItem| item.good_ms == 0 && !item.node_alive && item.state != "skipped";
    if !items.iter().any(is_unreported) {
        return;
    }
    let all = all_snapshots(context).await.unwrap_or_else(|error| {
        context.note(format!("the volumes of lost nodes may have backups too: {error:#}"));
        Vec::new()
    });
    for item in items.iter_mut().filter(|item| is_unreported(item)) {
        if let Some(last) = all.iter().rfind(|it| it.item == item.item && !it.partial) {
            (item.good_ms, item.snapshot, item.method) =
                (last.time_ms, last.id.clone(), last.method.clone());
        }
    }
}

/// The last of an item's snapshots up to a time.
#[must_use]
pub fn latest<'a>(
    all: &'a [BackupSnapshot],
    item: &str,
    at: Option<&str>,
) -> Option<&'a BackupSnapshot> {
    all.iter().rfind(|own| own.item == item && is_in_time(own, at))
}

/// Returns the backup, and a note on that choice.
fn select<'a>(
    all: &'a [BackupSnapshot],
    request: &Request,
) -> Result<(&'a BackupSnapshot, Option<String>)> {
    let Request { source, at, new_name, .. } = request;
    if let Some(id) = &request.snapshot {
        return Ok((by_id(all, source, id)?, None));
    }
    let before = at.as_ref().map(|at| format!(" from {at} or earlier")).unwrap_or_default();
    let choice = Choice::among(all, at.as_deref()).ok_or_else(|| no_backup(source, &before))?;
    if at.is_none() {
        choice.check_clear(
            source,
            &new_name.as_ref().map_or("--from".into(), |it| format!("--as {it} --snapshot")),
        )?;
    }
    let chosen = choice.backup;
    ensure!(
        !chosen.partial || request.new_name.is_some(),
        "backup {0:.8} of {source} is partial; restore it all the same with --snapshot {0:.8}, or see \
         `quelea backup restore {source} --list`",
        chosen.id
    );
    Ok((chosen, choice.note(source)))
}

/// Restores volumes and signs that decision.
///
/// # Errors
/// The volumes are unchanged, and one that was created for the restore is deleted again.
pub async fn restore(context: &Context, request: &Request) -> Result<Summary> {
    let Request { source, new_name, .. } = request;
    let target = new_name.as_ref().unwrap_or(source);
    let is_mounted = mounted::kind_of(context, target).await?.is_mounted();
    ensure!(
        new_name.is_none() || is_mounted || !has_files(context, target).await?,
        "volume {target} exists and has files; choose another name for --as"
    );
    let all = snapshots(context, Some(source)).await?;
    if all.is_empty() {
        target::check_has_local_volumes(context, source).await?;
    }
    let (snapshot, note) = select(&all, request)?;
    note.inspect(|note| context.note(note));
    restore_snapshot(context, request, snapshot).await
}

/// As [`restore`] with a backup that is chosen already, whatever files the target has.
pub async fn restore_snapshot(
    context: &Context,
    request: &Request,
    snapshot: &BackupSnapshot,
) -> Result<Summary> {
    let target = request.new_name.as_ref().unwrap_or(&request.source);
    let has = |name: &String| snapshot.volumes.contains(name);
    ensure!(
        !target.is_named() || request.volume.as_ref().map_or(snapshot.volumes.len() == 1, has),
        "the backup has the volumes {}; choose one with --volume",
        snapshot.volumes.join(", ")
    );
    if mounted::kind_of(context, target).await?.is_mounted() {
        let wanted = RestoreBackup {
            overwrite: request.overwrite,
            ..wanted(snapshot, request.volume.clone())
        };
        let node = restore_on_network(context, target, request.node.as_deref(), &wanted).await?;
        let node = node.with_context(|| {
            format!(
                "volume {target} has files; restore beside it with --as NEW_NAME, or in place \
                 with --overwrite, which keeps them as an old copy only if the node has room"
            )
        })?;
        return Ok(Summary { volume: target.to_string(), node, snapshot: snapshot.clone() });
    }
    let (node, is_new) = destination(context, request, target).await?;
    for name in lacking(target::spec_of(context, target).await?.as_ref(), &snapshot.volumes) {
        let files = super::files_of(context, target).await?;
        let stays = files.nodes.get(&node) == Some(&files.newest);
        ensure!(
            stays || request.snapshot.is_some(),
            "the backup lacks the volume {name} of {target}, which would start empty on {node}; to \
             accept that, run `quelea backup restore {} --from {:.8}`",
            request.source,
            snapshot.id
        );
        let effect = if stays { "keeps its present files" } else { "starts empty" };
        context.note(format!("volume {name} of {target} is not in the backup, and {effect}"));
    }
    let restored = restore_on(context, target, &node, snapshot, request.volume.clone()).await;
    if restored.is_err()
        && is_new
        && let Err(error) = discard(context, target, &node).await
    {
        context.note(format!("the new, empty volume {target} remains: {error:#}"));
    }
    let epoch = restored?;
    if !target.is_named() {
        lost::choose_local(context, target, epoch, &node).await?;
    }
    Ok(Summary { volume: target.to_string(), node, snapshot: snapshot.clone() })
}

/// The request for a snapshot, or for one volume of it.
#[must_use]
pub fn wanted(snapshot: &BackupSnapshot, volume: Option<String>) -> RestoreBackup {
    let (item, snapshot) = (snapshot.item.clone(), snapshot.id.clone());
    RestoreBackup { item, snapshot, volume, overwrite: false }
}

/// Has a node fill a volume on network storage, and returns its name; `None` if the volume has
/// files, and keeps them.
pub async fn restore_on_network(
    context: &Context,
    target: &Owner,
    node: Option<&str>,
    wanted: &RestoreBackup,
) -> Result<Option<String>> {
    let node = match (node, super::replicated::find(context, target).await?) {
        (Some(node), _) => node.to_owned(),
        (None, Some(state)) => super::replicated::serving_node(target, &state)?,
        (None, None) => {
            runners(context).await?.into_iter().next().context("no node can run restic")?.0
        }
    };
    let (endpoint, route) = (context.reach(&node).await?, path(routes::restore_backup, target));
    let VolumeEpoch { epoch } = endpoint.post(&route, wanted).await.map_err(or_too_old)?;
    if epoch > 0 {
        mounted::sign_replacement(context, target).await;
    }
    Ok((epoch > 0).then_some(node))
}

/// Whether a named volume exists, and is not known to be empty.
pub(crate) async fn has_files(context: &Context, wanted: &Owner) -> Result<bool> {
    if named::find(context, wanted).await?.is_none() {
        return Ok(false);
    }
    let found = on_live_nodes(context).await?;
    let live = found.iter().filter(|copy| copy.live && owner(copy) == *wanted);
    Ok(live.max_by_key(|copy| copy.epoch).is_none_or(|copy| copy.written_ms > 0))
}

/// The node for the files, and whether a named volume was created for them.
async fn destination(
    context: &Context,
    request: &Request,
    target: &Owner,
) -> Result<(String, bool)> {
    let record = match request.source.is_named() {
        true => named::record(context, &request.source).await?.unwrap_or_default(),
        false => VolumeRecord::default(),
    };
    let (kind, VolumeRecord { size_bytes, class, retain_ms, .. }) = (record.kind(), record);
    // A new volume is on a node's disk.
    let class = class.filter(|_| !kind.is_mounted());
    if target.is_named() && named::find(context, target).await?.is_none() {
        refuse_waiting_apps(context, target).await?;
        let create = CreateVolume { size_bytes, class, retain_ms, ..CreateVolume::default() };
        let (owner, node) = (target.clone(), request.node.clone());
        let new = named::Request { owner, create, node, share_with: Vec::new() };
        let outcome = named::ensure(context, &[new], &[]).await?.pop();
        let outcome = outcome.with_context(|| format!("volume {target} was not created"))?;
        return Ok((outcome.node, outcome.is_new));
    }
    if let Some(node) = &request.node {
        return Ok((node.clone(), false));
    }
    let found = on_live_nodes(context).await?;
    let client::types::FilesOf { newest, lost_on, .. } = super::files_of(context, target).await?;
    let is_current = |copy: &&client::types::Volume| copy.live && copy.epoch >= newest;
    if let Some(copy) = found.iter().filter(is_current).find(|copy| owner(copy) == *target) {
        return Ok((copy.node.clone(), false));
    }
    if !target.is_named() {
        let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
        let old = nodes.nodes.iter().find(|it| super::is_up(it) && lost_on == [&*it.name]);
        // Its node may have lost the only disk that suits the volumes.
        if let Some(app) = newest_submission(context, &target.namespace, &target.app).await?
            && (old.is_none_or(crate::list::has_offline_pool)
                || app.spec().is_ok_and(|it| it.local_class().is_some()))
            && let Some(node) = super::placement::node_for_replica(context, &app, &found).await?
        {
            return Ok((node, false));
        }
        if let Some(node) = old {
            return Ok((node.name.clone(), false));
        }
        bail!(
            "no live node has the volumes of {target}; say where the replica is to run, as in \
             --on {}",
            nodes.answered_by
        );
    }
    let (namespace, name) = (target.namespace.clone(), target.app.clone());
    let volumes =
        vec![WantedVolume { namespace, name, size_bytes, class, replace: true, replicated: false }];
    let location =
        named::place(context, &PlaceVolumes { volumes, ..Default::default() }).await?.pop();
    Ok((location.with_context(|| format!("no node can hold volume {target}"))?.node, false))
}

/// The time in which the flock learns that a node has begun a backup.
const REPORT_DELAY: Duration = Duration::from_secs(3);

async fn is_being_backed_up(context: &Context, volume: &Owner) -> bool {
    let items = crate::backup::schedule::overview(context).await.unwrap_or_default().items;
    items.iter().any(|it| it.item == records::backup::item_of(volume) && it.state == "running")
}

/// Has a node replace volumes with a snapshot, and returns their epoch. That of a named volume is
/// signed; that of a replica belongs into its app's submission.
pub async fn restore_on(
    context: &Context,
    target: &Owner,
    node: &str,
    snapshot: &BackupSnapshot,
    volume: Option<String>,
) -> Result<u64> {
    let wanted = wanted(snapshot, volume);
    let (endpoint, route) = (context.reach(node).await?, path(routes::restore_backup, target));
    let began = Instant::now();
    let VolumeEpoch { epoch } = loop {
        // A node refuses while it backs the volume up. A long restore that fails is not repeated.
        let is_busy = is_being_backed_up(context, target).await;
        match endpoint.post(&route, &wanted).await {
            Err(client::Error::Refused { status: 409, .. })
                if is_busy || began.elapsed() < REPORT_DELAY =>
            {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            answer => break answer.map_err(or_too_old)?,
        }
    };
    if target.is_named() {
        named::choose(context, target, (epoch, node), VolumeRecord::default()).await?;
    }
    Ok(epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backups_of_an_empty_successor_are_not_the_default() {
        // Each is its day, the day on which the volume began, whether empty, and its size.
        let chosen = |later: &[(u64, u64, bool, u64)]| {
            let all = [&[(2, 1, true, 9), (3, 1, true, 9)], later].concat();
            let all = Vec::from_iter(all.into_iter().map(|(day, began, began_empty, bytes)| {
                let [time_ms, history_ms] = [day, began].map(|day| day * 86_400_000);
                BackupSnapshot {
                    id: day.to_string(),
                    time_ms,
                    history_ms,
                    began_empty,
                    bytes,
                    ..Default::default()
                }
            }));
            select(&all, &Request::of(&Owner::named("shop", "db"))).ok().map(|it| it.0.id.clone())
        };
        assert_eq!(chosen(&[(5, 4, true, 0), (99, 6, true, 0)]).unwrap(), "3");
        let overlapping = [(5, 1, true, 9), (6, 4, true, 0)];
        assert_eq!(chosen(&overlapping).unwrap(), "5", "the old node has made one more backup");
        assert_eq!(chosen(&[(5, 4, true, 1)]), None, "a database initialises itself");
        assert_eq!(chosen(&[(5, 1, true, 9), (6, 4, true, 1)]), None, "both at once");
        assert_eq!(chosen(&[(5, 4, true, 1), (11, 4, true, 1)]).unwrap(), "11");
        assert_eq!(chosen(&[(5, 4, true, 1), (7, 6, false, 9)]).unwrap(), "7", "it was restored");
    }

    #[test]
    fn a_backup_is_chosen_by_time_or_by_the_start_of_its_id() {
        let all = [("aa1", "01"), ("aa2", "02"), ("bb3", "03")].map(|(id, day)| BackupSnapshot {
            id: id.into(),
            item: "shop/db".into(),
            time: format!("2026-01-{day}T12:00:00Z"),
            ..BackupSnapshot::default()
        });
        let chosen = |at: Option<&str>, id: Option<&str>| {
            let (at, snapshot) = (at.map(str::to_owned), id.map(str::to_owned));
            let source = Owner::named("shop", "db");
            let request = Request {
                source,
                at,
                snapshot,
                new_name: None,
                volume: None,
                node: None,
                overwrite: false,
            };
            select(&all, &request).ok().map(|own| own.0.id.as_str())
        };
        assert_eq!(chosen(None, None), Some("bb3"));
        assert_eq!(chosen(Some("2026-01-02T12:00:00.5Z"), None), Some("aa2"));
        assert_eq!(chosen(Some("2026-01-02T11:59:59Z"), None), Some("aa1"));
        assert_eq!(chosen(Some("2025-12-31T00:00:00Z"), None), None);
        assert_eq!(
            ["b", "aa", "c", ""].map(|id| chosen(None, Some(id))),
            [Some("bb3"), None, None, None]
        );
    }
}
