//! Starts a release, and waits until its steps are taken.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::ErrorCode;
use gossip::Record;
use planner::{Cause, Removal, Step};
use records::chunks;
use releases::{Phase, Report, Stage};

use super::commit::{Run, await_turn, list};
use super::watch::Receipt;
use super::{Release, State};
use crate::app::outcome::{End, Outcome};
use crate::app::stop;
use crate::app::submit::submit_with;
use crate::specs;
use crate::volumes::named::code_of;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::undecided;
use ops_context::lease::{self, Operation};

/// The time for the steps themselves, beside the time for pods to end.
const STEPS_TIME: Duration = Duration::from_secs(15);
/// Attempts to commit, if other clients use the same node at the same moment.
const COMMITS_MAX: usize = 20;

/// Another release has changed this app since the plan was made.
#[derive(Debug, thiserror::Error)]
#[error("another command has changed {0} meanwhile; nothing was submitted, so repeat this one")]
pub struct OutdatedPlan(String);

/// What the client has to do about volumes before a release.
pub struct Preparation<F> {
    pub work: F,
    /// It changes the files of apps that run, so those stop first.
    pub needs_stops: bool,
}

impl Release {
    /// Starts it, and waits for its steps. `timeout` limits the wait for pods to terminate.
    /// Without one, apps stop in no order unless another has to start.
    pub async fn apply(&self, context: &Context, timeout: Option<Duration>) -> Result<Receipt> {
        let nothing = Preparation { work: async { Ok(()) }, needs_stops: false };
        self.apply_after(context, nothing, timeout).await
    }

    /// As [`Release::apply`], for a release that needs volumes.
    pub async fn apply_after(
        &self,
        context: &Context,
        Preparation { work, needs_stops }: Preparation<impl Future<Output = Result<()>>>,
        timeout: Option<Duration>,
    ) -> Result<Receipt> {
        let time = timeout.unwrap_or_default();
        if self.updates().next().is_some() || self.removed().any(|it| it.1 == Removal::Delete) {
            lease::respect(context, &self.touched()).await?;
        }
        if self.wanted.cause != Cause::Command {
            lease::resolve(context, &self.apps().cloned().collect()).await?;
        }
        let work = async { work.await.context("no app was submitted") };
        if self.entry.is_none()
            && !self.values.iter().any(specs::ValueChange::is_staged)
            && self.removed().next().is_none()
            && self.updates().count() <= 1
        {
            work.await?;
            specs::store_versions(context, &self.values).await?;
            specs::report_values(context, &self.values);
            return Ok(self.submit_alone(context).await);
        }
        if !self.wanted.apps.is_empty() {
            await_turn(context, &self.namespaces(), |it| self.overlaps(it), time).await?;
        }

        let mut run = if needs_stops && !self.plan.removals.is_empty() {
            self.current_state(context).await?;
            let steps = async {
                self.stop_early(context, time).await?;
                work.await?;
                self.commit(context, time).await
            };
            let run = lease::hold(context, &self.operation(), Box::pin(steps)).await;
            run.map_err(|error| self.unfinished(error))?
        } else {
            work.await?;
            Box::pin(self.commit(context, time)).await?
        };
        self.announce(context, &run);
        Box::pin(run.ensure_start(context)).await?;

        let needs_lease =
            run.is_local() && !self.plan.removals.is_empty() && !self.wanted.apps.is_empty();
        let steps = Box::pin(run.follow(context, Phase::is_busy, time + STEPS_TIME));
        match needs_lease {
            true => lease::hold(context, &self.operation(), steps).await?,
            false => steps.await?,
        }
        self.receipt(&context.after_failover(), run, timeout).await
    }

    /// One record is atomic by itself, and carries its own fallback.
    async fn submit_alone(&self, context: &Context) -> Receipt {
        let mut receipt = Receipt::default();
        for version in self.updates() {
            match submit_with(context, version.clone(), true).await {
                Ok(record) => receipt.records.push(record),
                Err(error) => receipt.refused.push((version.clone(), error)),
            }
        }
        receipt
    }

    fn operation(&self) -> Operation {
        let first = self.plan.removals.keys().next().cloned().unwrap_or_default();
        Operation {
            name: format!("the deployment that stops {first}"),
            advice: "repeat its `quelea run` to continue".into(),
            apps: self.plan.removals.keys().cloned().collect(),
        }
    }

    fn unfinished(&self, error: anyhow::Error) -> anyhow::Error {
        let apps = Vec::from_iter(self.removed().map(|(name, _)| name.as_str())).join(", ");
        error.context(format!(
            "the change is not complete, and {apps} may be stopped; repeat the command to continue"
        ))
    }

    async fn stop_early(&self, context: &Context, timeout: Duration) -> Result<()> {
        if let Some(entry) = &self.entry {
            entry.store(context, self.namespaces()).await?;
        }
        for step in &self.plan.steps {
            let Step::Stop(apps) = step else { continue };
            for app in apps {
                stop::stop(context, app, None).await?;
            }
            for (namespace, app) in apps.iter().map(|name| split_namespace(name)) {
                stop::gone(context, namespace, Some(app), timeout.as_secs()).await?;
            }
        }
        Ok(())
    }

    /// Reads the apps again. A plan that only stops or deletes them holds whatever they are now.
    async fn current_state(&self, context: &Context) -> Result<State> {
        let now = State::read(context, self.namespaces()).await?;
        let is_rival = |name: &&String| {
            let [old, new] = [&self.state, &now].map(|it| it.apps.get(*name).map(|it| &it.member));
            old.map(|it| it.submission.generation) != new.map(|it| it.submission.generation)
                && new.is_none_or(|it| Stage::of(&it.submission, it.record.rev).is_some())
        };
        match self.apps().find(is_rival).filter(|_| !self.wanted.apps.is_empty()) {
            Some(name) => Err(OutdatedPlan(name.clone()).into()),
            None => Ok(now),
        }
    }

    async fn commit(&self, context: &Context, timeout: Duration) -> Result<Run> {
        specs::store_versions(context, &self.values).await?;
        let mut attempts = 1..COMMITS_MAX;
        loop {
            // A release that appears after this list loses, or wins, as a simultaneous one.
            let known = list(context, &self.namespaces()).await?;
            let now = self.current_state(context).await?;
            let failed = now.apps.iter().filter(|(name, app)| {
                let has_it =
                    |it: &Report| it.keys.contains(&format!("s/{name}")) && self.overlaps(it);
                app.status.as_ref().is_some_and(|it| it.undone)
                    && self.plan.removals.get(*name) != Some(&Removal::Delete)
                    && known.releases.iter().any(has_it)
            });
            for (name, _) in failed.filter(|_| self.wanted.cause == Cause::Command).take(1) {
                lease::keep_alert(context, name).await?;
            }
            let staged = self.stage(context, &now, &known.releases, timeout).await?;
            match Run::commit(context, staged, &known).await {
                Err(error)
                    if code_of(&error) == Some(ErrorCode::StaleRevision)
                        && attempts.next().is_some() => {}
                committed => return committed,
            }
        }
    }

    fn announce(&self, context: &Context, run: &Run) {
        let Some(entry) = self.entry.as_ref().filter(|_| self.restores.is_none()) else { return };
        let (revision, namespace) = (entry.revision, run.report.namespace());
        context.note(match run.is_local() {
            true => format!("deploying revision {revision}; if this is interrupted, repeat the command to finish it"),
            false => format!(
                "deploying revision {revision}; it goes on after Ctrl-C. Then repeat the command to \
                 watch it, or go back with `quelea rollback {namespace}/`"
            ),
        });
    }

    /// Says what the steps have done.
    async fn receipt(
        &self,
        context: &Context,
        run: Run,
        timeout: Option<Duration>,
    ) -> Result<Receipt> {
        let (phase, reason) = (run.report.phase, run.report.reason.clone());
        if phase == Phase::Applying {
            let late = format!("{} is still in progress: {reason}", run.report.subject());
            return Err(match run.is_local() {
                true => self.unfinished(undecided(late)),
                false => undecided(format!("{late}; the flock continues it")),
            });
        }
        // What is left only takes room, and the next release deletes it.
        let _ = run.clean_up(context).await;

        let (mut receipt, now) =
            (Receipt::default(), State::read(context, self.namespaces()).await?);
        for (name, removal) in self.removed() {
            let member = now.apps.get(name).map(|app| &app.member);
            let is_wanted = self.wanted.apps.iter().any(|app| app.name == *name);
            let is_done = is_wanted
                || member.is_none_or(|it| it.submission.stopped && removal != Removal::Delete);
            if !is_done && self.updates().next().is_none() {
                return Err(anyhow!("{name} was not stopped: {reason}; repeat the command"));
            }
            if let Some(timeout) = timeout.filter(|_| is_done) {
                if !is_wanted {
                    let (namespace, app) = split_namespace(name);
                    stop::gone(context, namespace, Some(app), timeout.as_secs()).await?;
                }
                self.report_removal(context, name, removal);
            }
            let record = &member.unwrap_or(&self.state.apps[name].member).record;
            receipt.stopped.push(Outcome::of(record, End::Submitted));
        }
        if matches!(phase, Phase::Watching | Phase::Complete) {
            specs::report_values(context, &self.values);
        }
        for version in self.updates() {
            let name = format!("{}/{}", version.namespace, version.app);
            let held = now.apps.get(&name).map_or(0, |app| app.member.record.rev);
            match submitted(&run, &name).filter(|record| record.rev <= held) {
                Some(record) => {
                    let generation = Outcome::of(&record, End::Submitted).generation;
                    context.note(format!(
                        "{name} generation {generation} accepted by {}",
                        run.script.node
                    ));
                    receipt.records.push(record);
                }
                None => receipt.refused.push((version.clone(), anyhow!("{reason}"))),
            }
        }
        Ok(Receipt { run: Some(run), ..receipt })
    }

    fn report_removal(&self, context: &Context, name: &str, removal: Removal) {
        if removal != Removal::Delete && !self.state.apps[name].version.submission.stopped {
            context.note(format!("{name} is stopped"));
        }
        match removal {
            Removal::Retire => context.note(format!(
                "{name} stays stopped, also when its project is started; `quelea rm {name}` deletes it \
                 and keeps the data"
            )),
            Removal::Delete if !self.wanted.apps.is_empty() => {
                context.note(format!("{name} is deleted; its volumes are kept"));
            }
            _ => {}
        }
    }
}

/// The record of an app's new version.
fn submitted(run: &Run, name: &str) -> Option<Record> {
    let write = run.script.changes().filter(|write| write.app() == Some(name)).last()?;
    chunks::join(write.decode().collect())?.pop()
}
