//! The file system of a Ceph image or an iSCSI LUN.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use initd::machine::disk;
use records::storage_class::Protocol;
use rustix::io::Errno;

use crate::{Cause, Mounts, Share, helper, mounts, options};

/// The mounts of a pod that has just been killed are gone by then.
pub(crate) const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// With `format`, a blank device gets a file system first.
pub(crate) fn mount(
    device: &Path,
    share: &Share,
    target: &Path,
    format: bool,
) -> Result<(), Cause> {
    if format {
        disk::format_volume(device).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => Cause::Claimed,
            _ => Cause::io("format the device")(error),
        })?;
        helper::report_progress();
    }
    let flags = options::flags(share);
    let mount = |kind, data| rustix::mount::mount(device, target, kind, flags, data);
    let mounted = match mount("ext4", c"errors=remount-ro") {
        Err(Errno::INVAL) => {
            mount("xfs", c"").map_err(|it| if it == Errno::BUSY { it } else { Errno::INVAL })
        }
        mounted => mounted,
    };
    mounted.map_err(|errno| match errno {
        Errno::INVAL => Cause::NoFileSystem,
        Errno::BUSY => Cause::Claimed,
        errno => Cause::io("mount the device")(io::Error::from(errno)),
    })?;
    helper::report_progress();
    if format && crate::tree::is_empty(target).unwrap_or(false) {
        // PostgreSQL refuses a directory with this in it.
        let _ = fs::remove_dir(target.join("lost+found"));
        let opened = fs::set_permissions(target, fs::Permissions::from_mode(0o1777));
        opened.map_err(Cause::io("set the mode of the new file system"))?;
    }
    disk::grow_volume(device, target).map_err(Cause::io("grow the file system to its device"))
}

/// Whether another pod or request of this node has it mounted.
pub(crate) fn is_mounted(own: &Mounts, protocol: Protocol, path: &str) -> bool {
    Mounts::list(own.run()).iter().filter(|(_, mounts)| mounts.0 != own.0).any(|(_, mounts)| {
        mounts::list(mounts).iter().any(|(name, info)| {
            info.protocol == protocol
                && info.path == path
                && mounts::device_of(mounts, name).is_some()
        })
    })
}
