//! `quelea run` and `quelea stop`: submit, wait, and say what became of it. What is signed is made in `run`.

pub(super) mod conflict;
pub(super) mod constraints;
pub(super) mod convert;
pub(super) mod from_image;
mod names;
pub(super) mod outcome;
pub(super) mod plan;
mod program;
mod reach;
pub(super) mod specs;
pub(super) mod submit;
mod together;
mod trial;
mod wait;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use client::types::Pod;
use gossip::Record;
use records::{Key, Submission};
use sched::Spec;
use sched::spec::Kind;

use specs::Source;
pub(super) use wait::wait;

use self::outcome::{End, Outcome};
use self::submit::{current, meant, newest, submit};
use super::app::watch::Watched;
use crate::cli::{self, Format};
use crate::context::{Context, split_namespace};
use crate::exit::{missing, undecided};

/// Without news the clock is looked at so often.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Lines shown of what a container wrote before it fell.
const LAST_LINES: usize = 10;

/// `quelea run`.
pub(super) async fn run(context: &Context, format: Format, args: &cli::Run) -> Result<ExitCode> {
    if specs::are_several(&args.apps.all()) {
        return together::run(context, format, args).await;
    }
    let Source { document, spec, .. } = one(context, &args.apps).await?;
    constraints::tell(context, &[&spec]).await?;
    let submission = meant(context, &args.apps, document, &spec).await;
    let submission = match from_image::is_spec(&args.apps.what) {
        true => submission?,
        false => submission.with_context(|| {
            let image = &args.apps.what;
            format!("there is no file {image}, and as an image it cannot be run")
        })?,
    };
    let submission = match spec.kind {
        Kind::Job => same_job(context, submission).await?,
        _ => submission,
    };
    let ours = submit(context, submission).await?;
    let outcome = if args.detach || spec.serve.is_for_others() {
        Outcome::of(&ours, End::Submitted)
    } else {
        wait(context, &ours, Duration::from_secs(args.timeout)).await?
    };
    if outcome.outcome == End::Served {
        reach::tell(context, &spec).await;
    }
    outcome.finish(context, format)
}

/// The specs that a command line names, or that an image alone makes.
pub(super) async fn sources(context: &Context, args: &cli::Apps) -> Result<Vec<Source>> {
    let all = args.all();
    if specs::are_several(&all) {
        from_image::none_beside_a_spec(args)?;
        return specs::planned(args);
    }
    Ok(vec![one(context, args).await?])
}

async fn one(context: &Context, args: &cli::Apps) -> Result<Source> {
    let name = args.what.clone();
    let parse = |document: &str| {
        let parsed = specs::parse(document, &name);
        parsed.map_err(|error| anyhow::anyhow!("{error}; nothing was submitted"))
    };
    if from_image::is_spec(&name) {
        from_image::none_beside_a_spec(args)?;
        let document = specs::read(Path::new(&name))?;
        let spec = parse(&document).map_err(|error| match from_image::as_image(&name) {
            Some(image) => error
                .context(format!("{name} is a file here; if the image is meant, write {image}")),
            None => error,
        })?;
        return Ok(Source { name, document, spec, is_stale: false });
    }
    let document = from_image::spec(args)?;
    let spec = parse(&document)?;
    if let Some(now) = newest(context, &spec.namespace, &spec.app).await? {
        let app = format!("{}/{}", spec.namespace, spec.app);
        from_image::check_replacement(args, &app, &now.document)?;
    }
    Ok(Source { name, document, spec, is_stale: false })
}

/// A job that is submitted once more without a change: it runs again if it has failed, and has done its part if it has completed.
async fn same_job(context: &Context, submission: Submission) -> Result<Submission> {
    let (namespace, app) = (&submission.namespace, &submission.app);
    let Some(last) = newest(context, namespace, app).await? else { return Ok(submission) };
    if last.document != submission.document || last.digests() != submission.digests() {
        return Ok(submission);
    }
    let state = current(&mut context.endpoint.kept(), namespace, app).await?;
    match state.as_ref().map(|state| state.phase.as_str()) {
        Some("failed") => {
            eprintln!("{namespace}/{app} has failed: it runs again");
            Ok(Submission { restarted_ms: setup::host::wall_ms(), ..submission })
        }
        Some("completed") => {
            eprintln!(
                "{namespace}/{app} has completed; `quelea restart {namespace}/{app}` runs it again"
            );
            Ok(submission)
        }
        _ => Ok(submission),
    }
}

/// `quelea stop`.
pub(super) async fn stop(context: &Context, format: Format, args: &cli::Stop) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(&args.app);
    let ours = stop_app(context, namespace, app).await?;
    let end = if args.detach { End::Submitted } else { End::Stopped };
    if !args.detach {
        gone(context, namespace, Some(app), args.timeout).await?;
        eprintln!("{namespace}/{app} is stopped");
    }
    Outcome::of(&ours, end).finish(context, format)
}

/// Has an app stopped; the record that says so.
async fn stop_app(context: &Context, namespace: &str, app: &str) -> Result<Record> {
    let record = context.record(&Key::App(namespace, app).to_string()).await?;
    let last = record.filter(|record| record.body.is_some());
    let last = last.ok_or_else(|| no_app(namespace, app))?;
    let submission = Submission::from_body(last.body.as_deref().unwrap_or_default())?;
    if submission.stopped {
        return Ok(last);
    }
    let ours = submit(context, Submission { stopped: true, run: 0, ..submission }).await?;
    eprintln!("{namespace}/{app} is being stopped");
    Ok(ours)
}

/// Has a program that ended well started no more.
async fn stop_program(
    context: &Context,
    (namespace, app): (&str, &str),
    timeout: Duration,
) -> Result<()> {
    stop_app(context, namespace, app).await?;
    gone(context, namespace, Some(app), timeout.as_secs()).await?;
    eprintln!("{namespace}/{app} is stopped");
    eprintln!(
        "{namespace}/{app}: its program has ended well; `quelea start {namespace}/{app}` runs it again, a spec with `kind = \"job\"` keeps it for good"
    );
    Ok(())
}

/// What is said of an app that does not exist.
pub(super) fn no_app(namespace: &str, app: &str) -> anyhow::Error {
    missing(format!("no app {namespace}/{app} in this flock; see `quelea ps`"))
}

/// Waits until no live node has a replica of an app, or of a whole namespace.
pub(super) async fn gone(
    context: &Context,
    namespace: &str,
    app: Option<&str>,
    timeout_s: u64,
) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(timeout_s);
    let mut watched = Watched::new(&context.endpoint, Some(namespace), app).await?;
    loop {
        let left = watched.apps.values().flat_map(|of| &of.pods).filter(|pod| pod.node_alive);
        let left: Vec<&Pod> = left.collect();
        if left.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let names: Vec<String> =
                left.iter().map(|pod| format!("{} on {}", pod.name, pod.node)).collect();
            return Err(undecided(format!(
                "{namespace}/{}: still there after {timeout_s} s: {}; see `quelea events`",
                app.unwrap_or("*"),
                names.join(", ")
            )));
        }
        watched.next(LOOK_EVERY).await?;
    }
}

/// The last lines of a replica, for the end of a message; empty where there are none to be had.
async fn last_words(context: &Context, pod: &Pod) -> String {
    let name = format!("{}/{}", pod.namespace, pod.name);
    let lines = super::pod::logs::last_lines(context, pod, LAST_LINES).await.unwrap_or_default();
    match lines.is_empty() {
        true => format!("\n`quelea logs {name}` prints what it wrote"),
        false => format!("\nIts last lines (`quelea logs {name}`):\n{lines}"),
    }
}

/// Whether a submission wants no replica: then there is nothing to become ready.
fn wants_none(document: &str) -> bool {
    let spec = Spec::read_stored(document);
    spec.is_ok_and(|spec| spec.kind == Kind::Service && spec.replicas == 0)
}
