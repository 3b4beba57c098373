//! The layout as other programs read it, and under power cuts.

#![allow(clippy::unwrap_used)]

mod power_cuts;
mod readers;

use std::sync::Arc;

use bootdisk::table::{self, Kind, Partition, Table};
use bootdisk::{BootFiles, Content, Device, Esp, NodeFiles, Purpose, Slot};

const ID: u32 = 0x1a2b_3c4d;

/// Boot files whose bytes all depend on the version.
fn image(version: u8) -> BootFiles {
    let sizes =
        [("vmlinuz", 5000), ("initramfs.cpio", 4096), ("shimx64.efi", 700), ("grubx64.efi", 2049)];
    let file = |(name, len): (&str, usize)| {
        let bytes = vec![version ^ len as u8; len + 900 * usize::from(version)];
        (name.to_owned(), Content::Bytes(bytes))
    };
    BootFiles { files: sizes.map(file).into(), cmdline: format!("quiet version={version}") }
}

fn node_files(version: u8) -> NodeFiles {
    NodeFiles([("flock/node.key".to_owned(), (0o600, vec![version; 1500]))].into())
}

/// Installs version 1, as the agent does.
fn install(device: Arc<dyn Device>, esp_bytes: u64, sector_bytes: u32) -> Esp {
    let range = table::ALIGN_BYTES..table::ALIGN_BYTES + esp_bytes;
    table::begin(&*device, ID).unwrap();
    let purpose = (ID, Purpose::Installation);
    let esp = Esp::format(device.clone(), range.clone(), sector_bytes, purpose).unwrap();
    esp.write_slot(Slot::A, &image(1)).unwrap();
    esp.write_loader(&image(1)).unwrap();
    esp.write_node_files(1, &node_files(1)).unwrap();
    let disk_bytes = range.end + (8 << 20);
    let state = range.end..table::usable_end(disk_bytes);
    let partitions = vec![
        Partition { kind: Kind::Boot, range, guid: [1; 16] },
        Partition { kind: Kind::Mirror, range: state, guid: [2; 16] },
    ];
    Table { disk_bytes, sector_bytes, guid: [3; 16], partitions }.commit(&*device).unwrap();
    esp
}
