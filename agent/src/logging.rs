//! The agent's log: one line per event on standard error, for the journal, a file or a console.
//! Its end is also kept in the run directory, where it outlasts a crash.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use client::printable::printable_line;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The file is rotated at this size, and one older file is kept.
const FILE_BYTES_MAX: u64 = 64 << 10;

static FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

pub fn start() {
    subscriber(|| Lines(io::stderr())).init();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        keep(&panic.to_string());
    }));
}

/// Keeps the following lines in this run directory.
pub(crate) fn keep_in(run: &Path) {
    *FILE.lock().unwrap_or_else(PoisonError::into_inner) = Some(run.join("log"));
}

/// Adds a line to the kept log only.
pub fn keep(line: &str) {
    let line = printable_line(line).into_owned() + "\n";
    let append = |path: &PathBuf| {
        if fs::metadata(path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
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
    client::types::Console { text: String::from_utf8_lossy(&bytes).into_owned(), cut }
}

fn subscriber<W: Write + 'static>(
    to: impl Fn() -> Lines<W> + Send + Sync + 'static,
) -> impl tracing::Subscriber + Send + Sync {
    tracing_subscriber::fmt().with_writer(to).with_ansi(false).with_target(false).finish()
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
