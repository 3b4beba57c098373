//! The ballast: a file that holds some space for the agent on a node with volumes.
//!
//! Without project quotas a volume can fill the disk to the last block. The agent could then
//! neither start nor log the deployment of a pod that deletes files. So it gives up half of the
//! ballast when the disk is full, and keeps the rest for its next start, since the pod that filled
//! the disk may take the first half too.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;

use imagefs::Limits;
use rustix::fs::FallocateFlags;

use crate::disk::{self, Room};

/// In the state directory.
const NAME: &str = "ballast";
/// Its size is a quarter of the reserve, up to this.
const BYTES_MAX: u64 = 16 << 20;
/// A disk with less free space is full.
const FULL_BYTES: u64 = 256 << 10;

/// Creates the ballast while there is room, and halves it when the disk is full. Call it
/// periodically; `room` is that of `state`.
pub fn adjust(state: &Path, room: Room) {
    resize(state, |bytes| wanted_bytes(room, bytes));
}

/// Frees half of what is left, if the disk is full. Call it before the agent writes anything.
pub fn release_for_start(state: &Path) {
    if disk::file_system(state).is_ok_and(|room| room.free_bytes < FULL_BYTES) {
        resize(state, |bytes| bytes / 2);
    }
}

/// The size for a ballast that has `bytes` now.
fn wanted_bytes(room: Room, bytes: u64) -> u64 {
    let reserve = Limits::reserve_of(room.bytes);
    let whole = (reserve / 4).min(BYTES_MAX);
    if room.in_memory {
        0
    } else if room.free_bytes < FULL_BYTES {
        bytes.min(whole / 2)
    } else if room.free_bytes >= reserve + whole {
        whole
    } else {
        bytes
    }
}

fn resize(state: &Path, wanted: impl FnOnce(u64) -> u64) {
    let path = state.join(NAME);
    let bytes = fs::metadata(&path).map_or(0, |file| file.len());
    let wanted = wanted(bytes);
    if wanted == bytes {
        return;
    }
    let change = || -> io::Result<()> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        if wanted < bytes {
            return file.set_len(wanted);
        }
        Ok(rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, wanted)?)
    };
    // A file system without fallocate(2) would repeat a warning at every call.
    if let Err(error) = change() {
        tracing::debug!(path = %path.display(), %error, "cannot resize the ballast file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_is_freed_on_a_full_disk_and_taken_back_when_there_is_room() {
        let state = scratch::temp_dir("ballast");
        let mib_after = |free_mib: u64| {
            adjust(&state, Room { bytes: 1 << 30, free_bytes: free_mib << 20, in_memory: false });
            fs::metadata(state.join(NAME)).map_or(0, |file| file.len() >> 20)
        };
        assert_eq!([70, 500, 1, 0, 0, 70, 500].map(mib_after), [0, 16, 16, 8, 8, 8, 16]);
        fs::remove_dir_all(state).unwrap();
    }
}
