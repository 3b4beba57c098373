//! Waits until an app is what was submitted: shows a bar on a terminal, one line a change elsewhere.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use client::printable::printable;
use client::types::{App, Container, Pod, PodDetail, Why};
use gossip::Record;
use indicatif::{ProgressBar, ProgressStyle};
use records::Submission;

use super::conflict;
use super::from_image;
use super::outcome::{End, Outcome};
use super::program::Program;
use super::trial::{Trial, Verdict};
use super::{LOOK_EVERY, gone, last_words, stop_program, wants_none};
use crate::cmd::app::watch::Watched;
use crate::context::{Context, split_namespace};
use crate::output;

/// When nothing was placed by then, why is told.
const WHY_AFTER: Duration = Duration::from_secs(3);

/// Waits for what was submitted.
///
/// # Errors
/// Another submission counts, or the node that is asked has gone.
pub(crate) async fn wait(context: &Context, ours: &Record, timeout: Duration) -> Result<Outcome> {
    wait_with(context, ours, timeout, output::fancy()).await
}

/// As [`wait`]. Of several that wait at once none has a bar.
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
    if wants_none(&document) {
        gone(context, &namespace, Some(&app), timeout.as_secs()).await?;
        eprintln!("{namespace}/{app}: none of it runs, as `replicas = 0` wants it");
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
        told_watch: false,
        told_why: false,
        first: Trial::of(ours),
        program: from_image::may_end(&document).then(Program::default),
        output: Vec::new(),
    };
    let mut apps = Watched::new(&context.endpoint, Some(&namespace), Some(&app)).await?;
    loop {
        let now = apps.apps.values().next();
        let status = now.and_then(|of| of.app.clone());
        let pods = now.map(|of| of.pods.clone()).unwrap_or_default();
        let looked = wait.look(status.as_ref(), &pods).await;
        if let (Some(bar), Ok(Some(outcome))) = (&wait.bar, &looked) {
            match outcome.outcome {
                End::Served | End::Completed => bar.finish_and_clear(),
                _ => bar.abandon(),
            }
        }
        if let Some(outcome) = looked? {
            return Ok(outcome);
        }
        apps.next(LOOK_EVERY).await?;
    }
}

/// An app that is waited for.
struct Wait<'a> {
    context: &'a Context,
    ours: &'a Record,
    /// `NAMESPACE/APP`.
    name: String,
    start: Instant,
    timeout: Duration,
    bar: Option<ProgressBar>,
    /// What was said last of each replica, by its claim.
    seen: BTreeMap<String, String>,
    told_watch: bool,
    told_why: bool,
    first: Trial,
    /// Where its program may end by itself, and what it wrote then.
    program: Option<Program>,
    output: Vec<u8>,
}

impl Wait<'_> {
    /// Takes in how the app is now; what became of it, once that is certain.
    async fn look(&mut self, status: Option<&App>, pods: &[Pod]) -> Result<Option<Outcome>> {
        pods.iter().for_each(|pod| self.tell(pod));
        if let Some(status) = status {
            if status.rev > self.ours.rev {
                conflict::check(self.context, self.ours, self.start).await?;
            }
            if let Some(bar) = &self.bar {
                bar.set_length(u64::from(status.desired));
                bar.set_position(u64::from(status.ready));
            }
            if status.rev == self.ours.rev
                && let Some(outcome) = self.judge(status, pods).await?
            {
                return Ok(Some(outcome.seen(status)));
            }
        }
        let late = self.start.elapsed() >= self.timeout;
        let is_stuck = pods.is_empty() && self.start.elapsed() >= WHY_AFTER && !self.told_why;
        if !late && !is_stuck {
            return Ok(None);
        }
        let path = format!("/v1/apps/{}/why", self.name);
        let why: Why = self.context.endpoint.get(&path).await.unwrap_or_default();
        let why = why.text.trim_end();
        if late {
            let seconds = self.timeout.as_secs();
            let name = &self.name;
            let reason = match status.is_some_and(|status| status.on_trial) {
                true => format!(
                    "the update of {name} is undecided after {seconds} s; it goes on\n{why}"
                ),
                false => format!("{name} is not ready after {seconds} s\n{why}"),
            };
            let outcome = Outcome { reason, ..Outcome::of(self.ours, End::Undecided) };
            return Ok(Some(match status {
                Some(status) => outcome.seen(status),
                None => outcome,
            }));
        }
        // Nowhere is room for it, or nobody may run it: that need not wait for the end.
        self.told_why = true;
        match &self.bar {
            Some(bar) => bar.println(printable(why)),
            None => eprintln!("{why}"),
        }
        Ok(None)
    }

    /// Says what a replica does now, if that is new.
    fn tell(&mut self, pod: &Pod) {
        let state = if pod.ready { "ready" } else { pod.state.as_str() };
        let fell = matches!(state, "exited" | "failed") && !pod.reason.is_empty()
            || state == "running" && is_explained(pod);
        let why = if fell { format!(": {}", pod.reason) } else { String::new() };
        let text = format!("{} {state} on {} {}{why}", pod.name, pod.node, pod.ip);
        if self.seen.insert(pod.claim.clone(), text.clone()).as_ref() == Some(&text) {
            return;
        }
        match &self.bar {
            // What went wrong is not overwritten by what comes next.
            Some(bar) if fell => bar.println(printable(&text)),
            Some(bar) => bar.set_message(printable(&text).into_owned()),
            None => {
                eprintln!("{:7.3} s  {}", self.start.elapsed().as_secs_f64(), text.trim_end());
            }
        }
    }

    /// What became of our submission, which the node asked has.
    async fn judge(&mut self, status: &App, pods: &[Pod]) -> Result<Option<Outcome>> {
        let (context, name) = (self.context, self.name.clone());
        let ended = |outcome, reason| Some(Outcome { reason, ..Outcome::of(self.ours, outcome) });
        if let Some(pod) = pods.iter().find(|pod| is_lost(pod, status)) {
            let words = last_words(context, pod).await;
            let of = format!("{}/{}", pod.namespace, pod.name);
            let reason = &pod.reason;
            return Ok(ended(
                End::Failed,
                format!(
                    "{of} failed, and its spec wants no other start (`restart`): {reason}{words}"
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
        let whole = status.ready >= status.desired && status.desired > 0;
        if !status.fault.is_empty() && (whole || !status.undone) {
            return Ok(Some(failed(status, self.ours)));
        }
        let now = self.start.elapsed();
        let verdict = self.first.look(now, whole, pods);
        if let Verdict::Falls(pod) = verdict {
            let words = last_words(context, pod).await;
            let reason = format!(
                "{}/{} ends again and again: {}{words}",
                pod.namespace, pod.name, pod.reason
            );
            let exit_code = self.program.as_ref().and_then(Program::failing);
            let outcome = Outcome::of(self.ours, End::Failed);
            return Ok(Some(Outcome { reason, exit_code, ..outcome }));
        }
        // Nobody wants to wait for longer.
        let served = matches!(verdict, Verdict::Passed) || whole && now >= self.timeout;
        if !served || status.on_trial {
            if whole && !self.told_watch {
                self.told_watch = true;
                let watch = match status.on_trial {
                    true => "for a while (`watch`) before it counts as done".to_owned(),
                    false => format!("for {} s (`watch`)", self.first.watch.as_secs_f64()),
                };
                eprintln!("{name}: all are ready; watched {watch}");
            }
            return Ok(None);
        }
        conflict::check(context, self.ours, self.start).await?;
        let completed = pods.iter().any(|pod| pod.over && pod.state == "completed");
        let since = self.first.whole_since.unwrap_or_else(|| self.start.elapsed()).as_secs_f64();
        let (ready, desired) = (status.ready, status.desired);
        let word = if completed { "completed" } else { "ready" };
        eprintln!("{name}: {ready} of {desired} {word} after {since:.2} s");
        Ok(ended(if completed { End::Completed } else { End::Served }, String::new()))
    }

    /// The result of a program that ends by itself, once there is one.
    async fn program(&mut self, status: &App, pods: &[Pod]) -> Result<Option<Outcome>> {
        let Some(program) = &mut self.program else { return Ok(None) };
        let ended = ended(self.context, pods).await;
        // At once: it is started again soon, and writes the same once more.
        for pod in program.look(self.start.elapsed(), pods, &ended) {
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
        let words = last_words(self.context, pod).await;
        let reason = format!(
            "{}/{} ends again and again with exit code {code}; `quelea stop {}` has it started no more{words}",
            pod.namespace, pod.name, self.name
        );
        let outcome = Outcome::of(self.ours, End::Failed);
        Ok(Some(Outcome { reason, exit_code: Some(code), ..outcome }))
    }
}

/// The only container of each replica whose program has ended, by its claim. A node that does not say is passed over.
async fn ended(context: &Context, pods: &[Pod]) -> BTreeMap<String, Container> {
    let mut ended = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.state == "exited") {
        let Ok(endpoint) = context.reach(&pod.node).await else { continue };
        let path = format!("/v1/pods/{}/{}", pod.namespace, pod.name);
        let Ok(detail) = endpoint.get::<PodDetail>(&path).await else { continue };
        if let ([container], true) = (detail.containers.as_slice(), detail.claim == pod.claim) {
            ended.insert(pod.claim.clone(), container.clone());
        }
    }
    ended
}

/// Says what became of an update that failed.
fn failed(status: &App, ours: &Record) -> Outcome {
    let (name, generation) = (format!("{}/{}", status.namespace, status.app), status.generation);
    eprintln!("{name}: the update to generation {generation} failed: {}", status.fault);
    let end = if status.undone {
        eprintln!("{name}: undone; what was there before it runs in {} replicas", status.ready);
        End::Undone
    } else {
        eprintln!(
            "{name}: paused; submit another spec to go on, or the one before it (`quelea history`)"
        );
        End::Paused
    };
    Outcome { reason: status.fault.clone(), ..Outcome::of(ours, end) }
}

/// Whether a replica that runs says what keeps it from being ready, beyond that something does.
fn is_explained(pod: &Pod) -> bool {
    !pod.reason.is_empty() && pod.reason != sched::record::UNREADY_WORDS
}

/// Whether a replica of what was submitted has failed for good.
fn is_lost(pod: &Pod, app: &App) -> bool {
    pod.over && pod.state == "failed" && pod.generation == app.generation
}
