//! Several apps as one change: nothing is submitted while one of them is wrong, and one summary tells what became of all.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::process::ExitCode;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Result, bail};
use client::full;
use gossip::Record;
use hyper::Method;
use identity::Error;
use records::{Key, Submission};
use sched::spec::Kind;

use super::constraints;
use super::outcome::{End, Outcome};
use super::same_job;
use super::specs::{self, Source};
use super::submit::{current, meant, submit};
use super::wait::wait_with;
use crate::cli::{self, Format};
use crate::context::Context;
use crate::output;

/// `quelea run` with several specs, or a directory of them.
pub(super) async fn run(context: &Context, format: Format, args: &cli::Run) -> Result<ExitCode> {
    let submissions = checked(context, args).await?;
    let specs: Vec<_> =
        submissions.iter().filter_map(|submission| submission.spec().ok()).collect();
    let (mut outcomes, taken) = submit_all(context, submissions).await;
    let names: BTreeSet<String> = taken.iter().map(app_of).collect();
    // What waits for a job goes on only after it, and not at all if that fails.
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
            super::reach::tell(context, spec).await;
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

/// Whether an app is an address for others, which is there at once.
fn has_no_pods(record: &Record) -> bool {
    let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let spec = submission.and_then(|submission| submission.spec().ok());
    spec.is_some_and(|spec| spec.serve.is_for_others())
}

/// The jobs that an app waits for before its new version begins.
fn awaited(record: &Record) -> impl Iterator<Item = String> + use<> {
    let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let spec = submission.and_then(|submission| submission.spec().ok());
    spec.into_iter().flat_map(|spec| {
        let job = move |job| format!("{}/{job}", spec.namespace);
        spec.before.into_iter().map(job)
    })
}

/// Waits for all of them at once.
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

/// What is to be signed, once all of it is known to be right.
async fn checked(context: &Context, args: &cli::Run) -> Result<Vec<Submission>> {
    let (mut submissions, mut wrong) = (Vec::new(), Vec::new());
    let sources = specs::prepared(context, &args.apps).await?;
    constraints::tell(context, &sources.iter().map(|source| &source.spec).collect::<Vec<_>>())
        .await?;
    let apps: Vec<_> =
        sources.iter().map(|s| format!("{}/{}", s.spec.namespace, s.spec.app)).collect();
    for source in sources {
        let name = source.name.clone();
        match check(context, args, source, &apps).await {
            Ok(submission) => submissions.push(submission),
            Err(error) => wrong.push(format!("{name}: {error:#}")),
        }
    }
    if !wrong.is_empty() {
        bail!("{}\nnothing was submitted", wrong.join("\n"));
    }
    Ok(submissions)
}

/// `apps` are those of the same change, which may give their ports up.
async fn check(
    context: &Context,
    args: &cli::Run,
    source: Source,
    apps: &[String],
) -> Result<Submission> {
    let Source { document, spec, is_stale, .. } = source;
    let submission = meant(context, &args.apps, document, &spec).await?;
    let planned =
        context.endpoint.json(Method::POST, "/v1/plan", full(submission.to_body()?)).await;
    match planned {
        Ok(sched::Plan { conflicts, .. }) => {
            if let Some((_, reason)) = conflicts.iter().find(|(app, _)| !apps.contains(app)) {
                bail!("{reason}");
            }
        }
        // A node of an earlier build lets fewer operators plan than deploy.
        Err(Error::Refused { status: 403, .. }) => {}
        Err(error) => return Err(error.into()),
    }
    match spec.kind {
        Kind::Job => same_job(context, submission).await,
        _ if is_stale => Ok(Submission { restarted_ms: setup::host::wall_ms(), ..submission }),
        _ => Ok(submission),
    }
}

/// Hands in one after the other. What is refused is tried again after the others: a port may be free then that one of them had. Returns
/// what is settled already, and the records that are waited for.
async fn submit_all(
    context: &Context,
    submissions: Vec<Submission>,
) -> (Vec<Outcome>, Vec<Record>) {
    let (mut settled, mut taken, mut left) = (Vec::new(), Vec::new(), submissions);
    loop {
        let (count, mut refused) = (left.len(), Vec::new());
        for submission in left {
            match hand_in(context, &submission).await {
                Ok(Given::Unchanged(outcome)) => settled.push(outcome),
                Ok(Given::Record(record)) => taken.push(record),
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

enum Given {
    /// The app is so already, and whole.
    Unchanged(Outcome),
    /// What is to be waited for.
    Record(Record),
}

/// Submits, unless it would change nothing: a pipeline gives the same directory again and again.
async fn hand_in(context: &Context, submission: &Submission) -> Result<Given> {
    let (namespace, app) = (&submission.namespace, &submission.app);
    let last = context.record(&Key::App(namespace, app).to_string()).await?;
    if let Some(last) = last.filter(|last| is_same(last, submission)) {
        let state = current(&mut context.endpoint.kept(), namespace, app).await?;
        let state = state.filter(|state| state.rev == last.rev && state.fault.is_empty());
        if let Some(state) = state {
            let settled = matches!(state.phase.as_str(), "steady" | "completed" | "scheduled");
            if settled && !state.on_trial {
                return Ok(Given::Unchanged(Outcome::of(&last, End::Unchanged).seen(&state)));
            }
            return Ok(Given::Record(last));
        }
    }
    submit(context, submission.clone()).await.map(Given::Record)
}

/// Whether a record says the same, but for what each submission carries on from the one before it.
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

/// The results of all, which go on at the same time.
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

/// Says what became of each, and what can be done where something failed.
fn summary(outcomes: &[Outcome]) {
    outcomes.iter().for_each(Outcome::complain);
    let width = outcomes.iter().map(|outcome| outcome.name().len()).max().unwrap_or(0);
    for outcome in outcomes {
        eprintln!("{:width$}  {}", outcome.name(), outcome.words());
    }
    if outcomes.iter().any(|outcome| outcome.outcome == End::Failed && outcome.generation == 0) {
        eprintln!(
            "what was submitted stands; the same command again submits the rest, and leaves alone what has not changed"
        );
    }
}

/// 0 if all went well; the code of all that did not, or 1 where they differ.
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
    fn one_exit_code_speaks_for_all() {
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
