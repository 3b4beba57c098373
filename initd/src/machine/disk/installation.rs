//! The boot partitions on a machine's disks.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bootdisk::{Esp, NodeFiles, Purpose};

use super::super::console::log;
use super::{Candidate, encrypted, scan};

/// Holds the id of the installation that this machine belongs to, if there is one.
pub const ID_FILE: &str = "/run/quelea/installation";

/// The boot partition of a whole disk.
///
/// # Errors
/// The disk cannot be read.
pub fn boot_partition(disk: &str, is_writable: bool) -> io::Result<Option<Esp>> {
    let file = File::options().read(true).write(is_writable).open(Path::new("/dev").join(disk))?;
    Esp::find(Arc::new(file), scan::sector_bytes(disk))
}

/// The installed disks among these devices.
fn installed(devices: &[Candidate]) -> Vec<(String, Esp)> {
    let disks = devices.iter().filter(|device| device.whole && device.partitions > 0);
    let found =
        disks.filter_map(|it| Some((it.name.clone(), boot_partition(&it.name, false).ok()??)));
    found.filter(|(_, esp)| esp.purpose == Purpose::Installation).collect()
}

/// Returns the machine's installation: the one that it has booted from, else the only one. The
/// disks of others are removed from `devices`.
pub fn narrow(devices: &mut Vec<Candidate>, booted: Option<u32>) -> Option<u32> {
    let found = installed(devices);
    let only =
        found.first().map(|(_, esp)| esp.id).filter(|id| found.iter().all(|it| it.1.id == *id));
    let id = booted.or(only)?;
    for (disk, esp) in found {
        let is_on = |device: &Candidate| device.parent.as_ref().unwrap_or(&device.name) == &disk;
        devices.retain(|device| esp.id == id || !is_on(device));
        // A state disk that was installed in place has its boot partition inside its file system.
        let whole = devices.iter_mut().find(|device| device.name == disk);
        if let Some(whole) = whole.filter(|it| matches!(it.content, super::Content::Ext(_))) {
            whole.partitions = 0;
        }
    }
    Some(id)
}

/// Writes the node's newest files to `/etc/quelea`, and tells the agent of the installation.
/// Returns them if the rest is encrypted.
pub(super) fn restore(id: u32) -> Option<NodeFiles> {
    let own = installed(&scan::all()).into_iter().filter(|(_, esp)| esp.id == id);
    let copies = own.filter_map(|(_, esp)| esp.node_files().ok().flatten());
    let Some((_, files)) = copies.max_by_key(|(generation, _)| *generation) else {
        log!("state: no disk has the node's keys and settings");
        return None;
    };
    // A disk that was exchanged during the boot must not configure a machine that has the key.
    let is_encrypted = encrypted::is_used_by(&files) || encrypted::locked_device().is_some();
    let files = if is_encrypted { encrypted::public_part(&files) } else { files };
    let restored = files.write(Path::new("/etc/quelea")).and_then(|()| {
        std::fs::create_dir_all("/run/quelea")?;
        std::fs::write(ID_FILE, id.to_string())
    });
    if let Err(error) = restored {
        log!("state: cannot restore the node's keys and settings to /etc/quelea: {error}");
    }
    is_encrypted.then_some(files)
}
