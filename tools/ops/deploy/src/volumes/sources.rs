//! Everything that volumes can be restored from: backups, copies, and data that nodes retain.

pub mod choice;

use anyhow::{Result, bail};
use client::types::{BackupSnapshot, Volume};
use compact::{BTreeMap, BTreeSet};
use records::backup::{item_of, owner_of};
use sched::Owner;
use serde::Serialize;

pub(super) use self::choice::latest;
use super::{from_backup, is_adopted, named, owner, query_live_nodes, target};
use crate::app::stack;
use ops_context::context::Context;
use ops_context::failure::missing;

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
    /// A check has found damage in the repository. Restic does not tell which backups it affects.
    pub is_damaged: bool,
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
    let (on_nodes, asked) = (
        query_live_nodes(context, "?retired=true").await?,
        target::parse(text.trim_end_matches('/'))?,
    );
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
        target::check_has_local_volumes(context, &asked).await?;
        return Err(missing(format!(
            "no volume or project {text} has data or backups; see `quelea volume ls`"
        )));
    }
    let items = crate::backup::schedule::overview(context).await.unwrap_or_default().items;
    let is_damaged = items.iter().any(|it| it.state == "damaged");
    let mut volumes = BTreeMap::new();
    for wanted in owners {
        let item = item_of(&wanted);
        let backups = Vec::from_iter(backups.iter().filter(|it| it.item == item).cloned());
        let mut sources = of_volume(context, &wanted, &backups, &on_nodes).await?;
        sources.iter_mut().for_each(|it| it.is_damaged = is_damaged && it.backup.is_some());
        volumes.insert(wanted, sources);
    }
    Ok(Sources { volumes, project, repository_error })
}

/// The sources of one volume, newest first, among its backups and all that nodes have listed.
async fn of_volume(
    context: &Context,
    wanted: &Owner,
    backups: &[BackupSnapshot],
    on_nodes: &[Volume],
) -> Result<Vec<Source>> {
    let newest = super::files_of(context, wanted).await?.newest;
    let data = Vec::from_iter(on_nodes.iter().filter(|it| owner(it) == *wanted && !is_adopted(it)));
    let spec = target::spec_of(context, wanted).await?;
    Ok(choice::describe(wanted, spec.as_ref(), backups, &data, newest))
}
