//! Collects what a command prints, for `--watch` and the dashboard.

use std::cell::RefCell;

/// Standard output and standard error.
pub(crate) type Capture = [String; 2];

thread_local! {
    static CAPTURE: RefCell<Option<Capture>> = const { RefCell::new(None) };
}

/// Returns the result of `work` and its output. It must be alone on its thread.
pub(crate) async fn capture<T>(work: impl Future<Output = T>) -> (T, Capture) {
    CAPTURE.set(Some(Capture::default()));
    let result = work.await;
    (result, CAPTURE.take().unwrap_or_default())
}

pub(super) fn is_active() -> bool {
    CAPTURE.with_borrow(Option::is_some)
}

/// Keeps a text instead of printing it, during a capture. Returns whether it did.
pub(super) fn keep(is_error: bool, text: &str) -> bool {
    CAPTURE.with_borrow_mut(|it| it.as_mut().map(|it| it[usize::from(is_error)] += text).is_some())
}
