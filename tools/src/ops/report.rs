//! How an operation tells its caller about things that are not its result.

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
