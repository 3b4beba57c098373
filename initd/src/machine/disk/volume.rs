//! The same ext4 for the block device of a volume, on nodes that have no mkfs.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::{Content, GROW_BYTES_MIN, device_bytes, ext4, scan, sys, write_template};

const LABEL: &str = "quelea-volume";
/// The size of the template.
const BYTES_MIN: u64 = 128 << 20;

/// Formats a device if it is blank. One with any content is left alone.
///
/// # Errors
/// It is too small, or cannot be read or written.
pub fn format_volume(device: &Path) -> io::Result<()> {
    let bytes = device_bytes(device)?;
    match scan::content(device, bytes) {
        Content::Blank if bytes < BYTES_MIN => Err(io::Error::other("it is smaller than 128 MiB")),
        Content::Blank => write_template(device, false, LABEL),
        Content::Unreadable(error) => Err(io::Error::other(error)),
        _ => Ok(()),
    }
}

/// Formats a device whatever it holds: an encrypted one reads as noise, not as blank.
///
/// # Errors
/// It cannot be written.
pub fn format_new_volume(device: &Path) -> io::Result<()> {
    write_template(device, false, LABEL)
}

/// Formats a device whatever it holds, with project quotas.
pub fn format_pool(device: &Path, label: &str) -> io::Result<()> {
    write_template(device, true, label)
}

/// Whether a device has an ext4 with this label that needs no repair.
pub fn is_intact(device: &Path, label: &str) -> io::Result<bool> {
    let mut block = [0; ext4::BYTES];
    File::open(device)?.read_exact_at(&mut block, ext4::OFFSET as u64)?;
    Ok(matches!(
        ext4::parse_as(label, &block, device_bytes(device)?),
        ext4::SuperblockProbe::Ours(_)
    ))
}

/// Grows the ext4 that is mounted at `root` to the size of its device. Other file systems, and
/// read-only mounts, are left alone.
///
/// # Errors
/// The device cannot be read, or the kernel refuses.
pub fn grow_volume(device: &Path, root: &Path) -> io::Result<()> {
    let mut block = [0; ext4::BYTES];
    File::open(device)?.read_exact_at(&mut block, ext4::OFFSET as u64)?;
    let (bytes, flags) = (device_bytes(device)?, rustix::fs::statvfs(root)?.f_flag);
    let Some((blocks, block_bytes)) = ext4::size(&block) else { return Ok(()) };
    let room = bytes.saturating_sub(blocks.saturating_mul(block_bytes));
    if room < GROW_BYTES_MIN || flags.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
        return Ok(());
    }
    Ok(sys::ext4_resize(OwnedFd::from(File::open(root)?), bytes / block_bytes)?)
}
