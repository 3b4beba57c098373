//! Everything that volumes can be restored from: backups, copies, and data that nodes retain.

use anyhow::{Result, bail};
use client::types::{BackupSnapshot, Volume};
use compact::{BTreeMap, BTreeSet};
use records::backup::{item_of, owner_of};
use sched::Owner;
use serde::Serialize;

use super::{from_backup, is_adopted, named, on_live_nodes, owner, target};
use crate::ops::app::stack;
use crate::ops::context::Context;
use crate::ops::failure::missing;

const REPLACED: &str = "replaced by an operator";

#[derive(Clone, Debug, Default, Serialize)]
pub struct Source {
    pub volume: String,
    /// The start of a backup's id, `NODE:NUMBER` of a kept copy, or `NODE`.
    pub id: String,
    /// `backup`, or the state of the data on its node.
    pub kind: String,
    /// Later writes are not in it.
    pub time_ms: u64,
    pub bytes: u64,
    /// What speaks against it; empty if nothing.
    pub note: String,
    /// Whether `latest` may stand for it.
    pub is_candidate: bool,
    #[serde(skip)]
    pub(super) backup: Option<BackupSnapshot>,
    #[serde(skip)]
    pub(super) copy: Option<Volume>,
}

/// The sources of one volume, or of all in a project.
pub struct Sources {
    /// Newest first.
    pub volumes: BTreeMap<Owner, Vec<Source>>,
    /// Set if a project was asked for.
    pub(super) project: Option<String>,
    /// Why the backups are not among them.
    repository_error: Option<anyhow::Error>,
}

impl Sources {
    /// The choice that `--from latest` would leave to the operator.
    pub(super) fn open_choice(&self) -> Option<String> {
        let mut all = self
            .volumes
            .iter()
            .map(|(owner, all)| latest(owner, &Vec::from_iter(all), None, "--from"));
        all.find_map(Result::err).map(|choice| choice.to_string())
    }

    pub fn check_complete(&self) -> Result<()> {
        match &self.repository_error {
            Some(error) => bail!(
                "cannot list the backups, so only a copy can be restored, by its name: {error:#}"
            ),
            None => Ok(()),
        }
    }
}

/// The named volumes of a project, and the replicas of its apps that have local ones.
pub(super) async fn volumes_of(context: &Context, project: &str) -> Result<BTreeSet<Owner>> {
    let mut all = BTreeSet::from_iter(named::list(context).await?.iter().map(named::owner_of));
    for member in stack::members(context, [project].into()).await? {
        let Some(spec) = member.submission.spec().ok().filter(|_| !member.submission.retired)
        else {
            continue;
        };
        all.extend((0..spec.replicas).flat_map(|slot| spec.owners(slot)));
    }
    all.retain(|it| it.namespace == project);
    Ok(all)
}

/// `text` names a volume, a replica or `PROJECT/`. The slash is needed if a volume has that name.
pub async fn find(context: &Context, text: &str) -> Result<Sources> {
    let (backups, repository_error) = match from_backup::all_snapshots(context).await {
        Ok(all) => (all, None),
        Err(error) => (Vec::new(), Some(error)),
    };
    let (on_nodes, asked) =
        (on_live_nodes(context).await?, target::parse(text.trim_end_matches('/'))?);
    let mut owners = BTreeSet::from_iter(backups.iter().filter_map(|it| owner_of(&it.item)));
    owners.extend(
        on_nodes
            .iter()
            .map(owner)
            .chain(volumes_of(context, &asked.namespace).await.unwrap_or_default()),
    );
    let is_project = text.ends_with('/') || !(text.contains(['/', '.']) || owners.contains(&asked));
    let project = is_project.then(|| compose::project_name(text.trim_end_matches('/')));
    if let Some(project) = &project {
        owners.extend(volumes_of(context, project).await?);
    }
    owners.retain(|it| project.as_ref().map_or(*it == asked, |project| it.namespace == *project));
    if owners.is_empty() && repository_error.is_none() {
        return Err(missing(format!(
            "no volume or project {text} has data or backups; see `quelea volume ls`"
        )));
    }
    let mut volumes = BTreeMap::new();
    for wanted in owners {
        let item = item_of(&wanted);
        let backups = Vec::from_iter(backups.iter().filter(|it| it.item == item).cloned());
        let newest = super::files_of(context, &wanted).await?.newest;
        let is_current = |it: &Volume| it.state == "arriving" || (it.live && it.epoch >= newest);
        let data =
            Vec::from_iter(on_nodes.iter().filter(|it| owner(it) == wanted && !is_adopted(it)));
        let copies = data.iter().filter(|it| !is_current(it)).map(|it| (*it, flaw_of(it, &data)));
        let spec = target::spec_of(context, &wanted).await?;
        let sources = describe(&wanted, spec.as_ref(), &backups, copies);
        volumes.insert(wanted, sources);
    }
    Ok(Sources { volumes, project, repository_error })
}

/// What speaks against a copy. `data` is all that live nodes have of its volume.
fn flaw_of(copy: &Volume, data: &[&Volume]) -> Option<&'static str> {
    let continues_it = |it: &&Volume| {
        let is_whole = !matches!(it.state.as_str(), "arriving" | "copy" | "moved");
        is_whole && it.history_ms == copy.history_ms && it.epoch > copy.epoch
    };
    match copy.state.as_str() {
        _ if copy.written_ms == 0 => Some("empty"),
        // Nothing is lost, so the restore is to undo a mistake, which may be older than the move.
        "moved" if data.iter().any(continues_it) => Some("left by a move of data that is not lost"),
        "copy" | "moved" | "deleted" => None,
        // Otherwise a repeated restore would undo itself.
        _ => Some(REPLACED),
    }
}

fn describe<'a>(
    owner: &Owner,
    spec: Option<&sched::Spec>,
    backups: &[BackupSnapshot],
    copies: impl Iterator<Item = (&'a Volume, Option<&'a str>)>,
) -> Vec<Source> {
    let source = |volumes: &[String], flaw: Option<&str>| {
        let lacking =
            from_backup::lacking(spec, volumes).into_iter().map(|it| format!("lacks volume {it}"));
        let note = Vec::from_iter(flaw.map(str::to_owned).into_iter().chain(lacking)).join("; ");
        Source {
            volume: owner.to_string(),
            is_candidate: note.is_empty(),
            note,
            ..Source::default()
        }
    };
    let mut all = Vec::from_iter(backups.iter().rev().map(|it| Source {
        id: format!("{:.8}", it.id),
        kind: "backup".into(),
        time_ms: it.time_ms,
        bytes: it.bytes,
        backup: Some(it.clone()),
        ..source(&it.volumes, it.partial.then_some("partial"))
    }));
    all.extend(copies.map(|(it, flaw)| {
        Source {
            id: it.kept.as_ref().map_or(it.node.clone(), |number| format!("{}:{number}", it.node)),
            kind: it.state.clone(),
            // A node that was down learns late that its data is outdated.
            time_ms: if flaw == Some(REPLACED) { it.written_ms } else { it.since_ms },
            bytes: it.bytes,
            copy: Some(it.clone()),
            ..source(&it.volumes, flaw)
        }
    }));
    // What a clock that was ahead has dated must not pass for the newest.
    all.sort_by_cached_key(|it| {
        (gossip::clock::is_in_future(it.time_ms), std::cmp::Reverse(it.time_ms))
    });
    let timeline = timeline(&Vec::from_iter(&all));
    let last_good_ms = from_backup::before_loss(&timeline).map_or(u64::MAX, |it| it.time_ms);
    for source in all.iter_mut().filter(|it| it.note.is_empty() && it.time_ms > last_good_ms) {
        source.note = "made after the volume started again without its data".into();
    }
    all
}

/// The candidates in the terms of backups, oldest first.
fn timeline(all: &[&Source]) -> Vec<BackupSnapshot> {
    let candidates = all.iter().rev().filter(|it| it.is_candidate);
    let points = candidates.filter_map(|Source { id, time_ms, backup, copy, .. }| {
        let Some(&Volume { history_ms, began_empty, bytes, .. }) = copy.as_ref() else {
            return backup.clone();
        };
        Some(BackupSnapshot {
            id: id.clone(),
            time_ms: *time_ms,
            history_ms,
            began_empty,
            bytes,
            ..Default::default()
        })
    });
    points.collect()
}

/// The newest good source up to a time, if there is one.
pub(super) fn latest<'a>(
    owner: &Owner,
    all: &[&'a Source],
    at_ms: Option<u64>,
    option: &str,
) -> Result<Option<&'a Source>> {
    if at_ms.is_none() {
        from_backup::newest_good(&timeline(all), owner, option)?;
    }
    let is_wanted = |it: &&Source| at_ms.map_or(it.note.is_empty(), |at_ms| it.time_ms <= at_ms);
    Ok(all.iter().copied().filter(|it| it.is_candidate).find(is_wanted))
}
