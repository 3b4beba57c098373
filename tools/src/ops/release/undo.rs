//! Undoes a failed release as a whole, or says what stays. Nodes roll back only the app that fails.

use anyhow::{Result, bail, ensure};
use compact::BTreeSet;
use gossip::Record;
use planner::{App, Cause, DesiredState, Removal};
use records::Submission;

use super::{AppState, Release, State};
use crate::ops::app::author;
use crate::ops::app::deployment::{is_same_version, restored};
use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::wait::WaitOptions;
use crate::ops::context::Context;
use crate::ops::deploy::volumes::inventory::check_volumes_exist;
use crate::ops::project::revisions::Progress;
use crate::ops::specs::{self, ValueChange};

/// A release whose rollouts have ended.
pub struct Aftermath<'a> {
    pub release: &'a Release,
    /// The records that it has submitted.
    pub records: &'a [Record],
    pub now: State,
}

impl Aftermath<'_> {
    /// The apps whose new versions have failed. One that was rolled back may still be waiting for
    /// its old version to become ready.
    #[must_use]
    pub fn failures(&self, outcomes: &[Outcome]) -> BTreeSet<String> {
        let has_failed = |outcome: &&Outcome| match outcome.outcome {
            End::Failed | End::Undone | End::Paused => true,
            // No node gives up on a first version, though the app that it replaces is down.
            End::Undecided
                if outcome.is_crashing
                    && !outcome.on_trial
                    && self.release.removed().next().is_some() =>
            {
                true
            }
            _ => self.is_rolled_back(&outcome.name()),
        };
        let touched = self.release.touched();
        outcomes
            .iter()
            .filter(has_failed)
            .map(Outcome::name)
            .filter(|it| touched.contains(it))
            .collect()
    }

    fn status(&self, app: &str) -> Option<&client::types::App> {
        self.now.apps.get(app)?.status.as_ref()
    }

    fn is_rolled_back(&self, app: &str) -> bool {
        self.status(app).is_some_and(|status| status.undone)
    }

    /// Says which apps and secrets are not as they were before the release.
    pub fn report_remains(&self, context: &Context) {
        let release = self.release;
        for name in release.touched() {
            let version =
                |state: &State| state.apps.get(&name).map(|it| it.version.submission.clone());
            let fate = match (version(&release.state), version(&self.now)) {
                (Some(_), None) => "stays deleted",
                (None, Some(_)) => "is new, and stays",
                (Some(old), Some(new)) if !is_same_version(&old, &new) => {
                    "stays in its new version"
                }
                (Some(old), Some(new)) if new.stopped && !old.stopped => "stays stopped",
                (Some(old), Some(new)) if old.stopped && !new.stopped => {
                    "was stopped before, and stays started"
                }
                _ => continue,
            };
            context.note(format!("{name} {fate}"));
        }
        for secret in release.values.iter().filter_map(ValueChange::replaced_secret) {
            context.note(format!("secret {} stays at its new value", secret.name));
        }
    }

    /// Returns to the state before the release, and updates the outcomes.
    pub async fn undo(
        &self,
        context: &Context,
        outcomes: &mut [Outcome],
        options: &WaitOptions,
    ) -> Result<Progress> {
        let (revision, failures) = (self.release.revision, self.failures(outcomes));
        let (reverse, remains) = match self.reverse(context, outcomes).await {
            Ok(planned) => planned,
            Err(reason) => {
                context.note(format!(
                    "revision {revision} has failed, and is not undone: {reason:#}. Run corrected \
                     files, or go back with `quelea rollback`"
                ));
                self.report_remains(context);
                return Ok(Progress::Failed);
            }
        };
        context.note(format!("revision {revision} has failed: undoing it; data stays as it is"));
        let submitted = reverse.apply(context, Some(options.timeout)).await?;
        let (mut undone, mut progress) = (reverse.touched(), Progress::Undone);
        for back in submitted.wait(context, options).await.iter().filter(|it| !it.is_success()) {
            context.note(format!("{} is not back yet: {}", back.name(), back.reason));
            undone.remove(&back.name());
            progress = Progress::Partial;
        }
        for App { name, .. } in reverse.wanted.apps.iter().filter(|it| !it.submission.stopped) {
            if self.release.state.apps.get(name).is_some_and(|it| it.version.submission.stopped) {
                context.note(format!("{name} was stopped before, and stays started"));
            }
        }
        for note in remains {
            context.note(note);
            progress = Progress::Partial;
        }
        let cause = format!("{} has failed", Vec::from_iter(failures.clone()).join(", "));
        for outcome in outcomes.iter_mut().filter(|it| undone.contains(&it.name())) {
            if !matches!(outcome.outcome, End::Failed | End::Undone) {
                outcome.outcome = End::Undone;
                if !failures.contains(&outcome.name()) {
                    outcome.reason.clone_from(&cause);
                }
            }
        }
        Ok(progress)
    }

    /// Fails, with the reason, if an operator has to decide.
    fn check(&self, outcomes: &[Outcome]) -> Result<()> {
        for ours in self.records {
            let name = Outcome::of(ours, End::Submitted).name();
            let is_ours =
                self.now.apps.get(&name).is_some_and(|it| it.member.record.rev == ours.rev);
            ensure!(is_ours, "another command has changed {name} meanwhile");
        }
        if let Some(paused) = outcomes.iter().find(|it| it.outcome == End::Paused) {
            bail!("the update of {} is paused", paused.name());
        }
        if let Some(lost) = outcomes.iter().find(|it| it.code.is_some() && it.generation > 0) {
            bail!("the result of {} is not known", lost.name());
        }
        for app in &self.release.wanted.apps {
            let old =
                self.release.state.apps.get(&app.name).and_then(|it| it.version.spec.as_ref());
            let mut lacking = app.spec.iter().flat_map(sched::Spec::lacking_host_access);
            if let Some(word) = lacking.find(|it| old.is_some_and(|old| old.has_host_access(it))) {
                bail!("the old version of {} needs the withdrawn grant `{word}`", app.name);
            }
        }
        // Otherwise the operator could not repair a project one app at a time.
        if !self.failures(outcomes).iter().any(|app| self.is_rolled_back(app)) {
            let mut before = self
                .release
                .touched()
                .into_iter()
                .filter_map(|it| self.release.state.apps.get(&it));
            if let Some(app) = before.find(|app| !app.is_healthy()) {
                bail!("{} was not healthy before it either", app.version.name);
            }
        }
        Ok(())
    }

    /// Plans the way back. Also says what stays: the old version of a completed job would run on
    /// data that the new one has migrated.
    async fn reverse(
        &self,
        context: &Context,
        outcomes: &[Outcome],
    ) -> Result<(Release, Vec<String>)> {
        self.check(outcomes)?;
        let release = self.release;
        let (touched, left) = (release.touched(), release.state.left());
        let (mut values, mut remains) = (Vec::new(), Vec::new());
        for change in &release.values {
            match (change.reversed(), change.replaced_secret().map(|it| it.name)) {
                (None, Some(name)) => remains.push(format!("secret {name} stays at its new value, because this key could not read the old one")),
                (_, Some(name)) if change.is_overwritten(context).await? => {
                    remains.push(format!("secret {name} stays as another command has set it meanwhile"));
                }
                (reversed, _) => values.extend(reversed),
            }
        }
        let upgraded = &touched - &self.failures(outcomes);
        let mut wanted =
            DesiredState { cause: Cause::Revision, upgraded, ..DesiredState::default() };
        let others = release.plan.removals.keys();
        let others = others.filter(|name| release.wanted.apps.iter().all(|it| it.name != **name));
        for name in release.wanted.apps.iter().map(|app| &app.name).chain(others) {
            let now = self.now.apps.get(name);
            let has_run = now.is_some_and(AppState::has_completed);
            let Some(before) = release.state.apps.get(name).filter(|_| !left.contains(name)) else {
                wanted.removals.insert(name.clone(), Removal::Retire);
                continue;
            };
            let mut version = self.earlier(context, before, &values).await?;
            let is_back = now.map(|now| &now.version.submission).is_some_and(|now| {
                is_same_version(now, &version)
                    && now.stopped == version.stopped
                    && version.restarted_ms <= before.member.submission.restarted_ms
            });
            match now.filter(|_| is_back || has_run || !touched.contains(name)) {
                Some(now) => {
                    let note = || format!("{name} has completed, and stays in its new version");
                    remains.extend((has_run && !is_back).then(note));
                    wanted.unchanged.insert(name.clone());
                    version = now.version.submission.clone();
                }
                None => check_volumes_exist(context, &version).await?,
            }
            wanted.apps.push(App::wanted(version));
        }
        let reverse = Release { values, ..Release::new(self.now.clone(), wanted) };
        if let Some(hazard) = reverse.plan.hazards.iter().find(|it| it.is_refused(&[])) {
            bail!("{}", hazard.effect);
        }
        Ok((reverse, remains))
    }

    /// An app's version from before the release, to be submitted again.
    async fn earlier(
        &self,
        context: &Context,
        before: &AppState,
        values: &[ValueChange],
    ) -> Result<Submission> {
        let App { name, submission, spec, .. } = &before.version;
        let old = author::keep_limits(context, submission.clone(), &before.member.record).await?;
        // The command has asked for its apps to run, also those that were stopped.
        let stopped = old.stopped && self.release.wanted.apps.iter().all(|it| it.name != *name);
        let Some(now) = self.now.apps.get(name).map(|now| &now.member.submission) else {
            return Ok(Submission { origin: 0, ..old });
        };
        let mut version = Submission { stopped, ..restored(old, now) };
        let is_job = |spec: &sched::Spec| spec.kind == sched::spec::Kind::Job;
        if spec.as_ref().is_some_and(|spec| !is_job(spec) && specs::reads(spec, values)) {
            version.restarted_ms = setup::host::wall_ms().max(now.restarted_ms + 1);
        }
        Ok(version)
    }
}
