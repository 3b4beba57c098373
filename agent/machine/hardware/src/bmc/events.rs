//! The memory errors in the BMC's event log (sections 31 and 32). The firmware logs them there,
//! and most have no sensor that could be read.

use std::io;

use super::sensors::{MEMORY, Repository, SPECIFIC, fault_of};
use super::{Command, END, FIRST, Fault, Send};

const GET_INFO: Command = [0x0a, 0, 0x40];
const GET_ENTRY: Command = [0x0a, 0, 0x43];
const GET_TIME: Command = [0x0a, 0, 0x48];
/// An error counts for this long. It may have caused the last reboot, but a used server's log is
/// years old.
const WINDOW_S: u32 = 86_400;
/// Of more errors, the oldest is dropped.
const ERRORS_MAX: usize = 16;
const DEASSERTION: u8 = 0x80;

#[derive(Debug)]
struct MemoryError {
    time_s: u32,
    sensor: u8,
    state: &'static str,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    /// When it was last cleared, and its number of entries, as of the last pass.
    erased: Vec<u8>,
    entries: u16,
    /// The id of the last entry that was read.
    last: Option<[u8; 2]>,
    errors: Vec<MemoryError>,
    /// By the BMC's clock.
    now_s: u32,
}

fn seconds(bytes: &[u8]) -> u32 {
    bytes.first_chunk().map_or(0, |it| u32::from_le_bytes(*it))
}

impl Log {
    /// Reads the new entries.
    pub(super) fn follow(&mut self, send: Send<'_>) -> io::Result<()> {
        let info = send(GET_INFO, &[])?.unwrap_or_default();
        let (Some(&[low, high]), Some(erased)) = (info.get(1..3), info.get(9..13)) else {
            return Ok(());
        };
        let entries = u16::from_le_bytes([low, high]);
        if erased != self.erased || entries < self.entries {
            *self = Self { erased: erased.into(), ..Self::default() };
        }
        (self.entries, self.now_s) = (entries, seconds(&send(GET_TIME, &[])?.unwrap_or_default()));
        let mut id = self.last.unwrap_or(FIRST);
        // The last entry is read again, for the id of its successor.
        for _ in 0..entries {
            let answer = send(GET_ENTRY, &[0, 0, id[0], id[1], 0, 0xff])?.unwrap_or_default();
            let Some(&[next0, next1, ref entry @ ..]) = answer.first_chunk::<18>() else {
                // A full log has overwritten it.
                self.last = None;
                break;
            };
            if self.last.replace([entry[0], entry[1]]) != self.last {
                self.take(entry);
            }
            id = [next0, next1];
            if id == END {
                break;
            }
        }
        Ok(())
    }

    fn take(&mut self, entry: &[u8; 16]) {
        let &[_, _, 2, .., MEMORY, sensor, reading, offset, _, _] = entry else { return };
        let Some(state) = fault_of(reading & !DEASSERTION, MEMORY, 1 << (offset & 0x0f)) else {
            return;
        };
        self.errors.retain(|it| (it.sensor, it.state) != (sensor, state));
        if reading == SPECIFIC {
            self.errors.truncate(ERRORS_MAX - 1);
            self.errors.insert(0, MemoryError { time_s: seconds(&entry[3..]), sensor, state });
        }
    }

    pub(super) fn faults(&self, sensors: &Repository) -> impl Iterator<Item = Fault> {
        let recent = self.errors.iter().filter(|it| self.now_s.abs_diff(it.time_s) < WINDOW_S);
        recent.map(|it| Fault {
            part: "memory",
            sensor: sensors.name_of(MEMORY, it.sensor),
            state: it.state,
        })
    }
}
