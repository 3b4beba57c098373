//! Runs an operation on a thread and a runtime of its own.
//!
//! The futures of operations are not `Send`, and some block. Dropping the runtime also ends the
//! tasks and connections that an operation has left.

use anyhow::Result;
use tokio::sync::oneshot;

use super::problem::{Problem, Reason};

/// As a main thread's. Only the pages that are used take memory.
const STACK_BYTES: usize = 8 << 20;

pub(super) fn exhausted(error: &std::io::Error) -> Problem {
    Problem::new(Reason::TooManyRequests, format!("the service is overloaded: {error}"))
}

/// Starts the work, which goes on whatever happens to its request.
pub(super) fn start(work: impl AsyncFnOnce() + Send + 'static) -> Result<(), Problem> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // A runtime must not be dropped inside another one, as it would be if no thread can start.
    let runtime = Background(Some(runtime.map_err(|error| exhausted(&error))?));
    let run = move || runtime.0.iter().zip([work]).for_each(|(it, work)| it.block_on(work()));
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run);
    thread.map(drop).map_err(|error| exhausted(&error))
}

/// Runs work that changes nothing. It is cancelled when its result is no longer awaited.
pub(super) async fn run<T: Send + 'static>(
    work: impl AsyncFnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (mut sender, result) = oneshot::channel();
    start(async move || {
        tokio::select! {
            result = Box::pin(work()) => drop(sender.send(result)),
            () = sender.closed() => {}
        }
    })?;
    result.await.map_err(|_| Problem::internal())?
}

struct Background(Option<tokio::runtime::Runtime>);

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
