//! The disk image for a USB stick or a BMC's virtual media: a boot partition with one slot in use.

use crate::{BootDir, Error, Result, bootdir::MANIFEST};
use bootdisk::table::{ALIGN_BYTES, Kind, Partition, Table};
use bootdisk::{BootFiles, Content, ESP_BYTES, ESP_BYTES_MIN, Esp, Purpose, Slot};
use std::{fs::File, io, path::Path, sync::Arc};

/// What a boot partition needs beside its two slots.
const OVERHEAD_BYTES: u64 = 40 << 20;

/// Writes a sparse image.
pub(crate) fn write(dir: &BootDir, path: &Path) -> Result<()> {
    let beside = path.with_extension("tmp");
    fill(dir, &beside).map_err(Error::io("write", &beside))?;
    std::fs::rename(&beside, path).map_err(Error::io("rename", path))
}

fn fill(dir: &BootDir, path: &Path) -> io::Result<()> {
    let files = dir.files.iter().map(|(name, bytes)| (*name, bytes.to_vec()));
    let files = files.chain([(MANIFEST, dir.manifest.to_text().into_bytes())]);
    let files = files.map(|(name, bytes)| (name.to_owned(), Content::Bytes(bytes))).collect();
    let image = BootFiles { files, cmdline: dir.manifest.cmdline.clone() };
    let slot_bytes: u64 = image.files.iter().map(|(_, content)| content.size_bytes()).sum();
    let bytes = (2 * slot_bytes + OVERHEAD_BYTES).next_multiple_of(ALIGN_BYTES);
    let range = ALIGN_BYTES..ALIGN_BYTES + bytes.clamp(ESP_BYTES_MIN, ESP_BYTES);
    let disk_bytes = range.end + ALIGN_BYTES;
    let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
    file.set_len(disk_bytes)?;
    let disk = Arc::new(file);
    let esp = Esp::format(disk.clone(), range.clone(), 512, (0, Purpose::Medium))?;
    esp.write_slot(Slot::A, &image)?;
    esp.write_loader(&image)?;
    let partitions = vec![Partition { kind: Kind::Boot, range, guid: *b"quelea-usb-boot." }];
    Table { disk_bytes, sector_bytes: 512, guid: *b"quelea-usb-disk.", partitions }.commit(&*disk)
}
