//! The device that takes the old contents of the blocks that are overwritten during a snapshot.
//!
//! It is a file without a name, which a loop device in its table keeps open. So the file has its
//! blocks exactly as long as the device can write to them, and no crash leaves it behind.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, Mode, OFlags};

use crate::mapper::{MappedDevice, Target};
use crate::sys::{self, Extent};

/// What is copied at the first write to any part of it.
pub(crate) const CHUNK_BYTES: u64 = 64 << 10;
/// Less than a chunk, so that the kernel stores nothing there.
const PIN_BYTES: u64 = 4096;
const EXTENT_LAST: u32 = 1;
const EXTENT_UNWRITTEN: u32 = 0x800;

/// The whole chunks among a file's reserved blocks.
fn blocks(extents: &[Extent], disk: &Path) -> Vec<Target> {
    let is_usable =
        |it: &&Extent| it.flags & !EXTENT_LAST == EXTENT_UNWRITTEN && it.bytes >= CHUNK_BYTES;
    let line = |it: &Extent| Target::linear(disk, it.on_disk, it.bytes - it.bytes % CHUNK_BYTES);
    extents.iter().filter(is_usable).map(line).collect()
}

/// Creates `store` in the file system of `dir`. If the snapshot is of that very file system, a
/// write through it would wait for itself, so the store writes to the file's blocks on `own_disk`.
pub(crate) fn create(
    store: &MappedDevice,
    dir: &Path,
    bytes: u64,
    own_disk: Option<&Path>,
) -> io::Result<()> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR)?);
    let bytes = bytes.next_multiple_of(CHUNK_BYTES);
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    // After a power cut, the blocks must not belong to their former file again.
    file.sync_all()?;
    let (_open, device) = sys::attach_loop(&file, None)?;
    let table = match own_disk {
        None => vec![Target::linear(&device, 0, bytes)],
        Some(disk) => {
            [blocks(&sys::extents(&file)?, disk), vec![Target::linear(&device, 0, PIN_BYTES)]]
                .concat()
        }
    };
    store.set_table(&table).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_chunks_at_known_places_are_written() {
        const DELAYED: u32 = 6;
        let extents = [
            (1 << 20, 3 * CHUNK_BYTES - 4096, EXTENT_UNWRITTEN),
            (2 << 20, 4096, EXTENT_UNWRITTEN),
            (0, CHUNK_BYTES, EXTENT_UNWRITTEN | DELAYED),
            (3 << 20, CHUNK_BYTES, 0),
            (4 << 20, CHUNK_BYTES, EXTENT_UNWRITTEN | EXTENT_LAST),
        ];
        let extents =
            extents.map(|(on_disk, bytes, flags)| Extent { in_file: 0, on_disk, bytes, flags });
        let table = blocks(&extents, "/dev/dm-1".as_ref());
        let lines = Vec::from_iter(table.iter().map(|it| (it.bytes / CHUNK_BYTES, &*it.options)));
        assert_eq!(lines, [(2, "/dev/dm-1 2048"), (1, "/dev/dm-1 8192")]);
    }
}
