//! The ioctls for which rustix has no safe wrapper.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

/// One call lists this many extents; ext4's have up to 128 MiB each.
const EXTENTS_MAX: usize = 512;

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Has the kernel read a disk's partition table again.
pub(crate) fn reread_partitions(disk: &File) -> io::Result<()> {
    // `_IO(0x12, 95)`.
    const BLKRRPART: u32 = 0x125f;
    // SAFETY: the request takes no argument.
    check(unsafe { libc::ioctl(disk.as_raw_fd(), BLKRRPART as libc::Ioctl) })
}

/// `struct fiemap_extent` (linux/fiemap.h), in bytes.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) in_file: u64,
    pub(crate) on_disk: u64,
    pub(crate) bytes: u64,
    pub(crate) reserved: [u64; 4],
}

#[repr(C)]
struct Map {
    range: [u64; 2],
    flags: u32,
    mapped: u32,
    room: u32,
    reserved: u32,
    extents: [Extent; EXTENTS_MAX],
}

/// Where the first extents of a file lie on its disk.
pub(crate) fn extents(file: &File) -> io::Result<Vec<Extent>> {
    // `_IOWR('f', 11, struct fiemap)`.
    const FS_IOC_FIEMAP: u32 = 0xc020_660b;
    let extents = [Extent::default(); EXTENTS_MAX];
    let room = EXTENTS_MAX as u32;
    let mut map = Map { range: [0, u64::MAX], flags: 0, mapped: 0, room, reserved: 0, extents };
    // SAFETY: the pointer is to a live `struct fiemap` with room for as many extents as it says.
    check(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as libc::Ioctl, &raw mut map) })?;
    Ok(map.extents.into_iter().take(map.mapped as usize).collect())
}
