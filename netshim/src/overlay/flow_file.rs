//! The file with the connection table, mapped into memory so that a change costs no system call.
//!
//! The shards take its pages in turn. Readers need not know that, since they skip empty records and
//! further headers.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use memmap2::MmapMut;
use rustix::fs::FallocateFlags;

use crate::connections::Connections;
use crate::service::{Journal, ShardAccess};
use crate::sys;

const PAGE_BYTES: usize = 4_096;
/// The largest step by which a shard's part grows or shrinks.
const STEP_BYTES_MAX: usize = 64 * PAGE_BYTES;

/// Restores the connections of an earlier process, and keeps the file up to date from now on.
pub(super) fn attach(now_us: u64, file: File, flows: &mut ShardAccess) -> io::Result<()> {
    let mut records = vec![0; usize::try_from(rustix::fs::fstat(&file)?.st_size).unwrap_or(0)];
    // The clients of unreadable entries are reset.
    let _ = file.read_exact_at(&mut records, 0);
    let (file, shards) = (Arc::new(file), flows.shards.len());
    // Old records would be left between the new ones.
    let len = if shards == 1 { records.len() } else { file.set_len(0).map(|()| 0)? };
    flows.restore(now_us, &records, &mut |shard, bytes_max| {
        let map = sys::map_file(&file, bytes_max.next_multiple_of(PAGE_BYTES) * shards).ok()?;
        Some(Box::new(FlowFile { file: file.clone(), map, len, shard, shards }))
    });
    Ok(())
}

/// One shard's part.
struct FlowFile {
    file: Arc<File>,
    /// It has room for the largest table. Only the part's first `len` bytes may be touched.
    map: MmapMut,
    len: usize,
    shard: usize,
    shards: usize,
}

/// A failure only loses connections at the next restart.
impl Journal for FlowFile {
    fn update(&mut self, connections: &mut Connections) {
        let is_rewrite = connections.is_rewritten();
        let Some(len) = connections.changes(|at, bytes| self.write(at, bytes)) else { return };
        // Records beyond the table's end are zeros, except for those of an earlier process.
        let spare = 2 * len.max(PAGE_BYTES);
        let keep =
            if is_rewrite { len } else { self.len.saturating_sub(STEP_BYTES_MAX).max(spare) };
        if keep < self.len && (is_rewrite || self.len > 2 * spare) {
            self.shrink(keep);
        }
    }
}

impl FlowFile {
    /// The place in the file of a byte of this part.
    fn offset(&self, at: usize) -> usize {
        (at / PAGE_BYTES * self.shards + self.shard) * PAGE_BYTES + at % PAGE_BYTES
    }

    fn shrink(&mut self, len: usize) {
        if self.shards == 1 {
            self.len = len;
            return drop(self.file.set_len(len as u64));
        }
        while self.len >= len + PAGE_BYTES {
            self.len -= PAGE_BYTES;
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let offset = self.offset(self.len) as u64;
            let _ = rustix::fs::fallocate(&self.file, hole, offset, PAGE_BYTES as u64);
        }
    }

    fn write(&mut self, at: usize, bytes: &[u8]) {
        // A full file system fails a write, but would answer an access to a hole with SIGBUS.
        while at + bytes.len() > self.len {
            let zeros = vec![0; PAGE_BYTES - self.len % PAGE_BYTES];
            if self.file.write_all_at(&zeros, self.offset(self.len) as u64).is_err() {
                return;
            }
            self.len += zeros.len();
        }
        let offset = self.offset(at);
        if let Some(record) = self.map.get_mut(offset..offset + bytes.len()) {
            record.copy_from_slice(bytes);
        }
    }
}
