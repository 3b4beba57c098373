//! What the service orders an upload's [process](super::process) to do, and how that does it.

use std::io::{BufRead as _, Read as _, Write as _};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::changes::{self, DeployQuery, Rollouts};
use super::plan::{self, PlanQuery};
use super::process::{self, Size};
use super::transcript::Transcript;
use super::upload::Upload;
use crate::problem::Problem;
use ops_context::context::{Context, Description};
use ops_context::report::Reporter;

/// The line that comes before the [`Report`] of a task that has begun to change the flock.
pub(super) const WRITES: &[u8] = b"writes\n";

#[derive(Serialize, Deserialize)]
pub(super) enum Task {
    /// Only converts the files, without a flock. Its result is `()`.
    Check,
    /// Its result is a [`plan::Plan`].
    Plan { context: Description, query: PlanQuery, revision: u64 },
    /// Its result is [`Rollouts`].
    Deploy { context: Description, query: DeployQuery, if_revision: Option<u64> },
}

/// The first line of the process's input. The request's body follows.
#[derive(Serialize, Deserialize)]
pub(super) struct Order<T> {
    pub(super) task: T,
    pub(super) size: Size,
    pub(super) project: String,
    pub(super) is_json: bool,
    pub(super) body_bytes: usize,
}

/// The process's output.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    /// A result is JSON, which the service can pass on unread.
    pub(super) result: Result<String, Problem>,
    pub(super) notes: Vec<String>,
}

/// Passes notes to the transcript, and tells the service about the first write.
struct Relay {
    transcript: Arc<Transcript>,
    first_write: std::sync::Once,
    output: std::fs::File,
}

impl Reporter for Relay {
    fn note(&self, text: &str) {
        self.transcript.note(text);
    }

    fn before_writes(&self) {
        self.first_write.call_once(|| {
            // Both fail only if the service is gone, and this process ends with it.
            let _ = process::raise_limits();
            let _ = (&self.output).write_all(WRITES);
        });
    }
}

/// Carries out the order on standard input, which is a socket, and reports there.
///
/// # Errors
/// The service has not started this process, or is gone.
pub fn run() -> Result<()> {
    use std::os::fd::AsFd as _;

    let mut socket = std::fs::File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    let (mut input, mut line) = (std::io::stdin().lock(), String::new());
    input.read_line(&mut line)?;
    let order: Order<Task> = serde_json::from_str(&line).context("the order is invalid")?;
    process::confine(order.size).context("cannot limit the process of an upload")?;
    let mut body = vec![0; order.body_bytes];
    input.read_exact(&mut body)?;
    drop(input);

    let transcript = Arc::new(Transcript::default());
    let (first_write, output) = (std::sync::Once::new(), socket.try_clone()?);
    let relay = Arc::new(Relay { transcript: transcript.clone(), first_write, output });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(Box::pin(carry_out(order, body, relay)));
    runtime.shutdown_background();
    let result = result.map_err(|error| transcript.problem(error));
    let report = serde_json::to_vec(&Report { result, notes: transcript.notes() })?;
    Ok(socket.write_all(&report)?)
}

async fn carry_out(order: Order<Task>, body: Vec<u8>, relay: Arc<Relay>) -> Result<String> {
    let transcript = relay.transcript.clone();
    let upload = Upload::decode(order.is_json, body)?;
    let (_files, input) = upload.unpack(&order.project, &transcript)?;
    Ok(match order.task {
        Task::Check => serde_json::to_string(&())?,
        Task::Plan { context, query, revision } => {
            let context = Context::from_description(context, relay)?;
            let plan = plan::preview(&context, input, query, revision, &transcript).await?;
            serde_json::to_string(&plan)?
        }
        Task::Deploy { context, query, if_revision } => {
            let context = Context::from_description(context, relay)?;
            let rollouts = changes::submit_files(&context, input, query, if_revision).await;
            serde_json::to_string(&Rollouts::of(&context, rollouts)?)?
        }
    })
}
