//! The thread that writes app history, node events and the audit log, so that nothing waits for a
//! slow disk.

pub mod audit;
pub mod history;
mod lines;
pub mod peer_events;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::types::{Change, Event};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError, bounded};
use identity::Error;
use serde::{Deserialize, Serialize};

use crate::audit::Log;
use crate::history::History;
use crate::lines::Lines;

/// Queue capacity, as many as the history can hold. On overflow the note is dropped and an error is
/// logged.
const NOTES_MAX: usize = 4096;

/// The event log is rotated at this size, which holds more events than the agent shows.
const EVENTS_BYTES_MAX: u64 = 1 << 20;
/// Writeback of new lines starts after this delay.
const FLUSH_AFTER: Duration = Duration::from_secs(5);

const HISTORY: &str = "history";
const AUDIT: &str = "audit";
const EVENTS: &str = "events.log";
const PEER_EVENTS: &str = "peer-events";

/// Something that happened on the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeEvent {
    #[serde(flatten)]
    pub event: Event,
    /// The namespace that it concerns; `None` for the whole flock.
    #[serde(default)]
    pub namespace: Option<String>,
}

enum Note {
    Version(gossip::Record),
    Change(Change),
    Event(NodeEvent),
}

/// A handle to the journal thread.
#[derive(Clone)]
pub struct Journal {
    /// Boxed, because the channel commits memory for its whole capacity.
    notes: Sender<Box<Note>>,
    dir: Arc<Path>,
}

impl Journal {
    /// Opens the files in a directory and starts the thread.
    ///
    /// # Errors
    /// A file cannot be opened, or the thread not started.
    pub fn start(dir: &Path) -> Result<Self, Error> {
        let history = History::open(&dir.join(HISTORY))?;
        let log = Log::open(&dir.join(AUDIT))?;
        let events = Lines::open(&dir.join(EVENTS), EVENTS_BYTES_MAX)?;
        let (sender, notes) = bounded(NOTES_MAX);
        std::thread::Builder::new()
            .name("journal".into())
            .stack_size(256 * 1024)
            .spawn(move || write(&notes, history, log, events))
            .map_err(|error| Error::io("start the log writer thread for directory", dir, error))?;
        Ok(Self { notes: sender, dir: dir.into() })
    }

    /// Where [`crate::history::versions`] finds them.
    #[must_use]
    pub fn history(&self) -> PathBuf {
        self.dir.join(HISTORY)
    }

    /// Where [`crate::audit::read`] finds it.
    #[must_use]
    pub fn audit(&self) -> PathBuf {
        self.dir.join(AUDIT)
    }

    /// The directory of [`crate::peer_events`].
    #[must_use]
    pub fn peer_events(&self) -> PathBuf {
        self.dir.join(PEER_EVENTS)
    }

    /// An app has a new version.
    pub fn version(&self, record: &gossip::Record) {
        self.note(Note::Version(record.clone()));
    }

    /// An operator changed something.
    pub fn change(&self, change: Change) {
        tracing::info!(
            who = %change.who, from = %change.from, what = %change.what,
            before = change.before, after = change.after, "{}", change.verb
        );
        self.note(Note::Change(change));
    }

    /// Records an event. It is dropped if the queue is half full, so that audit lines take
    /// priority.
    pub fn event(&self, event: NodeEvent) {
        if self.notes.len() < NOTES_MAX / 2 {
            self.note(Note::Event(event));
        }
    }

    /// Stored events, including those of earlier boots, oldest first. Unreadable lines are skipped.
    #[must_use]
    pub fn events(&self) -> Vec<NodeEvent> {
        lines::read(&self.dir.join(EVENTS)).unwrap_or_default().into_iter().flatten().collect()
    }

    fn note(&self, note: Note) {
        // If the thread has exited, the agent is exiting too.
        if let Err(TrySendError::Full(_)) = self.notes.try_send(Box::new(note)) {
            tracing::error!(
                "the disk is too slow: dropped an entry of the app history or the audit log"
            );
        }
    }
}

fn write(notes: &Receiver<Box<Note>>, mut history: History, mut log: Log, mut events: Lines) {
    let mut flush_at: Option<Instant> = None;
    loop {
        let note = match flush_at {
            Some(at) => notes.recv_deadline(at),
            None => notes.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        let written = match note.map(|note| *note) {
            Ok(Note::Version(record)) => history.keep(&record),
            Ok(Note::Change(change)) => log.add(change),
            Ok(Note::Event(event)) => events.add(&event),
            Err(RecvTimeoutError::Timeout) => Ok(()),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if let Err(error) = written {
            tracing::error!(%error, "cannot write to the app history, the audit log or the event log");
        }
        if flush_at.is_some_and(|at| at <= Instant::now()) {
            log.flush();
            events.flush();
            flush_at = None;
        } else {
            flush_at = flush_at.or_else(|| Instant::now().checked_add(FLUSH_AFTER));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_there_for_the_agent_after_a_power_cut() {
        let dir = scratch::temp_dir("events");
        let (about, message) = ("pod/a.0".to_owned(), "it fell".to_owned());
        let event = |cursor| NodeEvent {
            event: Event {
                cursor,
                at_ms: 7,
                about: about.clone(),
                message: message.clone(),
                ..Event::default()
            },
            namespace: Some("shop".into()),
        };
        let journal = Journal::start(&dir).unwrap();
        (0..3).for_each(|cursor| journal.event(event(cursor)));
        scratch::eventually("the events", || journal.events().len() == 3);
        // Nothing was ended in order.
        let cursors: Vec<u64> =
            Journal::start(&dir).unwrap().events().iter().map(|e| e.event.cursor).collect();
        assert_eq!(cursors, [0, 1, 2]);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
