//! The notes of one request, and its messages as the client gets them.

use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::problem::Problem;
use ops_context::report::Reporter;
use ops_context::text::shortened;

/// Further notes of one request are left out.
const NOTES_MAX: usize = 1000;
/// A longer note or message loses its middle.
const NOTE_BYTES_MAX: usize = 2 << 10;
const MESSAGE_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Transcript {
    notes: Mutex<Vec<String>>,
    /// The directory of an upload, which messages leave out.
    root: OnceLock<String>,
}

impl Reporter for Transcript {
    fn note(&self, text: &str) {
        let text = shortened(&self.plain(text), NOTE_BYTES_MAX);
        let mut notes = self.notes.lock().unwrap_or_else(PoisonError::into_inner);
        // That advice is for a terminal.
        if notes.len() < NOTES_MAX && !text.contains("after Ctrl-C") && !notes.contains(&text) {
            notes.push(text);
        }
    }
}

impl Transcript {
    pub(super) fn hide(&self, root: &Path) {
        self.root.get_or_init(|| root.display().to_string());
    }

    /// A message as the client gets it.
    pub(super) fn plain(&self, text: &str) -> String {
        let local = self.root.get().map(|it| text.replace(&format!("{it}/"), "").replace(it, "."));
        shortened(local.as_deref().unwrap_or(text), MESSAGE_BYTES_MAX)
    }

    /// Takes the notes so far.
    pub(super) fn notes(&self) -> Vec<String> {
        std::mem::take(&mut self.notes.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The answer for an error, with the notes so far.
    pub(super) fn problem(&self, error: anyhow::Error) -> Problem {
        let mut problem = Problem::from(error);
        problem.message = self.plain(&problem.message);
        problem.hazards.truncate(NOTES_MAX);
        problem.hazards.iter_mut().for_each(|it| it.message = self.plain(&it.message));
        problem.notes.extend(self.notes());
        problem
    }
}
