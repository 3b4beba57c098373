//! Lists a machine's disks, finds one by its serial number, and erases it.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bootdisk::{Device as _, Purpose};
use client::types::Disk;
use compact::Sort as _;
use initd::machine::disk::{Candidate, Content, SuperblockProbe, installation, scan};

use crate::{Error, Installation, Result, mirror, pool};

pub(crate) const STATE: &str = "state";
pub(crate) const BOOT: &str = "boot";
/// In the contents of a disk that has a node's state.
pub(crate) const NODE_STATE: &str = "a node's state";
/// Erased at both ends of a disk and of each partition, where signatures are.
const END_BYTES: u64 = 2 << 20;
/// ext4's first backup superblock, from which a state disk would still be recognised.
const BACKUP_AT: u64 = 128 << 20;
/// Where Ceph keeps copies of a BlueStore label.
const CEPH_LABELS_AT: [u64; 4] = [1 << 30, 10 << 30, 100 << 30, 1000 << 30];

/// `quelea node disk wipe` recognises Quelea's own data by these words, also those of older nodes.
fn describe(content: &Content) -> String {
    if let Some(id) = pool::id_of(content) {
        return format!("pool {id}");
    }
    match content {
        Content::Encrypted(_) => format!("{NODE_STATE}, encrypted"),
        Content::Blank => "blank".into(),
        Content::Ext(SuperblockProbe::Other(label)) if label.is_empty() => {
            "an ext file system".into()
        }
        Content::Ext(SuperblockProbe::Other(label)) => {
            format!("an ext file system labelled {label:?}")
        }
        Content::Ext(SuperblockProbe::Broken(_)) => format!("{NODE_STATE}, damaged"),
        Content::Ext(_) => NODE_STATE.into(),
        Content::Mirror(_) => format!("{NODE_STATE}, half of a mirror"),
        Content::Unfinished(_) => "an unfinished installation".into(),
        Content::Other(what) => what.clone(),
        Content::Unreadable(why) => format!("unreadable: {why}"),
    }
}

fn kind(disk: &str) -> &'static str {
    match scan::attribute(disk, "queue/rotational").as_deref() {
        _ if disk.starts_with("nvme") => "nvme",
        Some("0") => "ssd",
        _ => "hdd",
    }
}

/// The whole disks. `state_device` has the state directory, or is empty.
#[must_use]
pub fn list(state_device: &str) -> Vec<Disk> {
    let (all, own) = (scan::all(), Installation::own_id());
    let disk = |whole: &Candidate| {
        let parts: Vec<&Candidate> =
            all.iter().filter(|it| it.parent.as_ref() == Some(&whole.name)).collect();
        let esp = installation::boot_partition(&whole.name, false).ok().flatten();
        let is_medium = esp.as_ref().is_some_and(|esp| esp.purpose == Purpose::Medium);
        let mut contents =
            if is_medium { "a Quelea boot medium".into() } else { describe(&whole.content) };
        if !is_medium && !parts.is_empty() {
            contents += &format!(
                ": {}",
                Vec::from_iter(parts.iter().map(|it| describe(&it.content))).join("; ")
            );
        }
        if whole.read_only {
            contents += ", read-only";
        }
        let mirror = parts.iter().find_map(|part| mirror::role(mirror::STATE, &part.name));
        let has_state = parts.iter().chain([&whole]).any(|it| it.name == state_device);
        let is_own = esp.is_some_and(|esp| Some(esp.id) == own);
        let role = match mirror {
            Some(role) => role,
            None if has_state => STATE.into(),
            None if is_own && !mirror::members_on(&all, &whole.name).is_empty() => {
                mirror::LEFT_OUT.into()
            }
            None if is_own => BOOT.into(),
            None => pool::role(whole).unwrap_or_default(),
        };
        let is_unfinished = matches!(whole.content, Content::Unfinished(_));
        Disk {
            name: whole.name.clone(),
            model: scan::attribute(&whole.name, "device/model").unwrap_or_default(),
            serial: whole.serial.clone().unwrap_or_default(),
            kind: kind(&whole.name).into(),
            bytes: whole.bytes,
            blank: (whole.is_blank() || is_unfinished) && !whole.read_only,
            contents,
            role,
            health: String::new(),
        }
    };
    all.iter().filter(|it| it.whole).map(disk).collect()
}

/// A disk in a message.
pub(crate) fn name(disk: &Disk) -> String {
    let Disk { name, serial, contents, bytes, .. } = disk;
    let serial =
        if serial.is_empty() { "no serial number".into() } else { format!("serial {serial}") };
    format!("{name} ({serial}, {} MiB, {contents})", bytes >> 20)
}

pub(crate) fn names(disks: &[Disk]) -> String {
    if disks.is_empty() {
        "the machine has no disks".into()
    } else {
        Vec::from_iter(disks.iter().map(name)).join(", ")
    }
}

/// The disk with this serial number. Names change between boots, so only a disk without one goes by
/// its device name, and an NVMe namespace that shares its drive's.
pub fn find<'a>(disks: &'a [Disk], wanted: &str) -> Result<&'a Disk> {
    let is_namespace = |disk: &Disk| {
        disk.kind == "nvme" && disks.iter().filter(|it| it.serial == disk.serial).count() > 1
    };
    let is_it = |disk: &&Disk| match disk.serial.as_str() {
        "" => wanted == disk.name,
        serial => wanted == serial || (wanted == disk.name && is_namespace(disk)),
    };
    let (mut found, wanted) = (disks.iter().filter(is_it), wanted.to_owned());
    match (found.next(), found.next()) {
        (Some(disk), None) => Ok(disk),
        (None, _) => Err(Error::NoSuchDisk { wanted, found: names(disks) }),
        _ => Err(Error::AmbiguousDisk { wanted, found: names(disks) }),
    }
}

/// Fails if the node needs this disk.
pub fn check_spare(disk: &Disk) -> Result<()> {
    if ["", mirror::LEFT_OUT].contains(&disk.role.as_str()) {
        return Ok(());
    }
    Err(Error::OwnDisk { disk: name(disk), role: disk.role.clone() })
}

/// Erases those of these disks that are not blank, if that is allowed and the node needs none.
pub(crate) fn make_blank(disks: &[&Disk], may_wipe: bool) -> Result<()> {
    disks.iter().try_for_each(|disk| check_spare(disk))?;
    let mut used = disks.iter().filter(|disk| !disk.blank).peekable();
    match used.peek() {
        Some(disk) if !may_wipe => Err(Error::NotBlank { disk: name(disk) }),
        _ => wipe(&Vec::from_iter(used.map(|disk| disk.name.clone()))),
    }
}

/// Opens a whole disk for writing, unless it or one of its partitions is in use.
pub(crate) fn claim(disk: &str) -> Result<File> {
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_EXCL);
    options.open(Path::new("/dev").join(disk)).map_err(|error| match error.raw_os_error() {
        Some(libc::EBUSY) => Error::Busy { disk: disk.into() },
        _ => Error::disk("open", disk)(error),
    })
}

/// Has the kernel see a disk's new partitions. udev may hold the disk for a moment.
pub(crate) fn reread(disk: &str, file: &File) -> Result<()> {
    for _ in 0..20 {
        match blockdev::reread_partitions(file) {
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {}
            other => return other.map_err(Error::disk("read the partitions of", disk)),
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    Err(Error::Busy { disk: disk.into() })
}

/// Erases the partition tables and signatures of these disks, or of none if one is in use.
pub fn wipe(disks: &[String]) -> Result<()> {
    let claimed: Vec<File> = disks.iter().map(|disk| claim(disk)).collect::<Result<_>>()?;
    let all = scan::all();
    for (done, (disk, file)) in disks.iter().zip(claimed).enumerate() {
        erase(disk, &file, &all).map_err(|error| match done {
            0 => error,
            _ => Error::PartlyWiped { wiped: disks[..done].join(", "), cause: error.into() },
        })?;
    }
    Ok(())
}

fn erase(disk: &str, file: &File, all: &[Candidate]) -> Result<()> {
    let mut parts: Vec<&Candidate> =
        all.iter().filter(|it| it.parent.as_ref().unwrap_or(&it.name) == disk).collect();
    // The table goes last, so that an interrupted wipe still finds the partitions.
    parts.stable_sort_by_key(|part| part.whole);
    for part in parts {
        let start = scan::attribute(&part.name, "start").and_then(|it| it.parse::<u64>().ok());
        let len = END_BYTES.min(part.bytes);
        let end = part.bytes - len;
        let labels = CEPH_LABELS_AT.into_iter().filter(|at| *at < end);
        let zero =
            |at: u64| file.zero(start.unwrap_or(0) * 512 + at, len).and_then(|()| file.flush());
        let mut places = labels.chain([end, BACKUP_AT.min(end), 0]);
        places.try_for_each(zero).map_err(Error::disk("erase", disk))?;
    }
    reread(disk, file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_namespaces_and_disks_without_a_serial_number_go_by_name() {
        let disks = ["nvme0n1 N", "nvme0n2 N", "nvme1n1 M", "sda S", "sdb S", "vda "].map(|text| {
            let (name, serial) = text.split_once(' ').unwrap();
            let kind = if name.starts_with("nvme") { "nvme" } else { "hdd" }.into();
            Disk { name: name.into(), serial: serial.into(), kind, ..Disk::default() }
        });
        let found = ["nvme0n2", "M", "vda", "N", "nvme1n1", "sdb", ""]
            .map(|wanted| find(&disks, wanted).map_or("", |disk| &disk.name));
        assert_eq!(found, ["nvme0n2", "nvme1n1", "vda", "", "", "", ""]);
    }
}
