//! Starts the runs of tasks, and watches them.
//!
//! Each run gets a new thread, which ends with it. A disk that hangs thus holds up one task, and a
//! task that waits has no thread. The runtime's own thread only serves timers and sockets.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};
use std::{io, thread};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::{Board, Error, Next, Schedule, State, Status, Task};

/// Gets a task's old and new status whenever its state changes. It must not block.
pub type Observer = Arc<dyn Fn(&Status, &Status) + Send + Sync>;

/// Shared, so that it outlives a thread that cannot start.
type SharedTask = Arc<Mutex<Box<dyn Task>>>;

#[derive(Clone)]
pub struct Driver {
    runtime: Handle,
    board: Board,
    observer: Observer,
}

impl Driver {
    /// A thread that never blocks has to drive `runtime`.
    #[must_use]
    pub fn new(runtime: Handle, board: Board, observer: Observer) -> Self {
        Self { runtime, board, observer }
    }

    /// Repeats a task from now on. Its name must be unique.
    pub fn add(&self, task: Box<dyn Task>) {
        let schedule = task.schedule();
        let status = Status { name: schedule.name, ..Status::default() };
        assert!(self.board.put(status.clone()).is_none(), "two tasks are named {}", status.name);
        self.runtime.spawn(self.clone().repeat(Arc::new(Mutex::new(task)), schedule, status));
    }

    async fn repeat(self, task: SharedTask, mut schedule: Schedule, mut status: Status) {
        loop {
            if let Some(wake_up) = &mut schedule.wake_up {
                wake_up.mark_unchanged();
            }
            let mut run = std::pin::pin!(run_once(task.clone(), schedule.name));
            let result = match timeout(schedule.stuck_after, &mut run).await {
                Ok(result) => result,
                Err(_) => {
                    status.state = State::Stuck;
                    self.publish(&status);
                    run.await
                }
            };
            status.end_run(&result, SystemTime::now());
            self.publish(&status);
            match result {
                Ok(Next::Period) => wait(schedule.period, &mut schedule).await,
                Ok(Next::After(pause)) => wait(pause, &mut schedule).await,
                Ok(Next::WakeUp | Next::Off) => wait_for_wake_up(&mut schedule).await,
                // Frequent wake-ups would defeat the backoff.
                Err(_) => sleep(schedule.backoff(status.failures)).await,
            }
        }
    }

    fn publish(&self, status: &Status) {
        if let Some(old) = self.board.put(status.clone()).filter(|old| old.state != status.state) {
            (self.observer)(&old, status);
        }
    }
}

async fn run_once(task: SharedTask, name: &'static str) -> Result<Next, Error> {
    let ((sender, result), runtime) = (oneshot::channel(), Handle::current());
    // Not `spawn_blocking`, which panics when the machine is out of threads.
    let spawned = thread::Builder::new().name(name.into()).spawn(move || {
        let mut task = task.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = sender.send(runtime.block_on(task.run()));
    });
    spawned.map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))?;
    result.await.map_err(|_| io::Error::other("its thread has panicked"))?
}

async fn wait(pause: Duration, schedule: &mut Schedule) {
    let _ = timeout(pause, wait_for_wake_up(schedule)).await;
}

async fn wait_for_wake_up(schedule: &mut Schedule) {
    let is_woken = match &mut schedule.wake_up {
        Some(wake_up) => wake_up.changed().await.is_ok(),
        None => false,
    };
    if is_woken { sleep(schedule.debounce).await } else { std::future::pending().await }
}

#[cfg(test)]
mod tests;
