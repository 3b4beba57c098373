//! The disk reserve of bytes ([`Limits::reserve_of`]) and of inodes ([`Inodes::reserve`]): images
//! and new layers leave it free, so that the node can still write its state.

use std::fmt;
use std::path::Path;

use imagefs::{Inodes, Limits};
use sched::spec::units::show_size;

use crate::disk::{self, Room};

pub mod ballast;

/// An image's indexes are estimated as its size divided by this.
const INDEX_PART: u64 = 8;

/// Estimated disk space for an image whose blobs have this total size.
pub fn image_bytes(blob_bytes: u64) -> u64 {
    blob_bytes.saturating_add(blob_bytes / INDEX_PART).saturating_add(1 << 20)
}

/// A write that would use the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub room: Room,
    pub wanted_bytes: u64,
}

impl Shortage {
    /// Bytes to free before the write fits. A missing inode counts as its part of the disk's size.
    pub fn bytes(&self) -> u64 {
        let Room { bytes, inodes, .. } = self.room;
        let inode_bytes = bytes.checked_div(inodes.total).unwrap_or(0).max(1);
        self.space_bytes().max(inodes.lacking().saturating_mul(inode_bytes))
    }

    fn space_bytes(&self) -> u64 {
        let needed = Limits::reserve_of(self.room.bytes).saturating_add(self.wanted_bytes);
        needed.saturating_sub(self.room.free_bytes)
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Room { bytes, free_bytes, inodes, .. } = self.room;
        if self.space_bytes() == 0 && inodes.lacking() > 0 {
            return write!(
                f,
                "not enough inodes: the node's disk has {} of {} inodes free and keeps {} in \
                 reserve; delete files in volumes or elsewhere on that disk (`du --inodes` finds \
                 them), or enlarge it",
                inodes.free,
                inodes.total,
                inodes.reserve(),
            );
        }
        write!(
            f,
            "not enough disk space: the node's disk of {} has {} free and keeps {} in reserve",
            show_size(bytes),
            show_size(free_bytes),
            show_size(Limits::reserve_of(bytes)),
        )?;
        if self.wanted_bytes > 0 {
            write!(f, ", but {} is needed", show_size(self.wanted_bytes))?;
        }
        f.write_str("; stop apps or remove images (`quelea image rm`), delete files in volumes, or enlarge the disk")
    }
}

impl std::error::Error for Shortage {}

/// A disk with less than its reserve free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFull {
    pub disk_bytes: u64,
    pub reserve_bytes: u64,
}

/// Checks that a write at `path` leaves the reserve free. If statfs fails it passes, and the write
/// reports the error.
///
/// # Errors
/// The reserve would be touched.
pub fn check(path: &Path, wanted_bytes: u64) -> Result<(), Shortage> {
    let Ok(room) = disk::file_system(path) else { return Ok(()) };
    let shortage = Shortage { room, wanted_bytes };
    if shortage.bytes() == 0 { Ok(()) } else { Err(shortage) }
}

/// The node condition for a disk with less than its reserve free. Once `reported`, it lasts until a
/// quarter more than the reserve is free; this hysteresis keeps the node's record from flapping.
#[must_use]
pub fn condition(room: &Room, reported: bool) -> Option<DiskFull> {
    let reserve = Limits::reserve_of(room.bytes);
    let needed = if reported { reserve + reserve / 4 } else { reserve };
    let full = DiskFull { disk_bytes: room.bytes, reserve_bytes: reserve };
    (room.free_bytes < needed).then_some(full)
}

/// Whether the node has the same condition for its inodes.
#[must_use]
pub fn lacks_inodes(inodes: Inodes, reported: bool) -> bool {
    let reserve = inodes.reserve();
    inodes.are_below(if reported { reserve + reserve / 4 } else { reserve })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_shortage_is_reported_with_sizes() {
        let shortage = |bytes, free_bytes, wanted_bytes| Shortage {
            room: Room { bytes, free_bytes, ..Room::default() },
            wanted_bytes,
        };
        assert_eq!(shortage(128 * MIB, 20 * MIB, 4 * MIB).bytes(), 0);
        assert_eq!(shortage(128 * MIB, 20 * MIB, 5 * MIB).bytes(), MIB);
        assert_eq!(shortage(128 * MIB, 0, u64::MAX).bytes(), u64::MAX);
        assert_eq!(shortage(0, 0, 0).bytes(), 0);
        let reported = shortage(128 * MIB, 20 * MIB, 30 * MIB).to_string();
        let words = "disk of 128Mi has 20Mi free and keeps 16Mi in reserve, but 30Mi is needed; stop apps or remove images";
        assert!(reported.contains(words), "{reported}");
        assert!(!shortage(128 * MIB, MIB, 0).to_string().contains("is needed"));
    }

    #[test]
    fn the_full_disk_condition_has_hysteresis() {
        let room = |free_bytes| Room { bytes: 128 * MIB, free_bytes, ..Room::default() };
        let full = DiskFull { disk_bytes: 128 * MIB, reserve_bytes: 16 * MIB };
        assert_eq!(condition(&room(15 * MIB), false), Some(full));
        assert_eq!(condition(&room(17 * MIB), false), None);
        assert!(condition(&room(17 * MIB), true).is_some(), "it does not come and go");
        assert_eq!(condition(&room(20 * MIB), true), None);
    }

    #[test]
    fn inodes_have_a_reserve_too() {
        let shortage = |free| {
            let inodes = Inodes::new(8192, free);
            let room = Room { bytes: 128 * MIB, free_bytes: 100 * MIB, inodes, in_memory: false };
            Shortage { room, wanted_bytes: 0 }
        };
        assert_eq!([1024, 960].map(|free| shortage(free).bytes()), [0, MIB]);
        let reported = shortage(3).to_string();
        assert!(reported.contains("3 of 8192 inodes free and keeps 1024 in reserve"), "{reported}");
        let lacks = |free, reported| lacks_inodes(Inodes::new(8192, free), reported);
        assert!(
            lacks(1023, false) && !lacks(1024, false) && lacks(1024, true) && !lacks(1280, true)
        );
    }

    #[test]
    fn check_passes_if_statfs_fails_and_refuses_oversized_writes() {
        assert_eq!(check(Path::new("/nonexistent"), u64::MAX), Ok(()));
        let shortage = check(&std::env::temp_dir(), u64::MAX).unwrap_err();
        assert!(shortage.room.bytes > 0);
    }
}
