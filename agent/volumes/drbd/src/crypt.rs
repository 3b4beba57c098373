//! The dm-crypt device above a copy.

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

use blockdev::snapshot::Origin;
use blockdev::{MappedDevice, Target};

use crate::Key;

/// Creates the device or changes its size, and returns its path.
pub(crate) fn open(
    device: &MappedDevice,
    below: &Path,
    bytes: u64,
    key: &Key,
) -> io::Result<PathBuf> {
    let mut options = String::from("aes-xts-plain64 ");
    key.cipher.iter().for_each(|byte| _ = write!(options, "{byte:02x}"));
    // Without its queues, dm-crypt adds no thread switches to a commit. Discards would give
    // the reserved space away.
    let rest = "0 2 no_read_workqueue no_write_workqueue";
    let _ = write!(options, " 0 {} {rest}", below.display());
    let target = Target { bytes, kind: "crypt".into(), options };
    match device.bytes() {
        None => device.set_table(&[target]),
        // The lock's holder may be waiting for frozen IO, which only this thread resumes.
        Some(_) => Origin::try_lock(device)?.grow(target),
    }
}

/// Removes the device if it exists, and its snapshots. That fails while it is mounted.
pub(crate) fn close(device: &MappedDevice) -> io::Result<()> {
    if device.bytes().is_none() {
        return Ok(());
    }
    let origin = Origin::try_lock(device)?;
    origin.discard_all().and_then(|()| device.remove())
}
