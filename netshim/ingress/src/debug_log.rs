//! Upstream errors for the node's log. The process can open no file, so the agent collects them.
//!
//! A line names an app, an address and a cause. Paths and headers can hold secrets, and stay out.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// Lines between two collections; further ones are only counted.
const LINES_MAX: usize = 20;

static IS_ON: AtomicBool = AtomicBool::new(false);
/// With the number of lines that did not fit.
static LINES: Mutex<(Vec<String>, u64)> = Mutex::new((Vec::new(), 0));

pub(crate) fn enable(is_on: bool) {
    IS_ON.store(is_on, Ordering::Relaxed);
    if !is_on {
        take();
    }
}

pub(crate) fn add(line: fmt::Arguments<'_>) {
    if IS_ON.load(Ordering::Relaxed) {
        let (lines, dropped) = &mut *LINES.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.len() < LINES_MAX { lines.push(line.to_string()) } else { *dropped += 1 }
    }
}

pub(crate) fn take() -> Vec<String> {
    let (mut lines, dropped) =
        std::mem::take(&mut *LINES.lock().unwrap_or_else(PoisonError::into_inner));
    lines.extend((dropped > 0).then(|| format!("{dropped} more lines were left out")));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_kept_only_on_request_and_bounded() {
        add(format_args!("unwanted"));
        enable(true);
        (0..LINES_MAX + 3).for_each(|number| add(format_args!("{number}")));
        let lines = take();
        assert_eq!(
            (&*lines[0], &lines[LINES_MAX..]),
            ("0", &["3 more lines were left out".into()][..])
        );
    }
}
