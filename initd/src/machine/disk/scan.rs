//! Lists block devices and probes their content.

use super::choose::{Candidate, Content};
use super::ext4::{self, Damage, SuperblockProbe};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use compact::Sort as _;

/// Further devices are ignored.
const DEVICES_MAX: usize = 256;
/// How much is read at each end of a device.
pub(super) const END_BYTES: usize = 1 << 20;
/// The offsets of ext4's first backup superblock, for blocks of 4 KiB and of 1 KiB.
const BACKUPS_AT: [u64; 2] = [32_768 * 4096, 8_193 * 1024];
/// Name prefixes of stacked, memory-backed and removable-media devices.
const NOT_DISKS: [&str; 11] =
    ["loop", "ram", "zram", "dm-", "md", "sr", "fd", "nbd", "mtd", "drbd", "rbd"];

const CLASS: &str = "/sys/class/block";

/// All disks and partitions.
#[must_use]
pub fn all() -> Vec<Candidate> {
    let names = names(None);
    names.iter().filter_map(|name| candidate(name, &names)).collect()
}

/// An attribute of a disk or partition in sysfs; `None` if it is missing or empty.
#[must_use]
pub fn attribute(name: &str, file: &str) -> Option<String> {
    let text = std::fs::read_to_string(Path::new(CLASS).join(name).join(file)).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// The size of a disk's logical sectors.
#[must_use]
pub fn sector_bytes(name: &str) -> u32 {
    attribute(name, "queue/logical_block_size").and_then(|it| it.parse().ok()).unwrap_or(512)
}

/// The sorted names of disks and partitions. `more` admits one further prefix (`loop`, for tests).
pub(super) fn names(more: Option<&str>) -> Vec<String> {
    let skipped = |name: &str| {
        NOT_DISKS.iter().any(|kind| name.starts_with(kind) && more.is_none_or(|m| m != *kind))
    };
    let mut names: Vec<String> = std::fs::read_dir(CLASS)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        // NVMe multipath has a hidden device for each path, with the same serial number.
        .filter(|name| !skipped(name) && attribute(name, "hidden").is_none_or(|it| it == "0"))
        .filter(|name| !blockdev::is_remote(name))
        .take(DEVICES_MAX)
        .collect();
    names.stable_sort();
    names
}

/// Controllers that may still be scanning for disks: SCSI hosts without any device or with a disk
/// that has no driver yet, and USB storage without a SCSI host. SATA is excluded, because its
/// drivers finish loading only after every port is probed.
pub(super) fn searching(sys: &Path) -> Vec<String> {
    let entries = |dir: &Path| -> Vec<_> {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().take(DEVICES_MAX);
        entries.filter_map(|e| Some((e.file_name().into_string().ok()?, e.path()))).collect()
    };
    let has = |dir: &Path, start: &str| entries(dir).iter().any(|(n, _)| n.starts_with(start));
    let mut found = Vec::new();
    for (name, host) in entries(&sys.join("class/scsi_host")) {
        // …/0000:00:1f.2/ata1/host0/scsi_host/host0
        let sata = std::fs::canonicalize(&host).is_ok_and(|path| {
            path.components().any(|part| part.as_os_str().to_string_lossy().starts_with("ata"))
        });
        // host2/target2:0:0/2:0:0:0: type 0 is a disk (SPC-4, 6.6.2), and `block` appears once a
        // driver is bound.
        let targets = entries(&host.join("device"));
        let units =
            targets.iter().filter(|(n, _)| n.starts_with("target")).flat_map(|t| entries(&t.1));
        let known = |unit: &Path| {
            let kind = std::fs::read_to_string(unit.join("type")).unwrap_or_default();
            !kind.is_empty() && (kind.trim() != "0" || has(unit, "block"))
        };
        if !sata && !units.into_iter().any(|(_, unit)| known(&unit)) {
            let driver = std::fs::read_to_string(host.join("proc_name")).unwrap_or_default();
            found.push(format!("{name} ({})", driver.trim()));
        }
    }
    for (name, interface) in entries(&sys.join("bus/usb/devices")) {
        let class = std::fs::read_to_string(interface.join("bInterfaceClass")).unwrap_or_default();
        if class.trim() == "08" && !has(&interface, "host") {
            found.push(format!("usb {name}"));
        }
    }
    found.stable_sort();
    found
}

/// Probes one device. Returns `None` for a drive without a medium, or one that has just
/// disappeared.
pub(super) fn candidate(name: &str, all: &[String]) -> Option<Candidate> {
    let sys = Path::new(CLASS).join(name);
    let fact = |file: &str| attribute(name, file);
    let above = std::fs::canonicalize(sys.join("..")).ok();
    let above = above.and_then(|dir| Some(dir.file_name()?.to_str()?.to_owned()));
    let bytes = fact("size")?.parse::<u64>().ok()?.checked_mul(512).filter(|bytes| *bytes > 0)?;
    let parts = |other: &&String| **other != name && sys.join(other).join("partition").exists();
    Some(Candidate {
        serial: fact("serial").or_else(|| fact("device/serial")).or_else(|| vpd_serial(&sys)),
        bytes,
        read_only: fact("ro").is_some_and(|ro| ro != "0"),
        whole: !sys.join("partition").exists(),
        parent: above.filter(|_| sys.join("partition").exists()),
        partitions: all.iter().filter(parts).count(),
        content: content(&Path::new("/dev").join(name), bytes),
        name: name.to_owned(),
    })
}

/// Reads the Unit Serial Number page of a SCSI or SATA device (SPC-4, 7.8.15).
fn vpd_serial(sys: &Path) -> Option<String> {
    let page = std::fs::read(sys.join("device/vpd_pg80")).ok()?;
    let text = String::from_utf8_lossy(page.get(4..)?).trim().to_owned();
    (!text.is_empty()).then_some(text)
}

pub(super) fn content(device: &Path, bytes: u64) -> Content {
    let read = || -> std::io::Result<Content> {
        let file = File::open(device)?;
        let end = usize::try_from(bytes).unwrap_or(usize::MAX).min(END_BYTES);
        let (mut first, mut last) = (vec![0; end], vec![0; end]);
        file.read_exact_at(&mut first, 0)?;
        file.read_exact_at(&mut last, bytes.saturating_sub(end as u64))?;
        let mut backups = [[0; ext4::BYTES]; BACKUPS_AT.len()];
        for (backup, at) in backups.iter_mut().zip(BACKUPS_AT) {
            if bytes >= at + ext4::BYTES as u64 {
                file.read_exact_at(backup, at)?;
            }
        }
        Ok(classify(&first, &last, &backups, bytes))
    };
    read().unwrap_or_else(|e| Content::Unreadable(e.to_string()))
}

/// Classifies a device by the bytes read from it. No IO.
pub(super) fn classify(
    first: &[u8],
    last: &[u8],
    backups: &[[u8; ext4::BYTES]],
    bytes: u64,
) -> Content {
    if let Some(id) = bootdisk::table::unfinished(first) {
        return Content::Unfinished(id);
    }
    if let Some(member) = bootdisk::md::Member::parse(first) {
        return Content::Mirror(member);
    }
    if let Some(label) = super::luks::label(first) {
        return Content::Encrypted(label);
    }
    let block = first.get(ext4::OFFSET..ext4::OFFSET + ext4::BYTES).unwrap_or_default();
    match ext4::parse(block, bytes) {
        SuperblockProbe::None => {}
        found => return Content::Ext(found),
    }
    if let Some(signature) = signature(first, last) {
        return Content::Other(signature.into());
    }
    let is_ours = |b: &[u8; ext4::BYTES]| {
        matches!(ext4::parse(b, u64::MAX), SuperblockProbe::Ours(_) | SuperblockProbe::Broken(_))
    };
    if backups.iter().any(is_ours) {
        return Content::Ext(SuperblockProbe::Broken(Damage::OnlyBackup));
    }
    if first.iter().chain(last).all(|byte| *byte == 0) {
        Content::Blank
    } else {
        Content::Other("data in an unknown format".into())
    }
}

/// Magic numbers of other formats (util-linux, libblkid/src).
const SIGNATURES: &[(usize, &[u8], &str)] = &[
    (512, b"EFI PART", "a GPT"),
    (4096, b"EFI PART", "a GPT"),
    (0, b"XFSB", "an XFS file system"),
    (0x10040, b"_BHRfS_M", "a btrfs file system"),
    (0, b"LUKS\xba\xbe", "an encrypted volume (LUKS)"),
    (512, b"LABELONE", "an LVM volume"),
    (4096, b"\xfc\x4e\x2b\xa9", "part of a RAID (md)"),
    (0, b"\xfc\x4e\x2b\xa9", "part of a RAID (md)"),
    (4086, b"SWAPSPACE2", "swap space"),
    (3, b"NTFS    ", "an NTFS file system"),
    (3, b"EXFAT   ", "an exFAT file system"),
    (82, b"FAT32   ", "a FAT file system"),
    (54, b"FAT1", "a FAT file system"),
    (32769, b"CD001", "an ISO 9660 file system"),
    (0, b"hsqs", "a squashfs file system"),
    (1024, b"\xe2\xe1\xf5\xe0", "an EROFS"),
    (0x400, b"\x10\x20\xf5\xf2", "an F2FS"),
    (510, b"\x55\xaa", "an MBR"),
];

fn signature(first: &[u8], last: &[u8]) -> Option<&'static str> {
    let at_start = SIGNATURES.iter().find(|(at, bytes, _)| {
        first.get(*at..at + bytes.len()).is_some_and(|devices| devices == *bytes)
    });
    // The backup GPT survives when the start is overwritten. It is in the last sector, for either
    // sector size.
    let gpt = [512, 4096].iter().any(|back| {
        let from = last.len().saturating_sub(*back);
        last.get(from..).is_some_and(|sector| sector.starts_with(b"EFI PART"))
    });
    at_start.map(|(_, _, what)| *what).or(gpt.then_some("a backup GPT partition table"))
}
