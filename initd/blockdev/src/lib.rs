//! The kernel's stacked block devices, driven without `losetup`, `dmsetup` or LVM.

mod mapper;
pub mod scsi;
pub mod snapshot;
mod stall;
mod store;
mod sys;
pub mod writes;

use std::path::{Path, PathBuf};

pub use mapper::{MappedDevice, Target};
pub use stall::Activity;
pub use sys::{Extent, attach_loop, empty_journal, extents, grow_loop, open_rw, reread_partitions};

/// The mapped device that has the state file system of a machine that boots Quelea. No name of LVM
/// lacks a hyphen.
pub const STATE_DEVICE: &str = "quelea_state";
/// With a pool's id, the mapped device that has its file system.
pub const POOL_DEVICE_PREFIX: &str = "quelea_pool_";

/// Whether a disk or partition is reached over iSCSI, so that any access may block.
#[must_use]
pub fn is_remote(name: &str) -> bool {
    let place = Path::new("/sys/class/block").join(name).read_link().unwrap_or_default();
    place.to_string_lossy().contains("/platform/host")
}

/// The directory in `/sys/block` of a device in `/dev`.
#[must_use]
pub fn sysfs(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}

/// Loads those of these modules that the kernel has and has not loaded.
///
/// # Errors
/// `modprobe` cannot be started.
pub fn load_modules(modules: &[&str]) -> std::io::Result<()> {
    use std::process::{Command, Stdio};
    let modprobe = std::fs::read_to_string("/proc/sys/kernel/modprobe")?;
    for module in modules.iter().filter(|it| !Path::new("/sys/module").join(it).exists()) {
        Command::new(modprobe.trim())
            .arg(module)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()?;
    }
    Ok(())
}
