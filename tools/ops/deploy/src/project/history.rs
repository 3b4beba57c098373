//! The history of a project. The apps that a revision changed carry its number, so their histories
//! tell what became of it. The stored [`Revisions`] add what no app records.

use crate::release::snapshot::Snapshot;
use crate::release::verdict::{Facts, State, Verdict, has_worked, judge};
use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use serde::Serialize;

use super::Project;
use crate::app::history::{self, Version};
use crate::app::stack::Member;
use crate::release::revisions::{Entry, Revisions};
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;

/// One line of a project's history.
#[derive(Debug, Default, Serialize)]
pub struct Revision {
    pub revision: u64,
    pub at_ms: u64,
    pub operator: String,
    /// The person or job that the operator acted for.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub person: String,
    /// `served`, `interrupted`, `partial`, or the result of an app that has not served.
    pub ended: String,
    pub state: State,
    /// Why it has not succeeded, and what to do.
    pub cause: String,
    pub next_step: String,
    /// For a rollback, the revision that it restored.
    pub restores: Option<u64>,
    /// By `NAMESPACE/APP`, the version that it made.
    pub apps: BTreeMap<String, Version>,
    /// The same, without the apps that have no replicas.
    #[serde(skip)]
    pub(super) versions: BTreeMap<String, Version>,
    /// From `--message`.
    pub message: String,
    /// The apps that it deleted.
    pub deleted: BTreeSet<String>,
    /// The secrets that it replaced.
    pub secrets: BTreeSet<String>,
    /// The volumes in which it replaced copied files.
    pub edited_volumes: BTreeSet<String>,
}

impl Revision {
    fn of(entry: &Entry) -> Self {
        let Entry {
            revision,
            at_ms,
            operator,
            person,
            message,
            restores,
            deleted,
            changed_secrets,
            edited_volumes,
            ..
        } = entry.clone();
        let secrets = changed_secrets;
        Self {
            revision,
            at_ms,
            operator,
            person,
            restores,
            message,
            deleted,
            secrets,
            edited_volumes,
            ..Self::default()
        }
    }
}

/// The revision that a rollback returns to: the last good one before the one in effect. 0 is what
/// was deployed before revisions were counted.
pub(super) fn previous(revisions: &[Revision], has_zero: bool) -> Option<u64> {
    let mut current = revisions.last()?.revision;
    // A rollback that has failed has restored nothing.
    let restored = |number| {
        revisions.iter().find(|it| it.revision == number && has_worked(&it.ended))?.restores
    };
    while let Some(earlier) = restored(current).filter(|earlier| *earlier < current) {
        current = earlier;
    }
    let mut earlier = revisions.iter().rev().filter(|it| it.revision < current);
    let good = earlier.find(|it| has_worked(&it.ended)).map(|it| it.revision);
    good.or((has_zero && current > 0).then_some(0))
}

impl Project {
    /// Returns the revisions, oldest first.
    pub async fn history(&self, context: &Context) -> Result<Vec<Revision>> {
        let stored = Revisions::read(context, self.namespaces()).await?;
        let (revisions, _) = self.revisions(context, &stored).await?;
        if revisions.is_empty() {
            return Err(missing(format!(
                "{} has no revisions yet; they are counted from the next `quelea run` of its file",
                self.name
            )));
        }
        Ok(revisions)
    }

    /// Also returns whether an app has a version from before the first revision.
    pub(super) async fn revisions(
        &self,
        context: &Context,
        stored: &Revisions,
    ) -> Result<(Vec<Revision>, bool)> {
        let own =
            stored.entries.values().filter(|it| it.projects.iter().any(|file| self.includes(file)));
        let mut revisions =
            BTreeMap::from_iter(own.map(|entry| (entry.revision, Revision::of(entry))));
        let members = self.members.iter().filter(|member| member.submission.revision > 0);
        let mut names = BTreeSet::from_iter(members.map(Member::name));
        names.extend(revisions.values().flat_map(|revision| revision.deleted.clone()));
        let (mut has_zero, mut addresses) = (false, BTreeSet::new());
        for name in &names {
            let (namespace, app) = split_namespace(name);
            let records = history::versions_of_all(context, namespace, app).await?;
            let lines = history::describe(context, (namespace, app), &records).await?;
            let deletion = records.iter().rposition(Record::is_tombstone);
            for (at, (record, line)) in records.into_iter().zip(lines).enumerate() {
                let Some(member) = Member::of(record) else { continue };
                let (version, entry) =
                    (&member.submission, stored.entries.get(&member.submission.revision));
                // A project that was deleted and deployed again counts from 1 again.
                if Some(at) < deletion && entry.is_none_or(|it| version.revision_ms < it.at_ms) {
                    continue;
                }
                // It is of a simultaneous release, which has lost.
                if entry.is_some_and(|it| (1..it.release).contains(&version.release)) {
                    continue;
                }
                if version.revision == 0 {
                    has_zero = true;
                    continue;
                }
                let revision = revisions.entry(version.revision).or_insert_with(|| {
                    let (revision, at_ms, restores) =
                        (version.revision, version.revision_ms, version.restores);
                    let (operator, person) = (line.operator.clone(), line.person.clone());
                    Revision::of(entry.unwrap_or(&Entry {
                        revision,
                        at_ms,
                        operator,
                        person,
                        restores,
                        ..Entry::default()
                    }))
                });
                let ended = line.ended.clone();
                let first = revision.apps.entry(name.clone()).or_insert(line);
                let goes_on = first.ended == "unserved" && member.continues_trial();
                if goes_on || first.generation == version.generation {
                    first.ended = ended;
                }
                if first.generation == version.generation && !member.has_replicas() {
                    addresses.insert((version.revision, name));
                }
            }
        }
        let now = Snapshot::read(context, self.namespaces()).await?;
        let newest = revisions.keys().next_back().copied().unwrap_or(0);
        for (number, revision) in &mut revisions {
            let apps = if *number == newest { now.apps_of(newest) } else { Vec::new() };
            let mut versions = revision.apps.clone();
            versions.retain(|name, _| !addresses.contains(&(*number, name)));
            let facts = Facts { versions: Some(&versions), newest, ..now.facts(*number, &apps) };
            let Verdict { state, cause, next_step, ended, .. } =
                judge(&facts, &mut Default::default());
            (revision.state, revision.ended) = (state, ended);
            (revision.cause, revision.next_step, revision.versions) = (cause, next_step, versions);
        }
        Ok((revisions.into_values().collect(), has_zero))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_skips_failed_revisions_and_goes_further_back_when_repeated() {
        let history = [
            ("served", None),
            ("served", None),
            ("undone", None),
            ("served", None),
            ("served", Some(2)),
            ("served", Some(1)),
        ];
        let revisions = Vec::from_iter((1..).zip(history).map(|(revision, (ended, restores))| {
            Revision { revision, ended: ended.into(), restores, ..Revision::default() }
        }));
        let targets = Vec::from_iter((1..=6).map(|len| previous(&revisions[..len], false)));
        assert_eq!(targets, [None, Some(1), Some(2), Some(2), Some(1), None]);
        assert_eq!(previous(&revisions, true), Some(0));
    }
}
