//! Spares a stream the reads that cannot succeed.
//!
//! hyper tries to read whenever its task runs, to notice a closed connection. Most of these
//! attempts find nothing, but only after they have passed through rustls and tokio.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::task::{Context, Poll, Wake, Waker};

/// Wakes a task, and records that it has done so.
struct Signal {
    task: Waker,
    /// The last read was pending, and nothing has happened since.
    is_blocked: AtomicBool,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_blocked.store(false, Release);
        self.task.wake_by_ref();
    }
}

/// A waker for reads only, which tells their wake-ups from the task's other ones.
#[derive(Default)]
pub(crate) struct ReadWaker(Option<(Arc<Signal>, Waker)>);

impl ReadWaker {
    /// Calls `read`, unless it was pending the last time and has not woken this task since.
    pub(crate) fn poll<T>(
        &mut self,
        cx: &Context<'_>,
        read: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        // After an upgrade, another task reads.
        self.0.take_if(|(signal, _)| !signal.task.will_wake(cx.waker()));
        let (signal, waker) = self.0.get_or_insert_with(|| {
            let signal = Arc::new(Signal { task: cx.waker().clone(), is_blocked: false.into() });
            (signal.clone(), signal.into())
        });
        if signal.is_blocked.load(Acquire) {
            return Poll::Pending;
        }
        // It is set first, so that a wake-up during the read is not lost.
        signal.is_blocked.store(true, Release);
        let result = read(&mut Context::from_waker(waker));
        if result.is_ready() {
            signal.is_blocked.store(false, Release);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Release);
        }
    }

    #[test]
    fn a_pending_read_is_repeated_only_after_its_wake_up_or_by_another_task() {
        let tasks = [(); 2].map(|()| Arc::new(Task::default()));
        let [first, second] = tasks.clone().map(Waker::from);
        let mut reads = ReadWaker::default();
        // Returns the waker that the read was given, if there was a read.
        let mut read = |task: &Waker, result: Poll<()>| {
            let mut given = None;
            let _ = reads.poll(&Context::from_waker(task), |cx| {
                given = Some(cx.waker().clone());
                result
            });
            given
        };
        assert!(read(&first, Poll::Ready(())).is_some());
        let socket = read(&first, Poll::Pending).unwrap();
        assert!(read(&first, Poll::Pending).is_none());
        socket.wake();
        assert!(tasks[0].0.load(Acquire) && read(&first, Poll::Pending).is_some());
        read(&second, Poll::Pending).unwrap().wake();
        assert!(tasks[1].0.load(Acquire));
    }
}
