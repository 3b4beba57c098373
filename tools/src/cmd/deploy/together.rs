//! Deploys several apps as one change: nothing is submitted if one is invalid, and one summary
//! covers all.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::process::ExitCode;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Result, bail};
use client::full;
use client::routes;
use gossip::Record;
use hyper::Method;
use identity::Error;
use records::{Key, Submission};
use sched::spec::Kind;

use super::constraints;
use super::outcome::{End, Outcome};
use super::rerun_if_failed;
use super::specs::{self, Source};
use super::submit::{current, resolve, submit};
use super::wait::wait_with;
use crate::cli::{self, Format};
use crate::cmd::app::deployed::Deployment;
use crate::context::Context;
use crate::output;

/// `quelea run` with several specs, or a directory of them.
pub(super) async fn run(context: &Context, format: Format, args: &cli::Run) -> Result<ExitCode> {
    let submissions = checked(context, args).await?;
    let specs: Vec<_> =
        submissions.iter().filter_map(|submission| submission.spec().ok()).collect();
    let (mut outcomes, taken) = submit_all(context, submissions).await;
    let names: BTreeSet<String> = taken.iter().map(app_of).collect();
    // An app that waits for a job proceeds only after it, and not at all if the job fails.
    let (later, first): (Vec<Record>, Vec<Record>) =
        taken.into_iter().partition(|record| awaited(record).any(|job| names.contains(&job)));
    outcomes.extend(wait_for(context, args, first).await);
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
    outcomes.extend(wait_for(context, args, going).await);
    outcomes.sort_by_key(Outcome::name);
    summary(&outcomes);
    for spec in specs.iter().filter(|spec| !spec.publish.is_empty()) {
        let is_served = |o: &Outcome| {
            (&o.namespace, &o.app) == (&spec.namespace, &spec.app) && o.outcome == End::Served
        };
        if outcomes.iter().any(is_served) {
            super::reach::print(context, spec).await;
        }
    }
    match format {
        Format::Json => output::json(&outcomes)?,
        Format::Name => outcomes.iter().for_each(|outcome| println!("{}", outcome.name())),
        Format::Table | Format::Wide => {}
    }
    Ok(one_code(outcomes.iter().map(|outcome| outcome.number(context))).into())
}

fn app_of(record: &Record) -> String {
    Outcome::of(record, End::Submitted).name()
}

/// Whether an app is only a service address, which is ready at once.
fn has_no_pods(record: &Record) -> bool {
    let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let spec = submission.and_then(|submission| submission.spec().ok());
    spec.is_some_and(|spec| spec.serve.is_for_others())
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
async fn wait_for(context: &Context, args: &cli::Run, records: Vec<Record>) -> Vec<Outcome> {
    let timeout = Duration::from_secs(args.timeout);
    let wait = |record: Record| -> Pin<Box<dyn Future<Output = Outcome> + '_>> {
        Box::pin(async move {
            let submitted = Outcome::of(&record, End::Submitted);
            if args.detach || has_no_pods(&record) {
                return submitted;
            }
            let waited = wait_with(context, &record, timeout, false).await;
            waited.unwrap_or_else(|error| {
                let Outcome { namespace, app, generation, .. } = submitted;
                Outcome { generation, ..Outcome::failed(&namespace, &app, &error) }
            })
        })
    };
    all(records.into_iter().map(wait).collect()).await
}

/// Builds all submissions, failing if any is invalid.
async fn checked(context: &Context, args: &cli::Run) -> Result<Vec<Submission>> {
    let (mut submissions, mut errors) = (Vec::new(), Vec::new());
    let sources = specs::prepared(context, &args.apps).await?;
    constraints::warn_unmet(
        context,
        &sources.iter().map(|source| &source.spec).collect::<Vec<_>>(),
    )
    .await?;
    let apps: Vec<_> =
        sources.iter().map(|s| format!("{}/{}", s.spec.namespace, s.spec.app)).collect();
    for source in sources {
        let name = source.name.clone();
        match check(context, args, source, &apps).await {
            Ok(submission) => submissions.push(submission),
            Err(error) => errors.push(format!("{name}: {error:#}")),
        }
    }
    if !errors.is_empty() {
        bail!("{}\nnothing was submitted", errors.join("\n"));
    }
    Ok(submissions)
}

/// `apps` are the apps of the same change, which may release their ports.
async fn check(
    context: &Context,
    args: &cli::Run,
    source: Source,
    apps: &[String],
) -> Result<Submission> {
    let Source { document, spec, is_stale, .. } = source;
    let submission = resolve(context, &args.apps, document, &spec).await?;
    let planned =
        context.endpoint.json(Method::POST, &routes::plan(), full(submission.to_body()?)).await;
    match planned {
        Ok(sched::Plan { conflicts, .. }) => {
            if let Some((_, reason)) = conflicts.iter().find(|(app, _)| !apps.contains(app)) {
                bail!("{reason}");
            }
        }
        // Older nodes allow planning to fewer operators than deploying.
        Err(Error::Refused { status: 403, .. }) => {}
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
) -> (Vec<Outcome>, Vec<Record>) {
    let (mut settled, mut taken, mut left) = (Vec::new(), Vec::new(), submissions);
    loop {
        let (count, mut refused) = (left.len(), Vec::new());
        for submission in left {
            match submit_if_changed(context, &submission).await {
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
async fn submit_if_changed(context: &Context, submission: &Submission) -> Result<SubmitResult> {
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
    submit(context, submission.clone()).await.map(SubmitResult::Record)
}

/// Whether a record equals the submission, apart from the fields carried over between versions.
fn is_same(last: &Record, submission: &Submission) -> bool {
    let last = last.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    last.is_some_and(|last| {
        let again = Submission {
            generation: last.generation,
            address: last.address.clone(),
            since_ms: last.since_ms,
            files: last.files.clone(),
            fallback: last.fallback.clone(),
            restarted_ms: last.restarted_ms.max(submission.restarted_ms),
            origin: last.origin,
            run: last.run,
            ended: last.ended.clone(),
            fault: last.fault.clone(),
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

/// Prints each app's outcome, and how to continue after a failure.
fn summary(outcomes: &[Outcome]) {
    outcomes.iter().for_each(Outcome::print_failure);
    let width = outcomes.iter().map(|outcome| outcome.name().len()).max().unwrap_or(0);
    for outcome in outcomes {
        eprintln!("{:width$}  {}", outcome.name(), outcome.summary());
    }
    if outcomes.iter().any(|outcome| outcome.outcome == End::Failed && outcome.generation == 0) {
        eprintln!(
            "the submitted apps stay deployed; run the same command again to submit the rest, which skips unchanged apps"
        );
    }
}

/// Returns 0 on success, the code that all failures share, or 1 if they differ.
fn one_code(codes: impl Iterator<Item = u8>) -> u8 {
    let failed: BTreeSet<u8> = codes.filter(|code| *code != 0).collect();
    match failed.first() {
        None => 0,
        Some(code) if failed.len() == 1 => *code,
        Some(_) => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_combined() {
        let code = |codes: &[u8]| one_code(codes.iter().copied());
        assert_eq!((code(&[0, 0]), code(&[0, 3, 3]), code(&[3, 5])), (0, 3, 1));
    }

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
