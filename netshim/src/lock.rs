//! Locks that workers share, and the time that they spend under them.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::counters::Counters;

/// One in so many locks is timed. It is prime, so that no pattern of locks is always missed.
const SAMPLE_EVERY: u32 = 61;
/// A longer sample has been preempted. What that costs others is counted when they wait.
const HELD_NS_MAX: u64 = 20_000;

/// A panic ends the overlay process, so nothing sees the state that it has left.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Measures the time spent waiting for locks, and estimates the time for which they are held.
#[derive(Debug, Default)]
pub(crate) struct LockTimer {
    locks: u32,
    began: Option<Instant>,
    total_ns: u64,
}

impl LockTimer {
    /// [`LockTimer::end`] must follow its release.
    pub(crate) fn lock<'a, T>(&mut self, mutex: &'a Mutex<T>) -> MutexGuard<'a, T> {
        self.begin();
        mutex.try_lock().unwrap_or_else(|_| {
            let (began, guard) = (Instant::now(), lock(mutex));
            (self.began, self.total_ns) = (None, self.total_ns + began.elapsed().as_nanos() as u64);
            guard
        })
    }

    fn begin(&mut self) {
        self.locks += 1;
        if self.locks == SAMPLE_EVERY {
            // A sample includes one reading of the clock, which the other locks do without.
            let (before, now) = (Instant::now(), Instant::now());
            (self.locks, self.began) = (0, Some(now + (now - before)));
        }
    }

    pub(crate) fn end(&mut self) {
        if let Some(began) = self.began.take() {
            self.total_ns +=
                (began.elapsed().as_nanos() as u64).min(HELD_NS_MAX) * u64::from(SAMPLE_EVERY);
        }
    }

    pub(crate) fn report(&mut self, counters: &Counters) {
        if self.total_ns > 0 {
            counters.add_locked_ns(std::mem::take(&mut self.total_ns));
        }
    }
}
