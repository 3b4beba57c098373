//! Triggers a run of a cron app, and confirms that it has begun.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::types::AppPhase;
use records::Submission;
use sched::spec::{Kind, schedule};

use super::deployment::Deployment;
use super::outcome::{End, Outcome};
use super::submit::submit;
use super::watch::AppWatcher;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::undecided;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the previous run may delay this one. Its minute is over by then.
const PREVIOUS_RUN_TIMEOUT: Duration = Duration::from_secs(65);
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The runs of a cron app. Each is named by its minute, so a minute has at most one.
struct Runs {
    /// The last that has a pod; 0 for none.
    last: u32,
    is_in_progress: bool,
}

impl Runs {
    fn of(watcher: &AppWatcher) -> Self {
        let state = watcher.apps.values().next();
        let pods = || state.into_iter().flat_map(|state| &state.pods);
        let runs = pods().filter_map(|pod| pod.name.rsplit_once('.')?.1.parse().ok());
        let phase = state.and_then(|state| state.app.as_ref()).map(|app| &app.phase);
        let is_running = pods().any(|pod| pod.node_alive && !pod.over);
        Self {
            last: runs.max().unwrap_or(0),
            is_in_progress: is_running || matches!(phase, Some(AppPhase::Placing | AppPhase::Held)),
        }
    }
}

/// Triggers a run, after waiting for the previous one if necessary.
pub async fn run_now(context: &Context, app: &str) -> Result<Outcome> {
    let (namespace, app) = split_namespace(app);
    let name = format!("{namespace}/{app}");
    let now = cron_app(context, namespace, app).await?;
    let mut watcher = AppWatcher::new(&context.endpoint, Some(namespace), Some(app)).await?;
    let previous = Runs::of(&watcher).last;
    let (began, mut has_waited) = (Instant::now(), false);
    let outcome = loop {
        let (runs, run) = (Runs::of(&watcher), schedule::minute(setup::host::wall_ms()));
        if runs.last > previous {
            // A scheduled run has begun since the request, and serves it.
            let outcome = Outcome { outcome: End::Submitted, ..Outcome::unchanged(&now) };
            break Outcome { run: Some(runs.last), ..outcome };
        }
        if !runs.is_in_progress && run > previous {
            let now = cron_app(context, namespace, app).await?;
            let ours = submit(context, Submission { run, ..now }).await?;
            wait_for_pod(&mut watcher, &name, run).await?;
            break Outcome { run: Some(run), ..Outcome::of(&ours, End::Submitted) };
        }
        let obstacle = match runs.is_in_progress {
            true => "the previous run is still in progress",
            false => "the cron app has already run in this minute, and runs at most once a minute",
        };
        if began.elapsed() > PREVIOUS_RUN_TIMEOUT {
            bail!(
                "no run of {name} was triggered: {obstacle}; see `quelea ps {name}`, and try again later"
            );
        }
        if !std::mem::replace(&mut has_waited, true) {
            context.note(format!("{name}: {obstacle}; waiting for up to a minute"));
        }
        watcher.next(POLL_INTERVAL).await?;
    };
    let run = outcome.run.unwrap_or_default();
    context.note(format!("{name}.{run} is starting; `quelea logs -f {name}` shows its output"));
    Ok(outcome)
}

/// Returns the newest submission of an app that can be triggered.
async fn cron_app(context: &Context, namespace: &str, app: &str) -> Result<Submission> {
    let now = Deployment::get(context, namespace, app).await?.newest;
    if !now.spec().is_ok_and(|spec| spec.kind == Kind::Cron) {
        bail!(
            "{namespace}/{app} is not a cron app; `quelea restart {namespace}/{app}` runs a job again"
        );
    }
    if now.stopped {
        bail!("{namespace}/{app} is stopped: run `quelea start {namespace}/{app}` first");
    }
    Ok(now)
}

async fn wait_for_pod(watcher: &mut AppWatcher, name: &str, run: u32) -> Result<()> {
    let began = Instant::now();
    while Runs::of(watcher).last < run {
        if began.elapsed() > BEGIN_TIMEOUT {
            let seconds = BEGIN_TIMEOUT.as_secs();
            return Err(undecided(match Runs::of(watcher).is_in_progress {
                true => format!(
                    "{name}.{run} is still pending after {seconds} s; `quelea why {name}` shows what it waits for"
                ),
                false => format!(
                    "the cron run {name}.{run} has not started after {seconds} s; check that this machine's clock agrees with the nodes'"
                ),
            }));
        }
        watcher.next(POLL_INTERVAL).await?;
    }
    Ok(())
}
