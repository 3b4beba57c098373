//! The stored revisions of a namespace: the configs `quelea-revision-0` to `-19`, used in turn.
//!
//! A revision names the version of each app and secret. An app's version names its images, config
//! files and routes, and is kept in the nodes' histories.

use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use planner::Removal;
use records::Key;
use serde::{Deserialize, Serialize};

use crate::ops::app::stack;
use crate::ops::context::{Context, split_namespace};
use crate::ops::release::{Release, State};
use crate::ops::specs::ValueChange;
use crate::ops::values;

/// The names of these configs begin with it.
pub const PREFIX: &str = "quelea-revision-";
/// The oldest revision is overwritten. Its apps' histories still show it.
const REVISIONS_MAX: u64 = 20;
const MESSAGE_BYTES_MAX: usize = 200;

/// How far the command of a revision got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Progress {
    /// Some steps may not have been taken.
    #[default]
    Begun,
    /// All steps of a rollback are taken, and the command waits for the apps.
    Waiting,
    Failed,
    /// It has failed, and the project is as it was before.
    Undone,
    /// It has failed, and was undone in part.
    Partial,
    /// All steps are taken. The apps' histories tell what became of them.
    #[serde(other)]
    Submitted,
}

/// One revision. All names are `NAMESPACE/NAME`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub revision: u64,
    pub at_ms: u64,
    pub operator: String,
    pub message: String,
    pub restores: Option<u64>,
    pub progress: Progress,
    /// The files that it deployed, as in the apps' `project`.
    pub projects: BTreeSet<String>,
    /// Each app with the revision that made its version. Empty until all steps are taken.
    pub apps: BTreeMap<String, u64>,
    /// Each secret of those apps' files with the time at which it was set.
    pub secrets: BTreeMap<String, u64>,
    /// The apps that ran until it stopped or deleted them.
    pub halted: BTreeSet<String>,
    pub deleted: BTreeSet<String>,
    pub changed_secrets: BTreeSet<String>,
}

/// The stored revisions of some namespaces.
pub struct Revisions {
    namespaces: BTreeSet<String>,
    pub entries: BTreeMap<u64, Entry>,
}

async fn records(context: &Context, namespace: &str) -> Result<Vec<Record>> {
    let mut records = context.records(&Key::Config(namespace, PREFIX).to_string()).await?;
    records.retain(|record| !record.is_tombstone());
    Ok(records)
}

/// Deletes the revisions of a namespace that has no apps left.
pub async fn prune(context: &Context, namespace: &str) -> Result<()> {
    let records = records(context, namespace).await?;
    if !records.is_empty() && stack::members(context, [namespace].into()).await?.is_empty() {
        for last in &records {
            context.submit(&context.operator()?.record(&last.key, Some(last), None)).await?;
        }
        values::versions::prune(context, namespace).await?;
    }
    Ok(())
}

impl Revisions {
    pub async fn read(context: &Context, namespaces: BTreeSet<&str>) -> Result<Self> {
        let mut entries = BTreeMap::<u64, Entry>::new();
        for namespace in &namespaces {
            let bodies = records(context, namespace).await?.into_iter().filter_map(|it| it.body);
            for part in bodies.filter_map(|body| serde_json::from_slice::<Entry>(&body).ok()) {
                let part = part.only(namespace);
                let entry = entries.entry(part.revision).or_insert_with(|| part.clone());
                entry.apps.extend(part.apps);
                entry.secrets.extend(part.secrets);
                entry.halted.extend(part.halted);
                entry.deleted.extend(part.deleted);
                entry.changed_secrets.extend(part.changed_secrets);
            }
        }
        Ok(Self { namespaces: namespaces.into_iter().map(str::to_owned).collect(), entries })
    }

    #[must_use]
    pub fn last(&self) -> Option<&Entry> {
        self.entries.values().next_back()
    }

    /// The last revision, if its steps were not all taken.
    #[must_use]
    pub fn interrupted(&self) -> Option<&Entry> {
        self.last().filter(|last| last.progress == Progress::Begun)
    }

    /// Numbers a release, and stores that it has begun.
    pub async fn begin(
        &self,
        context: &Context,
        release: &mut Release,
        message: &str,
    ) -> Result<Entry> {
        let members = release.state.apps.values().map(|app| &app.member);
        let newest = members.max_by_key(|member| member.submission.revision);
        let (deployed, stored) = (
            newest.map_or(0, |it| it.submission.revision),
            self.last().map_or(0, |it| it.revision),
        );
        let projects = release.wanted.apps.iter().map(|app| app.submission.project.clone());
        let base = Entry { projects: projects.collect(), ..Entry::default() };
        // An older client has made the current revision. A rollback needs to know its apps.
        if let Some(member) = newest.filter(|_| deployed > stored) {
            let records::Submission { revision, revision_ms: at_ms, restores, .. } =
                member.submission;
            let operator = member.record.writer.to_string();
            let entry = Entry { revision, at_ms, restores, operator, ..base.clone() };
            self.record(context, &entry, Progress::Submitted).await?;
        }
        release.revision = deployed.max(stored).saturating_add(1);
        let removed = || release.removed().map(|(name, removal)| (name.clone(), removal));
        let running =
            removed().filter(|(name, _)| !release.state.apps[name].version.submission.stopped);
        let earlier = self.interrupted().into_iter().flat_map(|last| last.halted.clone());
        let secrets = release.values.iter().filter_map(ValueChange::replaced_secret);
        let entry = Entry {
            revision: release.revision,
            at_ms: setup::host::wall_ms(),
            operator: context.operator()?.name().to_string(),
            message: message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
                .replace(char::is_control, " "),
            restores: release.restores,
            halted: running.map(|(name, _)| name).chain(earlier).collect(),
            deleted: removed().filter(|it| it.1 == Removal::Delete).map(|it| it.0).collect(),
            changed_secrets: secrets.map(|secret| secret.name).collect(),
            ..base
        };
        self.store(context, &entry).await?;
        Ok(entry)
    }

    /// Stores a revision with the apps and secrets that the namespaces have now.
    pub async fn record(
        &self,
        context: &Context,
        entry: &Entry,
        progress: Progress,
    ) -> Result<Entry> {
        let members = stack::members(context, self.namespaces.iter().map(String::as_str).collect());
        let state = State::new(members.await?, Vec::new())?;
        let (left, mut entry) = (state.left(), Entry { progress, ..entry.clone() });
        (entry.apps, entry.secrets) = Default::default();
        for (name, app) in state.apps.iter().filter(|(name, _)| !left.contains(*name)) {
            let version = &app.member.submission;
            if version.revision > 0 || !version.project.is_empty() {
                entry.apps.insert(name.clone(), version.revision);
            }
            let secrets = version.own_secrets.iter();
            entry.secrets.extend(secrets.map(|it| (format!("{}/{it}", version.namespace), 0)));
        }
        for (name, set_ms) in &mut entry.secrets {
            *set_ms = values::set_ms(context, name).await?;
        }
        self.store(context, &entry).await?;
        Ok(entry)
    }

    pub async fn store(&self, context: &Context, entry: &Entry) -> Result<()> {
        for namespace in &self.namespaces {
            let name = format!("{PREFIX}{}", entry.revision % REVISIONS_MAX);
            let key = Key::Config(namespace, &name).to_string();
            let body = serde_json::to_vec(&entry.clone().only(namespace))?;
            let last = context.record(&key).await?;
            context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await?;
        }
        Ok(())
    }
}

impl Entry {
    /// A namespace's operators neither learn of another's objects, nor speak for them.
    fn only(mut self, namespace: &str) -> Self {
        let is_own = |name: &String| split_namespace(name).0 == namespace;
        for versions in [&mut self.apps, &mut self.secrets] {
            versions.retain(|name, _| is_own(name));
        }
        for names in [&mut self.halted, &mut self.deleted, &mut self.changed_secrets] {
            names.retain(is_own);
        }
        self
    }
}
