//! Queries and commands from other threads to the core thread, through a bounded queue.

use std::sync::Arc;
use std::time::Duration;

use client::ErrorCode;
use crossbeam_channel::Sender;
use quelea_http::BoxFuture;
use tokio::sync::{Semaphore, oneshot};

use crate::boxed::{AnyValue, Reply};
use crate::error::ApiError;
use crate::event_loop::{Call, thread_cpu};
use crate::node::command::Command;
use crate::node::{Cluster, Node, Page, Part, Query};

/// The queue's length. Further calls are refused with 503, except follow-ups of an accepted call,
/// which wait.
pub(crate) const CALLS_MAX: usize = 256;

/// A command that uses more CPU time is logged.
const SLOW: Duration = Duration::from_millis(50);

type Work = Box<dyn FnOnce(&mut Node) -> AnyValue + Send>;

/// A handle to the core thread.
#[derive(Clone)]
pub(crate) struct Core {
    calls: Sender<Call<Node>>,
    waker: Arc<mio::Waker>,
    /// Free slots in the queue; a call releases its slot when it starts.
    room: Arc<Semaphore>,
    /// Whether a call waits if the queue is full.
    patient: bool,
}

impl Core {
    /// `calls` must have room for [`CALLS_MAX`] calls.
    pub(crate) fn new(calls: Sender<Call<Node>>, waker: Arc<mio::Waker>) -> Self {
        Self { calls, waker, room: Arc::new(Semaphore::new(CALLS_MAX)), patient: false }
    }

    /// A handle whose calls wait for room, for work that no client would retry.
    #[must_use]
    pub(crate) fn patient(&self) -> Self {
        Self { patient: true, ..self.clone() }
    }

    /// Runs a read-only query on the parts of the node that its parameters name.
    pub(crate) fn read<Parts, T: Send + 'static>(
        &self,
        query: impl Query<Parts, T> + Send + 'static,
    ) -> Reply<'_, T> {
        Reply::new(self.call(None, Box::new(|node| Box::new(query.run(node)))))
    }

    /// Runs a command and returns its answer.
    pub(crate) fn command<C: Command>(&self, command: C) -> Reply<'_, C::Answer> {
        Reply::new(self.call(Some(C::NAME), Box::new(|node| Box::new(command.run(node)))))
    }

    /// Builds a long list page by page; other calls are served in between.
    pub(crate) async fn list<T: Send + 'static>(
        &self,
        page: impl Fn(&Cluster, Option<&str>) -> Page<T> + Clone + Send + 'static,
    ) -> Result<Vec<T>, ApiError> {
        self.list_from(move |cluster: &Cluster, _, after| page(cluster, after)).await
    }

    /// Like [`Self::list`], for a list that needs another part besides the cluster.
    pub(crate) async fn list_from<P: Part, T: Send + 'static>(
        &self,
        page: impl Fn(&P, &Cluster, Option<&str>) -> Page<T> + Clone + Send + 'static,
    ) -> Result<Vec<T>, ApiError> {
        let (mut core, mut items, mut after) = (self.clone(), Vec::new(), None::<String>);
        loop {
            let page = page.clone();
            let next = move |part: &P, cluster: &Cluster| page(part, cluster, after.as_deref());
            let page = core.read(next).await?;
            items.extend(page.items);
            after = page.next;
            if after.is_none() {
                return Ok(items);
            }
            // Only the first page may be refused.
            core.patient = true;
        }
    }

    #[inline(never)]
    fn call(
        &self,
        command: Option<&'static str>,
        work: Work,
    ) -> BoxFuture<'_, Result<AnyValue, ApiError>> {
        let (sender, receiver) = oneshot::channel();
        let run = move |node: &mut Node| {
            let timer = command.map(|command| (command, thread_cpu()));
            // The caller may have gone away.
            drop(sender.send(work(node)));
            if let Some((command, began)) = timer {
                log_if_slow(command, began);
            }
        };
        Box::pin(async move {
            self.queue(Box::new(run)).await?;
            receiver.await.map_err(|_| ApiError::stopping())
        })
    }

    async fn queue(&self, run: Call<Node>) -> Result<(), ApiError> {
        let room = self.room.clone();
        let room = if self.patient {
            room.acquire_owned().await.map_err(|_| ApiError::stopping())?
        } else {
            let busy = || format!("the node is busy: {CALLS_MAX} requests are queued; try again");
            room.try_acquire_owned().map_err(|_| ApiError(ErrorCode::Unavailable, busy()))?
        };
        let call: Call<Node> = Box::new(move |node| {
            drop(room);
            run(node);
        });
        // With a slot, sending fails only after the event loop has ended.
        self.calls.try_send(call).map_err(|_| ApiError::stopping())?;
        self.waker.wake().map_err(|_| ApiError::stopping())
    }
}

fn log_if_slow(command: &str, began: Duration) {
    let took = thread_cpu().saturating_sub(began);
    if took > SLOW {
        tracing::warn!(command, ?took, "a slow API command blocked the agent's event loop");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The core thread is stalled in this test.
    #[tokio::test]
    async fn a_full_queue_refuses_calls_and_patient_ones_wait() {
        let poll = mio::Poll::new().unwrap();
        let waker = mio::Waker::new(poll.registry(), mio::Token(1)).unwrap();
        let (sender, calls) = crossbeam_channel::bounded(CALLS_MAX);
        let core = Core::new(sender, Arc::new(waker));
        let mut asked = tokio::task::JoinSet::new();
        for _ in 0..CALLS_MAX {
            let core = core.clone();
            asked.spawn(async move { core.read(|_: &Cluster| ()).await.is_ok() });
        }
        while calls.len() < CALLS_MAX {
            tokio::task::yield_now().await;
        }
        let Err(ApiError(code, reason)) = core.read(|_: &Cluster| ()).await else {
            panic!("taken")
        };
        assert_eq!(code, ErrorCode::Unavailable);
        assert!(reason.contains("256 requests are queued"), "{reason}");
        let insisting = tokio::spawn({
            let core = core.clone();
            async move { core.patient().read(|_: &Cluster| ()).await.is_ok() }
        });
        tokio::task::yield_now().await;
        assert_eq!(calls.len(), CALLS_MAX);
        drop(calls.try_recv().unwrap());
        while calls.len() < CALLS_MAX {
            tokio::task::yield_now().await;
        }
        assert!(!insisting.is_finished(), "it has its place and waits for its answer");
        while calls.try_recv().is_ok() {}
        assert!(!insisting.await.unwrap(), "it was thrown away, not done");
        while let Some(answered) = asked.join_next().await {
            assert!(!answered.unwrap());
        }
    }
}
