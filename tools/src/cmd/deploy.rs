//! `quelea run` and `quelea stop`: submit, wait and report the outcome. `submit` builds the signed
//! submission.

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
use self::submit::{newest, resolve, submit};
use super::app::deployed::Deployment;
use super::app::watch::AppWatcher;
use crate::cli::{self, Format};
use crate::context::{Context, split_namespace};
use crate::exit::{missing, undecided};

/// How often timeouts are checked while the watch is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of log lines shown for a crashed container.
const LAST_LINES: usize = 10;

/// `quelea run`.
pub(super) async fn run(context: &Context, format: Format, args: &cli::Run) -> Result<ExitCode> {
    if specs::are_several(&args.apps.all()) {
        return together::run(context, format, args).await;
    }
    let Source { document, spec, .. } = one(context, &args.apps).await?;
    constraints::warn_unmet(context, &[&spec]).await?;
    let submission = resolve(context, &args.apps, document, &spec).await;
    let submission = match from_image::is_spec(&args.apps.what) {
        true => submission?,
        false => submission.with_context(|| {
            let image = &args.apps.what;
            format!("{image} is not a file, and cannot be run as an image")
        })?,
    };
    let ours = submit(context, rerun_if_failed(context, submission).await?).await?;
    let outcome = if args.detach || spec.serve.is_for_others() {
        Outcome::of(&ours, End::Submitted)
    } else {
        wait(context, &ours, Duration::from_secs(args.timeout)).await?
    };
    if outcome.outcome == End::Served {
        reach::print(context, &spec).await;
    }
    outcome.finish(context, format)
}

/// Returns the specs named on the command line, or the one generated for an image.
pub(super) async fn sources(context: &Context, args: &cli::Apps) -> Result<Vec<Source>> {
    let all = args.all();
    if specs::are_several(&all) {
        from_image::reject_image_options(args)?;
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
        from_image::reject_image_options(args)?;
        let document = specs::read(Path::new(&name))?;
        let document = super::site::several::for_site(document, args.at_site.as_deref())?;
        let spec = parse(&document).map_err(|error| match from_image::as_image(&name) {
            Some(image) => error.context(format!(
                "{name} is a local file; to run the image of that name, use {image}"
            )),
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

/// Handles an unchanged app whose pods have ended: it runs again if it failed, but not if it
/// completed.
async fn rerun_if_failed(context: &Context, submission: Submission) -> Result<Submission> {
    let (namespace, app) = (&submission.namespace, &submission.app);
    if !submission.spec().is_ok_and(|spec| spec.ends() && spec.kind != Kind::Cron) {
        return Ok(submission);
    }
    let Some(last) = Deployment::find(context, namespace, app).await? else {
        return Ok(submission);
    };
    if last.newest.document != submission.document || last.newest.digests() != submission.digests()
    {
        return Ok(submission);
    }
    match last.phase() {
        "failed" => {
            eprintln!("{namespace}/{app} has failed: running it again");
            Ok(Submission { restarted_ms: last.restart_ms(), ..submission })
        }
        "completed" => {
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

/// Marks an app as stopped and returns its record.
async fn stop_app(context: &Context, namespace: &str, app: &str) -> Result<Record> {
    let record = context.record(&Key::App(namespace, app).to_string()).await?;
    let last = record.filter(|record| record.body.is_some());
    let last = last.ok_or_else(|| no_app(namespace, app))?;
    let submission = Deployment::get(context, namespace, app).await?.in_effect()?;
    if submission.stopped {
        return Ok(last);
    }
    let ours = submit(context, Submission { stopped: true, run: 0, ..submission }).await?;
    eprintln!("{namespace}/{app} is being stopped");
    Ok(ours)
}

/// Stops an app whose program exited successfully, so that it is not restarted.
async fn stop_program(
    context: &Context,
    (namespace, app): (&str, &str),
    timeout: Duration,
) -> Result<()> {
    stop_app(context, namespace, app).await?;
    gone(context, namespace, Some(app), timeout.as_secs()).await?;
    eprintln!("{namespace}/{app} is stopped");
    eprintln!(
        "{namespace}/{app}: its program exited successfully; `quelea start {namespace}/{app}` runs it again. For one-off tasks, write a spec with `kind = \"job\"`"
    );
    Ok(())
}

/// Returns the "not found" error for an app.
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
    let mut watched = AppWatcher::new(&context.endpoint, Some(namespace), app).await?;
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
                "{namespace}/{}: still running after {timeout_s} s: {}; see `quelea events`",
                app.unwrap_or("*"),
                names.join(", ")
            )));
        }
        watched.next(POLL_INTERVAL).await?;
    }
}

/// Formats a replica's last log lines, or a hint if there are none, for the end of a message.
async fn log_excerpt(context: &Context, pod: &Pod) -> String {
    let name = format!("{}/{}", pod.namespace, pod.name);
    let lines = super::pod::logs::last_lines(context, pod, LAST_LINES).await.unwrap_or_default();
    match lines.is_empty() {
        true => format!("\n`quelea logs {name}` prints its output"),
        false => format!("\nIts last lines (`quelea logs {name}`):\n{lines}"),
    }
}

/// Whether the spec has zero replicas, so that nothing will become ready.
fn has_zero_replicas(document: &str) -> bool {
    let spec = Spec::read_stored(document);
    spec.is_ok_and(|spec| spec.kind == Kind::Service && spec.replicas == 0)
}
