//! Waits for a rollout and reports its progress.

use super::feed::Feed;
use super::stack::Member;
use super::verdict::{self, State};
use ops_context::failure::is_connection_lost;
use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use client::types::{App, AppPhase, Container, Pod, PodDetail, Why};
use client::{Error, routes};
use compact::BTreeMap;
use gossip::Record;
use records::Submission;
use releases::Stage;
use sched::spec::Kind;

use super::conflict;
use super::outcome::{End, Outcome};
use super::program::Program;
use super::stop::{gone, stop_program};
use super::trial::{CRASHES_MAX, Trial};
use crate::specs::from_image;
use ops_context::context::{Context, split_namespace};
use ops_objects::pod::logs;

/// The number of log lines shown for a crashed container.
const LAST_LINES: usize = 10;

/// If no pod is placed by then, the scheduler's reason is reported.
const WHY_AFTER: Duration = Duration::from_secs(3);

/// The reason of an app that is undone because of another one.
pub const RELEASE_FAILED: &str = "its release has failed";

/// A step of a rollout.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// A replica has changed its state. `text` names the replica, its state and its node.
    Replica { elapsed: Duration, text: &'a str, has_problem: bool },
    /// The current replica counts.
    Counts { ready: u32, desired: u32 },
    /// No replica has been placed for a while; `why` is the scheduler's explanation.
    NoReplica { why: &'a str },
    /// All replicas are ready or have completed. `text` says since when, or what is left.
    Ready { text: &'a str },
    /// The rollout has an outcome.
    End(End),
}

/// Receives each step with its `NAMESPACE/APP`. Concurrent rollouts share it.
pub type Observer = dyn Fn(&str, Progress<'_>);

/// How to wait for a rollout.
pub struct WaitOptions {
    /// Return as soon as the change is submitted.
    pub detach: bool,
    pub timeout: Duration,
    pub progress: Box<Observer>,
}

/// Waits for a submission to roll out, unless `options` say not to or the app has no pods.
///
/// # Errors
/// Another submission superseded it, or no node answers.
pub async fn wait(context: &Context, ours: &Record, options: &WaitOptions) -> Result<Outcome> {
    let Outcome { namespace, app, .. } = Outcome::of(ours, End::Submitted);
    let feed = Feed::new(&namespace, Some(&app));
    wait_from(context, (ours, &feed), options, &Cell::new(Some(Instant::now()))).await
}

/// As [`wait`], for an app that has to wait for others. Its timeout counts from `turn`.
pub async fn wait_from(
    context: &Context,
    (ours, feed): (&Record, &Feed),
    options: &WaitOptions,
    turn: &Cell<Option<Instant>>,
) -> Result<Outcome> {
    let member = Member::of(ours.clone());
    let is_address = |it: &Member| it.spec.as_ref().is_some_and(|it| it.serve.is_for_others());
    let Some(member) = member.filter(|it| !options.detach && !is_address(it)) else {
        return Ok(Outcome::of(ours, End::Submitted));
    };
    let (timeout, Submission { app, document, .. }) = (options.timeout, &member.submission);
    let mut wait = Wait {
        ours,
        turn,
        member: &member,
        name: member.name(),
        start: Instant::now(),
        timeout,
        progress: &*options.progress,
        seen: BTreeMap::new(),
        reported_watch: false,
        reported_why: false,
        fault: String::new(),
        first: Trial::of(ours),
        program: from_image::may_end(document).then(Program::default),
        output: Vec::new(),
    };
    let mut seen = 0;
    loop {
        let deadline = turn.get().unwrap_or(wait.start) + timeout;
        let (status, pods) = feed.next(context, (app, &mut seen), deadline).await?;
        let permit = feed.turn().await?;
        match wait.observe(&context.after_failover(), status.as_ref(), &pods).await {
            Ok(Some(outcome)) => {
                (options.progress)(&wait.name, Progress::End(outcome.outcome));
                return Ok(outcome);
            }
            Ok(None) => {}
            Err(error) if !is_connection_lost(&error) => return Err(error),
            Err(_) => {
                drop(permit);
                context.fail_over(deadline).await?;
            }
        }
    }
}

/// The state of one wait.
struct Wait<'a> {
    ours: &'a Record,
    member: &'a Member,
    turn: &'a Cell<Option<Instant>>,
    /// `NAMESPACE/APP`.
    name: String,
    start: Instant,
    timeout: Duration,
    progress: &'a Observer,
    /// The last line reported for each replica, by claim.
    seen: BTreeMap<String, String>,
    reported_watch: bool,
    reported_why: bool,
    /// How the update has failed, as last seen.
    fault: String,
    first: Trial,
    /// Set if the program may exit by itself; `output` then collects its output.
    program: Option<Program>,
    output: Vec<u8>,
}

impl Wait<'_> {
    /// Whether this much time has passed since the app's turn began.
    fn has_waited(&self, time: Duration) -> bool {
        self.turn.get().is_some_and(|since| since.elapsed() >= time)
    }

    /// Processes the app's current state. Returns the outcome once it is final.
    async fn observe(
        &mut self,
        context: &Context,
        status: Option<&App>,
        pods: &[Pod],
    ) -> Result<Option<Outcome>> {
        if self.member.spec.as_ref().is_some_and(|it| it.kind == Kind::Service && it.replicas == 0)
        {
            return self.scaled_to_zero(context, pods).await;
        }
        pods.iter().for_each(|pod| self.report(pod));
        if let Some(status) = status {
            let stage = conflict::later_stage(self.ours, status.rev);
            match stage {
                Some(Stage::Confirm) => self.first.watch = Duration::ZERO,
                Some(_) => return Ok(Some(self.undone().with_status(status))),
                None if status.rev > self.ours.rev => {
                    conflict::check(context, self.ours, self.start).await?
                }
                None => self.fault.clone_from(&status.fault),
            }
            (self.progress)(
                &self.name,
                Progress::Counts { ready: status.ready, desired: status.desired },
            );
            if (status.rev == self.ours.rev || stage.is_some())
                && let Some(outcome) = self.decide(context, status, pods).await?
            {
                return Ok(Some(outcome.with_status(status)));
            }
        }
        if status.is_none() {
            // The way back deletes a new app that holds the port of an old one.
            let now = context.record(&self.ours.key).await?.filter(Record::is_tombstone);
            if now.is_some_and(|now| conflict::later_stage(self.ours, now.rev).is_some()) {
                return Ok(Some(self.undone()));
            }
        }
        let late = self.has_waited(self.timeout);
        let is_stuck = pods.is_empty() && self.has_waited(WHY_AFTER) && !self.reported_why;
        if !late && !is_stuck {
            return Ok(None);
        }
        let (namespace, app) = split_namespace(&self.name);
        let path = routes::why(namespace, app);
        let why: Why = match context.endpoint.get(&path).await {
            // Then the status is outdated too.
            Err(error @ Error::Unreachable { .. }) => return Err(error.into()),
            why => why.unwrap_or_default(),
        };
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
            let is_crashing =
                pods.iter().any(|it| !it.ready && !it.over && it.restarts >= CRASHES_MAX);
            let outcome = Outcome { reason, is_crashing, ..Outcome::of(self.ours, End::Undecided) };
            return Ok(Some(match status {
                Some(status) => outcome.with_status(status),
                None => outcome,
            }));
        }
        // No node has room or is allowed to run it: say so without waiting for the timeout.
        self.reported_why = true;
        (self.progress)(&self.name, Progress::NoReplica { why });
        Ok(None)
    }

    async fn scaled_to_zero(&self, context: &Context, pods: &[Pod]) -> Result<Option<Outcome>> {
        if pods.iter().any(|pod| pod.node_alive) && !self.has_waited(self.timeout) {
            return Ok(None);
        }
        let (namespace, app) = split_namespace(&self.name);
        let left = self.timeout.saturating_sub(self.start.elapsed());
        gone(context, namespace, Some(app), left.as_secs()).await?;
        context.note(format!("{}: no replica is running (`replicas = 0`)", self.name));
        Ok(Some(Outcome::of(self.ours, End::Stopped)))
    }

    fn undone(&self) -> Outcome {
        let reason = if self.fault.is_empty() { RELEASE_FAILED } else { &self.fault }.to_owned();
        Outcome { reason, ..Outcome::of(self.ours, End::Undone) }
    }

    /// Reports a replica's state if it has changed.
    fn report(&mut self, pod: &Pod) {
        let state = match (pod.node_alive, pod.ready) {
            (false, _) => "lost",
            (true, true) => "ready",
            (true, false) => pod.state.as_str(),
        };
        let has_problem = matches!(state, "exited" | "failed") && !pod.reason.is_empty()
            || state == "running" && is_explained(pod);
        let why = if has_problem { format!(": {}", pod.reason) } else { String::new() };
        let text = format!("{} {state} on {} {}{why}", pod.name, pod.node, pod.ip);
        if self.seen.insert(pod.claim.clone(), text.clone()).as_ref() == Some(&text) {
            return;
        }
        let elapsed = self.start.elapsed();
        (self.progress)(&self.name, Progress::Replica { elapsed, text: &text, has_problem });
    }

    /// Decides the outcome once the connected node has our submission.
    async fn decide(
        &mut self,
        context: &Context,
        status: &App,
        pods: &[Pod],
    ) -> Result<Option<Outcome>> {
        let name = self.name.clone();
        let ended = |outcome, reason| Some(Outcome { reason, ..Outcome::of(self.ours, outcome) });
        // An active run keeps its version, so nothing waits for it. A new app has no phase until
        // its coordinator has reported one.
        if let AppPhase::Scheduled | AppPhase::Placing | AppPhase::Running | AppPhase::Other(_) =
            status.phase
            && let Some(next) = &status.next_run
        {
            context.note(format!("{name}: runs next at {next}"));
            let next_run = Some(next.clone());
            return Ok(Some(Outcome { next_run, ..Outcome::of(self.ours, End::Scheduled) }));
        }
        let trial = (&mut self.first, self.start.elapsed());
        let verdict = verdict::judge(self.member, Some(status), pods, trial);
        let culprit =
            pods.iter().find(|pod| verdict.is_final && verdict.claim.as_ref() == Some(&pod.claim));
        if let Some(pod) = culprit.filter(|pod| pod.over) {
            let logs = log_excerpt(context, pod).await;
            let of = format!("{}/{}", pod.namespace, pod.name);
            let reason = &pod.reason;
            return Ok(ended(
                End::Failed,
                format!(
                    "{of} failed and is not restarted, because of its `restart` policy: {reason}{logs}"
                ),
            ));
        }
        if !status.on_trial
            && let Some(outcome) = self.program(context, status, pods).await?
        {
            return Ok(Some(outcome));
        }
        let all_ready = status.ready >= status.desired && status.desired > 0;
        if matches!(verdict.state, State::Undone | State::Paused) && !status.fault.is_empty() {
            return Ok(Some(failed(context, status, self.ours)));
        }
        if let Some(pod) = culprit {
            let logs = log_excerpt(context, pod).await;
            let reason =
                format!("{}/{} keeps crashing: {}{logs}", pod.namespace, pod.name, pod.reason);
            let exit_code = self.program.as_ref().and_then(Program::failing);
            let outcome = Outcome::of(self.ours, End::Failed);
            return Ok(Some(Outcome { reason, exit_code, ..outcome }));
        }
        // The watch period ends at the timeout at the latest.
        let is_late =
            all_ready && !status.on_trial && !status.undone && self.has_waited(self.timeout);
        if verdict.state != State::Succeeded && !is_late {
            if all_ready && !status.undone && !self.reported_watch {
                self.reported_watch = true;
                let watch = match status.on_trial {
                    true => "for the `watch` period before the update is complete".to_owned(),
                    false => {
                        format!("for {} s (the `watch` period)", self.first.watch.as_secs_f64())
                    }
                };
                let text = &format!("all replicas are ready; watching them {watch}");
                (self.progress)(&name, Progress::Ready { text });
            }
            return Ok(None);
        }
        conflict::check(context, self.ours, self.start).await?;
        // A completed pod goes with its node.
        let completed = pods.iter().any(|pod| pod.over && pod.state == "completed")
            || (pods.is_empty() && status.phase == AppPhase::Completed);
        let since = self.first.ready_since.unwrap_or_else(|| self.start.elapsed()).as_secs_f64();
        let (ready, desired) = (status.ready, status.desired);
        let word = if completed { "completed" } else { "ready" };
        let text = &format!("{ready} of {desired} {word} after {since:.2} s");
        (self.progress)(&name, Progress::Ready { text });
        Ok(ended(if completed { End::Completed } else { End::Served }, String::new()))
    }

    /// Returns the outcome of a program that exits by itself, once it is known.
    async fn program(
        &mut self,
        context: &Context,
        status: &App,
        pods: &[Pod],
    ) -> Result<Option<Outcome>> {
        let Some(program) = &mut self.program else { return Ok(None) };
        let ended = ended(context, pods).await;
        // Read the output now: the program restarts soon and would write it again.
        for pod in program.observe(self.start.elapsed(), pods, &ended) {
            self.output.extend(logs::output(context, pod, None).await?);
        }
        if program.is_done(status.desired) {
            conflict::check(context, self.ours, self.start).await?;
            stop_program(context, split_namespace(&self.name), self.timeout).await?;
            let output = Some(std::mem::take(&mut self.output));
            let outcome = Outcome::of(self.ours, End::Completed);
            return Ok(Some(Outcome { output, exit_code: Some(0), ..outcome }));
        }
        let Some(code) = program.failure(self.start.elapsed(), self.timeout) else {
            return Ok(None);
        };
        let Some(pod) = pods.first() else { return Ok(None) };
        let logs = log_excerpt(context, pod).await;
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
fn failed(context: &Context, status: &App, ours: &Record) -> Outcome {
    let (name, generation) = (format!("{}/{}", status.namespace, status.app), status.generation);
    context.note(format!("{name}: the update to generation {generation} failed: {}", status.fault));
    let end = if status.undone {
        context.note(format!(
            "{name}: rolled back; the previous version runs in {} replicas",
            status.ready
        ));
        End::Undone
    } else {
        context.note(format!(
            "{name}: rollout paused; submit a corrected spec with `quelea run`, or go back with \
             `quelea rollback`"
        ));
        End::Paused
    };
    Outcome { reason: status.fault.clone(), ..Outcome::of(ours, end) }
}

/// Whether a running replica gives a specific reason for not being ready.
fn is_explained(pod: &Pod) -> bool {
    !pod.reason.is_empty() && pod.reason != sched::record::UNREADY_TEXT
}

/// Formats a replica's last log lines, or a hint if there are none, for the end of a message.
async fn log_excerpt(context: &Context, pod: &Pod) -> String {
    let name = format!("{}/{}", pod.namespace, pod.name);
    let lines = logs::last_lines(context, pod, LAST_LINES).await.unwrap_or_default();
    match lines.is_empty() {
        true => format!("\n`quelea logs {name}` prints the pod's output"),
        false => format!("\nLast log lines (`quelea logs {name}`):\n{lines}"),
    }
}
