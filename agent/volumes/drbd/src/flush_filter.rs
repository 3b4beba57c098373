//! A linear device above DRBD that completes flushes itself. DRBD 8.4 loses an empty flush that
//! ends during a freeze, and does not wait for its peer's. With synchronous files none is needed.
//!
//! A new table would let flushes through again, so each size has a device of its own.

use std::path::Path;
use std::{fs, io};

use blockdev::{MappedDevice, Target};

fn prefix(drbd: &Path) -> String {
    format!("quelea_{}_", drbd.file_name().unwrap_or_default().display())
}

fn device(drbd: &Path, bytes: u64) -> MappedDevice {
    MappedDevice(format!("{}{bytes}", prefix(drbd)))
}

/// Creates the device. It passes flushes on unless the copy is synchronous.
pub(crate) fn open(drbd: &Path, bytes: u64, is_synchronous: bool) -> io::Result<MappedDevice> {
    let device = device(drbd, bytes);
    let path = match device.bytes() == Some(bytes) {
        true => device.path()?,
        false => device.set_table(&[Target::linear(drbd, 0, bytes)])?,
    };
    if is_synchronous {
        fs::write(blockdev::sysfs(&path).join("queue/write_cache"), "write through")?;
    }
    Ok(device)
}

/// Whether nothing but the device of this size uses DRBD's. Without a size, nothing at all.
pub(crate) fn is_only_user(drbd: &Path, bytes: Option<u64>) -> bool {
    MappedDevice::above(drbd).unwrap_or_default()
        == Vec::from_iter(bytes.map(|it| device(drbd, it)))
}

/// Removes the devices of other sizes than this.
pub(crate) fn remove_others(drbd: &Path, bytes: u64) -> io::Result<()> {
    let all = MappedDevice::above(drbd).unwrap_or_default();
    let is_other =
        |it: &&MappedDevice| it.0.starts_with(&prefix(drbd)) && **it != device(drbd, bytes);
    all.iter().filter(is_other).try_for_each(|it| match it.remove() {
        // The kernel has just removed it.
        Err(error) if error.raw_os_error() == Some(libc::ENXIO) => Ok(()),
        removed => removed,
    })
}
