//! An in-memory log for simulated disks and torn writes. It uses the real encoder and reader.

use crate::api::Persist;
use crate::core::PersistedState;
use crate::disk::load_bytes;
use crate::disk::log::Entry;
use crate::error::Error;

/// A log whose tail is still being written.
#[derive(Debug, Clone)]
pub struct LogImage {
    /// The log as it is once the write completes.
    pub bytes: Vec<u8>,
    /// The end offset of the durable part, followed by that of each tail entry.
    pub ends: Vec<usize>,
}

impl LogImage {
    /// Encodes the synced state `durable` and an unsynced batch `tail`. As in [`crate::driver`], a
    /// mark precedes the batch.
    pub fn new(name: &str, durable: &PersistedState, tail: &[Persist]) -> LogImage {
        let (mut bytes, wall_ms) = (Vec::new(), durable.saved_ms);
        Entry::Header { name, wall_ms }.write(&mut bytes);
        durable.records.iter().cloned().for_each(|record| Entry::Record(record).write(&mut bytes));
        durable.roster.iter().for_each(|info| Entry::Member(info).write(&mut bytes));
        let mut ends = vec![bytes.len()];
        Entry::Mark { durable: bytes.len() as u64, wall_ms }.write(&mut bytes);
        for what in tail {
            if let Some(entry) = Entry::of(what) {
                entry.write(&mut bytes);
            }
            ends.push(bytes.len());
        }
        LogImage { bytes, ends }
    }

    /// Loads the bytes as node `name` would at boot.
    ///
    /// # Errors
    /// [`Error::Corrupt`].
    pub fn load(name: &str, bytes: &[u8]) -> Result<PersistedState, Error> {
        load_bytes(bytes, name)
    }
}
