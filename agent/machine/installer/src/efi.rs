//! Boot entries in the firmware's variables (UEFI 2.10, sections 3.1.3 and 10.3.5).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bootdisk::{Esp, table};
use initd::machine::disk::{installation, scan};

const DIR: &str = "/sys/firmware/efi/efivars";
const GLOBAL: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";
/// Non-volatile, and visible before and after the boot.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];
const DESCRIPTION: &str = "Quelea";
/// The numbers of entries that are looked at.
const ENTRIES_MAX: u16 = 0x100;

/// Why the firmware may not boot a disk by itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("this machine did not boot by UEFI, so it still needs network boot to start")]
    Bios,
    #[error("cannot add a UEFI boot entry ({0}): put the disk first in the firmware's boot order")]
    Io(#[from] io::Error),
}

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(format!("{name}-{GLOBAL}"))
}

fn entry_path(number: u16) -> PathBuf {
    path(&format!("Boot{number:04X}"))
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect()
}

/// An `EFI_LOAD_OPTION` for the first partition of a disk.
fn load_option(disk: &str, esp: &Esp) -> io::Result<Vec<u8>> {
    let (sector, range) = (scan::sector_bytes(disk), esp.range());
    // The signature, and the kinds of the table and of the signature: 1 for MBR, 2 for GPT.
    let (signature, kind) = match range.start {
        table::ALIGN_BYTES => {
            (table::first_guid(&File::open(Path::new("/dev").join(disk))?, sector)?, 2)
        }
        _ => (u128::from(esp.id).to_le_bytes(), 1),
    };
    let place =
        [range.start, range.end - range.start].map(|it| (it / u64::from(sector)).to_le_bytes());
    let file = utf16(&format!("\\EFI\\BOOT\\{}", abi::Arch::HOST.efi().on_disk));
    let drive =
        [&[4, 1, 42, 0, 1, 0, 0, 0][..], place.as_flattened(), &signature, &[kind, kind]].concat();
    let nodes = [&drive[..], &[4, 4, 4 + file.len() as u8, 0], &file, &[0x7f, 0xff, 4, 0]].concat();
    Ok([&[1, 0, 0, 0][..], &(nodes.len() as u16).to_le_bytes(), &utf16(DESCRIPTION), &nodes]
        .concat())
}

fn is_ours(number: &u16) -> bool {
    let entry = fs::read(entry_path(*number)).unwrap_or_default();
    entry.get(10..).is_some_and(|rest| rest.starts_with(&utf16(DESCRIPTION)))
}

/// Also one that an operator has taken out of the boot order.
pub(crate) fn has_entry() -> bool {
    (0..ENTRIES_MAX).any(|number| is_ours(&number))
}

/// The value of a variable, whose name includes its GUID; empty if there is none.
pub(crate) fn variable(name: &str) -> Vec<u8> {
    let bytes = fs::read(Path::new(DIR).join(name)).unwrap_or_default();
    bytes.get(ATTRIBUTES.len()..).unwrap_or_default().to_vec()
}

pub(crate) fn has_secure_boot() -> bool {
    variable(&format!("SecureBoot-{GLOBAL}")) == [1]
}

/// Puts entries for these disks at the start of the boot order. With `is_new`, they take the place
/// of those of earlier installations; else they follow ours.
pub(crate) fn register(disks: &[String], is_new: bool) -> Result<(), EntryError> {
    if !Path::new("/sys/firmware/efi").exists() {
        return Err(EntryError::Bios);
    }
    let order = fs::read(path("BootOrder")).unwrap_or_default();
    let order = order.as_chunks::<2>().0.iter().skip(2).map(|pair| u16::from_le_bytes(*pair));
    let (mut ours, others): (Vec<u16>, Vec<u16>) = order.partition(is_ours);
    if is_new {
        ours.drain(..).try_for_each(|number| fs::remove_file(entry_path(number)))?;
    }
    for disk in disks {
        let esp = installation::boot_partition(disk, false)?
            .ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        let free = (0..ENTRIES_MAX)
            .find(|number| !entry_path(*number).exists() && !others.contains(number));
        let number = free.ok_or(io::Error::from(io::ErrorKind::StorageFull))?;
        fs::write(entry_path(number), [&ATTRIBUTES[..], &load_option(disk, &esp)?].concat())?;
        ours.push(number);
    }
    let order = ours.into_iter().chain(others).flat_map(u16::to_le_bytes);
    Ok(fs::write(path("BootOrder"), Vec::from_iter(ATTRIBUTES.into_iter().chain(order)))?)
}
