//! Watches a release to its end, and says what has become of each app.

use super::snapshot::Snapshot;
use super::verdict::{self, Facts, Trials, Verdict};
use releases::Report;
use std::time::Duration;
use std::time::Instant;

use anyhow::{Context as _, Result};
use gossip::Record;
use planner::is_same_version;
use records::Submission;
use releases::{Phase, Stage};

use super::commit::Run;
use super::revisions::{Progress, Revisions};
use super::rollouts::wait_for_all;
use super::{Release, State};
use crate::app::outcome::{End, Outcome};
use crate::app::stack::Member;
use crate::app::wait::WaitOptions;
use ops_context::context::Context;

/// How long after the rollouts the flock may need for its verdict.
const VERDICT_TIME: Duration = Duration::from_secs(15);
/// The same, if a rollout has only timed out while its pods crash.
const LATE_VERDICT_TIME: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What the steps of a release have done.
#[derive(Default)]
pub struct Receipt {
    /// The apps that were stopped or deleted.
    pub stopped: Vec<Outcome>,
    pub records: Vec<Record>,
    pub refused: Vec<(Submission, anyhow::Error)>,
    /// `None` if there was at most one record to submit.
    pub(super) run: Option<Run>,
}

impl Receipt {
    /// The record of the only app that was submitted.
    pub fn into_one(mut self) -> Result<Record> {
        match self.refused.pop() {
            Some((_, error)) => Err(error),
            None => self.records.pop().context("internal error: no app was submitted"),
        }
    }
}

impl Release {
    /// Returns the outcomes of the submitted and the refused versions, by name.
    pub async fn watch(
        &self,
        context: &Context,
        receipt: Receipt,
        options: &WaitOptions,
    ) -> Vec<Outcome> {
        let Receipt { records, refused, mut run, .. } = receipt;
        let is_stopped =
            |it: &Record| Member::of(it.clone()).is_some_and(|it| it.submission.stopped);
        let (stopped, running): (Vec<_>, _) = records.into_iter().partition(is_stopped);
        let drive = async {
            while let Some(run) =
                run.as_mut().filter(|it| it.is_local() && !it.report.phase.is_over())
            {
                tokio::time::sleep(Duration::from_millis(500)).await;
                // The rollouts report a lost connection.
                let _ = run.follow(context, Phase::is_busy, options.timeout).await;
            }
            std::future::pending().await
        };
        let mut outcomes = tokio::select! {
            outcomes = Box::pin(wait_for_all(context, options, running)) => outcomes,
            never = Box::pin(drive) => never,
        };
        outcomes.extend(stopped.iter().map(|record| Outcome::of(record, End::Stopped)));
        outcomes.extend(refused.into_iter().map(|(version, error)| {
            Outcome::failed(&version.namespace, &version.app, &error.context("not submitted"))
        }));
        outcomes.sort_by_key(Outcome::name);

        let is_lost = outcomes.iter().any(|it| it.is_unwatched() && it.outcome == End::Undecided);
        if let Some(mut run) = run.filter(|_| !options.detach && !is_lost)
            && let Err(error) =
                Box::pin(self.conclude(context, &mut run, &mut outcomes, options)).await
        {
            context.note(format!(
                "{error:#}; `quelea ps` shows what runs, and the command can be repeated"
            ));
        }
        outcomes
    }

    /// Waits for the flock's verdict, and corrects the outcomes by it.
    async fn conclude(
        &self,
        context: &Context,
        run: &mut Run,
        outcomes: &mut [Outcome],
        options: &WaitOptions,
    ) -> Result<()> {
        let is_failure = |it: &Outcome| !it.is_success() && it.outcome != End::Undecided;
        let (has_failed, has_served) =
            (outcomes.iter().any(is_failure), outcomes.iter().all(Outcome::is_success));
        let time = match () {
            () if has_failed || has_served => VERDICT_TIME,
            () if outcomes.iter().any(|it| it.is_crashing) => LATE_VERDICT_TIME,
            () => Duration::ZERO,
        };
        run.follow(context, |phase| matches!(phase, Phase::Watching | Phase::Applying), time)
            .await?;
        let subject = run.report.subject();
        if matches!(run.report.phase, Phase::Undoing | Phase::Undone) {
            context.note(format!("{subject} has failed: undoing it; data stays as it is"));
            run.follow(context, Phase::is_busy, options.timeout + VERDICT_TIME).await?;
        }

        let (phase, reason) = (run.report.phase, run.report.reason.clone());
        let is_undoing = matches!(phase, Phase::Undoing | Phase::Undone);
        // The former versions cannot run without their files.
        if is_undoing && self.entry.as_ref().is_none_or(|it| it.edited_volumes.is_empty()) {
            self.await_return(context, run, options).await?;
        }
        let patience = if is_undoing { VERDICT_TIME } else { Duration::ZERO };
        let verdict = self.verdict(context, &run.report, patience).await?;
        let is_late = is_undoing && self.mark_undone(context, run, &verdict, outcomes).await?;
        // Success must not be reported for what may yet be undone.
        let is_paused = verdict.state == verdict::State::Paused;
        let is_open = is_paused || (!phase.is_over() && !run.script.back.is_empty());
        for outcome in outcomes.iter_mut().filter(|it| is_open && has_served && it.is_success()) {
            outcome.outcome = if is_paused { End::Paused } else { End::Undecided };
            (outcome.on_trial, outcome.reason) =
                (true, format!("{subject} is not complete: {reason}"));
        }
        if !outcomes.iter().all(Outcome::is_success) {
            context.note(verdict.summary(&subject));
        }
        let progress = match phase {
            _ if is_late => Progress::Partial,
            _ if is_undoing => Progress::Undone,
            Phase::Paused => Progress::Failed,
            Phase::Complete if has_failed => Progress::Failed,
            _ => Progress::Submitted,
        };
        let context = &context.after_failover();
        let _ = run.clean_up(context).await;
        let has_remains =
            progress != Progress::Submitted && self.report_remains(context, run).await?;
        let progress =
            if progress == Progress::Undone && has_remains { Progress::Partial } else { progress };
        if let (Some(entry), Progress::Failed | Progress::Partial) = (&self.entry, progress) {
            Revisions::read(context, self.namespaces())
                .await?
                .conclude(context, entry, progress)
                .await?;
        }
        Ok(())
    }

    /// The verdict on a release of these apps, once it is final or the time is over.
    pub async fn verdict(
        &self,
        context: &Context,
        report: &Report,
        time: Duration,
    ) -> Result<Verdict> {
        let (began, mut trials) = (Instant::now(), Trials::default());
        loop {
            let now = Snapshot::read(&context.after_failover(), self.namespaces()).await?;
            let mut apps = now.apps.clone();
            apps.retain(|app| {
                report.keys.iter().any(|key| **key == *app.member.record.key)
                    || self.apps().any(|name| *name == app.member.name())
            });
            let facts = now.facts(report.revision, &apps);
            let listed =
                now.releases.iter().find(|it| it.id == report.id && it.phase != report.phase);
            let facts =
                Facts { release: listed.or(Some(report)), newest: report.revision, ..facts };
            let verdict = verdict::judge(&facts, &mut trials);
            if verdict.state != verdict::State::Progressing || began.elapsed() >= time {
                return Ok(verdict);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Shows the rollouts of the former versions.
    async fn await_return(
        &self,
        context: &Context,
        run: &Run,
        options: &WaitOptions,
    ) -> Result<()> {
        let now = State::read(&context.after_failover(), self.namespaces()).await?;
        let members = now.apps.values().map(|app| &app.member);
        let back = members
            .filter(|it| it.record.rev == Stage::Undo.rev(run.script.id) && !it.submission.stopped);
        for late in wait_for_all(context, options, back.map(|it| it.record.clone()).collect()).await
        {
            if !late.is_success() {
                context.note(format!("{} is not back yet: {}", late.name(), late.reason));
            }
        }
        Ok(())
    }

    /// Corrects the outcomes of a release that the flock has undone. Returns whether a former
    /// version is not ready.
    async fn mark_undone(
        &self,
        context: &Context,
        run: &Run,
        verdict: &Verdict,
        outcomes: &mut [Outcome],
    ) -> Result<bool> {
        let (mut undone, now) =
            (self.touched(), State::read(&context.after_failover(), self.namespaces()).await?);
        undone.retain(|name| now.apps.get(name).is_none_or(|app| !app.has_completed()));
        let cause = Some(run.report.reason.as_str()).filter(|reason| !reason.is_empty());
        let cause = cause.unwrap_or(crate::app::wait::RELEASE_FAILED);
        let (has_served, is_back) =
            (outcomes.iter().all(Outcome::is_success), verdict.state == verdict::State::Undone);
        for outcome in outcomes.iter_mut().filter(|it| has_served || undone.contains(&it.name())) {
            if outcome.is_success() || outcome.reason == crate::app::wait::RELEASE_FAILED {
                cause.clone_into(&mut outcome.reason);
            }
            if outcome.outcome != End::Failed {
                outcome.outcome = if is_back { End::Undone } else { End::Failed };
            }
        }
        Ok(!is_back)
    }

    /// Names the apps and secrets that are not as before the release. Returns whether a new
    /// version is among them.
    async fn report_remains(&self, context: &Context, run: &Run) -> Result<bool> {
        let (now, mut has_remains) = (State::read(context, self.namespaces()).await?, false);
        for name in self.touched() {
            let [old, new] =
                [&self.state, &now].map(|it| it.apps.get(&name).map(|it| &it.version.submission));
            let fate = match (old, new) {
                (Some(_), None) => "stays deleted",
                (_, Some(new)) if new.retired && old.is_none_or(|old| old.stopped) => continue,
                (None, Some(_)) => "is new, and stays",
                (Some(old), Some(new)) if !is_same_version(old, new) => {
                    match now.apps[&name].has_completed() {
                        true => "has completed, and stays in its new version",
                        false => "stays in its new version",
                    }
                }
                (Some(old), Some(new)) if new.stopped && !old.stopped => "stays stopped",
                (Some(old), Some(new)) if old.stopped && !new.stopped => {
                    context.note(format!("{name} was stopped before, and stays started"));
                    continue;
                }
                _ => continue,
            };
            context.note(format!("{name} {fate}"));
            has_remains = true;
        }
        for change in &self.values {
            let Some(secret) = change.replaced_secret() else { continue };
            let Some(held) = context.record(&change.key()).await? else { continue };
            let fate = match run.script.writes().find(|write| write.hash == held.hash) {
                None if held.rev < run.script.id => continue,
                None => "as another command has set it meanwhile",
                Some(_) if held.rev == Stage::Undo.rev(run.script.id) => continue,
                Some(_) if run.report.phase == Phase::Undone => {
                    "at its new value, because this key could not read the old one"
                }
                Some(_) => "at its new value",
            };
            context.note(format!("secret {} stays {fate}", secret.name));
            has_remains = true;
        }
        Ok(has_remains)
    }
}
