//! The outcome of a submission: as text on standard error, as JSON, and as an exit code.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use client::types::App;
use gossip::Record;
use records::{Key, Submission};
use serde::Serialize;

use crate::cli::Format;
use crate::context::Context;
use crate::exit::Code;
use crate::output;

/// The `outcome` field of the JSON output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum End {
    /// The flock accepted it, and the command did not wait.
    #[default]
    Submitted,
    /// The app already had this spec.
    Unchanged,
    /// All replicas are ready.
    Served,
    /// All replicas have completed.
    Completed,
    /// A cron app, which runs later.
    Scheduled,
    /// No replica runs, as requested.
    Stopped,
    Failed,
    /// The update failed and was rolled back.
    Undone,
    /// The update failed and is paused.
    Paused,
    /// Still in progress after `--timeout`.
    Undecided,
}

fn text<S: serde::Serializer>(bytes: &Option<Vec<u8>>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_some(&String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()))
}

/// The outcome for one app.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Outcome {
    pub(crate) namespace: String,
    pub(crate) app: String,
    /// 0 if nothing was submitted.
    pub(crate) generation: u64,
    pub(crate) outcome: End,
    /// Ready and desired replicas; `None` if the command did not wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ready: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) desired: Option<u32>,
    /// The reason for the failure or the delay.
    pub(crate) reason: String,
    /// A cron app's next run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_run: Option<String>,
    /// For `quelea run-now`: the run's number, the time of the request in minutes since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) run: Option<u32>,
    /// The exit code of an image whose program exited by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exit_code: Option<u8>,
    /// That program's output.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "text")]
    pub(crate) output: Option<Vec<u8>>,
    /// Whether the update is still in its watch period.
    #[serde(skip)]
    pub(crate) on_trial: bool,
    /// The exit code of an error.
    #[serde(skip)]
    pub(crate) code: Option<Code>,
}

impl Outcome {
    /// Returns the outcome for a submitted record.
    pub(crate) fn of(record: &Record, outcome: End) -> Self {
        let (namespace, app) = match Key::parse(&record.key) {
            Some(Key::App(namespace, app)) => (namespace.to_owned(), app.to_owned()),
            _ => Default::default(),
        };
        let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
        let generation = submission.map_or(0, |submission| submission.generation);
        Self { namespace, app, generation, outcome, ..Self::default() }
    }

    /// Returns the outcome for an app that needed no change.
    pub(crate) fn unchanged(submission: &Submission) -> Self {
        Self {
            namespace: submission.namespace.clone(),
            app: submission.app.clone(),
            generation: submission.generation,
            outcome: End::Unchanged,
            ..Self::default()
        }
    }

    /// Adds the replica counts that a node reports.
    pub(crate) fn with_status(self, status: &App) -> Self {
        let (ready, desired) = (Some(status.ready), Some(status.desired));
        Self { ready, desired, on_trial: status.on_trial, ..self }
    }

    /// Returns the outcome for an error while submitting or waiting.
    pub(crate) fn failed(namespace: &str, app: &str, error: &anyhow::Error) -> Self {
        let code = Code::of(error);
        let outcome = if code == Code::Undecided { End::Undecided } else { End::Failed };
        let (namespace, app) = (namespace.to_owned(), app.to_owned());
        let reason = format!("{error:#}");
        Self { namespace, app, outcome, reason, code: Some(code), ..Self::default() }
    }

    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.namespace, self.app)
    }

    /// Formats a one-line summary.
    pub(crate) fn summary(&self) -> String {
        let (ready, desired) = (self.ready.unwrap_or(0), self.desired.unwrap_or(0));
        match self.outcome {
            End::Submitted => "submitted".into(),
            End::Unchanged => format!("unchanged, {ready} of {desired} ready"),
            End::Served => format!("{ready} of {desired} ready"),
            End::Completed => "completed".into(),
            End::Scheduled => self
                .next_run
                .as_ref()
                .map_or_else(String::new, |next| format!("runs next at {next}")),
            End::Stopped => "stopped, as requested".into(),
            End::Failed if self.generation == 0 => "not submitted".into(),
            End::Failed => "failed".into(),
            End::Undone => format!("failed and rolled back: {}", self.reason),
            End::Paused => format!("failed and paused: {}", self.reason),
            End::Undecided => format!("still in progress, {ready} of {desired} ready"),
        }
    }

    /// Returns the exit code.
    pub(crate) fn number(&self, context: &Context) -> u8 {
        let code = match self.outcome {
            End::Undone => Code::Undone,
            End::Paused => Code::Paused,
            // An undecided update has its own code even without `--detailed-exitcode`.
            End::Undecided if self.on_trial => return Code::Undecided as u8,
            End::Undecided => Code::Undecided,
            End::Failed => self.code.unwrap_or(Code::Failed),
            _ => return self.exit_code.unwrap_or(0),
        };
        self.exit_code.unwrap_or_else(|| code.number(context.detailed_exitcode))
    }

    /// Prints the result and returns the exit code. Progress was printed earlier, except failures.
    pub(crate) fn finish(self, context: &Context, format: Format) -> Result<ExitCode> {
        self.print_failure();
        match format {
            Format::Json => output::json(&self)?,
            Format::Name => println!("{}", self.name()),
            Format::Table | Format::Wide => {
                let output = self.output.as_deref().unwrap_or_default();
                let mut out = std::io::stdout().lock();
                let written = out.write_all(output).and_then(|()| out.flush());
                written.context("cannot write its output")?;
            }
        }
        Ok(self.number(context).into())
    }

    /// Prints a failure that has not been reported yet.
    pub(crate) fn print_failure(&self) {
        if matches!(self.outcome, End::Failed | End::Undecided) {
            eprintln!("quelea: {}", self.reason);
        }
    }
}
