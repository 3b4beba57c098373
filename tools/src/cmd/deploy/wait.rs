//! Waits for a rollout. Shows a progress bar on a terminal, and one line per change otherwise.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use client::printable::printable;
use client::routes;
use client::types::{App, Container, Pod, PodDetail, Why};
use gossip::Record;
use indicatif::{ProgressBar, ProgressStyle};
use records::Submission;

use super::conflict;
use super::from_image;
use super::outcome::{End, Outcome};
use super::program::Program;
use super::trial::{Trial, Verdict};
use super::{POLL_INTERVAL, gone, has_zero_replicas, log_excerpt, stop_program};
use crate::cmd::app::watch::AppWatcher;
use crate::context::{Context, split_namespace};
use crate::output;

/// If no pod is placed by then, the scheduler's reason is printed.
const WHY_AFTER: Duration = Duration::from_secs(3);

/// Waits for a submission to roll out.
///
/// # Errors
/// Another submission superseded it, or the connection to the node is lost.
pub(crate) async fn wait(context: &Context, ours: &Record, timeout: Duration) -> Result<Outcome> {
    wait_with(context, ours, timeout, output::fancy()).await
}

/// Like [`wait`]; concurrent waits pass `has_bar = false`.
pub(super) async fn wait_with(
    context: &Context,
    ours: &Record,
    timeout: Duration,
    has_bar: bool,
) -> Result<Outcome> {
    let document = ours.body.as_ref().and_then(|body| Submission::from_body(body).ok());
    let document = document.map(|submission| submission.document).unwrap_or_default();
    let submitted = Outcome::of(ours, End::Stopped);
    let (namespace, app) = (submitted.namespace.clone(), submitted.app.clone());
    if has_zero_replicas(&document) {
        gone(context, &namespace, Some(&app), timeout.as_secs()).await?;
        eprintln!("{namespace}/{app}: no replica is running (`replicas = 0`)");
        return Ok(submitted);
    }
    let bar = has_bar.then(|| {
        let style = ProgressStyle::with_template("{bar:30} {pos}/{len} ready  {wide_msg}");
        ProgressBar::new(1).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    });
    let mut wait = Wait {
        context,
        ours,
        name: submitted.name(),
        start: Instant::now(),
        timeout,
        bar,
        seen: BTreeMap::new(),
        reported_watch: false,
        reported_why: false,
        first: Trial::of(ours),
        program: from_image::may_end(&document).then(Program::default),
        output: Vec::new(),
    };
    let mut apps = AppWatcher::new(&context.endpoint, Some(&namespace), Some(&app)).await?;
    loop {
        let now = apps.apps.values().next();
        let status = now.and_then(|of| of.app.clone());
        let pods = now.map(|of| of.pods.clone()).unwrap_or_default();
        let result = wait.observe(status.as_ref(), &pods).await;
        if let (Some(bar), Ok(Some(outcome))) = (&wait.bar, &result) {
            match outcome.outcome {
                End::Served | End::Completed => bar.finish_and_clear(),
                _ => bar.abandon(),
            }
        }
        if let Some(outcome) = result? {
            return Ok(outcome);
        }
        apps.next(POLL_INTERVAL).await?;
    }
}

/// The state of one wait.
struct Wait<'a> {
    context: &'a Context,
    ours: &'a Record,
    /// `NAMESPACE/APP`.
    name: String,
    start: Instant,
    timeout: Duration,
    bar: Option<ProgressBar>,
    /// The last line printed for each replica, by claim.
    seen: BTreeMap<String, String>,
    reported_watch: bool,
    reported_why: bool,
    first: Trial,
    /// Set if the program may exit by itself; `output` then collects its output.
    program: Option<Program>,
    output: Vec<u8>,
}

impl Wait<'_> {
    /// Processes the app's current state. Returns the outcome once it is final.
    async fn observe(&mut self, status: Option<&App>, pods: &[Pod]) -> Result<Option<Outcome>> {
        pods.iter().for_each(|pod| self.report(pod));
        if let Some(status) = status {
            if status.rev > self.ours.rev {
                conflict::check(self.context, self.ours, self.start).await?;
            }
            if let Some(bar) = &self.bar {
                bar.set_length(u64::from(status.desired));
                bar.set_position(u64::from(status.ready));
            }
            if status.rev == self.ours.rev
                && let Some(outcome) = self.decide(status, pods).await?
            {
                return Ok(Some(outcome.with_status(status)));
            }
        }
        let late = self.start.elapsed() >= self.timeout;
        let is_stuck = pods.is_empty() && self.start.elapsed() >= WHY_AFTER && !self.reported_why;
        if !late && !is_stuck {
            return Ok(None);
        }
        let (namespace, app) = split_namespace(&self.name);
        let path = routes::why(namespace, app);
        let why: Why = self.context.endpoint.get(&path).await.unwrap_or_default();
        let why = why.text.trim_end();
        if late {
            let seconds = self.timeout.as_secs();
            let name = &self.name;
            let reason = match status.is_some_and(|status| status.on_trial) {
                true => {
                    format!("the update of {name} is still in progress after {seconds} s\n{why}")
                }
                false => format!("{name} is not ready after {seconds} s\n{why}"),
            };
            let outcome = Outcome { reason, ..Outcome::of(self.ours, End::Undecided) };
            return Ok(Some(match status {
                Some(status) => outcome.with_status(status),
                None => outcome,
            }));
        }
        // No node has room or is allowed to run it: say so without waiting for the timeout.
        self.reported_why = true;
        match &self.bar {
            Some(bar) => bar.println(printable(why)),
            None => eprintln!("{why}"),
        }
        Ok(None)
    }

    /// Prints a replica's state if it has changed.
    fn report(&mut self, pod: &Pod) {
        let state = if pod.ready { "ready" } else { pod.state.as_str() };
        let has_problem = matches!(state, "exited" | "failed") && !pod.reason.is_empty()
            || state == "running" && is_explained(pod);
        let why = if has_problem { format!(": {}", pod.reason) } else { String::new() };
        let text = format!("{} {state} on {} {}{why}", pod.name, pod.node, pod.ip);
        if self.seen.insert(pod.claim.clone(), text.clone()).as_ref() == Some(&text) {
            return;
        }
        match &self.bar {
            // Failures stay visible instead of being overwritten by the next message.
            Some(bar) if has_problem => bar.println(printable(&text)),
            Some(bar) => bar.set_message(printable(&text).into_owned()),
            None => {
                eprintln!("{:7.3} s  {}", self.start.elapsed().as_secs_f64(), text.trim_end());
            }
        }
    }

    /// Decides the outcome once the connected node has our submission.
    async fn decide(&mut self, status: &App, pods: &[Pod]) -> Result<Option<Outcome>> {
        let (context, name) = (self.context, self.name.clone());
        let ended = |outcome, reason| Some(Outcome { reason, ..Outcome::of(self.ours, outcome) });
        if let Some(pod) = pods.iter().find(|pod| is_lost(pod, status)) {
            let logs = log_excerpt(context, pod).await;
            let of = format!("{}/{}", pod.namespace, pod.name);
            let reason = &pod.reason;
            return Ok(ended(
                End::Failed,
                format!(
                    "{of} failed, and its `restart` policy does not restart it: {reason}{logs}"
                ),
            ));
        }
        if status.phase == "scheduled"
            && let Some(next) = &status.next_run
        {
            eprintln!("{name}: runs next at {next}");
            let next_run = Some(next.clone());
            return Ok(Some(Outcome { next_run, ..Outcome::of(self.ours, End::Scheduled) }));
        }
        if !status.on_trial
            && let Some(outcome) = self.program(status, pods).await?
        {
            return Ok(Some(outcome));
        }
        let all_ready = status.ready >= status.desired && status.desired > 0;
        if !status.fault.is_empty() && (all_ready || !status.undone) {
            return Ok(Some(failed(status, self.ours)));
        }
        let now = self.start.elapsed();
        let verdict = self.first.observe(now, all_ready, pods);
        if let Verdict::CrashLoop(pod) = verdict {
            let logs = log_excerpt(context, pod).await;
            let reason =
                format!("{}/{} keeps crashing: {}{logs}", pod.namespace, pod.name, pod.reason);
            let exit_code = self.program.as_ref().and_then(Program::failing);
            let outcome = Outcome::of(self.ours, End::Failed);
            return Ok(Some(Outcome { reason, exit_code, ..outcome }));
        }
        // The watch period ends at the timeout at the latest.
        let served = matches!(verdict, Verdict::Passed) || all_ready && now >= self.timeout;
        if !served || status.on_trial {
            if all_ready && !self.reported_watch {
                self.reported_watch = true;
                let watch = match status.on_trial {
                    true => "for the `watch` period before the update counts as done".to_owned(),
                    false => format!("for {} s (`watch`)", self.first.watch.as_secs_f64()),
                };
                eprintln!("{name}: all replicas are ready; watching them {watch}");
            }
            return Ok(None);
        }
        conflict::check(context, self.ours, self.start).await?;
        let completed = pods.iter().any(|pod| pod.over && pod.state == "completed");
        let since = self.first.ready_since.unwrap_or_else(|| self.start.elapsed()).as_secs_f64();
        let (ready, desired) = (status.ready, status.desired);
        let word = if completed { "completed" } else { "ready" };
        eprintln!("{name}: {ready} of {desired} {word} after {since:.2} s");
        Ok(ended(if completed { End::Completed } else { End::Served }, String::new()))
    }

    /// Returns the outcome of a program that exits by itself, once it is known.
    async fn program(&mut self, status: &App, pods: &[Pod]) -> Result<Option<Outcome>> {
        let Some(program) = &mut self.program else { return Ok(None) };
        let ended = ended(self.context, pods).await;
        // Read the output now: the program restarts soon and would write it again.
        for pod in program.observe(self.start.elapsed(), pods, &ended) {
            self.output.extend(crate::cmd::pod::logs::output(self.context, pod, None).await?);
        }
        if program.is_done(status.desired) {
            conflict::check(self.context, self.ours, self.start).await?;
            stop_program(self.context, split_namespace(&self.name), self.timeout).await?;
            let output = Some(std::mem::take(&mut self.output));
            let outcome = Outcome::of(self.ours, End::Completed);
            return Ok(Some(Outcome { output, exit_code: Some(0), ..outcome }));
        }
        let Some(code) = program.failure(self.start.elapsed(), self.timeout) else {
            return Ok(None);
        };
        let Some(pod) = pods.first() else { return Ok(None) };
        let logs = log_excerpt(self.context, pod).await;
        let reason = format!(
            "{}/{} keeps crashing with exit code {code}; `quelea stop {}` stops the restarts{logs}",
            pod.namespace, pod.name, self.name
        );
        let outcome = Outcome::of(self.ours, End::Failed);
        Ok(Some(Outcome { reason, exit_code: Some(code), ..outcome }))
    }
}

/// Returns the single container of each exited replica, by claim. Unreachable nodes are skipped.
async fn ended(context: &Context, pods: &[Pod]) -> BTreeMap<String, Container> {
    let mut ended = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.state == "exited") {
        let Ok(endpoint) = context.reach(&pod.node).await else { continue };
        let path = routes::pod(&pod.namespace, &pod.name);
        let Ok(detail) = endpoint.get::<PodDetail>(&path).await else { continue };
        if let ([container], true) = (detail.containers.as_slice(), detail.claim == pod.claim) {
            ended.insert(pod.claim.clone(), container.clone());
        }
    }
    ended
}

/// Reports a failed update.
fn failed(status: &App, ours: &Record) -> Outcome {
    let (name, generation) = (format!("{}/{}", status.namespace, status.app), status.generation);
    eprintln!("{name}: the update to generation {generation} failed: {}", status.fault);
    let end = if status.undone {
        eprintln!("{name}: rolled back; the previous version runs in {} replicas", status.ready);
        End::Undone
    } else {
        eprintln!(
            "{name}: paused; submit a corrected spec, or the previous one (`quelea history`)"
        );
        End::Paused
    };
    Outcome { reason: status.fault.clone(), ..Outcome::of(ours, end) }
}

/// Whether a running replica gives a specific reason for not being ready.
fn is_explained(pod: &Pod) -> bool {
    !pod.reason.is_empty() && pod.reason != sched::record::UNREADY_TEXT
}

/// Whether a replica of this generation has failed permanently.
fn is_lost(pod: &Pod, app: &App) -> bool {
    pod.over && pod.state == "failed" && pod.generation == app.generation
}
