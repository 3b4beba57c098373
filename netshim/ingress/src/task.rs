//! Starts tasks as one type, since tokio's code for a task is compiled again for each.

use std::pin::Pin;

use tokio::task::JoinHandle;

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(work))
}

#[inline(never)]
fn spawn_boxed(task: Task) -> JoinHandle<()> {
    tokio::spawn(task)
}
