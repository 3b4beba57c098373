//! Deploys several apps as one change: nothing is submitted if one is invalid.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Result, bail};
use client::{Error, ErrorCode, full, routes};
use gossip::Record;
use hyper::Method;
use records::{Key, Submission, Verb};
use sched::Spec;
use sched::spec::Kind;

use super::resolve::resolve;
use super::volumes::VolumePlan;
use super::{check_admission, constraints, draft, load, rerun_if_failed};
use crate::ops::app::deployment::{Deployment, current};
use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::remove::{Selection, remove};
use crate::ops::app::stack;
use crate::ops::app::submit::submit_with;
use crate::ops::app::wait::{WaitOptions, wait};
use crate::ops::context::Context;
use crate::ops::specs::{Change, Input, Source};
use crate::ops::values::versions;

/// The result of a change of several apps.
#[derive(Debug)]
pub struct Rollouts {
    /// The outcome for each app, by name.
    pub outcomes: Vec<Outcome>,
    /// The specs of the apps that became ready and publish a port.
    pub published: Vec<Spec>,
}

/// Deploys several specs, a directory of them or a Compose file.
pub async fn run(context: &Context, args: &Input, options: &WaitOptions) -> Result<Rollouts> {
    let (change, mut submissions, volumes) = checked(context, args).await?;
    let members = stack::members(context, change.namespaces()).await?;
    volumes.apply(context, &submissions, options.timeout).await?;
    handle_orphans(context, args, &change, options.timeout).await?;
    let (revision, revision_ms) = (stack::next_revision(&members), setup::host::wall_ms());
    submissions.iter_mut().for_each(|it| (it.revision, it.revision_ms) = (revision, revision_ms));
    let specs: Vec<_> =
        submissions.iter().filter_map(|submission| submission.spec().ok()).collect();
    let (mut outcomes, taken) = submit_all(context, submissions, &volumes).await;
    for namespace in change.namespaces().into_iter().filter(|_| change.stack.is_some()) {
        if let Err(error) = versions::prune(context, namespace).await {
            context.note(format!("old versions of configs were not deleted: {error:#}"));
        }
    }
    outcomes.extend(wait_in_order(context, options, taken).await);
    outcomes.sort_by_key(Outcome::name);
    let is_served = |spec: &Spec| {
        outcomes.iter().any(|o| {
            (&o.namespace, &o.app) == (&spec.namespace, &spec.app) && o.outcome == End::Served
        })
    };
    let published = specs.into_iter().filter(|spec| !spec.publish.is_empty() && is_served(spec));
    let published = published.collect();
    Ok(Rollouts { outcomes, published })
}

/// Names the apps that have left the file, or deletes them with the values that only they mount.
async fn handle_orphans(
    context: &Context,
    args: &Input,
    change: &Change,
    timeout: Duration,
) -> Result<()> {
    let members = stack::members(context, change.namespaces()).await?;
    let orphans = stack::orphans(&members, change);
    if !args.remove_orphans || orphans.is_empty() {
        orphans.iter().for_each(|orphan| context.note(stack::orphan_warning(&orphan.name())));
        return Ok(());
    }
    let mut selection = Selection::with_values(context, orphans, BTreeSet::new(), &members).await?;
    let (ring, operator) = (context.trust().await?, context.operator()?);
    selection.keep_values(|key| {
        let mut values = change.stack.iter().flat_map(|stack| &stack.values);
        let is_allowed = |namespace| ring.allows(operator.name(), Verb::Secret, Some(namespace));
        match key {
            Key::Sealed(namespace, _) if !is_allowed(namespace) => true,
            Key::Sealed(namespace, name) | Key::Config(namespace, name) => {
                values.any(|value| value.namespace == namespace && value.name == name)
            }
            _ => true,
        }
    });
    let removed = remove(context, &selection, Some(timeout)).await?;
    removed.apps.iter().for_each(|app| context.note(format!("the orphan {app} is deleted")));
    Ok(())
}

/// Waits for the rollouts of submitted records.
pub async fn wait_in_order(
    context: &Context,
    options: &WaitOptions,
    taken: Vec<Record>,
) -> Vec<Outcome> {
    let names: BTreeSet<String> = taken.iter().map(app_of).collect();
    // An app that waits for a job proceeds only after it, and not at all if the job fails.
    let (later, first): (Vec<Record>, Vec<Record>) =
        taken.into_iter().partition(|record| awaited(record).any(|job| names.contains(&job)));
    let mut outcomes = wait_for(context, options, first).await;
    let failed = |job: &String| {
        outcomes.iter().any(|other| other.name() == *job && other.outcome == End::Failed)
    };
    let (mut going, mut stuck) = (Vec::new(), Vec::new());
    for record in later {
        match awaited(&record).find(failed) {
            Some(job) => {
                let reason =
                    format!("{} waits for the job {job}, which has failed", app_of(&record));
                stuck.push(Outcome { reason, ..Outcome::of(&record, End::Failed) });
            }
            None => going.push(record),
        }
    }
    outcomes.extend(stuck);
    outcomes.extend(wait_for(context, options, going).await);
    outcomes
}

fn app_of(record: &Record) -> String {
    Outcome::of(record, End::Submitted).name()
}

/// Returns the jobs that must finish before the app's new version starts.
fn awaited(record: &Record) -> impl Iterator<Item = String> + use<> {
    let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let spec = submission.and_then(|submission| submission.spec().ok());
    spec.into_iter().flat_map(|spec| {
        let job = move |job| format!("{}/{job}", spec.namespace);
        spec.before.into_iter().map(job)
    })
}

/// Waits for all records concurrently.
async fn wait_for(context: &Context, options: &WaitOptions, records: Vec<Record>) -> Vec<Outcome> {
    let task = |record: Record| -> Pin<Box<dyn Future<Output = Outcome> + '_>> {
        Box::pin(async move {
            wait(context, &record, options).await.unwrap_or_else(|error| {
                let Outcome { namespace, app, generation, .. } = Outcome::of(&record, End::Failed);
                Outcome { generation, ..Outcome::failed(&namespace, &app, &error) }
            })
        })
    };
    all(records.into_iter().map(task).collect()).await
}

/// Builds all submissions and plans their volumes, failing if any is invalid.
async fn checked(context: &Context, args: &Input) -> Result<(Change, Vec<Submission>, VolumePlan)> {
    let (mut submissions, mut errors) = (Vec::new(), Vec::new());
    let (mut change, mut volumes) = load(context, args).await?;
    volumes.check()?;
    check_admission(context, &change).await?;
    // Volumes that fit nowhere are refused before any image or value is stored.
    let mounting = change.sources.iter().filter(|source| source.spec.has_named_volumes());
    volumes.place(context, mounting.map(draft).collect()).await?;
    change.store_dependencies(context, args.pull).await?;
    constraints::warn_unmet(context, &change.specs().collect::<Vec<_>>()).await?;
    let apps = change.sources.iter().map(Source::app).chain(volumes.deletions().cloned());
    let mut apps: Vec<String> = apps.collect();
    if args.remove_orphans {
        let members = stack::members(context, change.namespaces()).await?;
        apps.extend(stack::orphans(&members, &change).iter().map(stack::Member::name));
    }
    for source in &change.sources {
        let name = &source.name;
        match check(context, args, source, &apps).await {
            Ok(submission) => submissions.push(submission),
            Err(error) => errors.push(format!("{name}: {error:#}")),
        }
    }
    if !errors.is_empty() {
        bail!("{}\nnothing was submitted", errors.join("\n"));
    }
    Ok((change, submissions, volumes))
}

/// `apps` are the apps of the same change, which may release their ports.
async fn check(
    context: &Context,
    args: &Input,
    source: &Source,
    apps: &[String],
) -> Result<Submission> {
    let Source { spec, is_stale, .. } = source;
    let submission = resolve(context, args, source).await?;
    let planned =
        context.endpoint.json(Method::POST, &routes::plan(), full(submission.to_body()?)).await;
    match planned {
        Ok(sched::Plan { conflicts, .. }) => {
            if let Some((_, reason)) = conflicts.iter().find(|(app, _)| !apps.contains(app)) {
                bail!("{reason}");
            }
        }
        // Older nodes allow planning to fewer operators than deploying.
        Err(Error::Refused { code: ErrorCode::Forbidden, .. }) => {}
        Err(error) => return Err(error.into()),
    }
    if !is_stale || spec.kind == Kind::Job {
        return rerun_if_failed(context, submission).await;
    }
    let last = Deployment::find(context, &spec.namespace, &spec.app).await?;
    let restarted_ms = last.map_or_else(setup::host::wall_ms, |last| last.restart_ms());
    Ok(Submission { restarted_ms, ..submission })
}

/// Submits in order. Refused submissions are retried after the others, which may have freed a port.
/// Returns the final outcomes so far and the records to wait for.
async fn submit_all(
    context: &Context,
    submissions: Vec<Submission>,
    volumes: &VolumePlan,
) -> (Vec<Outcome>, Vec<Record>) {
    let (mut settled, mut taken, mut left) = (Vec::new(), Vec::new(), submissions);
    loop {
        let (count, mut refused) = (left.len(), Vec::new());
        for submission in left {
            match submit_if_changed(context, &submission, volumes).await {
                Ok(SubmitResult::Unchanged(outcome)) => settled.push(outcome),
                Ok(SubmitResult::Record(record)) => taken.push(record),
                Err(error) => refused.push((submission, error)),
            }
        }
        if refused.len() == count {
            settled.extend(refused.into_iter().map(|(submission, error)| {
                let error = error.context("not submitted");
                Outcome::failed(&submission.namespace, &submission.app, &error)
            }));
            return (settled, taken);
        }
        left = refused.into_iter().map(|(submission, _)| submission).collect();
    }
}

enum SubmitResult {
    /// The app already has this spec and is healthy.
    Unchanged(Outcome),
    /// The record to wait for.
    Record(Record),
}

/// Submits unless nothing would change: pipelines deploy the same directory repeatedly.
async fn submit_if_changed(
    context: &Context,
    submission: &Submission,
    volumes: &VolumePlan,
) -> Result<SubmitResult> {
    let (namespace, app) = (&submission.namespace, &submission.app);
    let last = context.record(&Key::App(namespace, app).to_string()).await?;
    if let Some(last) = last.filter(|last| is_same(last, submission)) {
        let state = current(&mut context.endpoint.kept(), namespace, app).await?;
        let state = state.filter(|state| state.rev == last.rev && state.fault.is_empty());
        if let Some(state) = state {
            let settled = matches!(state.phase.as_str(), "steady" | "completed" | "scheduled");
            if settled && !state.on_trial {
                return Ok(SubmitResult::Unchanged(
                    Outcome::of(&last, End::Unchanged).with_status(&state),
                ));
            }
            return Ok(SubmitResult::Record(last));
        }
    }
    let may_fall_back = volumes.allows_fallback(submission);
    submit_with(context, submission.clone(), may_fall_back).await.map(SubmitResult::Record)
}

/// Whether a record equals the submission, apart from the fields carried over between versions.
fn is_same(last: &Record, submission: &Submission) -> bool {
    let last = last.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    last.is_some_and(|last| {
        let again = Submission {
            generation: last.generation,
            address: last.address.clone(),
            since_ms: last.since_ms,
            host_owners: last.host_owners.clone(),
            files: last.files.clone(),
            fallback: last.fallback.clone(),
            restarted_ms: last.restarted_ms.max(submission.restarted_ms),
            origin: last.origin,
            run: last.run,
            ended: last.ended.clone(),
            fault: last.fault.clone(),
            revision: last.revision,
            revision_ms: last.revision_ms,
            restores: last.restores,
            ..submission.clone()
        };
        again == last
    })
}

/// Runs the tasks concurrently and collects their results.
async fn all<T>(mut tasks: Vec<Pin<Box<dyn Future<Output = T> + '_>>>) -> Vec<T> {
    let mut done: Vec<Option<T>> = tasks.iter().map(|_| None).collect();
    poll_fn(|cx| {
        for (task, done) in tasks.iter_mut().zip(&mut done).filter(|(_, done)| done.is_none()) {
            if let Poll::Ready(value) = task.as_mut().poll(cx) {
                *done = Some(value);
            }
        }
        if done.iter().all(Option::is_some) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    done.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_spec_again_is_no_change() {
        let submission = Submission {
            namespace: "default".into(),
            app: "web".into(),
            document: "app = \"web\"".into(),
            ..Submission::default()
        };
        let signed = Submission {
            generation: 7,
            address: "10.0.0.1".into(),
            since_ms: 5,
            restarted_ms: 9,
            ended: "served".into(),
            ..submission.clone()
        };
        let record = |submission: &Submission| {
            let body = Some(submission.to_body().unwrap().into());
            Record::new("s/default/web", 1, 1, "ann".into(), 0, body)
        };
        assert!(is_same(&record(&signed), &submission));
        let stopped = Submission { stopped: true, ..signed.clone() };
        assert!(!is_same(&record(&stopped), &submission), "it is to run again");
        let other = Submission { document: "app = \"web\" # 2".into(), ..submission };
        assert!(!is_same(&record(&signed), &other));
    }
}
