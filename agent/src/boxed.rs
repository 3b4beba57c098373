//! Tasks and futures behind a box, so that their machinery is compiled once and not for each caller
//! (ADR 041).

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use quelea_http::BoxFuture;
use tokio::task::JoinHandle;

use crate::error::ApiError;

/// A value of the type that its [`Reply`] names.
pub(crate) type AnyValue = Box<dyn Any + Send>;

/// The result of work on another thread.
#[must_use = "the work starts when this is awaited"]
pub(crate) struct Reply<'a, T> {
    value: BoxFuture<'a, Result<AnyValue, ApiError>>,
    of: PhantomData<fn() -> T>,
}

impl<'a, T> Reply<'a, T> {
    /// The value must be a `T`.
    pub(crate) fn new(value: BoxFuture<'a, Result<AnyValue, ApiError>>) -> Self {
        Self { value, of: PhantomData }
    }
}

impl<T: 'static> Future for Reply<'_, T> {
    type Output = Result<T, ApiError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let unbox = |value: AnyValue| *value.downcast().expect("a reply has the type of its work");
        self.value.as_mut().poll(context).map_ok(unbox)
    }
}

/// Runs disk work on a thread that may block.
pub(crate) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Reply<'static, T> {
    async fn run(work: Box<dyn FnOnce() -> AnyValue + Send>) -> Result<AnyValue, ApiError> {
        tokio::task::spawn_blocking(work).await.map_err(ApiError::interrupted)
    }
    Reply::new(Box::pin(run(Box::new(|| Box::new(work())))))
}

/// As [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as BoxFuture<'static, T>)
}

/// As [`tokio::task::spawn_blocking`].
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> T + Send>)
}
