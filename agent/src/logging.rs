//! The agent's log: one line per event on standard error, for the journal, a file or a console.

use std::io::{self, Write};

use client::printable::printable_line;
use tracing_subscriber::util::SubscriberInitExt as _;

pub fn start() {
    subscriber(|| Lines(io::stderr())).init();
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
