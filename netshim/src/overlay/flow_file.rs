//! The file with the connection table, mapped into memory so that a change costs no system call.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;

use memmap2::MmapMut;

use crate::connections::Connections;
use crate::sys;

const PAGE_BYTES: usize = 4_096;
/// The largest step by which the file grows or shrinks.
const STEP_BYTES_MAX: usize = 64 * PAGE_BYTES;

pub(super) struct FlowFile {
    file: File,
    /// It has room for the largest table. Only the first `len` bytes may be touched.
    map: MmapMut,
    len: usize,
}

impl FlowFile {
    /// Passes the file's content to `restore`, which returns the most bytes that the table can
    /// need.
    pub(super) fn open(mut file: File, restore: impl FnOnce(&[u8]) -> usize) -> io::Result<Self> {
        let mut records = Vec::new();
        // The clients of unreadable entries are reset.
        let _ = file.read_to_end(&mut records);
        let map = sys::map_file(&file, restore(&records))?;
        Ok(Self { file, map, len: records.len() })
    }

    /// Writes what has changed. A failure only loses connections at the next agent restart.
    pub(super) fn update(&mut self, connections: &mut Connections) {
        let is_rewrite = connections.is_rewritten();
        let Some(len) = connections.changes(|at, bytes| self.write(at, bytes)) else { return };
        // Records beyond the table's end are zeros, except for those of an earlier agent.
        let spare = 2 * len.max(PAGE_BYTES);
        let keep =
            if is_rewrite { len } else { self.len.saturating_sub(STEP_BYTES_MAX).max(spare) };
        if keep < self.len && (is_rewrite || self.len > 2 * spare) {
            self.len = keep;
            let _ = self.file.set_len(keep as u64);
        }
    }

    fn write(&mut self, at: usize, bytes: &[u8]) {
        let end = at + bytes.len();
        if end > self.len {
            // A full file system fails a write, but would answer an access to a hole with SIGBUS.
            let step = self.len.clamp(PAGE_BYTES, STEP_BYTES_MAX);
            if end > self.len + step
                || self.file.write_all_at(&vec![0; step], self.len as u64).is_err()
            {
                return;
            }
            self.len += step;
        }
        if let Some(record) = self.map.get_mut(at..end) {
            record.copy_from_slice(bytes);
        }
    }
}
