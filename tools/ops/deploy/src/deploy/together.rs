//! Deploys several apps as one revision: everything is checked before the first write.

use super::volumes::VolumePlan;
use crate::release::verdict;
use std::sync::Arc;

use anyhow::{Result, bail};
use planner::script::OnFailure;
use releases::Report;
use sched::Spec;

use super::wanted::{Proposal, propose};
use super::{apply, check_admission, constraints, draft, load};
use crate::app::deployment::is_same_version;
use crate::app::outcome::{End, Outcome};
use crate::app::stack::Member;
use crate::app::wait::WaitOptions;
use crate::release::revisions::{Entry, Progress, Revisions, check_expected};
use crate::release::{OutdatedPlan, Receipt, Release, State, await_turn};
use crate::specs::{self, Change, Input, ValueState};
use ops_context::context::Context;
use ops_context::report::Repetition;
use ops_objects::values::versions;

/// Attempts to plan, while other releases keep changing the same apps.
const PLANS_MAX: usize = 3;

/// The result of a change of several apps.
#[derive(Debug)]
pub struct Rollouts {
    /// The outcome for each app, by name.
    pub outcomes: Vec<Outcome>,
    /// The specs of the apps that became ready and publish a port.
    pub published: Vec<Spec>,
    /// The revision that it has made; `None` if nothing has changed.
    pub revision: Option<u64>,
}

/// Deploys several specs, a directory of them or a Compose file.
pub async fn run(context: &Context, args: &Input, options: &WaitOptions) -> Result<Rollouts> {
    let mut attempts = 1..PLANS_MAX;
    let (change, Proposal { release, unused, .. }, revisions, submitted) = loop {
        let (change, mut proposal) = checked(context, args).await?;
        let revisions = Revisions::read(context, change.namespaces()).await?;
        if let Some(expected) = args.if_revision {
            check_expected(expected, revisions.current(&proposal.release.state.members()))?;
        }
        context.reporter().before_writes();
        begin(
            context,
            (&change, &proposal.volumes),
            (&revisions, &mut proposal.release),
            &args.message,
        )
        .await?;
        super::store_sources(context, &change, &proposal.release).await?;
        match apply(context, &proposal.release, &proposal.volumes, options).await {
            Err(error) if error.is::<OutdatedPlan>() && attempts.next().is_some() => {
                context.note("another release has changed these apps meanwhile; planning again");
            }
            submitted => break (change, proposal, revisions, submitted?),
        }
    };
    let mut outcomes = wait(context, &release, submitted, options).await;
    let context = &context.after_failover();
    let concluded = async {
        fail_overtaken(&release, &State::read(context, change.namespaces()).await?, &mut outcomes);
        let has_failed = outcomes.iter().any(|it| matches!(it.outcome, End::Undone | End::Failed));
        if has_failed && release.entry.is_none() {
            report_earlier(context, &release, options).await?;
        } else if let Some(note) = earlier_remains(&revisions, &release).filter(|_| has_failed) {
            context.note(note);
        }
        // The way back needs the values of the removed apps.
        let is_final = |it: &Outcome| it.is_success() && !options.detach;
        if release.updates().next().is_none()
            || release.on_failure != OnFailure::Undo && !has_failed
            || outcomes.iter().all(is_final)
        {
            unused.delete_values(context, &release.plan).await?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = concluded.await {
        context.note(format!(
            "{error:#}; `quelea ps` shows what runs, and the command can be repeated"
        ));
    }
    for namespace in change.namespaces().into_iter().filter(|_| change.stack.is_some()) {
        if let Err(error) = versions::prune(context, namespace).await {
            context.note(format!("old versions of configs were not deleted: {error:#}"));
        }
    }
    let revision = release.entry.as_ref().map(|entry| entry.revision);
    let is_served =
        |name: &str| outcomes.iter().any(|it| it.name() == name && it.outcome == End::Served);
    let served = release.wanted.apps.into_iter().filter(|app| is_served(&app.name));
    let published = served.filter_map(|app| app.spec).filter(|it| !it.publish.is_empty()).collect();
    Ok(Rollouts { outcomes, published, revision })
}

/// Says how the release has ended that a repeated command has only watched.
async fn report_earlier(context: &Context, release: &Release, options: &WaitOptions) -> Result<()> {
    let (namespaces, is_own) = (release.namespaces(), |it: &Report| release.overlaps(it));
    let all = await_turn(context, &namespaces, is_own, options.timeout).await?;
    let Some(report) = all.releases.into_iter().filter(is_own).max_by_key(|it| it.id) else {
        return Ok(());
    };
    let verdict = release.verdict(context, &report, options.timeout).await?;
    if verdict.state != verdict::State::Succeeded {
        context.note(verdict.summary(&report.subject()));
    }
    Ok(())
}

/// Says what stays of the previous revision, if its command ended before it had served or was
/// undone. The undoing of this one goes back only to that state.
fn earlier_remains(revisions: &Revisions, release: &Release) -> Option<String> {
    let last = revisions
        .last()
        .filter(|it| matches!(it.progress, Progress::Begun | Progress::Submitted))?;
    let own =
        release.state.apps.iter().filter(|(_, it)| it.member.submission.revision == last.revision);
    let (open, taken): (Vec<_>, Vec<_>) =
        own.partition(|(_, app)| app.status.as_ref().is_some_and(|it| it.undone));
    let is_unfinished = last.progress == Progress::Begun
        || !open.is_empty()
        || taken.iter().any(|(_, app)| app.status.as_ref().is_some_and(|it| it.on_trial));
    let secrets = last.changed_secrets.iter().map(|name| format!("secret {name}"));
    let names =
        Vec::from_iter(taken.iter().map(|(name, _)| (*name).clone()).chain(secrets)).join(", ");
    (is_unfinished && !names.is_empty()).then(|| {
        format!("the unfinished revision {} is not undone, and has changed {names}; the old files bring all of it back", last.revision)
    })
}

/// Converts and plans the files, with the checks that need no built image.
async fn proposed(context: &Context, args: &Input) -> Result<(Change, Proposal)> {
    let (mut change, mut volumes) = load(context, args).await?;
    volumes.check()?;
    check_admission(context, &change).await?;
    let mounting = change.sources.iter().filter(|source| source.spec.has_named_volumes());
    volumes.place(context, mounting.map(draft).collect()).await?;
    constraints::warn_unmet(context, &change.specs().collect::<Vec<_>>()).await?;
    let proposal = propose(context, args, &mut change, volumes).await?;
    specs::check_rights(&proposal.release.values)?;
    proposal.release.accepted_hazards(&args.compose.force)?;
    Ok((change, proposal))
}

/// Plans the change, and fails if any part of it would be refused.
async fn checked(context: &Context, args: &Input) -> Result<(Change, Proposal)> {
    let mut planning = context.at(context.endpoint.clone());
    let reporter = Arc::new(Repetition::new(context.reporter.clone()));
    planning.reporter = reporter.clone();
    let (mut change, mut proposal) = Box::pin(proposed(&planning, args)).await?;
    // A build moves its tag in the flock, so it follows all checks that do not need the image.
    if change.build_images(context).await? {
        // The image's volumes and health check decide how its service is converted.
        reporter.repeat();
        (change, proposal) = Box::pin(proposed(&planning, args)).await?;
        if let Some(app) = proposal.unbuilt.first() {
            bail!("the flock lacks the image that was built for {app}; repeat the command");
        }
    }
    proposal.release.check_conflicts(context).await?;
    proposal.release.check(context, &args.compose.force)?;
    proposal.volumes.report(context);
    proposal.orphans.iter().for_each(|fate| context.note(fate));
    Ok((change, proposal))
}

/// Gives the release a revision. If it changes nothing, it completes an interrupted one.
async fn begin(
    context: &Context,
    (change, volumes): (&Change, &VolumePlan),
    (revisions, release): (&Revisions, &mut Release),
    message: &str,
) -> Result<()> {
    let edits_objects =
        revisions.last().is_some() && change.set.changes()?.iter().any(|it| it.is_edit);
    if !release.touched().is_empty()
        || release.values.iter().any(|it| it.state == ValueState::Changed)
        || edits_objects
    {
        return super::begin(context, (change, volumes), (revisions, release), message).await;
    }
    let projects = release.wanted.apps.iter().map(|app| app.submission.project.clone()).collect();
    let is_own = |last: &&Entry| last.restores.is_none() && last.projects == projects;
    if let Some(entry) = revisions.interrupted().filter(is_own) {
        revisions.record(context, entry, Progress::Submitted).await?;
    }
    Ok(())
}

/// Waits for all apps of the files, also for unchanged ones whose rollouts are still under way.
async fn wait(
    context: &Context,
    release: &Release,
    mut submitted: Receipt,
    options: &WaitOptions,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for name in &release.wanted.unchanged - &release.touched() {
        let app = &release.state.apps[&name];
        match app.settled() {
            Some(status) => {
                outcomes.push(Outcome::unchanged(&app.member.submission).with_status(status))
            }
            None => {
                // This release may have repeated the record, to take over from an earlier one.
                let now = context.after_failover().record(&app.member.record.key).await;
                let now = now.ok().flatten().and_then(Member::of);
                let now =
                    now.filter(|it| it.submission.generation == app.member.submission.generation);
                submitted.records.push(now.unwrap_or_else(|| app.member.clone()).record);
            }
        }
    }
    outcomes.extend(release.watch(context, submitted, options).await);
    outcomes.sort_by_key(Outcome::name);
    outcomes
}

/// Success means that the flock has these files' apps, all at the same time.
fn fail_overtaken(release: &Release, now: &State, outcomes: &mut [Outcome]) {
    for outcome in outcomes.iter_mut().filter(|outcome| outcome.is_success()) {
        let name = outcome.name();
        let ours = release.wanted.apps.iter().find(|app| app.name == name);
        let is_ours = ours.zip(now.apps.get(&name)).is_some_and(|(ours, now)| {
            let newest = &now.member.submission;
            is_same_version(&ours.submission, newest)
                && (!newest.stopped || outcome.outcome == End::Completed)
        });
        if !is_ours {
            outcome.outcome = End::Failed;
            outcome.reason = format!(
                "another command has changed {name} meanwhile; see `quelea app history {name}`, \
                 and repeat this one if it should apply"
            );
        }
    }
}
