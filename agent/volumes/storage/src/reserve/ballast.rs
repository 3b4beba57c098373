//! The ballast: files that hold some space and some inodes for the agent.
//!
//! A volume or another program can fill the disk to the last block or inode. The agent could then
//! neither start nor log the deployment of a pod that deletes files. So it gives up half of the
//! ballast when the disk is full, and keeps the rest for its next start, since whatever filled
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
/// The same on a node without volumes, where the agent only has to start.
const START_BYTES_MAX: u64 = 2 << 20;
/// A disk with less free space is full.
const FULL_BYTES: u64 = 256 << 10;
/// Beside [`NAME`]: a directory of empty files, numbered from 0.
const INODES_NAME: &str = "ballast.inodes";
const INODES: u64 = 128;
/// A disk with fewer free inodes is full.
const FULL_INODES: u64 = 16;

/// Creates the ballast while there is room, and halves it when the disk is full. Call it
/// periodically; `room` is that of `state`.
pub fn adjust(state: &Path, room: Room, has_volumes: bool) {
    let bytes_max = if has_volumes { BYTES_MAX } else { START_BYTES_MAX };
    resize(state, |bytes| wanted_bytes(room, bytes, bytes_max));
    if room.inodes.are_below(FULL_INODES) {
        recount(state, |files| files.min(INODES / 2));
    } else if !room.in_memory && room.inodes.free >= room.inodes.reserve() + INODES {
        recount(state, |_| INODES);
    }
}

/// Frees half of what is left, if the disk is full. Call it before the agent writes anything.
pub fn release_for_start(state: &Path) {
    let Ok(room) = disk::file_system(state) else { return };
    if room.free_bytes < FULL_BYTES {
        resize(state, |bytes| bytes / 2);
    }
    if room.inodes.are_below(FULL_INODES) {
        recount(state, |files| files / 2);
    }
}

/// Takes back enough for the next start, before a pod can use it up. Otherwise a few reboots would
/// halve the ballast to nothing.
pub fn keep_for_next_start(state: &Path) {
    if state.join(NAME).exists() {
        resize(state, |bytes| bytes.max(FULL_BYTES));
    }
    if state.join(INODES_NAME).exists() {
        recount(state, |files| files.max(FULL_INODES));
    }
}

/// The size for a ballast that has `bytes` now.
fn wanted_bytes(room: Room, bytes: u64, bytes_max: u64) -> u64 {
    let reserve = Limits::reserve_of(room.bytes);
    let whole = (reserve / 4).min(bytes_max);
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

fn recount(state: &Path, wanted: impl FnOnce(u64) -> u64) {
    let dir = state.join(INODES_NAME);
    let file = |number: u64| dir.join(number.to_string());
    // A whole ballast takes one system call.
    let files = (0..INODES).rfind(|number| file(*number).exists()).map_or(0, |last| last + 1);
    let wanted = wanted(files);
    let change = || -> io::Result<()> {
        if files < wanted {
            fs::create_dir_all(&dir)?;
        }
        (files..wanted).try_for_each(|number| fs::write(file(number), ""))?;
        (wanted..files).rev().try_for_each(|number| fs::remove_file(file(number)))
    };
    if let Err(error) = change() {
        tracing::debug!(path = %dir.display(), %error, "cannot change the ballast of inodes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_is_freed_on_a_full_disk_and_taken_back_when_there_is_room() {
        let state = scratch::temp_dir("ballast");
        let mib_after = |free_mib: u64| {
            let room = Room { bytes: 1 << 30, free_bytes: free_mib << 20, ..Room::default() };
            adjust(&state, room, true);
            fs::metadata(state.join(NAME)).map_or(0, |file| file.len() >> 20)
        };
        assert_eq!([70, 500, 1, 0, 0, 70, 500].map(mib_after), [0, 16, 16, 8, 8, 8, 16]);
        assert!(!state.join(INODES_NAME).exists(), "this disk reports no inodes");
        let files_after = |free| {
            adjust(
                &state,
                Room { inodes: imagefs::Inodes::new(8000, free), ..Room::default() },
                true,
            );
            fs::read_dir(state.join(INODES_NAME)).map_or(0, Iterator::count)
        };
        assert_eq!(
            [1100, 5000, 16, 0, 0, 1100, 5000].map(files_after),
            [0, 128, 128, 64, 64, 64, 128]
        );
        fs::remove_dir_all(state).unwrap();
    }
}
