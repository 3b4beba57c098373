//! The steps of creating, moving, restoring, converting and deleting volumes. No IO.
//!
//! Each operation is a function over a trait, whose methods are single requests or disk
//! operations. `quelea` and the agent implement the traits with sockets and disks. The simulator
//! implements them on virtual time, and may stop or delay a function at any of these calls.

// The simulator's futures are not `Send`, so the traits cannot require that.
#![allow(async_fn_in_trait)]

pub mod command;
#[cfg(feature = "node")]
pub mod node;

use std::time::{Duration, Instant};

/// Real or virtual time.
pub trait Clock {
    fn now(&self) -> Instant;
    /// Milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    async fn sleep(&self, duration: Duration);
}

/// Runs a future that never waits.
#[cfg(test)]
fn finish<T>(future: impl Future<Output = T>) -> T {
    use std::task::{Context, Poll, Waker};

    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the future waits"),
    }
}
