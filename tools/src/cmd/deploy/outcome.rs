//! What became of an app that was submitted: for people on standard error, for programs by `-o json`, for shells as an exit code.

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

/// How it ended, as JSON has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum End {
    /// The flock has it, and nobody waited for more.
    #[default]
    Submitted,
    /// It was so already.
    Unchanged,
    /// All replicas are ready.
    Served,
    /// All replicas have done their part.
    Completed,
    /// A cron app, which runs later.
    Scheduled,
    /// None of it runs, as it was wanted.
    Stopped,
    Failed,
    /// An update failed, and the version before it runs.
    Undone,
    /// An update failed, and waits for its operator.
    Paused,
    /// Not there yet after `--timeout`, and still on its way.
    Undecided,
}

fn text<S: serde::Serializer>(bytes: &Option<Vec<u8>>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_some(&String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()))
}

/// What became of one app.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Outcome {
    pub(crate) namespace: String,
    pub(crate) app: String,
    /// The submission; 0 where there was none.
    pub(crate) generation: u64,
    pub(crate) outcome: End,
    /// Replicas that are ready, of those that are wanted; nothing where nobody looked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ready: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) desired: Option<u32>,
    /// What failed, or what it waits for.
    pub(crate) reason: String,
    /// Of a cron app: when it runs next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_run: Option<String>,
    /// Of `quelea run-now`: the run that begins, as the minute since 1970 when it was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) run: Option<u32>,
    /// Of an image whose program has ended by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exit_code: Option<u8>,
    /// What that program wrote.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "text")]
    pub(crate) output: Option<Vec<u8>>,
    /// An update that the flock still decides on.
    #[serde(skip)]
    pub(crate) on_trial: bool,
    /// Of an error.
    #[serde(skip)]
    pub(crate) code: Option<Code>,
}

impl Outcome {
    /// Of a record that was handed in.
    pub(crate) fn of(record: &Record, outcome: End) -> Self {
        let (namespace, app) = match Key::parse(&record.key) {
            Some(Key::App(namespace, app)) => (namespace.to_owned(), app.to_owned()),
            _ => Default::default(),
        };
        let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
        let generation = submission.map_or(0, |submission| submission.generation);
        Self { namespace, app, generation, outcome, ..Self::default() }
    }

    /// Of an app that is so already.
    pub(crate) fn unchanged(submission: &Submission) -> Self {
        Self {
            namespace: submission.namespace.clone(),
            app: submission.app.clone(),
            generation: submission.generation,
            outcome: End::Unchanged,
            ..Self::default()
        }
    }

    /// The same with what a node says of it.
    pub(crate) fn seen(self, status: &App) -> Self {
        let (ready, desired) = (Some(status.ready), Some(status.desired));
        Self { ready, desired, on_trial: status.on_trial, ..self }
    }

    /// Of an app whose submission or whose watch ended with an error.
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

    /// In one line.
    pub(crate) fn words(&self) -> String {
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
            End::Stopped => "none of it runs, as it was wanted".into(),
            End::Failed if self.generation == 0 => "not submitted".into(),
            End::Failed => "failed".into(),
            End::Undone => format!("failed and undone: {}", self.reason),
            End::Paused => format!("failed and paused: {}", self.reason),
            End::Undecided => format!("not there yet, {ready} of {desired} ready; it goes on"),
        }
    }

    /// The number that `quelea` ends with.
    pub(crate) fn number(&self, context: &Context) -> u8 {
        let code = match self.outcome {
            End::Undone => Code::Undone,
            End::Paused => Code::Paused,
            // An update goes on without its operator: that was never a failure.
            End::Undecided if self.on_trial => return Code::Undecided as u8,
            End::Undecided => Code::Undecided,
            End::Failed => self.code.unwrap_or(Code::Failed),
            _ => return self.exit_code.unwrap_or(0),
        };
        self.exit_code.unwrap_or_else(|| code.number(context.detailed_exitcode))
    }

    /// Tells programs, and ends with its code. People have heard it already, but for a failure.
    pub(crate) fn finish(self, context: &Context, format: Format) -> Result<ExitCode> {
        self.complain();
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

    /// Says on standard error what failed, where nothing else has.
    pub(crate) fn complain(&self) {
        if matches!(self.outcome, End::Failed | End::Undecided) {
            eprintln!("quelea: {}", self.reason);
        }
    }
}
