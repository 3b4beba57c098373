//! The outcome of a submission.

use client::types::App;
use gossip::Record;
use records::{Key, Submission};
use serde::Serialize;

use ops_context::failure::Code;

/// The `outcome` field of the JSON output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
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
pub struct Outcome {
    pub namespace: String,
    pub app: String,
    /// 0 if nothing was submitted.
    pub generation: u64,
    pub outcome: End,
    /// Ready and desired replicas; `None` if the command did not wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub desired: Option<u32>,
    /// The reason for the failure or the delay.
    pub reason: String,
    /// A cron app's next run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_run: Option<String>,
    /// For `quelea app run-now`: the run's number, the time of the request in minutes since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<u32>,
    /// The exit code of an image whose program exited by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u8>,
    /// That program's output.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "text")]
    pub output: Option<Vec<u8>>,
    /// Whether the update is still in its watch period.
    #[serde(skip)]
    pub on_trial: bool,
    /// When the wait ended, a pod kept crashing.
    #[serde(skip)]
    pub is_crashing: bool,
    /// The exit code of an error.
    #[serde(skip)]
    pub code: Option<Code>,
}

impl Outcome {
    /// Returns the outcome for a submitted record.
    pub fn of(record: &Record, outcome: End) -> Self {
        let (namespace, app) = match Key::parse(&record.key) {
            Some(Key::App(namespace, app)) => (namespace.to_owned(), app.to_owned()),
            _ => Default::default(),
        };
        let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
        let generation = submission.map_or(0, |submission| submission.generation);
        Self { namespace, app, generation, outcome, ..Self::default() }
    }

    /// Returns the outcome for an app that needed no change.
    pub fn unchanged(submission: &Submission) -> Self {
        Self {
            namespace: submission.namespace.clone(),
            app: submission.app.clone(),
            generation: submission.generation,
            outcome: End::Unchanged,
            ..Self::default()
        }
    }

    /// Adds the replica counts that a node reports.
    pub fn with_status(self, status: &App) -> Self {
        let (ready, desired) = (Some(status.ready), Some(status.desired));
        Self { ready, desired, on_trial: status.on_trial, ..self }
    }

    /// Returns the outcome for an error while submitting or waiting.
    pub fn failed(namespace: &str, app: &str, error: &anyhow::Error) -> Self {
        let code = Code::of(error);
        let outcome = if code == Code::Undecided { End::Undecided } else { End::Failed };
        let (namespace, app) = (namespace.to_owned(), app.to_owned());
        let reason = format!("{error:#}");
        Self { namespace, app, outcome, reason, code: Some(code), ..Self::default() }
    }

    /// Whether the app has done what was asked, as far as the command has waited.
    pub fn is_success(&self) -> bool {
        !matches!(self.outcome, End::Failed | End::Undone | End::Paused | End::Undecided)
    }

    /// Whether the command has lost its connection or its rights before the end.
    #[must_use]
    pub fn is_unwatched(&self) -> bool {
        matches!(self.code, Some(Code::Unreachable | Code::Forbidden))
    }

    /// `NAMESPACE/APP`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.namespace, self.app)
    }
}
