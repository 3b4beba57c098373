//! Installs on a state disk whose file system fills it, without moving any data.
//!
//! The boot partition is the blocks of a file, `boot-partition`, which is contiguous and immutable
//! and is never read as a file. An MBR in the first sector, which ext4 leaves alone, points to it.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use blockdev::{Extent, MappedDevice, open_rw};
use bootdisk::table::{self, ALIGN_BYTES};
use bootdisk::{ESP_BYTES, ESP_BYTES_MIN, Esp, Purpose};
use initd::machine::disk::scan;
use rustix::fs::{Advice, FallocateFlags, IFlags};
use rustix::fs::{fadvise, fallocate, ioctl_getflags, ioctl_setflags};

use crate::{Error, Payload, Result, fresh};

const NAME: &str = "boot-partition";
/// This much is allocated at first, to find a run in it that no metadata interrupts.
const SEARCH_BYTES: u64 = 4 << 30;
/// Pods go on writing meanwhile, so the search leaves them this much.
const SPARE_BYTES: u64 = 128 << 20;
/// What a boot partition needs beside its two slots.
const OVERHEAD_BYTES: u64 = 32 << 20;
/// The end of what an MBR addresses with sectors of 512 bytes.
const MBR_END: u64 = 1 << 41;

/// The longest aligned run of adjacent blocks: its offset in the file, and its bytes on the disk.
fn longest_run(extents: &[Extent]) -> Option<(u64, Range<u64>)> {
    let is_next = |a: &Extent, b: &Extent| {
        (a.in_file + a.bytes, a.on_disk + a.bytes) == (b.in_file, b.on_disk)
    };
    let runs = extents.chunk_by(is_next).filter_map(|run| {
        let (first, last) = (run.first()?, run.last()?);
        let start = first.on_disk.next_multiple_of(ALIGN_BYTES);
        let end = ((last.on_disk + last.bytes) / ALIGN_BYTES * ALIGN_BYTES).min(start + ESP_BYTES);
        (start < end && end < MBR_END)
            .then_some((first.in_file + start - first.on_disk, start..end))
    });
    runs.max_by_key(|(_, run)| run.end - run.start)
}

/// Makes the file, and returns its bytes on the disk.
fn reserve(path: &Path, bytes_min: u64) -> io::Result<Option<Range<u64>>> {
    // An earlier attempt may have been interrupted.
    if let Ok(old) = File::open(path) {
        ioctl_setflags(&old, ioctl_getflags(&old)? - IFlags::IMMUTABLE)?;
        fs::remove_file(path)?;
    }
    let file = File::create_new(path)?;
    let room = rustix::fs::fstatvfs(&file)?;
    let bytes = (room.f_bavail * room.f_frsize).saturating_sub(SPARE_BYTES).min(SEARCH_BYTES);
    let found = match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => longest_run(&blockdev::extents(&file)?),
        Err(_) => None,
    };
    let Some((at, run)) = found.filter(|(_, run)| run.end - run.start >= bytes_min) else {
        return fs::remove_file(path).map(|()| None);
    };
    file.set_len(at + run.end - run.start)?;
    if at > 0 {
        fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, at)?;
    }
    ioctl_setflags(&file, ioctl_getflags(&file)? | IFlags::IMMUTABLE)?;
    rustix::fs::syncfs(&file)?;
    // Writing to blocks that the file does not own would destroy the file system.
    if longest_run(&blockdev::extents(&file)?) != Some((0, run.clone())) {
        return Err(io::Error::other("the file system has moved its blocks"));
    }
    Ok(Some(run))
}

pub(crate) fn install(disk: &str, state: &Path, id: u32, payload: &Payload) -> Result<()> {
    let slot_bytes: u64 = payload.boot.files.iter().map(|(_, file)| file.size_bytes()).sum();
    // Later images will be larger.
    let bytes_min = (slot_bytes * 5 / 2 + OVERHEAD_BYTES).max(ESP_BYTES_MIN);
    let path = Path::new("/dev").join(disk);
    let device = Arc::new(open_rw(&path).map_err(Error::disk("open", disk))?);
    let range =
        reserve(&state.join(NAME), bytes_min).map_err(Error::disk("reserve space on", disk))?;
    let range = range.ok_or(Error::NoRoomInPlace { disk: disk.into(), mib: bytes_min >> 20 })?;
    let sector_bytes = scan::sector_bytes(disk);
    let write = || -> io::Result<()> {
        let esp =
            Esp::format(device.clone(), range.clone(), sector_bytes, (id, Purpose::Installation))?;
        fresh::fill(&esp, payload)?;
        device.sync_data()?;
        // The MBR shares a block with the superblock. ext4 writes all of that block, from the cache
        // of the device that it has mounted, and from its journal after a power cut.
        let mounted = open_rw(MappedDevice::under(state)?.map_or(Ok(path), |it| it.path())?)?;
        table::commit_mbr(&mounted, range.clone(), sector_bytes, id)?;
        // The disk's own cache may still have the former sector.
        Ok(fadvise(&device, 0, None, Advice::DontNeed)?)
    };
    write().map_err(Error::disk("write", disk))?;
    let emptied = File::open(state).and_then(|root| blockdev::empty_journal(&root));
    emptied.map_err(Error::disk("empty the journal of", disk))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_ends_where_the_blocks_are_not_adjacent() {
        const M: u64 = 1 << 20;
        let extent =
            |(in_file, on_disk, bytes)| Extent { in_file, on_disk, bytes, ..Extent::default() };
        let all = [
            (0, 9 * M, 100 * M),
            (100 * M, 200 * M - 4096, 128 * M),
            (228 * M, 328 * M - 4096, 20 * M),
        ];
        assert_eq!(longest_run(&all.map(extent)), Some((100 * M + 4096, 200 * M..347 * M)));
        assert_eq!(longest_run(&[extent((0, M, 900 * M))]), Some((0, M..513 * M)));
        assert_eq!(longest_run(&[extent((0, MBR_END, 900 * M))]), None);
    }
}
