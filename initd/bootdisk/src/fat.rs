//! The structures of FAT32, by Microsoft's "FAT32 File System Specification" 1.03.

use std::ops::Range;

use crate::geometry::{Geometry, RESERVED_SECTORS, cluster};
use crate::{field, put};

const END_OF_CHAIN: u32 = 0x0fff_ffff;
const ENTRY_BYTES: usize = 32;
const DIRECTORY: u8 = 0x10;
const VOLUME_LABEL: u8 = 0x08;
const LONG_NAME: u8 = 0x0f;
/// 1 January 2026. EDK II does not rename a file with a date of zero, which is how systemd-boot
/// counts a trial.
const DATE: u16 = (2026 - 1980) << 9 | 1 << 5 | 1;
/// Where the 13 characters of a long name's entry lie.
const CHARACTERS_AT: [usize; 13] = [1, 3, 5, 7, 9, 14, 16, 18, 20, 22, 24, 28, 30];
/// Names the layout of this crate, and its version.
const OEM_NAME: &[u8; 8] = b"QUELEA 1";
pub(crate) const INFO_SECTOR: u32 = 1;
pub(crate) const BACKUP_SECTOR: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BootSector {
    pub(crate) geometry: Geometry,
    pub(crate) id: u32,
    pub(crate) label: [u8; 11],
}

impl BootSector {
    /// `at` is the partition's offset on its disk.
    pub(crate) fn encode(&self, at: u64) -> [u8; 512] {
        let Geometry { bytes, sector_bytes, cluster_bytes, fat_bytes, .. } = self.geometry;
        let sectors = |bytes: u64| ((bytes / u64::from(sector_bytes)) as u32).to_le_bytes();
        let mut out = [0; 512];
        put(&mut out, 0, &[0xeb, 0x58, 0x90]);
        put(&mut out, 3, OEM_NAME);
        put(&mut out, 11, &(sector_bytes as u16).to_le_bytes());
        put(&mut out, 13, &[(cluster_bytes / sector_bytes) as u8, RESERVED_SECTORS as u8, 0, 2]);
        // A fixed disk with 63 sectors a track and 255 heads.
        put(&mut out, 21, &[0xf8, 0, 0, 63, 0, 255, 0]);
        put(&mut out, 28, [sectors(at), sectors(bytes), sectors(fat_bytes)].as_flattened());
        put(&mut out, 44, &cluster::ROOT.to_le_bytes());
        put(&mut out, 48, &[INFO_SECTOR as u8, 0, BACKUP_SECTOR as u8, 0]);
        put(&mut out, 64, &[0x80, 0, 0x29]);
        put(&mut out, 67, &self.id.to_le_bytes());
        put(&mut out, 71, &self.label);
        put(&mut out, 82, b"FAT32   ");
        put(&mut out, 510, &[0x55, 0xaa]);
        out
    }

    /// `None` for a file system that this crate did not lay out.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let sector_bytes = u16::from_le_bytes(field(bytes, 11));
        let size = u64::from(u32::from_le_bytes(field(bytes, 32))) * u64::from(sector_bytes);
        let geometry = Geometry::new(size, sector_bytes.into()).ok()?;
        let (id, label) = (u32::from_le_bytes(field(bytes, 67)), field(bytes, 71));
        (field(bytes, 3) == *OEM_NAME).then_some(Self { geometry, id, label })
    }
}

/// The FSInfo sector, which leaves the count of free clusters unknown.
pub(crate) fn info_sector() -> [u8; 512] {
    let mut out = [0; 512];
    put(&mut out, 0, b"RRaA");
    put(&mut out, 484, b"rrAa\xff\xff\xff\xff\xff\xff\xff\xff");
    put(&mut out, 510, &[0x55, 0xaa]);
    out
}

/// The table entries of adjacent files, each of which is contiguous.
pub(crate) fn chains(files: impl IntoIterator<Item = Range<u32>>) -> Vec<u8> {
    let chain = |file: Range<u32>| {
        let end = file.end;
        file.map(move |at| if at + 1 == end { END_OF_CHAIN } else { at + 1 })
    };
    files.into_iter().flat_map(chain).flat_map(u32::to_le_bytes).collect()
}

/// The entries of one directory.
pub(crate) struct Directory(Vec<u8>);

impl Directory {
    pub(crate) fn root(label: [u8; 11]) -> Self {
        Self(entry(label, VOLUME_LABEL, 0, 0).to_vec())
    }

    pub(crate) fn new(own: u32, parent: u32) -> Self {
        let parent = if parent == cluster::ROOT { 0 } else { parent };
        let dots = [(*b".          ", own), (*b"..         ", parent)];
        Self(dots.into_iter().flat_map(|(name, at)| entry(name, DIRECTORY, at, 0)).collect())
    }

    pub(crate) fn directory(self, name: &str, cluster: u32) -> Self {
        self.add(name, DIRECTORY, cluster, 0)
    }

    pub(crate) fn file(self, name: &str, cluster: u32, bytes: u64) -> Self {
        self.add(name, 0, if bytes == 0 { 0 } else { cluster }, bytes as u32)
    }

    /// A name in capitals must be a valid short name; any other also gets a long one.
    fn add(mut self, name: &str, attributes: u8, cluster: u32, bytes: u32) -> Self {
        let mut short = [b' '; 11];
        if name.bytes().any(|byte| byte.is_ascii_lowercase()) {
            put(&mut short, 0, format!("FILE~{}", self.0.len() / ENTRY_BYTES).as_bytes());
            self.long_name(name, short);
        } else {
            let (stem, extension) = name.split_once('.').unwrap_or((name, ""));
            put(&mut short, 0, stem.as_bytes());
            put(&mut short, 8, extension.as_bytes());
        }
        self.0.extend(entry(short, attributes, cluster, bytes));
        self
    }

    fn long_name(&mut self, name: &str, short: [u8; 11]) {
        let sum = short.iter().fold(0u8, |sum, byte| sum.rotate_right(1).wrapping_add(*byte));
        let parts = name.len().div_ceil(CHARACTERS_AT.len());
        for part in (0..parts).rev() {
            let mut entry = [0; ENTRY_BYTES];
            entry[0] = part as u8 + 1 + if part + 1 == parts { 0x40 } else { 0 };
            (entry[11], entry[13]) = (LONG_NAME, sum);
            let all = name.bytes().map(u16::from).chain([0]).chain(std::iter::repeat(0xffff));
            for (at, character) in CHARACTERS_AT.iter().zip(all.skip(part * CHARACTERS_AT.len())) {
                put(&mut entry, *at, &character.to_le_bytes());
            }
            self.0.extend(entry);
        }
    }

    /// The entries, padded with zeros; `None` if they need more room.
    pub(crate) fn padded(mut self, bytes: u32) -> Option<Vec<u8>> {
        let fits = self.0.len() <= bytes as usize;
        self.0.resize(bytes as usize, 0);
        fits.then_some(self.0)
    }
}

fn entry(name: [u8; 11], attributes: u8, cluster: u32, bytes: u32) -> [u8; ENTRY_BYTES] {
    let mut out = [0; ENTRY_BYTES];
    put(&mut out, 0, &name);
    out[11] = attributes;
    put(&mut out, 20, &((cluster >> 16) as u16).to_le_bytes());
    // Created, accessed and written.
    for at in [16, 18, 24] {
        put(&mut out, at, &DATE.to_le_bytes());
    }
    put(&mut out, 26, &(cluster as u16).to_le_bytes());
    put(&mut out, 28, &bytes.to_le_bytes());
    out
}

/// The first cluster and the size of the file with this short name.
pub(crate) fn find(directory: &[u8], name: &[u8; 11]) -> Option<(u32, u64)> {
    let entry = directory.chunks(ENTRY_BYTES).find(|entry| entry.starts_with(name))?;
    let half = |at| u32::from(u16::from_le_bytes(field(entry, at)));
    Some((half(20) << 16 | half(26), u32::from_le_bytes(field(entry, 28)).into()))
}
