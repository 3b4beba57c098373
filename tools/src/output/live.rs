//! One line for each app of a deployment, which a terminal redraws below all other messages.

use std::cell::RefCell;
use std::time::Duration;

use client::printable::printable;
use compact::BTreeMap;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use crate::ops::app::outcome::End;
use crate::ops::app::wait::Progress;

const TICK: Duration = Duration::from_millis(250);
const TEMPLATE: &str = "{spinner} {prefix}  {pos}/{len} {elapsed:>4}  {wide_msg}";

#[derive(Default)]
struct Lines {
    all: MultiProgress,
    by_app: BTreeMap<String, ProgressBar>,
}

thread_local! {
    static LINES: RefCell<Option<Lines>> = const { RefCell::new(None) };
}

/// `end` replaces the spinner when the line is finished.
fn style(end: char) -> ProgressStyle {
    let style = ProgressStyle::with_template(TEMPLATE);
    style.unwrap_or_else(|_| ProgressStyle::default_spinner()).tick_chars(&format!(r"|/-\{end}"))
}

impl Lines {
    fn of(&mut self, app: &str) -> ProgressBar {
        if let Some(line) = self.by_app.get(app) {
            // A release that is undone rolls its apps out again.
            if !line.is_finished() {
                return line.clone();
            }
            self.all.remove(line);
        }
        let line = ProgressBar::hidden().with_style(style(' ')).with_message("waiting");
        let position = self.by_app.keys().filter(|other| other.as_str() < app).count();
        let line = self.all.insert(position, line);
        self.by_app.insert(app.to_owned(), line.clone());
        let width = self.by_app.keys().map(String::len).max().unwrap_or(0);
        self.by_app.iter().for_each(|(app, line)| line.set_prefix(format!("{app:width$}")));
        line.enable_steady_tick(TICK);
        line
    }
}

pub(super) fn draw(app: &str, progress: Progress<'_>) {
    let line = LINES.with_borrow_mut(|lines| lines.get_or_insert_default().of(app));
    // The next message would overwrite a failure.
    if let Progress::Replica { text, has_problem: true, .. } | Progress::NoReplica { why: text } =
        progress
    {
        eprintln!("{text}");
    }
    match progress {
        Progress::Replica { text, .. } | Progress::Ready { text } => {
            let text = crate::redact::passwords(text.lines().next().unwrap_or_default());
            line.set_message(printable(&text).into_owned());
        }
        Progress::Counts { ready, desired } => {
            line.set_length(desired.into());
            line.set_position(ready.into());
        }
        Progress::NoReplica { .. } => {}
        Progress::End(end) => {
            let is_good = matches!(end, End::Served | End::Completed | End::Scheduled);
            line.set_style(style(if is_good { '✔' } else { '✘' }));
            line.abandon();
        }
    }
}

/// Has `write` print above the lines.
pub(super) fn above(write: impl FnOnce()) {
    match LINES.with_borrow(|lines| lines.as_ref().map(|it| it.all.clone())) {
        Some(all) => all.suspend(write),
        None => write(),
    }
}

/// Erases the lines, and returns the text of the last.
pub(crate) fn end() -> Option<String> {
    let lines = LINES.take()?;
    for line in lines.by_app.values() {
        line.disable_steady_tick();
        lines.all.remove(line);
    }
    // The terminal may be gone.
    let _ = lines.all.clear();
    lines.by_app.values().next_back().map(ProgressBar::message)
}
