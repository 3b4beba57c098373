//! The audit log: changes that operators made through this node, as JSON lines in two rotating
//! files.
//!
//! The journal thread writes it, so the API never blocks on the disk. The agent's log has each line
//! too.

use std::path::Path;

use client::types::Change;
use identity::Error;

use crate::lines::{self, Lines};

/// The file is rotated at this size.
pub const FILE_BYTES_MAX: u64 = 4 << 20;
/// A response has at most this many lines, the newest.
pub const LINES_MAX: usize = 1000;

const NAME: &str = "audit.log";

pub struct Log {
    lines: Lines,
    last_ms: u64,
}

impl Log {
    /// Opens the log for appending, creating the directory if needed.
    ///
    /// # Errors
    /// It cannot be read or written.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        Self::open_with(dir, FILE_BYTES_MAX)
    }

    fn open_with(dir: &Path, bytes_max: u64) -> Result<Self, Error> {
        identity::make_private_dir(dir)?;
        let last_ms = read(dir, 0, 1)?.last().map_or(0, |change| change.at_ms);
        Ok(Self { lines: Lines::open(&dir.join(NAME), bytes_max)?, last_ms })
    }

    /// Appends a line. Timestamps are made unique, because followers use them as cursors.
    ///
    /// # Errors
    /// The write failed.
    pub fn add(&mut self, mut change: Change) -> Result<(), Error> {
        change.at_ms = change.at_ms.max(self.last_ms + 1);
        self.last_ms = change.at_ms;
        self.lines.add(&change)
    }

    pub(crate) fn flush(&self) {
        self.lines.flush();
    }
}

/// The [`Change::verb`] of a placeholder for lines that this version cannot parse.
pub const UNREADABLE: &str = "unreadable";

/// The changes after `after_ms`, oldest first; at most the newest `max`.
///
/// # Errors
/// The log cannot be read.
pub fn read(dir: &Path, after_ms: u64, max: usize) -> Result<Vec<Change>, Error> {
    let lines: Vec<Option<Change>> = lines::read(&dir.join(NAME))?;
    let mut found: Vec<Change> = Vec::new();
    for run in lines.chunk_by(|a, b| a.is_none() && b.is_none()) {
        let change = match run {
            [Some(change)] => change.clone(),
            gap => {
                // Use the previous line's time, so that followers do not receive the placeholder
                // again.
                let before = found.last();
                Change {
                    at_ms: before.map_or(0, |last| last.at_ms),
                    node: before.map(|last| last.node.clone()).unwrap_or_default(),
                    verb: UNREADABLE.into(),
                    what: format!(
                        "audit log entries that cannot be read (cut off by a power loss, or \
                         written by a newer version): {}",
                        gap.len()
                    ),
                    ..Change::default()
                }
            }
        };
        found.push(change);
    }
    found.retain(|change| change.at_ms > after_ms);
    let surplus = found.len().saturating_sub(max);
    found.drain(..surplus);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_bounded_and_each_line_has_its_own_time() {
        let dir = scratch::temp_dir("audit");
        let change =
            |n: u64| Change { at_ms: 5, who: "alice".into(), after: n, ..Change::default() };
        let line = serde_json::to_string(&change(100)).unwrap().len() as u64 + 1;
        let mut log = Log::open_with(&dir, 10 * line).unwrap();
        for n in 100..135 {
            log.add(change(n)).unwrap();
        }
        let all = read(&dir, 0, LINES_MAX).unwrap();
        let numbers: Vec<u64> = all.iter().map(|change| change.after).collect();
        assert!((10..=20).contains(&all.len()), "two files' worth: {numbers:?}");
        assert_eq!(numbers, (135 - all.len() as u64..135).collect::<Vec<_>>());
        assert!(all.windows(2).all(|pair| pair[0].at_ms < pair[1].at_ms));
        let last = all.last().unwrap().at_ms;
        assert!(read(&dir, last, LINES_MAX).unwrap().is_empty());
        assert_eq!(read(&dir, 0, 3).unwrap().len(), 3);
        // Torn by a power cut; the next agent goes on behind it.
        let mut file = std::fs::File::options().append(true).open(dir.join(NAME)).unwrap();
        std::io::Write::write_all(&mut file, b"{\"at_ms\":9\n").unwrap();
        Log::open_with(&dir, 10 * line).unwrap().add(change(135)).unwrap();
        let new = read(&dir, last, LINES_MAX).unwrap();
        assert_eq!(new.iter().map(|change| change.after).collect::<Vec<_>>(), [135]);
        let all = read(&dir, 0, LINES_MAX).unwrap();
        let [.., before, gap, after] = all.as_slice() else { panic!("{all:?}") };
        assert_eq!((gap.verb.as_str(), gap.at_ms), (UNREADABLE, before.at_ms));
        assert!(gap.what.ends_with(": 1") && after.after == 135, "{all:?}");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
