//! The timeout for the request heads of one HTTP/1 connection.
//!
//! hyper starts a timer for each head and drops it when the head has arrived. Here these share one
//! of tokio's timers, which is moved only when it expires, so most requests skip the timer wheel.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::rt;
use tokio::time::{Sleep, sleep};

/// All its timeouts must have the same length, and only the latest may be in use.
#[derive(Clone)]
pub(crate) struct HeadTimer(Arc<Mutex<Pin<Box<Sleep>>>>);

impl HeadTimer {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self(Arc::new(Mutex::new(Box::pin(sleep(timeout)))))
    }
}

impl rt::Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn rt::Sleep>> {
        self.sleep_until(Instant::now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Timeout { timer: self.clone(), deadline: deadline.into() })
    }
}

struct Timeout {
    timer: HeadTimer,
    deadline: tokio::time::Instant,
}

impl Future for Timeout {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut shared = self.timer.0.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            ready!(shared.as_mut().poll(cx));
            if shared.deadline() >= self.deadline {
                return Poll::Ready(());
            }
            shared.as_mut().reset(self.deadline);
        }
    }
}

impl rt::Sleep for Timeout {}

#[cfg(test)]
mod tests {
    use hyper::rt::Timer as _;

    use super::*;

    #[tokio::test]
    async fn a_later_head_gets_its_whole_timeout() {
        let timeout = Duration::from_millis(40);
        let timer = HeadTimer::new(timeout);
        for pause in [timeout / 2, 2 * timeout] {
            sleep(pause).await;
            let deadline = Instant::now() + timeout;
            timer.sleep_until(deadline).await;
            assert!(Instant::now() >= deadline);
        }
    }
}
