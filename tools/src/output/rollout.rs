//! Shows a rollout: live lines on a terminal and one line per change otherwise, then the
//! outcome as text, as JSON and as an exit code.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use compact::BTreeSet;

use super::{Format, fancy, json, live};
use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::wait::{Progress, WaitOptions};
use crate::ops::context::Context;
use crate::ops::failure::Code;

/// Returns options that show the rollouts of a command.
#[must_use]
pub fn show(detach: bool, timeout_s: u64) -> WaitOptions {
    let options = show_lines(detach, timeout_s);
    if fancy() { WaitOptions { progress: Box::new(live::draw), ..options } } else { options }
}

/// Like [`show`], but as a log also on a terminal.
#[must_use]
pub fn show_lines(detach: bool, timeout_s: u64) -> WaitOptions {
    let log = RefCell::new(Log::default());
    let progress = Box::new(move |app: &str, progress: Progress<'_>| {
        log.borrow_mut().lines(app, progress).iter().for_each(|line| eprintln!("{line}"));
    });
    WaitOptions { detach, timeout: Duration::from_secs(timeout_s), progress }
}

/// The lines of rollouts. A pod that keeps crashing would repeat its own.
#[derive(Default)]
struct Log {
    /// By app: each state of a replica, and how often it has been a failure.
    seen: BTreeMap<String, BTreeMap<String, u32>>,
}

impl Log {
    fn lines(&mut self, app: &str, progress: Progress<'_>) -> Vec<String> {
        match progress {
            Progress::Ready { text } => vec![format!("{app}: {text}")],
            Progress::Replica { elapsed, text, has_problem } => {
                let (seen, text) = (self.seen.entry(app.into()).or_default(), text.trim_end());
                let is_repeated = seen.contains_key(text) && seen.values().any(|count| *count > 0);
                *seen.entry(text.into()).or_default() += u32::from(has_problem);
                let line = || format!("{:7.3} s  {text}", elapsed.as_secs_f64());
                Vec::from_iter((!is_repeated).then(line))
            }
            Progress::NoReplica { why } => vec![why.to_owned()],
            Progress::End(_) => {
                let all = self.seen.remove(app).into_iter().flatten();
                let repeated = all.filter(|(_, count)| *count > 1);
                repeated.map(|(text, count)| format!("{count:3} times  {text}")).collect()
            }
            Progress::Counts { .. } => Vec::new(),
        }
    }
}

/// Prints an app's outcome and returns the exit code.
///
/// # Errors
/// Standard output cannot be written.
pub fn finish(context: &Context, format: Format, outcome: &Outcome) -> Result<ExitCode> {
    let last = live::end().filter(|_| matches!(outcome.outcome, End::Served | End::Completed));
    if let Some(text) = last {
        eprintln!("{}: {text}", outcome.name());
    }
    print_failure(outcome);
    match format {
        Format::Json => json(outcome)?,
        Format::Name => println!("{}", outcome.name()),
        Format::Table | Format::Wide => {
            let output = outcome.output.as_deref().unwrap_or_default();
            let mut out = std::io::stdout().lock();
            let written = out.write_all(output).and_then(|()| out.flush());
            written.context("cannot write the app's output")?;
        }
    }
    Ok(number(outcome, context).into())
}

/// Like [`finish`], for the apps of one change, after [`print_summary`].
///
/// # Errors
/// Standard output cannot be written.
pub fn finish_all(context: &Context, format: Format, outcomes: &[Outcome]) -> Result<ExitCode> {
    match format {
        Format::Json => json(&outcomes)?,
        Format::Name => outcomes.iter().for_each(|outcome| println!("{}", outcome.name())),
        Format::Table | Format::Wide => {}
    }
    Ok(one_code(outcomes.iter().map(|outcome| number(outcome, context))).into())
}

/// [`print_summary`] and [`finish_all`].
///
/// # Errors
/// Standard output cannot be written.
pub fn summarize(context: &Context, format: Format, outcomes: &[Outcome]) -> Result<ExitCode> {
    print_summary(outcomes);
    finish_all(context, format, outcomes)
}

/// Prints a failure that the progress has not shown.
fn print_failure(outcome: &Outcome) {
    if matches!(outcome.outcome, End::Failed | End::Undecided) {
        eprintln!("quelea: {}", outcome.reason);
    }
}

/// Prints each app's outcome, and how to continue after a failure.
pub fn print_summary(outcomes: &[Outcome]) {
    live::end();
    let failures = outcomes.iter().filter(|it| matches!(it.outcome, End::Failed | End::Undecided));
    let mut printed = BTreeSet::new();
    for Outcome { reason, .. } in failures.clone().filter(|it| printed.insert(&it.reason)) {
        match failures.clone().filter(|it| it.reason == *reason).count() {
            1 => eprintln!("quelea: {reason}"),
            count => eprintln!("quelea: {reason} ({count} apps)"),
        }
    }
    let width = outcomes.iter().map(|outcome| outcome.name().len()).max().unwrap_or(0);
    for outcome in outcomes {
        eprintln!("{:width$}  {}", outcome.name(), summary(outcome));
    }
    if outcomes.iter().any(|outcome| outcome.outcome == End::Failed && outcome.generation == 0) {
        eprintln!("run the same command again to submit the rest, which skips unchanged apps");
    }
}

/// Formats a one-line summary.
fn summary(outcome: &Outcome) -> String {
    let (ready, desired) = (outcome.ready.unwrap_or(0), outcome.desired.unwrap_or(0));
    match outcome.outcome {
        End::Submitted => "submitted".into(),
        End::Unchanged => format!("unchanged, {ready} of {desired} ready"),
        End::Served => format!("{ready} of {desired} ready"),
        End::Completed => "completed".into(),
        End::Scheduled => outcome
            .next_run
            .as_ref()
            .map_or_else(String::new, |next| format!("runs next at {next}")),
        End::Stopped => "stopped, as requested".into(),
        End::Failed if outcome.generation == 0 => "not submitted".into(),
        End::Failed => "failed".into(),
        End::Undone => format!("failed and rolled back: {}", outcome.reason),
        End::Paused => format!("failed and paused: {}", outcome.reason),
        End::Undecided if outcome.is_unwatched() => "submitted, and no longer watched".into(),
        End::Undecided => format!("still in progress, {ready} of {desired} ready"),
    }
}

/// Returns the exit code.
fn number(outcome: &Outcome, context: &Context) -> u8 {
    let code = match outcome.outcome {
        End::Undone => Code::Undone,
        End::Paused => Code::Paused,
        // An undecided update has its own code even without `--detailed-exitcode`.
        End::Undecided if outcome.on_trial => return Code::Undecided as u8,
        End::Undecided => outcome.code.unwrap_or(Code::Undecided),
        End::Failed => outcome.code.unwrap_or(Code::Failed),
        _ => return outcome.exit_code.unwrap_or(0),
    };
    outcome.exit_code.unwrap_or_else(|| code.number(context.detailed_exitcode))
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
    fn a_repeated_failure_is_printed_once_and_counted() {
        let (mut log, mut lines) = (Log::default(), Vec::new());
        for (text, has_problem) in [("web.0 running", false), ("web.0 exited: 1", true)].repeat(5) {
            let elapsed = Duration::ZERO;
            lines.extend(log.lines("shop/web", Progress::Replica { elapsed, text, has_problem }));
        }
        lines.extend(log.lines("shop/web", Progress::End(End::Undecided)));
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert_eq!(lines[2], "  5 times  web.0 exited: 1");
    }
}
