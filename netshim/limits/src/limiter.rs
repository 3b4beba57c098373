//! A [`FairTable`] for the tasks of several threads, which tells a task when it is evicted.

use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::{FairTable, Limit, Owner, Reading};

#[derive(Debug, Default)]
struct State {
    /// The number of [`Work`] guards.
    work: AtomicU32,
    /// It is set while `wakers` is locked, so that no waker is added too late.
    is_evicted: AtomicBool,
    wakers: Mutex<Vec<Waker>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A limit on connections or requests. It admits each new one, and evicts one if it is full.
#[derive(Clone, Debug)]
pub struct Limiter(Arc<Mutex<FairTable<Arc<State>>>>);

impl Limiter {
    #[must_use]
    pub fn new(limit: Limit, max: usize) -> Self {
        Self(Arc::new(Mutex::new(FairTable::new(limit, max))))
    }

    #[must_use]
    pub fn enter(&self, owner: Owner) -> Lease {
        self.insert(owner, Arc::default())
    }

    /// Adds an entry whose eviction is also that of `parent`, such as a request of a connection.
    #[must_use]
    pub fn enter_within(&self, parent: &Lease, owner: Owner) -> Lease {
        self.insert(owner, parent.state.clone())
    }

    fn insert(&self, owner: Owner, state: Arc<State>) -> Lease {
        let (id, evicted) =
            lock(&self.0).insert(owner, state.clone(), |it| it.work.load(Relaxed) > 0);
        if let Some(evicted) = evicted {
            let mut wakers = lock(&evicted.wakers);
            evicted.is_evicted.store(true, Relaxed);
            wakers.drain(..).for_each(Waker::wake);
        }
        Lease { limiter: self.clone(), id, state }
    }

    #[must_use]
    pub fn reading(&self) -> Reading {
        lock(&self.0).reading()
    }
}

/// An entry of a [`Limiter`], which is freed on drop.
#[derive(Debug)]
pub struct Lease {
    limiter: Limiter,
    id: u64,
    state: Arc<State>,
}

impl Lease {
    pub fn set_owner(&self, owner: Owner) {
        lock(&self.limiter.0).set_owner(self.id, owner);
    }

    /// Marks the entry as busy, without a lock. Also returns whether it was so already.
    #[must_use]
    pub fn work(&self) -> (Work, bool) {
        let was_busy = self.state.work.fetch_add(1, Relaxed) > 0;
        (Work(self.state.clone()), was_busy)
    }

    #[must_use]
    pub fn eviction(&self) -> Eviction {
        Eviction { state: self.state.clone(), waker: None, place: None }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        lock(&self.limiter.0).remove(self.id);
    }
}

/// Keeps an entry busy until it is dropped.
#[derive(Debug)]
pub struct Work(Arc<State>);

impl Drop for Work {
    fn drop(&mut self) {
        self.0.work.fetch_sub(1, Relaxed);
    }
}

/// Ends a task's work when its entry is evicted.
#[derive(Debug)]
pub struct Eviction {
    state: Arc<State>,
    /// The registered waker, and its index in the state.
    waker: Option<Waker>,
    place: Option<usize>,
}

impl Eviction {
    /// Runs `work`, and drops it if the entry is evicted before its end.
    pub async fn guard<F: Future + Unpin>(&mut self, mut work: F) -> Option<F::Output> {
        let poll = |context: &mut Context<'_>| match self.has_happened(context) {
            true => Poll::Ready(None),
            false => Pin::new(&mut work).poll(context).map(Some),
        };
        std::future::poll_fn(poll).await
    }

    /// Only a task's first call takes a lock.
    fn has_happened(&mut self, context: &Context<'_>) -> bool {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            let new = context.waker().clone();
            let place = {
                let mut wakers = lock(&self.state.wakers);
                let place = self.place.unwrap_or(wakers.len());
                match wakers.get_mut(place) {
                    Some(old) => old.clone_from(&new),
                    None => wakers.push(new.clone()),
                }
                place
            };
            (self.waker, self.place) = (Some(new), Some(place));
        }
        self.state.is_evicted.load(Relaxed)
    }
}
