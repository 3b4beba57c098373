//! How an operation tells its caller about things that are not its result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use compact::BTreeSet;

/// Receives the notes and warnings of operations.
pub trait Reporter: Send + Sync {
    /// Reports one message for the user. It may have several lines, and has no final newline.
    fn note(&self, text: &str);

    /// Reports an effect on data or routes, so that it stands out from progress.
    fn warn(&self, text: &str) {
        self.note(&format!("warning: {text}"));
    }

    /// Reports a minor step, which only a terminal shows.
    fn detail(&self, _text: &str) {}

    /// A deployment has passed its checks, and is about to change the flock.
    fn before_writes(&self) {}

    /// Announces an upload. The returned function gets the size of each chunk, and 0 at the end.
    fn upload(&self, _total_bytes: u64) -> Box<dyn FnMut(u64) + Send + Sync> {
        Box::new(|_| {})
    }
}

/// A reporter that discards everything.
#[derive(Clone, Copy, Debug)]
pub struct Silent;

impl Reporter for Silent {
    fn note(&self, _text: &str) {}
}

/// For work that may be done twice. The second time, it passes on only what is new.
pub struct Repetition {
    inner: Arc<dyn Reporter>,
    seen: Mutex<BTreeSet<String>>,
    is_second: AtomicBool,
}

impl Repetition {
    #[must_use]
    pub fn new(inner: Arc<dyn Reporter>) -> Self {
        Self { inner, seen: Mutex::default(), is_second: AtomicBool::new(false) }
    }

    /// The second time begins.
    pub fn repeat(&self) {
        self.is_second.store(true, Ordering::Relaxed);
    }

    fn passes(&self, text: &str) -> bool {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.insert(text.to_owned()) || !self.is_second.load(Ordering::Relaxed)
    }
}

impl Reporter for Repetition {
    fn note(&self, text: &str) {
        if self.passes(text) {
            self.inner.note(text);
        }
    }

    fn detail(&self, text: &str) {
        if self.passes(text) {
            self.inner.detail(text);
        }
    }
}
