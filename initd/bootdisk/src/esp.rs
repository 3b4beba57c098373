//! The EFI system partition: a FAT32 in which every file has a fixed place.
//!
//! ```text
//! EFI/BOOT/             shim and GRUB, or systemd-boot
//! EFI/debian/grub.cfg   boots the slot that grubenv selects
//! loader/entries/       the same selection for systemd-boot
//! quelea/grubenv  quelea/a/  quelea/b/  quelea/node.bin
//! ```
//!
//! It is never mounted. FAT has no journal, so a power cut while the kernel's driver replaces one
//! slot can leak clusters or leave the file system read-only, and a node has no fsck.fat.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::fat::{self, BootSector, Directory};
use crate::geometry::{Geometry, cluster};
use crate::{Content, Device, Selection, Slot, invalid, loader, selection, table};

/// What a boot partition is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The disk of one node.
    Installation,
    /// A USB stick or virtual medium for any machine.
    Medium,
}

impl Purpose {
    fn label(self) -> [u8; 11] {
        match self {
            Self::Installation => *b"QUELEA-BOOT",
            Self::Medium => *b"QUELEA-USB ",
        }
    }
}

/// A boot partition on a disk.
#[derive(Clone)]
pub struct Esp {
    pub(crate) device: Arc<dyn Device>,
    pub(crate) at: u64,
    pub(crate) geometry: Geometry,
    /// Names the installation: both disks of a mirror have the same.
    pub id: u32,
    pub purpose: Purpose,
}

impl Esp {
    /// Finds the boot partition of a whole disk.
    pub fn find(device: Arc<dyn Device>, sector_bytes: u32) -> io::Result<Option<Self>> {
        let Some(at) = table::esp_offset(&device.read_vec(0, 512)?, sector_bytes) else {
            return Ok(None);
        };
        let Some(BootSector { geometry, id, label }) =
            BootSector::parse(&device.read_vec(at, 512)?)
        else {
            return Ok(None);
        };
        let purpose =
            [Purpose::Installation, Purpose::Medium].into_iter().find(|it| it.label() == label);
        Ok(purpose.map(|purpose| Self { device, at, geometry, id, purpose }))
    }

    /// Makes a boot partition with empty slots in a range of bytes.
    pub fn format(
        device: Arc<dyn Device>,
        range: Range<u64>,
        sector_bytes: u32,
        (id, purpose): (u32, Purpose),
    ) -> io::Result<Self> {
        let geometry = Geometry::new(range.end - range.start, sector_bytes)?;
        let esp = Self { device, at: range.start, geometry, id, purpose };
        esp.device.zero(esp.at, geometry.offset(cluster::LAST + 1))?;
        let boot = BootSector { geometry, id, label: purpose.label() }.encode(esp.at);
        for first in [0, fat::BACKUP_SECTOR] {
            esp.write(u64::from(first * sector_bytes), &boot)?;
            esp.write(u64::from((first + fat::INFO_SECTOR) * sector_bytes), &fat::info_sector())?;
        }
        // The first two entries hold the media type and the flags of a clean volume.
        let mut table = fat::chains((0..=cluster::LAST).map(|at| at..at + 1));
        table[0] = 0xf8;
        esp.write_table(0, &table)?;
        let node_files = geometry.node_files(0).start..geometry.node_files(1).end;
        esp.write_chains([node_files.clone()])?;
        for half in [0, 1] {
            esp.write_cluster(geometry.node_files(half).start, &[0; 512])?;
        }
        esp.write_tree(&node_files)?;
        for slot in Slot::BOTH {
            esp.clear_slot(slot)?;
        }
        esp.select(&Selection::default())?;
        Ok(esp)
    }

    fn write_tree(&self, node_files: &Range<u32>) -> io::Result<()> {
        use cluster::{EFI, EFI_BOOT, EFI_DEBIAN, ENTRIES, LOADER, QUELEA, ROOT, SLOT};
        let file = |directory: Directory, name, at, text: &str| {
            self.write_cluster(at, text.as_bytes())?;
            io::Result::Ok(directory.file(name, at, text.len() as u64))
        };
        let root = Directory::root(self.purpose.label()).directory("EFI", EFI);
        let efi = Directory::new(EFI, ROOT).directory("BOOT", EFI_BOOT);
        let debian = Directory::new(EFI_DEBIAN, EFI);
        let loader = Directory::new(LOADER, ROOT).directory("entries", ENTRIES);
        let quelea = Directory::new(QUELEA, ROOT)
            .directory("A", SLOT)
            .directory("B", SLOT + 1)
            .file("grubenv", cluster::GRUBENV, selection::BLOCK_BYTES as u64)
            .file("node.bin", node_files.start, self.geometry.size(node_files));
        for (at, directory) in [
            (ROOT, root.directory("loader", LOADER).directory("quelea", QUELEA)),
            (EFI, efi.directory("debian", EFI_DEBIAN)),
            (EFI_BOOT, Directory::new(EFI_BOOT, EFI)),
            (EFI_DEBIAN, file(debian, "grub.cfg", cluster::GRUB_CFG, loader::GRUB_CFG)?),
            (LOADER, file(loader, "loader.conf", cluster::LOADER_CONF, loader::LOADER_CONF)?),
            (QUELEA, quelea),
        ] {
            self.write_directory(at, directory)?;
        }
        Slot::BOTH.into_iter().try_for_each(|slot| {
            self.write_cluster(cluster::ENTRY + slot as u32, loader::entry(slot).as_bytes())
        })
    }

    /// Its bytes on the disk.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.at..self.at + self.geometry.bytes
    }

    pub(crate) fn flush(&self) -> io::Result<()> {
        self.device.flush()
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.device.write(self.at + at, bytes)
    }

    pub(crate) fn write_cluster(&self, cluster: u32, bytes: &[u8]) -> io::Result<()> {
        self.write(self.geometry.offset(cluster), bytes)
    }

    /// As [`Device::commit`].
    pub(crate) fn commit_cluster(&self, cluster: u32, bytes: &[u8]) -> io::Result<()> {
        self.device.commit(self.at + self.geometry.offset(cluster), bytes)
    }

    pub(crate) fn content(&self, cluster: u32, len: u64) -> Content {
        let at = self.at + self.geometry.offset(cluster);
        Content::Range { device: self.device.clone(), at, len }
    }

    fn write_table(&self, first: u32, entries: &[u8]) -> io::Result<()> {
        (0..2).try_for_each(|copy| {
            self.write(self.geometry.fat(copy) + u64::from(first) * 4, entries)
        })
    }

    /// Allocates adjacent files.
    pub(crate) fn write_chains(&self, files: impl AsRef<[Range<u32>]>) -> io::Result<()> {
        let files = files.as_ref();
        let first = files.first().map_or(0, |file| file.start);
        self.write_table(first, &fat::chains(files.iter().cloned()))
    }

    pub(crate) fn write_directory(&self, cluster: u32, directory: Directory) -> io::Result<()> {
        let entries = directory.padded(self.geometry.cluster_bytes);
        self.write_cluster(cluster, &entries.ok_or_else(|| invalid("too many boot files"))?)
    }

    /// Replaces a directory that fits into one sector, as [`Device::commit`].
    pub(crate) fn commit_directory(&self, cluster: u32, directory: Directory) -> io::Result<()> {
        let entries = directory.padded(512);
        self.commit_cluster(cluster, &entries.ok_or_else(|| invalid("too many boot entries"))?)
    }

    /// Writes files one after the other into an area, and adds them to a directory. A further file
    /// takes the rest, so that no other writer allocates it.
    pub(crate) fn write_area(
        &self,
        area: Range<u32>,
        files: &[(&str, &Content)],
        mut directory: Directory,
    ) -> io::Result<Directory> {
        let mut chains = Vec::new();
        let mut at = area.start;
        for (name, content) in files {
            let end = at.saturating_add(self.geometry.clusters(content.size_bytes()));
            if end > area.end {
                return Err(self.too_large(&area, files));
            }
            let offset = self.geometry.offset(at);
            content.each(|from, piece| self.write(offset + from, piece))?;
            directory = directory.file(name, at, content.size_bytes());
            chains.push(at..end);
            at = end;
        }
        chains.push(at..area.end);
        self.write_chains(chains)?;
        Ok(directory.file("UNUSED.BIN", at, self.geometry.size(&(at..area.end))))
    }

    pub(crate) fn too_large(&self, area: &Range<u32>, files: &[(&str, &Content)]) -> io::Error {
        let mib = files.iter().map(|(_, it)| it.size_bytes()).sum::<u64>().div_ceil(1 << 20);
        let room = self.geometry.size(area) >> 20;
        let message = format!("the boot files have {mib} MiB, but there is room for {room} MiB");
        io::Error::new(io::ErrorKind::StorageFull, message)
    }
}
