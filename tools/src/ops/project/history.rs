//! The revisions of a project, and its rollback. A revision is one deployment; the apps that it
//! changed carry its number, so the histories of the apps add up to that of the project.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use gossip::Trust as _;
use records::Submission;
use serde::Serialize;

use super::{Project, wait};
use crate::ops::app::deployment::{restored, rolled_back};
use crate::ops::app::history::{self, Version};
use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::stack::{self, Member};
use crate::ops::app::stop;
use crate::ops::app::submit::submit;
use crate::ops::app::wait::WaitOptions;
use crate::ops::context::Context;
use crate::ops::deploy::volumes::inventory::check_volumes_exist;
use crate::ops::failure::missing;
use crate::ops::values::{self, versions};

/// The results of an app's version that make its revision a failed one.
const FAILURES: [&str; 4] = ["undone", "paused", "failed", "unserved"];

/// One line of a project's history.
#[derive(Debug, Default, Serialize)]
pub struct Revision {
    pub revision: u64,
    pub at_ms: u64,
    pub operator: String,
    /// `served`, or the result of an app that has not.
    pub ended: String,
    /// For a rollback, the revision that it restored.
    pub restores: Option<u64>,
    /// By `NAMESPACE/APP`, the version that it made.
    pub apps: BTreeMap<String, Version>,
}

/// The versions of an app since it was last created, oldest first, each with whether a current
/// operator has signed it.
struct Past {
    member: Member,
    versions: Vec<(Submission, bool)>,
}

impl Past {
    fn was_stopped_by_rollback(&self) -> bool {
        matches!(&self.versions[..], [.., (before, _), (now, _)]
            if now.stopped && !before.stopped && now.revision > before.revision)
    }

    /// The version that was in effect at the end of a revision; `None` if the app did not exist.
    fn at(&self, revision: u64) -> Result<Option<Submission>> {
        let name = self.member.name();
        let Some(at) = self.versions.iter().rposition(|(it, _)| it.revision <= revision) else {
            let is_new = self.versions.first().is_some_and(|(it, _)| it.generation == 1);
            ensure!(
                is_new,
                "the history of {name} does not reach back that far; try another node with --node"
            );
            return Ok(None);
        };
        let (version, is_verified) = &self.versions[at];
        ensure!(
            *is_verified,
            "generation {} of {name} was signed by a former operator; run the old file again",
            version.generation
        );
        let is_undone = self.versions.get(at + 1).is_some_and(|(next, _)| next.ended == "undone");
        if is_undone { rolled_back(version) } else { Ok(version.clone()) }.map(Some)
    }
}

/// The revision that a rollback returns to: the last good one before the one in effect. 0 is what
/// was deployed before revisions were counted.
fn previous(revisions: &[Revision], has_zero: bool) -> Option<u64> {
    let mut current = revisions.last()?.revision;
    let restored = |number| revisions.iter().find(|it| it.revision == number)?.restores;
    while let Some(earlier) = restored(current).filter(|earlier| *earlier < current) {
        current = earlier;
    }
    let mut earlier = revisions.iter().rev().filter(|it| it.revision < current);
    let good = earlier.find(|it| !FAILURES.contains(&&*it.ended)).map(|it| it.revision);
    good.or((has_zero && current > 0).then_some(0))
}

impl Project {
    async fn pasts(&self, context: &Context) -> Result<Vec<Past>> {
        let (trust, mut pasts) = (context.trust().await?, Vec::new());
        for member in self.start_order().filter(|member| member.submission.revision > 0) {
            let Submission { namespace, app, .. } = &member.submission;
            let records = history::versions(context, namespace, app).await?;
            let own = records.rsplit(gossip::Record::is_tombstone).next().unwrap_or_default();
            let read = |it: &gossip::Record| {
                Some((Submission::from_body(it.body.as_deref()?).ok()?, trust.admits(it)))
            };
            pasts.push(Past { versions: own.iter().filter_map(read).collect(), member });
        }
        Ok(pasts)
    }

    /// Returns the revisions, oldest first.
    pub async fn history(&self, context: &Context) -> Result<Vec<Revision>> {
        let revisions = revisions(context, &self.pasts(context).await?).await?;
        if revisions.is_empty() {
            return Err(missing(format!(
                "{} has no revisions yet; they are counted from the next `quelea run` of its file",
                self.name
            )));
        }
        Ok(revisions)
    }

    /// Rolls the apps that have changed since a revision back, and stops those that were added.
    /// Nothing is submitted unless all can be.
    pub async fn rollback(
        &self,
        context: &Context,
        revision: Option<u64>,
        options: &WaitOptions,
    ) -> Result<Vec<Outcome>> {
        let (name, mut pasts) = (&self.name, self.pasts(context).await?);
        let revisions = revisions(context, &pasts).await?;
        let has_zero = pasts.iter().flat_map(|past| &past.versions).any(|(it, _)| it.revision == 0);
        let target = revision.or_else(|| previous(&revisions, has_zero)).with_context(|| {
            format!("no earlier revision of {name} is known to have been healthy: pick one from `quelea app history {name}` and pass --revision")
        })?;
        if !(revisions.iter().any(|it| it.revision == target) || (target == 0 && has_zero)) {
            return Err(missing(format!(
                "{name} has no revision {target}; see `quelea app history {name}`"
            )));
        }
        pasts.retain(|past| past.member.submission.revision > target);
        if pasts.is_empty() {
            bail!("{name} has not changed since revision {target}");
        }
        let cannot = || format!("cannot roll {name} back to revision {target}");
        let (mut restorations, mut added) = (Vec::new(), Vec::new());
        for past in &pasts {
            let Some(version) = past.at(target).with_context(cannot)? else {
                added.push(past.member.clone());
                continue;
            };
            let check = async || {
                check_volumes_exist(context, &version).await?;
                let configs = versions::needed_by(context, &version).await?;
                if let Ok(spec) = version.spec() {
                    values::requirements(context, &spec).await?;
                }
                anyhow::Ok(configs)
            };
            let configs = check().await.context(past.member.name()).with_context(cannot)?;
            restorations.push((restored(version, &past.member.submission), configs));
        }
        context.note(format!("rolling {name} back to revision {target}"));
        let namespaces = self.members.iter().map(|it| it.submission.namespace.as_str()).collect();
        let revision = stack::next_revision(&stack::members(context, namespaces).await?);
        for (version, configs) in &restorations {
            versions::restore(context, &version.namespace, configs).await?;
        }
        let (revision_ms, restores) = (setup::host::wall_ms(), Some(target));
        let (mut submitted, mut stopped) = (Vec::new(), Vec::new());
        // They go first, because they may hold a port or a volume of the restored apps.
        for member in
            stack::stop_order(added).into_iter().flatten().filter(|it| !it.submission.stopped)
        {
            context.note(format!("{} was added after revision {target}", member.name()));
            let ours = submit(
                context,
                Submission { stopped: true, revision, revision_ms, restores, ..member.submission },
            )
            .await?;
            let outcome = Outcome::of(&ours, End::Stopped);
            stop::gone(context, &outcome.namespace, Some(&outcome.app), options.timeout.as_secs())
                .await?;
            stopped.push(outcome);
        }
        for (version, _) in restorations {
            // An app that an earlier rollback has stopped belongs to this revision again.
            let is_idle = pasts.iter().any(|past| {
                past.member.submission.app == version.app && past.was_stopped_by_rollback()
            });
            let is_stopped = version.stopped && !is_idle;
            let version = Submission {
                stopped: is_stopped,
                origin: 0,
                revision,
                revision_ms,
                restores,
                ..version
            };
            let outcome = Outcome::of(&submit(context, version).await?, End::Stopped);
            if is_stopped { &mut stopped } else { &mut submitted }.push(outcome);
        }
        stopped.extend(wait(context, options, &submitted).await?);
        Ok(stopped)
    }
}

async fn revisions(context: &Context, pasts: &[Past]) -> Result<Vec<Revision>> {
    let mut revisions: BTreeMap<u64, Revision> = BTreeMap::new();
    for past in pasts {
        let (name, mut seen) = (past.member.name(), 0);
        let mut lines = history::history(context, &name).await?;
        for (version, _) in &past.versions {
            if std::mem::replace(&mut seen, version.revision) >= version.revision {
                continue;
            }
            let since_creation = lines.iter().rposition(|line| line.generation == 0).unwrap_or(0);
            let at =
                lines[since_creation..].iter().position(|it| it.generation == version.generation);
            let Some(line) = at.map(|at| lines.remove(since_creation + at)) else { continue };
            let revision = revisions.entry(version.revision).or_insert_with(|| Revision {
                revision: version.revision,
                at_ms: version.revision_ms,
                operator: line.operator.clone(),
                ended: "served".into(),
                restores: version.restores,
                apps: BTreeMap::new(),
            });
            let is_fine =
                ["served", "completed", "scheduled", "stopped", ""].contains(&&*line.ended);
            if !is_fine && past.member.has_pods() && !FAILURES.contains(&&*revision.ended) {
                revision.ended.clone_from(&line.ended);
            }
            revision.apps.insert(name.clone(), line);
        }
    }
    Ok(revisions.into_values().collect())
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
