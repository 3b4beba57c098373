//! The stored revisions of a namespace: the configs `quelea-revision-0` to `-19`, used in turn.
//!
//! A revision names the version of each app and secret. An app's version names its images, config
//! files and routes, and is kept in the nodes' histories.

use super::snapshot::Snapshot;
use super::verdict;
use crate::app::history::Version;
use crate::app::submit::fate;
use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use planner::{App, Removal};
use records::Key;
use serde::{Deserialize, Serialize};

use super::{Release, State};
use crate::app::stack;
use crate::specs::ValueChange;
use ops_context::context::{Context, split_namespace};
use ops_objects::values;

/// The names of these configs begin with it.
pub const PREFIX: &str = records::Internal::Revision.name();
/// The oldest revision is overwritten. Its apps' histories still show it.
pub(super) const REVISIONS_MAX: u64 = 20;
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
    /// The id of its release; 0 from an older client. A simultaneous one has the same revision.
    pub release: u64,
    pub at_ms: u64,
    pub operator: String,
    /// The person or job that the operator acted for.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub person: String,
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
    /// The volumes in which it has replaced copied files. The flock cannot undo that by itself.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub edited_volumes: BTreeSet<String>,
    /// The newest earlier revision that has worked; 0 if none is known.
    pub last_good: u64,
    /// The state of the previous revision when this one began.
    pub previous_state: Option<super::verdict::State>,
}

/// The stored revisions of some namespaces.
pub struct Revisions {
    namespaces: BTreeSet<String>,
    pub entries: BTreeMap<u64, Entry>,
}

/// A project is not at the revision that its change was meant for.
#[derive(Debug, thiserror::Error)]
#[error("the project is at revision {current}, not at {expected}; nothing was submitted")]
pub struct RevisionChanged {
    expected: u64,
    current: u64,
}

/// # Errors
/// [`RevisionChanged`].
pub fn check_expected(expected: u64, current: u64) -> Result<()> {
    anyhow::ensure!(expected == current, RevisionChanged { expected, current });
    Ok(())
}

async fn records(context: &Context, namespace: &str) -> Result<Vec<Record>> {
    let mut records = context.records(&Key::Config(namespace, PREFIX).to_string()).await?;
    records.retain(|record| !record.is_tombstone());
    Ok(records)
}

/// Deletes the revisions of a namespace that has no apps left.
pub async fn prune(context: &Context, namespace: &str) -> Result<()> {
    let mut records = records(context, namespace).await?;
    let requests = Key::Config(namespace, records::Internal::Requests.name()).to_string();
    records.extend(context.record(&requests).await?.filter(|record| !record.is_tombstone()));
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
                entry.edited_volumes.extend(part.edited_volumes);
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

    /// The newest revision of the namespaces with these apps; 0 if they have none.
    #[must_use]
    pub fn current(&self, members: &[stack::Member]) -> u64 {
        let deployed = members.iter().map(|member| member.submission.revision);
        deployed.chain(self.last().map(|last| last.revision)).max().unwrap_or(0)
    }

    /// The last revision, if its steps were not all taken.
    #[must_use]
    pub fn interrupted(&self) -> Option<&Entry> {
        self.last().filter(|last| last.progress == Progress::Begun)
    }

    /// Numbers a release, which then stores its own progress.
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
        // A change of source objects alone belongs to the namespace.
        let projects = projects.chain(release.wanted.apps.is_empty().then(String::new));
        let base = Entry { projects: projects.collect(), ..Entry::default() };
        // An older client has made the current revision. A rollback needs to know its apps.
        if let Some(member) = newest.filter(|_| deployed > stored) {
            let records::Submission { revision, revision_ms: at_ms, restores, .. } =
                member.submission;
            let operator = member.record.writer.to_string();
            let entry = Entry { revision, at_ms, restores, operator, ..base.clone() };
            self.record(context, &entry, Progress::Submitted).await?;
        }
        let removed = || release.removed().map(|(name, removal)| (name.clone(), removal));
        let running =
            removed().filter(|(name, _)| !release.state.apps[name].version.submission.stopped);
        let earlier = self.interrupted().into_iter().flat_map(|last| last.halted.clone());
        let secrets = release.values.iter().filter_map(ValueChange::replaced_secret);
        let (previous_state, last_good) = self.look_back(context, deployed.max(stored)).await?;
        let entry = Entry {
            revision: deployed.max(stored).saturating_add(1),
            previous_state,
            last_good,
            at_ms: setup::host::wall_ms(),
            operator: context.operator()?.name().to_string(),
            person: context.person.clone().unwrap_or_default(),
            message: message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
                .replace(char::is_control, " "),
            restores: release.restores,
            halted: running.map(|(name, _)| name).chain(earlier).collect(),
            deleted: removed().filter(|it| it.1 == Removal::Delete).map(|it| it.0).collect(),
            changed_secrets: secrets.map(|secret| secret.name).collect(),
            ..base
        };
        release.entry = Some(entry.clone());
        Ok(entry)
    }

    /// The state of the newest revision, and the last one that has worked.
    async fn look_back(
        &self,
        context: &Context,
        newest: u64,
    ) -> Result<(Option<verdict::State>, u64)> {
        if newest == 0 {
            return Ok((None, 0));
        }
        let now = Snapshot::read(context, self.namespaces()).await?;
        let apps = now.apps_of(newest);
        let made = apps.iter().filter(|app| app.member.submission.revision == newest).map(|app| {
            let planner::Fate { ended, fault, .. } =
                fate(&app.member.submission, app.status.as_ref());
            (app.member.name(), Version { ended, fault, ..Version::default() })
        });
        let mut versions = BTreeMap::from_iter(made);
        versions.retain(|name, _| {
            apps.iter().any(|it| it.member.name() == *name && it.member.has_replicas())
        });
        let facts = now.facts(newest, &apps);
        let state = verdict::judge(&facts, &mut Default::default()).state;
        let ended = verdict::judge(
            &verdict::Facts { versions: Some(&versions), ..facts },
            &mut Default::default(),
        )
        .ended;
        let earlier = self.entries.get(&newest).map_or(0, |it| it.last_good);
        let has_worked = state == verdict::State::Succeeded
            || verdict::has_worked(&ended) && state == verdict::State::Progressing;
        Ok((Some(state), if has_worked { newest } else { earlier }))
    }

    /// Stores a revision with the apps and secrets that the namespaces have now.
    pub async fn record(
        &self,
        context: &Context,
        entry: &Entry,
        progress: Progress,
    ) -> Result<Entry> {
        let members = stack::members(context, self.namespaces());
        let state = State::new(members.await?, Vec::new())?;
        let entry = entry.with_apps(context, progress, &state.versions()).await?;
        entry.store(context, self.namespaces()).await?;
        Ok(entry)
    }

    /// Stores how a revision has ended, if its steps were taken and no other has its number.
    pub async fn conclude(&self, context: &Context, own: &Entry, progress: Progress) -> Result<()> {
        let stored = self.entries.get(&own.revision);
        match stored.filter(|it| it.at_ms == own.at_ms && it.progress != Progress::Begun) {
            Some(entry) => {
                Entry { progress, ..entry.clone() }.store(context, self.namespaces()).await
            }
            None => Ok(()),
        }
    }

    pub(super) fn namespaces(&self) -> BTreeSet<&str> {
        self.namespaces.iter().map(String::as_str).collect()
    }
}

impl Entry {
    /// The revision with these apps, and with their secrets as they are now.
    pub(super) async fn with_apps(
        &self,
        context: &Context,
        progress: Progress,
        apps: &[App],
    ) -> Result<Self> {
        let mut entry = Self { progress, ..self.clone() };
        (entry.apps, entry.secrets) = Default::default();
        for App { name, submission, .. } in apps.iter().filter(|app| !planner::has_left(app, apps))
        {
            if submission.revision > 0 || !submission.project.is_empty() {
                entry.apps.insert(name.clone(), submission.revision);
            }
            let secrets = submission.own_secrets.iter();
            entry.secrets.extend(secrets.map(|it| (format!("{}/{it}", submission.namespace), 0)));
        }
        for (name, set_ms) in &mut entry.secrets {
            *set_ms = values::set_ms(context, name).await?;
        }
        Ok(entry)
    }

    /// The key and body of a namespace's part.
    pub(super) fn encode(&self, namespace: &str) -> Result<(String, Vec<u8>)> {
        let name = format!("{PREFIX}{}", self.revision % REVISIONS_MAX);
        let body = serde_json::to_vec(&self.clone().only(namespace))?;
        Ok((Key::Config(namespace, &name).to_string(), body))
    }

    pub(super) async fn store(&self, context: &Context, namespaces: BTreeSet<&str>) -> Result<()> {
        for namespace in namespaces {
            let (key, body) = self.encode(namespace)?;
            let last = context.record(&key).await?;
            context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await?;
        }
        Ok(())
    }

    /// A namespace's operators neither learn of another's objects, nor speak for them.
    fn only(mut self, namespace: &str) -> Self {
        let is_own = |name: &String| split_namespace(name).0 == namespace;
        for versions in [&mut self.apps, &mut self.secrets] {
            versions.retain(|name, _| is_own(name));
        }
        for names in [
            &mut self.halted,
            &mut self.deleted,
            &mut self.changed_secrets,
            &mut self.edited_volumes,
        ] {
            names.retain(is_own);
        }
        self
    }
}
