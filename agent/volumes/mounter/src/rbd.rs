//! Maps Ceph images through sysfs, and mounts them. The pods of a node share one mapping.
//!
//! The kernel takes the image's exclusive lock. If its owner no longer watches it, the kernel
//! has Ceph blocklist that node before it takes the lock, so that none of its writes lands later.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use records::storage_class::Protocol;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::{Cause, Mounts, Share, block, helper, mounts, options, release};

const BUS: &str = "/sys/bus/rbd";
/// The name of an image that no volume can have.
const NO_IMAGE: &str = "quelea_connection_test";

/// Aligned as direct IO needs it.
#[repr(align(4096))]
struct Block([u8; 4096]);

/// The number of the device that `POOL/IMAGE` is mapped to.
fn mapped(path: &str) -> Option<String> {
    let mut devices = fs::read_dir(Path::new(BUS).join("devices")).ok()?.flatten();
    let device = devices.find(|device| {
        let read = |name| fs::read_to_string(device.path().join(name)).unwrap_or_default();
        format!("{}/{}", read("pool").trim_end(), read("name").trim_end()) == path
    });
    device?.file_name().into_string().ok()
}

fn device(number: &str) -> PathBuf {
    PathBuf::from(format!("/dev/rbd{number}"))
}

/// Writes a command to the driver, which is loaded if it is not yet.
fn command(verb: &str, line: &str) -> Result<(), Errno> {
    if !Path::new(BUS).exists() {
        let modprobe = fs::read_to_string("/proc/sys/kernel/modprobe").unwrap_or_default();
        // A failure shows below.
        let _ = Command::new(modprobe.trim()).arg("rbd").stdout(Stdio::null()).status();
        helper::report_progress();
    }
    let open = |name: &str| File::options().write(true).open(Path::new(BUS).join(name));
    let file = open(&format!("{verb}_single_major")).or_else(|_| open(verb));
    let written = file.map_err(|_| Errno::NODEV)?.write(line.as_bytes());
    written.map(drop).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

/// Logs in to Ceph. The kernel cannot tell a missing pool from a missing image.
pub(crate) fn test(share: &Share, monitors: &[SocketAddr]) -> Result<(), Cause> {
    let pool = share.class_path.split('/').next().unwrap_or_default();
    match command("add", &options::rbd(share, monitors, pool, NO_IMAGE)) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        // The key is not in Ceph's format.
        Err(Errno::INVAL) if share.options.is_empty() => Err(Cause::Denied),
        Err(errno) => Err(Cause::of_mount(errno, "rbd")),
    }
}

fn map(share: &Share, monitors: &[SocketAddr]) -> Result<PathBuf, Cause> {
    let (pool, image) = share.path.split_once('/').unwrap_or_default();
    if mapped(&share.path).is_none() {
        let added = command("add", &options::rbd(share, monitors, pool, image));
        added.map_err(|errno| match errno {
            Errno::NOENT => Cause::NoImage { image: share.path.clone() },
            Errno::ROFS | Errno::BUSY => Cause::Locked,
            // Either Ceph or the owner of the lock is silent.
            Errno::TIMEDOUT => {
                helper::report_progress();
                test(share, monitors).err().unwrap_or(Cause::Locked)
            }
            Errno::NXIO | Errno::INVAL => Cause::ImageFeatures,
            errno => Cause::of_mount(errno, "rbd"),
        })?;
    }
    helper::report_progress();
    let number = mapped(&share.path).ok_or_else(|| Cause::NoImage { image: share.path.clone() })?;
    Ok(device(&number))
}

/// Maps and mounts an image. With `format`, a blank one gets a file system first.
pub(crate) fn mount(
    share: &Share,
    monitors: &[SocketAddr],
    mounts: &Mounts,
    target: &Path,
    format: bool,
) -> Result<(), Cause> {
    let _lock = mounts::lock(mounts, &share.path)?;
    block::mount(&map(share, monitors)?, share, target, format)
}

/// Unmaps an image and so frees its lock, unless other mounts than these are for it.
pub(crate) fn unmap(path: &str, own: &Mounts) -> Result<(), Cause> {
    let _lock = mounts::lock(own, path)?;
    let Some(number) = mapped(path) else { return Ok(()) };
    if block::is_mounted(own, Protocol::Rbd, path) {
        return Ok(());
    }
    let mut removed = Ok(());
    release::wait(block::UNMOUNT_TIMEOUT, || {
        removed = command("remove", &number);
        removed != Err(Errno::BUSY)
    });
    removed.map_err(|errno| Cause::io("unmap the image")(io::Error::from(errno)))
}

/// Reads from the image, past the page cache. That fails once this node is blocklisted.
///
/// Ceph forgets a blocklisted node after an hour. A mapping whose requests time out is therefore
/// removed under its users, so that none of their writes can arrive after that.
pub(crate) fn probe(path: &str) -> Result<(), Errno> {
    let (number, flags) = (mapped(path).ok_or(Errno::NOENT)?, OFlags::DIRECT | OFlags::CLOEXEC);
    let file = rustix::fs::open(device(&number), flags, Mode::empty())?;
    match rustix::io::pread(&file, &mut Block([0; 4096]).0, 0) {
        Err(Errno::TIMEDOUT) => command("remove", &format!("{number} force")).and(Err(Errno::IO)),
        read => read.map(drop),
    }
}
