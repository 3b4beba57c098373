//! Decides where a new pod keeps the files that end with it: writable layers and scratch volumes.
//!
//! New pods leave the disk's reserve free. A pod whose volumes exist is exempt: if they have filled
//! the disk, only such a pod can delete their files.

use std::io;
use std::path::Path;
use std::sync::Arc;

use sched::spec::VolumeKind;
use storage::disk::{self, Room};
use storage::reserve::Shortage;
use storage::volumes::prepare::scratch;

use crate::plan::Plan;

/// With less free space than this, a program would fail on its first temporary files.
const START_BYTES: u64 = 8 << 20;
/// The same for inodes. It exceeds what the ballast frees, which is for the agent.
const START_INODES: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Medium {
    Disk,
    /// The node has no disk.
    Memory,
    /// The disk has no room at all. The pod's logs stay in memory too.
    MemoryForNow,
    /// The pod would use the reserve.
    Refused(Shortage),
}

/// The medium for one pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) medium: Medium,
    /// The size of the disk, from which default limits follow.
    pub(crate) disk_bytes: u64,
}

impl Space {
    /// `layers` is the directory of all writable layers.
    pub(crate) fn of(plan: &Plan, layers: &Path) -> io::Result<Self> {
        let room = disk::file_system(layers)?;
        Ok(Self { medium: medium(room, || plan.volumes().exist()), disk_bytes: room.bytes })
    }

    /// Turns scratch volumes into volumes in memory, if the layers are there.
    pub(crate) fn place_scratch(self, plan: &mut Plan) {
        let in_memory = matches!(self.medium, Medium::Memory | Medium::MemoryForNow);
        if !in_memory || scratch::volumes(&plan.claim.spec).next().is_none() {
            return;
        }
        let volumes = &mut Arc::make_mut(&mut plan.claim.spec).volumes;
        for volume in volumes.iter_mut().filter(|volume| volume.kind == VolumeKind::Scratch) {
            volume.size_bytes = disk::allowed_bytes(volume.bound(), self.disk_bytes);
            volume.kind = VolumeKind::Empty;
        }
    }
}

fn medium(room: Room, volumes_exist: impl FnOnce() -> bool) -> Medium {
    let shortage = Shortage { room, wanted_bytes: 0 };
    if room.in_memory {
        Medium::Memory
    } else if shortage.bytes() == 0 {
        Medium::Disk
    } else if !volumes_exist() {
        Medium::Refused(shortage)
    } else if room.free_bytes < START_BYTES || room.inodes.are_below(START_INODES) {
        Medium::MemoryForNow
    } else {
        Medium::Disk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_with_existing_volumes_start_within_the_reserve() {
        let room =
            |free_mib: u64| Room { bytes: 1 << 30, free_bytes: free_mib << 20, ..Room::default() };
        assert_eq!(medium(room(500), || false), Medium::Disk);
        assert!(matches!(medium(room(30), || false), Medium::Refused(_)));
        assert!(matches!(medium(room(0), || false), Medium::Refused(_)));
        assert_eq!(medium(room(30), || true), Medium::Disk);
        assert_eq!(medium(room(0), || true), Medium::MemoryForNow);
        assert_eq!(medium(Room { in_memory: true, ..room(0) }, || false), Medium::Memory);
        let inodes = |free| Room { inodes: imagefs::Inodes::new(8000, free), ..room(500) };
        assert_eq!(medium(inodes(1000), || false), Medium::Disk);
        assert!(matches!(medium(inodes(999), || false), Medium::Refused(_)));
        assert_eq!(medium(inodes(999), || true), Medium::Disk);
        assert_eq!(medium(inodes(0), || true), Medium::MemoryForNow);
    }
}
