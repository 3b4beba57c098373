//! The data file of a copy: its disk space, its used parts, and when its writes are durable.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{
    FallocateFlags, IFlags, Mode, OFlags, SeekFrom, fallocate, ioctl_getflags, ioctl_setflags, seek,
};
use rustix::io::Errno;

/// A list of used ranges is coarse enough to have at most this many.
const RANGES_MAX: usize = 1 << 15;
/// What a reservation leaves free, for the votes and DRBD's meta data.
const SPARE_BYTES: u64 = 16 << 20;

/// Makes each write durable when it ends, as `chattr +S` does; loop devices ignore `O_SYNC`.
/// Returns false if the file system cannot.
pub(crate) fn make_synchronous(file: &File) -> io::Result<bool> {
    let set = |flags: IFlags| ioctl_setflags(file, flags | IFlags::SYNC);
    match ioctl_getflags(file).and_then(set).and_then(|()| ioctl_getflags(file)) {
        Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::INVAL) => Ok(false),
        flags => file.sync_all().and(Ok(flags?.contains(IFlags::SYNC))),
    }
}

/// Whether files in a directory are known to lack that flag, as on ZFS. A copy there stops for good
/// if it loses its peer during a flush.
#[must_use]
pub fn can_hang_in(dir: &Path) -> bool {
    let file = rustix::fs::open(dir, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR);
    file.is_ok_and(|file| matches!(make_synchronous(&file.into()), Ok(false)))
}

/// Allocates the first `bytes` of a file, where the file system can.
pub(crate) fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    let (disk, missing) =
        (rustix::fs::fstatvfs(file)?, bytes.saturating_sub(file.metadata()?.blocks() * 512));
    // A call that fails would keep all that it has got.
    if missing > (disk.f_bavail * disk.f_frsize).saturating_sub(SPARE_BYTES) {
        return Err(Errno::NOSPC.into());
    }
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(Errno::OPNOTSUPP) => Ok(()),
        // XFS wants free space also for what is allocated already.
        Err(Errno::NOSPC) if missing == 0 => Ok(()),
        reserved => Ok(reserved?),
    }
}

/// Frees the space that was never written. The file must not be in use.
pub(crate) fn release(file: &File) -> io::Result<()> {
    let (mut start, end) = (0, file.metadata()?.len());
    for used in used(file)?.into_iter().chain(Some(end..end)) {
        if used.start > start {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(file, mode, start, used.start - start)?;
        }
        start = used.end;
    }
    Ok(())
}

/// Ranges that include all that was ever written.
pub(crate) fn used(file: &File) -> io::Result<Vec<Range<u64>>> {
    used_within(file, RANGES_MAX)
}

fn used_within(file: &File, ranges_max: usize) -> io::Result<Vec<Range<u64>>> {
    let (mut ranges, mut gap_bytes) = (Vec::<Range<u64>>::new(), 4096);
    loop {
        let start = match seek(file, SeekFrom::Data(ranges.last().map_or(0, |it| it.end))) {
            Err(Errno::NXIO) => return Ok(ranges),
            start => start?,
        };
        let end = seek(file, SeekFrom::Hole(start))?;
        match ranges.last_mut().filter(|last| start - last.end < gap_bytes) {
            Some(last) => last.end = end,
            None => ranges.push(start..end),
        }
        while ranges.len() > ranges_max {
            gap_bytes *= 2;
            ranges.dedup_by(|next, last| {
                let is_near = next.start - last.end < gap_bytes;
                last.end = if is_near { next.end } else { last.end };
                is_near
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn reserved_space_is_not_used_and_can_be_released() {
        let dir = scratch::temp_dir("drbd-data");
        let file = File::create_new(dir.join("data")).unwrap();
        let allocated_mib = || file.metadata().unwrap().blocks() * 512 / MIB;
        assert_eq!(reserve(&file, 1 << 60).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(allocated_mib(), 0);
        reserve(&file, 64 * MIB).and_then(|()| file.set_len(64 * MIB)).unwrap();
        for at in [2, 6, 40] {
            file.write_all_at(&vec![7; 2 << 20], at * MIB).unwrap();
        }
        let used = |max| {
            Vec::from_iter(
                used_within(&file, max).unwrap().iter().map(|it| it.start / MIB..it.end / MIB),
            )
        };
        assert_eq!(
            (used(3), used(2), allocated_mib()),
            (vec![2..4, 6..8, 40..42], vec![2..8, 40..42], 64)
        );
        release(&file).unwrap();
        assert_eq!((used(3), allocated_mib()), (vec![2..4, 6..8, 40..42], 6));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_file_system_without_synchronous_files_is_recognised() {
        assert!(can_hang_in("/dev/shm".as_ref()), "tmpfs lacks the flag, like ZFS");
        assert!(!can_hang_in("/nonexistent".as_ref()));
    }
}
