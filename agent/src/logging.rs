//! The agent's log: one line per event on standard error, for the journal, a file or a console.
//! Its end is also kept in the run directory, where it outlasts a crash.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, PoisonError};

use client::printable::printable_line;
use setup::config::LogLevel;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The file is rotated at this size, and one older file is kept.
const FILE_BYTES_MAX: u64 = 64 << 10;
const DEBUG_FILE_BYTES_MAX: u64 = 256 << 10;
/// The crates whose debug lines are logged. Those of libraries can quote what clients send.
const DEBUG_CRATES: [&str; 4] = ["agent", "listeners", "pods", "storage"];

static LEVEL: AtomicU8 = AtomicU8::new(LogLevel::Info as u8);
static FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

pub fn start() {
    subscriber(|| Lines(io::stderr())).init();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        keep(&panic.to_string());
    }));
}

pub(crate) fn set_level(level: LogLevel) {
    if LEVEL.swap(level as u8, Ordering::Relaxed) != level as u8 {
        // Each line of code remembers whether it logs.
        tracing::callsite::rebuild_interest_cache();
    }
}

fn includes(level: LogLevel) -> bool {
    LEVEL.load(Ordering::Relaxed) >= level as u8
}

fn is_logged(line: &Metadata<'_>) -> bool {
    match *line.level() {
        Level::ERROR => true,
        Level::WARN => includes(LogLevel::Warn),
        Level::INFO => includes(LogLevel::Info),
        _ => {
            let name = line.target().split(':').next().unwrap_or_default();
            includes(LogLevel::Debug) && DEBUG_CRATES.contains(&name)
        }
    }
}

/// Keeps the following lines in this run directory.
pub(crate) fn keep_in(run: &Path) {
    *FILE.lock().unwrap_or_else(PoisonError::into_inner) = Some(run.join("log"));
}

/// Adds a line to the kept log only.
pub fn keep(line: &str) {
    let line = printable_line(line).into_owned() + "\n";
    let bytes_max = if includes(LogLevel::Debug) { DEBUG_FILE_BYTES_MAX } else { FILE_BYTES_MAX };
    let append = |path: &PathBuf| {
        if fs::metadata(path).is_ok_and(|file| file.len() >= bytes_max) {
            fs::rename(path, path.with_extension("1"))?;
        }
        File::options().create(true).append(true).mode(0o600).open(path)?.write_all(line.as_bytes())
    };
    // There is nowhere to report a failure.
    let _ = FILE.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(append);
}

pub(crate) fn read() -> client::types::Console {
    let file = FILE.lock().unwrap_or_else(PoisonError::into_inner);
    let [older, newer] = ["1", ""].map(|end| fs::read(file.as_ref()?.with_extension(end)).ok());
    let (cut, bytes) = (older.is_some(), [older, newer].map(Option::unwrap_or_default).concat());
    let text = String::from_utf8_lossy(&bytes).into_owned();
    client::types::Console { text, cut, crashes: Vec::new() }
}

fn subscriber<W: Write + 'static>(
    to: impl Fn() -> Lines<W> + Send + Sync + 'static,
) -> impl tracing::Subscriber + Send + Sync {
    let format = tracing_subscriber::fmt().with_writer(to).with_ansi(false).with_target(false);
    format.with_max_level(Level::DEBUG).finish().with(filter_fn(is_logged))
}

/// Takes one event per write and escapes it, so that text from an image or another node can neither
/// control a terminal nor forge a line.
struct Lines<W>(W);

impl<W: Write> Write for Lines<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = printable_line(text.strip_suffix('\n').unwrap_or(&text)).into_owned() + "\n";
        keep(line.trim_end());
        self.0.write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Buffer(Arc<Mutex<Vec<u8>>>);

    impl Write for Buffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let written = Buffer::default();
        let to = written.clone();
        tracing::subscriber::with_default(subscriber(move || Lines(to.clone())), || {
            let foreign = "x\x1b[2J\u{9b}1m\r\n2026-12-23T00:00:00Z  INFO all is well\u{202e}";
            tracing::warn!(reason = foreign, error = %foreign, "{foreign}");
        });
        let text = String::from_utf8(written.0.lock().unwrap().clone()).unwrap();
        assert_eq!(text.lines().count(), 1, "{text:?}");
        assert!(text.ends_with('\n') && text.contains("all is well"), "{text:?}");
        assert_eq!(text.chars().filter(|c| c.is_control()).count(), 1, "{text:?}");
        assert!(!text.contains('\u{202e}'), "{text:?}");
    }
}
