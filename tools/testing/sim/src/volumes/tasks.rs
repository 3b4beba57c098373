//! Runs the shipped steps, which are async functions, as events on virtual time.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{fmt, io};

use client::ErrorCode;
use storage::volumes::slots::SlotError;
use volume_steps::node::Refusal;
use volume_steps::{Clock, command};

use super::mover::Flock;

/// The interval at which a task looks at what it waits for.
pub(crate) const POLL_US: u64 = 20_000;

/// A failed step, with its code if a node has refused it.
#[derive(Debug)]
pub(crate) struct Failure(pub(crate) Option<ErrorCode>, pub(crate) String);

pub(crate) type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub(crate) fn other(text: impl fmt::Display) -> Self {
        Self(None, text.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.1)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::other(error)
    }
}

impl From<command::Error> for Failure {
    fn from(error: command::Error) -> Self {
        Self::other(error)
    }
}

impl From<SlotError> for Failure {
    fn from(error: SlotError) -> Self {
        Self(Some(ErrorCode::Conflict), error.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self(Some(refusal.code()), refusal.to_string())
    }
}

/// A suspended function of an agent or a client.
pub struct Task {
    pub(crate) future: Pin<Box<dyn Future<Output = ()>>>,
    /// The node and [`life`](super::Store::life) of the agent with which it pauses and dies.
    pub(crate) agent: Option<(usize, u64)>,
}

/// Lends the flock to the task that is being polled.
pub struct Executor<F> {
    /// A task outlives every borrow, so the flock changes places with a stand-in for each poll.
    flock: RefCell<F>,
    pause_us: Cell<u64>,
    /// Only differences to it are used.
    origin: Instant,
}

/// Runs a task up to its next pause.
pub fn poll(flock: &mut impl Flock, mut task: Task) {
    if let Some((node, life)) = task.agent {
        if flock.store(node).life != life || !flock.has_power(node) {
            return;
        }
        if flock.is_paused(node) {
            return flock.schedule(POLL_US, task);
        }
    }
    let executor = flock.executor();
    executor.with(|stand_in| std::mem::swap(flock, stand_in));
    let state = task.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    executor.with(|lent| std::mem::swap(flock, lent));
    if state.is_pending() {
        flock.schedule(executor.pause_us.replace(POLL_US), task);
    }
}

impl<F: Flock> Executor<F> {
    /// `stand_in` is any flock; it never runs.
    pub fn new(stand_in: F) -> Rc<Self> {
        Rc::new(Self { flock: stand_in.into(), pause_us: POLL_US.into(), origin: Instant::now() })
    }

    pub(crate) fn with<R>(&self, act: impl FnOnce(&mut F) -> R) -> R {
        act(&mut self.flock.borrow_mut())
    }

    pub(crate) fn now(&self) -> Instant {
        self.origin + Duration::from_millis(self.with(|flock| flock.now_ms()))
    }

    pub(crate) async fn pause(&self, us: u64) {
        self.pause_us.set(us);
        let mut state = Poll::Pending;
        std::future::poll_fn(|_| std::mem::replace(&mut state, Poll::Ready(()))).await;
    }

    /// Sends a request, which becomes a task of the agent `to`, and returns its future answer.
    /// It may take effect although that is lost.
    pub(crate) fn request<T: 'static, H: Future<Output = Result<T>> + 'static>(
        &self,
        (from, to): (usize, usize),
        handler: impl FnOnce(Agent<F>) -> H,
    ) -> impl Future<Output = Result<T>> {
        let slot = Rc::new(Cell::new(None));
        self.with(|flock| {
            if flock.has_power(to) && flock.delivers(from, to) {
                let slot = slot.clone();
                Agent::spawn(flock, to, |agent| {
                    let answer = handler(agent);
                    async move { slot.set(Some(answer.await)) }
                });
            }
        });
        async move {
            // The handler lets go of the slot when it ends or dies.
            while Rc::strong_count(&slot) > 1 {
                self.pause(POLL_US).await;
            }
            let answer = slot.take().filter(|_| self.with(|flock| flock.delivers(to, from)));
            answer.unwrap_or_else(|| Err(Failure::other(format!("n{to} does not answer"))))
        }
    }
}

/// A task's access to its agent.
pub(crate) struct Agent<F> {
    pub(crate) executor: Rc<Executor<F>>,
    pub(crate) node: usize,
}

impl<F: Flock> Agent<F> {
    pub(crate) fn spawn<W: Future<Output = ()> + 'static>(
        flock: &mut F,
        node: usize,
        work: impl FnOnce(Self) -> W,
    ) {
        let future = Box::pin(work(Self { executor: flock.executor(), node }));
        let (after_us, life) = (flock.vary(POLL_US / 2), flock.store(node).life);
        flock.schedule(after_us, Task { future, agent: Some((node, life)) });
    }

    /// Acts on this agent's node, and fails if it has no power before or afterwards.
    pub(crate) fn act<R>(&self, act: impl FnOnce(&mut F, usize) -> Result<R>) -> Result<R> {
        self.executor.with(|flock| {
            let result = flock.has_power(self.node).then(|| act(flock, self.node));
            let result = result.filter(|_| flock.has_power(self.node));
            result.unwrap_or_else(|| Err(Failure::other("the agent has died")))
        })
    }

    /// Lets about so much time pass.
    pub(crate) async fn take(&self, us: u64) {
        self.executor.pause(self.executor.with(|flock| flock.vary(us))).await;
    }
}

impl<F: Flock> Clock for Agent<F> {
    fn now(&self) -> Instant {
        self.executor.now()
    }

    fn wall_ms(&self) -> u64 {
        self.executor.with(|flock| flock.now_ms())
    }

    async fn sleep(&self, duration: Duration) {
        self.executor.pause(duration.as_micros() as u64).await;
    }
}
