//! Starts, restarts, rolls back, pauses and resumes a deployed app.

use anyhow::{Context as _, Result, bail};
use client::types::AppPhase;
use gossip::Record;
use records::Submission;
use sched::spec::Kind;

use crate::app::deployment::{Deployment, is_same_version, original, restored};
use crate::app::history::load_generation;
use crate::app::outcome::{End, Outcome};
use crate::app::submit::submit;
use crate::app::wait::{WaitOptions, wait};
use crate::deploy::volumes::inventory::check_volumes_exist;
use crate::release::Release;
use ops_context::context::{Context, split_namespace};
use ops_objects::values::{self, versions};

/// Starts a stopped app, or runs one that has ended again.
pub async fn start(
    context: &Context,
    app: &str,
    force: &[String],
    options: &WaitOptions,
) -> Result<Outcome> {
    let (namespace, app) = split_namespace(app);
    let now = Deployment::get(context, namespace, app).await?;
    if !now.newest.stopped && !matches!(now.phase(), AppPhase::Completed | AppPhase::Failed) {
        let state = now.status.as_ref().filter(|status| status.serving() < status.desired);
        let state = state.map_or_else(String::new, |status| {
            let (ready, desired) = (status.serving(), status.desired);
            format!(
                ", but {ready} of {desired} replicas are ready; see `quelea why {namespace}/{app}`"
            )
        });
        context.note(format!("{namespace}/{app} is not stopped{state}"));
        return Ok(Outcome::unchanged(&now.newest));
    }
    let mut release = Release::of_app(context, started(context, &now).await?).await?;
    release.check(context, force)?;
    release.refresh_configs(context).await?;
    apply_and_wait(context, options, &release).await
}

/// The version that starts an app which is stopped or has ended.
///
/// # Errors
/// One of its volumes is gone.
pub async fn started(context: &Context, now: &Deployment) -> Result<Submission> {
    let (Submission { namespace, app, .. }, submission) =
        (&now.newest, now.started(context).await?);
    let cannot = || format!("cannot start {namespace}/{app}");
    check_volumes_exist(context, &submission).await.with_context(cannot)?;
    Ok(submission)
}

/// Submits a change that leaves an app's mounts as they are, and waits as `options` say.
pub(super) async fn submit_and_wait(
    context: &Context,
    options: &WaitOptions,
    submission: Submission,
) -> Result<Outcome> {
    let is_stopped = submission.stopped;
    wait_unless_stopped(context, options, submit(context, submission).await?, is_stopped).await
}

async fn apply_and_wait(
    context: &Context,
    options: &WaitOptions,
    release: &Release,
) -> Result<Outcome> {
    let ours = release.apply(context, Some(options.timeout)).await?.into_one()?;
    wait_unless_stopped(context, options, ours, release.updates().all(|it| it.stopped)).await
}

async fn wait_unless_stopped(
    context: &Context,
    options: &WaitOptions,
    ours: Record,
    is_stopped: bool,
) -> Result<Outcome> {
    if is_stopped {
        let outcome = Outcome::of(&ours, End::Stopped);
        let name = outcome.name();
        context
            .note(format!("{name} is stopped: the change takes effect with `quelea start {name}`"));
        return Ok(outcome);
    }
    wait(context, &ours, options).await
}

/// Replaces all pods of an app.
pub async fn restart(context: &Context, app: &str, options: &WaitOptions) -> Result<Outcome> {
    submit_and_wait(context, options, restarted(context, app).await?).await
}

/// The version that replaces all pods of an app.
pub async fn restarted(context: &Context, app: &str) -> Result<Submission> {
    let (namespace, app) = split_namespace(app);
    let deployment = Deployment::get(context, namespace, app).await?;
    let now = deployment.in_effect()?;
    if now.stopped {
        bail!("{namespace}/{app} is stopped: start it with `quelea start {namespace}/{app}`");
    }
    let spec = now.spec().ok();
    match spec.map(|spec| (spec.kind, spec.containers.is_empty())) {
        Some((Kind::Cron, _)) => bail!(
            "{namespace}/{app} is a cron app, and each run starts new pods: trigger one with `quelea app run-now {namespace}/{app}`"
        ),
        Some((_, true)) => {
            bail!("{namespace}/{app} defines only a service address and has no pods to restart")
        }
        _ => {}
    }
    if deployment.is_rolled_back() {
        context.note(format!(
            "{namespace}/{app}: its last update was rolled back; restarting generation {}",
            now.origin
        ));
    }
    let mut submission = Submission { restarted_ms: deployment.restart_ms(), paused: false, ..now };
    versions::refresh(context, &mut submission).await?;
    Ok(submission)
}

/// Rolls an app back to `generation`, or else to its last healthy version.
pub async fn rollback(
    context: &Context,
    app: &str,
    generation: Option<u64>,
    force: &[String],
    options: &WaitOptions,
) -> Result<Outcome> {
    let (namespace, app) = split_namespace(app);
    let deployment = Deployment::get(context, namespace, app).await?;
    if generation.is_none() && deployment.has_unfinished_restart()? {
        bail!(
            "the restart of {namespace}/{app} is unfinished or has failed, and the last healthy \
             version is the one that runs; see `quelea why {namespace}/{app}`. For an earlier \
             version, pass --generation"
        );
    }
    let now = deployment.newest;
    let before = match generation {
        Some(generation) => load_generation(context, namespace, app, generation, false).await?.1,
        None => previous(context, &now).await?.with_context(|| {
            format!(
                "no earlier version of {namespace}/{app} is known to have been healthy: pick one from `quelea app history {namespace}/{app}` and pass --generation"
            )
        })?,
    };
    if is_same_version(&before, &now) {
        bail!(
            "{namespace}/{app} is already the same as generation {}; `quelea app history {namespace}/{app}` lists the others",
            before.generation
        );
    }
    let target = before.generation;
    let cannot = || format!("cannot roll {namespace}/{app} back to generation {target}");
    check_volumes_exist(context, &before).await.with_context(cannot)?;
    let configs = versions::needed_by(context, &before).await.with_context(cannot)?;
    if let Ok(spec) = before.spec() {
        values::requirements(context, &spec).await.with_context(cannot)?;
    }
    let mut submission = restored(before, &now);
    if generation.is_some() {
        // The next rollback then returns to the version that this one leaves.
        submission.origin = 0;
    }
    let release = Release::of_app(context, submission).await?;
    release.check_conflicts(context).await.with_context(cannot)?;
    release.check(context, force).with_context(cannot)?;
    context.note(format!("rolling {namespace}/{app} back to generation {target}"));
    versions::restore(context, namespace, &configs, |it| it == app).await?;
    apply_and_wait(context, options, &release).await
}

/// Returns the last healthy version before the current one. After a rollback this is older than the
/// restored version, never the one that the operator has just left.
async fn previous(context: &Context, now: &Submission) -> Result<Option<Submission>> {
    // A cron app has no replicas that could have served, and so no fallback.
    if now.spec().is_ok_and(|spec| spec.kind == sched::spec::Kind::Cron) {
        let records =
            crate::app::history::versions_of_all(context, &now.namespace, &now.app).await?;
        let life = records.into_iter().rev().map_while(crate::app::stack::Member::of);
        let mut earlier = life.map(|it| it.submission).filter(|it| it.generation < original(now));
        let Some(found) = earlier.find(|it| !is_same_version(it, now)) else { return Ok(None) };
        let loaded = load_generation(context, &now.namespace, &now.app, found.generation, false);
        return Ok(Some(loaded.await?.1));
    }
    let mut from = now.clone();
    loop {
        if from.origin != 0 {
            from = load_generation(context, &now.namespace, &now.app, from.origin, false).await?.1;
        }
        let Some(before) = from.fallback()? else { return Ok(None) };
        if !is_same_version(&before, now) {
            return Ok(Some(before));
        }
        // A restart, pause or rollback repeats a version. Only the original record names its
        // predecessor.
        let earlier = original(&before);
        if earlier >= original(&from) {
            return Ok(None);
        }
        from = load_generation(context, &now.namespace, &now.app, earlier, false).await?.1;
    }
}

/// Pauses an app's rollout.
pub async fn pause(context: &Context, app: &str) -> Result<Outcome> {
    let (namespace, app) = split_namespace(app);
    let name = format!("{namespace}/{app}");
    let now = Deployment::get(context, namespace, app).await?;
    if now.is_rolled_back() {
        context.note(format!("{name} has no rollout to pause: its last update was rolled back"));
        return Ok(Outcome::unchanged(&now.newest));
    }
    let is_idle = matches!(
        now.phase(),
        AppPhase::Steady
            | AppPhase::Stopped
            | AppPhase::Completed
            | AppPhase::Failed
            | AppPhase::Scheduled
    );
    let outcome = match now.newest.paused {
        true => Outcome::unchanged(&now.newest),
        false => {
            let ours = submit(context, Submission { paused: true, ..now.newest }).await?;
            Outcome::of(&ours, End::Submitted)
        }
    };
    if is_idle {
        context.note(format!(
            "{name} has no rollout in progress; the next `quelea run` resumes rollouts"
        ));
    }
    context.note(format!("{name}: rollout paused; continue with `quelea app resume {name}`"));
    Ok(outcome)
}

/// Resumes a rollout that an operator paused, or that paused after a failure.
pub async fn resume(context: &Context, app: &str, options: &WaitOptions) -> Result<Outcome> {
    let (namespace, app) = split_namespace(app);
    let name = format!("{namespace}/{app}");
    let now = Deployment::get(context, namespace, app).await?;
    if now.is_rolled_back() {
        bail!(
            "{name} is not paused: its last update failed and was rolled back. To try that again, submit it with `quelea run`"
        );
    }
    let has_failed = now.status.as_ref().is_some_and(|status| !status.fault.is_empty());
    if !now.newest.paused && !has_failed {
        let hint = if now.newest.stopped {
            format!("; `quelea start {name}` starts it")
        } else {
            String::new()
        };
        context.note(format!("{name} is not paused{hint}"));
        return Ok(Outcome::unchanged(&now.newest));
    }
    submit_and_wait(context, options, Submission { paused: false, ..now.newest }).await
}
