//! Turns an earlier revision of a project into the wanted state.

use super::completeness;
use crate::release::{Preparation, downgrades, objects, verdict};
use anyhow::{Context as _, Result, bail, ensure};
use compact::BTreeSet;
use gossip::Record;
use planner::script::OnFailure;
use planner::{App, Cause, DesiredState, Removal};
use records::{Key, Submission};

use super::Project;
use super::history::{Revision, previous};
use crate::app::deployment::{restored, rolled_back};
use crate::app::outcome::{End, Outcome};
use crate::app::stack::Member;
use crate::app::wait::WaitOptions;
use crate::app::{author, history};
use crate::deploy::volumes::inventory::check_volumes_exist;
use crate::release::revisions::{Entry, Progress, Revisions};
use crate::release::{Release, State};
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;
use ops_objects::values::{self, versions};

impl Project {
    /// Returns to the apps of a revision, and retires those that were added since. Nothing is
    /// submitted unless all can be.
    pub async fn rollback(
        &self,
        context: &Context,
        revision: Option<u64>,
        force: &[String],
        options: &WaitOptions,
    ) -> Result<Vec<Outcome>> {
        let (project, state) = self.between_releases(context, options).await?;
        let (name, stored) = (&self.name, Revisions::read(context, self.namespaces()).await?);
        let Revision { revision: target, at_ms, .. } =
            project.target(context, &stored, revision).await?;
        let cannot = || format!("cannot roll {name} back to revision {target}");
        let left = state.left();
        let past = Past {
            context,
            project: &project,
            stored: &stored,
            state: &state,
            left,
            target,
            at_ms,
        };
        let mut wanted = past.wanted().await.with_context(cannot)?;
        let later = stored.entries.values().filter(|it| it.revision > target);
        let later = Vec::from_iter(
            later.filter(|it| it.projects.iter().any(|file| project.includes(file))),
        );
        let reversals = completeness::files(context, (&later, force), &state, &mut wanted)
            .await
            .with_context(cannot)?;
        crate::release::writers::inspect(context, &state, &mut wanted).await?;
        downgrades::of_rollback(context, &state, &mut wanted).await?;
        let objects = objects::before(context, &stored, &later).await?;
        let on_failure = OnFailure::Pause("a rollback is not undone".into());
        let mut release =
            Release { restores: Some(target), on_failure, objects, ..Release::new(state, wanted) };
        ensure!(
            !release.touched().is_empty() || !release.objects.is_empty(),
            "{name} has not changed since revision {target}, apart from secrets, which a rollback keeps; \
             to go further back, pass --revision"
        );
        let mut configs = Vec::new();
        for version in release.updates() {
            let needed = requirements(context, version).await.with_context(cannot)?;
            configs.push((version.namespace.clone(), needed));
        }
        completeness::content(context, &release).await.with_context(cannot)?;
        release.check_conflicts(context).await.with_context(cannot)?;
        release.check(context, force).with_context(cannot)?;
        context.note(format!("rolling {name} back to revision {target}"));
        for (app, _) in release.removed().filter(|(_, removal)| *removal != Removal::Stop) {
            context.note(format!("{app} was added after revision {target}"));
        }
        for (secret, set_ms) in stored.entries.get(&target).iter().flat_map(|it| &it.secrets) {
            if values::set_ms(context, secret).await? > *set_ms {
                context
                    .note(format!("secret {secret} has changed since, and keeps its newest value"));
            }
        }
        let mut entry = stored.begin(context, &mut release, "").await?;
        entry.edited_volumes =
            reversals.iter().map(|it| format!("{}/{}", it.owner.namespace, it.owner.app)).collect();
        release.entry = Some(entry.clone());
        for (namespace, needed) in &configs {
            let is_rolled_back =
                |app: &str| release.updates().any(|it| it.namespace == *namespace && it.app == app);
            versions::restore(context, namespace, needed, is_rolled_back).await?;
        }
        let needs_stops = !reversals.is_empty();
        let work = async {
            for reversal in reversals {
                reversal.run(context, &entry).await?;
            }
            Ok(())
        };
        let preparation = Preparation { work, needs_stops };
        let mut submitted =
            release.apply_after(context, preparation, Some(options.timeout)).await?;
        let mut outcomes = std::mem::take(&mut submitted.stopped);
        outcomes.retain(|it| {
            release.removed().any(|(app, how)| *app == it.name() && how != Removal::Stop)
        });
        outcomes.iter_mut().for_each(|outcome| outcome.outcome = End::Stopped);
        outcomes.extend(release.watch(context, submitted, options).await);
        let context = &context.after_failover();
        let stored = Revisions::read(context, self.namespaces()).await?;
        let has_failed = outcomes.iter().any(|it| !it.is_success() && !it.is_unwatched());
        stored
            .conclude(
                context,
                &entry,
                if has_failed { Progress::Failed } else { Progress::Submitted },
            )
            .await?;
        Ok(outcomes)
    }

    /// The revision to return to. Repeating an interrupted rollback does not go further back.
    async fn target(
        &self,
        context: &Context,
        stored: &Revisions,
        asked: Option<u64>,
    ) -> Result<Revision> {
        let (name, (revisions, has_zero)) = (&self.name, self.revisions(context, stored).await?);
        let last = revisions.last().and_then(|last| stored.entries.get(&last.revision));
        let has_failed = revisions
            .last()
            .is_some_and(|it| matches!(it.state, verdict::State::Failed | verdict::State::Paused));
        let unfinished = last.filter(|it| {
            it.progress == Progress::Begun || it.progress == Progress::Waiting && !has_failed
        });
        let target =
            asked.or_else(|| unfinished?.restores).or_else(|| previous(&revisions, has_zero));
        let target = target.with_context(|| {
            format!("no earlier revision of {name} is known to have been healthy: pick one from `quelea app history {name}` and pass --revision")
        })?;
        if stored.entries.get(&target).is_some_and(|it| it.progress == Progress::Begun) {
            bail!("revision {target} of {name} was interrupted; run its file again");
        }
        let found = revisions.into_iter().find(|it| it.revision == target);
        found.or_else(|| (target == 0 && has_zero).then(Revision::default)).ok_or_else(|| {
            missing(format!("{name} has no revision {target}; see `quelea app history {name}`"))
        })
    }
}

/// Checks that what a version mounts still exists, and returns the contents of its config files.
async fn requirements(context: &Context, version: &Submission) -> Result<Vec<(String, Record)>> {
    let check = async || {
        check_volumes_exist(context, version).await?;
        let configs = versions::needed_by(context, version).await?;
        if let Ok(spec) = version.spec() {
            values::requirements(context, &spec).await?;
        }
        anyhow::Ok(configs)
    };
    check().await.with_context(|| format!("{}/{}", version.namespace, version.app))
}

/// A project at the end of an earlier revision.
struct Past<'a> {
    context: &'a Context,
    project: &'a Project,
    stored: &'a Revisions,
    state: &'a State,
    /// The apps that have left the project, but are not deleted.
    left: BTreeSet<String>,
    target: u64,
    at_ms: u64,
}

impl Past<'_> {
    /// `None` if an older client has made the revision, or if it was overwritten.
    fn entry(&self) -> Option<&Entry> {
        self.stored.entries.get(&self.target)
    }

    /// Whether an app runs, or would but for an interrupted command.
    fn is_meant_to_run(&self, name: &str) -> bool {
        self.state.apps.get(name).is_some_and(|app| !app.version.submission.stopped)
            || self.stored.interrupted().is_some_and(|last| last.halted.contains(name))
    }

    async fn wanted(&self) -> Result<DesiredState> {
        let mut wanted = DesiredState { cause: Cause::Revision, ..DesiredState::default() };
        let members = Vec::from_iter(self.project.members.iter().map(Member::name));
        for name in members.iter().filter(|name| !self.left.contains(*name)) {
            let Some(now) = self.state.apps.get(name) else { continue };
            let (newest, stopped) = (&now.member.submission, !self.is_meant_to_run(name));
            let version = if newest.revision <= self.target {
                // An operator has started it since. It need not get along with the others.
                if self.entry().is_some_and(|entry| !entry.apps.contains_key(name)) {
                    continue;
                }
                wanted.unchanged.extend((stopped == newest.stopped).then(|| name.clone()));
                now.version.submission.clone()
            } else if let Some(version) = self.version(name).await? {
                restored(version, newest)
            } else {
                wanted.removals.insert(name.clone(), Removal::Retire);
                continue;
            };
            wanted.apps.push(App::wanted(Submission { stopped, origin: 0, ..version }));
        }
        let stopped = !self.project.apps().iter().any(|name| self.is_meant_to_run(name))
            && self.stored.interrupted().is_none_or(|last| last.halted.is_empty());
        for name in self.absent().await? {
            let Some(version) = self.version(&name).await? else { continue };
            let version = match self.state.apps.get(&name) {
                Some(now) => restored(version, &now.member.submission),
                None => Submission { paused: false, run: 0, ..version },
            };
            let app = App::wanted(Submission { stopped, retired: false, origin: 0, ..version });
            if self.project.includes(&app.submission.project) && self.returns(&app, &wanted).await?
            {
                wanted.apps.push(app);
            }
        }
        for name in members.into_iter().filter(|name| self.left.contains(name)) {
            if wanted.apps.iter().all(|app| app.name != name) {
                wanted.removals.insert(name, Removal::Retire);
            }
        }
        self.keep_completed_jobs(&mut wanted);
        let order = planner::stop_order(wanted.apps.iter().collect());
        wanted.apps.sort_by_key(|app| order.iter().rev().position(|it| it.contains(&app.name)));
        Ok(wanted)
    }

    /// Leaves the completed jobs alone that the rollback would wait for. The old version of a
    /// migration would run on newer data, and hold up its apps for good if it fails there.
    fn keep_completed_jobs(&self, wanted: &mut DesiredState) {
        let changed = wanted.apps.iter().filter(|app| !wanted.unchanged.contains(&app.name));
        let awaited = BTreeSet::from_iter(changed.flat_map(App::dependencies));
        for app in wanted.apps.iter_mut().filter(|app| awaited.contains(&app.name)) {
            let name = &app.name;
            if let Some(now) = self.state.apps.get(name).filter(|now| now.has_completed())
                && wanted.unchanged.insert(name.clone())
            {
                self.context.note(format!(
                    "{name} has completed, and keeps its version; `quelea rollback {name}` runs \
                     the previous one"
                ));
                *app = App::wanted(now.version.submission.clone());
            }
        }
    }

    /// The retired and deleted apps that the revision may have had.
    async fn absent(&self) -> Result<BTreeSet<String>> {
        let mut names =
            BTreeSet::from_iter(self.entry().iter().flat_map(|it| it.apps.keys().cloned()));
        for namespace in self.project.namespaces().into_iter().filter(|_| self.entry().is_none()) {
            let records = self.context.records(&Key::App(namespace, "").to_string()).await?;
            let later = records.iter().filter(|record| record.at_ms > self.at_ms);
            names.extend(later.map(|record| Outcome::of(record, End::Stopped).name()));
        }
        names.retain(|name| self.left.contains(name) || !self.state.apps.contains_key(name));
        Ok(names)
    }

    /// Whether an absent app of the revision comes back, as when a later one has removed it.
    async fn returns(&self, app: &App, wanted: &DesiredState) -> Result<bool> {
        let name = &app.name;
        let mut retiring = wanted.removals.keys().map(|it| &self.state.apps[it].version);
        if self.left.contains(name) || retiring.any(|it| !it.common_volumes(app).is_empty()) {
            return Ok(true);
        }
        let mut later = self.stored.entries.values().filter(|it| it.revision > self.target);
        let reason = match later.any(|it| it.deleted.contains(name) || it.halted.contains(name)) {
            // The apps that are retired may have taken its place.
            true if !wanted.removals.is_empty() => {
                let needed = requirements(self.context, &app.submission).await;
                needed.map(|_| None).context("a removed app cannot return; run the old file")?
            }
            true => requirements(self.context, &app.submission).await.err(),
            false => Some(anyhow::anyhow!("no revision has removed it")),
        };
        let Some(reason) = reason else { return Ok(true) };
        if app.submission.revision > 0 {
            let note = format!("{name} stays deleted ({reason:#}); the old file brings it back");
            self.context.note(note);
        }
        Ok(false)
    }

    /// An app's version in the revision; `None` if it was no part of it.
    async fn version(&self, name: &str) -> Result<Option<Submission>> {
        let (namespace, app) = split_namespace(name);
        let records = history::versions_of_all(self.context, namespace, app).await?;
        let listed = self.entry().and_then(|entry| entry.apps.get(name));
        let mut lives = records.rsplit(Record::is_tombstone).filter(|life| !life.is_empty());
        let records =
            if listed.is_some() { &records[..] } else { lives.next().unwrap_or_default() };
        let versions = Vec::from_iter(records.iter().cloned().filter_map(Member::of));
        let is_meant = |it: &Member| match listed {
            Some(revision) => it.submission.revision == *revision,
            None => it.submission.revision <= self.target,
        };
        let Some(at) = versions.iter().rposition(is_meant) else {
            let is_new = self.entry().is_some()
                || !self.state.apps.contains_key(name)
                || versions.first().is_some_and(|it| it.submission.generation == 1);
            ensure!(
                listed.is_none() && is_new,
                "the history of {name} does not reach back that far; run the old file again"
            );
            return Ok(None);
        };
        let Member { record, submission, .. } = &versions[at];
        if listed.is_none()
            && (submission.retired || (self.entry().is_some() && submission.revision > 0))
        {
            return Ok(None);
        }
        ensure!(
            history::is_authentic(&self.context.trust().await?, record),
            "generation {} of {name} was signed by a former operator; run the old file again",
            submission.generation
        );
        let is_undone = versions.get(at + 1).is_some_and(|next| next.submission.ended == "undone");
        let version = if is_undone { rolled_back(submission)? } else { submission.clone() };
        let version = Submission { retired: false, ..version };
        author::keep_limits(self.context, version, record).await.map(Some)
    }
}
