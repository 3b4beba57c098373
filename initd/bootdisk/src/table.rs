//! Partition tables (UEFI 2.10, chapter 5), and the mark of an unfinished installation.

use std::io;
use std::ops::Range;

use crate::{Device, field, invalid, put};

/// The offset of the boot partition, and the alignment of all partitions.
pub const ALIGN_BYTES: u64 = 1 << 20;
/// Begins the first sector from an installation's first write until its last.
const UNFINISHED: &[u8; 32] = b"quelea: unfinished installation\n";
const MBR_ENTRY_AT: usize = 446;
const MBR_PROTECTIVE: u8 = 0xee;
const MBR_ESP: u8 = 0xef;
const ENTRIES: u32 = 128;
const ENTRY_BYTES: u32 = 128;
const HEADER_BYTES: usize = 92;

/// What a partition is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Boot,
    State,
    Mirror,
}

impl Kind {
    /// The type GUID in its stored byte order, and the name.
    fn describe(self) -> (u128, &'static str) {
        match self {
            Self::Boot => (0x28732ac1_1ff8_d211_ba4b_00a0c93ec93b, "quelea-boot"),
            Self::State => (0xaf3dc60f_8384_7247_8e79_3d69d8477de4, "quelea-state"),
            Self::Mirror => (0x0f889da1_fc05_3b4d_a006_743f0f84911e, "quelea-state"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub kind: Kind,
    /// Its bytes on the disk.
    pub range: Range<u64>,
    pub guid: [u8; 16],
}

/// A GUID partition table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    pub disk_bytes: u64,
    pub sector_bytes: u32,
    pub guid: [u8; 16],
    pub partitions: Vec<Partition>,
}

/// Where the partitions of a disk of this size must end.
#[must_use]
pub fn usable_end(disk_bytes: u64) -> u64 {
    (disk_bytes / ALIGN_BYTES).saturating_sub(1) * ALIGN_BYTES
}

/// Marks a disk as this installation's, before anything else is written to it.
pub fn begin(device: &dyn Device, id: u32) -> io::Result<()> {
    let mut sector = [0; 512];
    put(&mut sector, 0, &[&UNFINISHED[..], &id.to_le_bytes()].concat());
    device.commit(0, &sector)
}

/// The id of the installation that began on a disk with this first sector and did not finish.
#[must_use]
pub fn unfinished(sector: &[u8]) -> Option<u32> {
    sector.starts_with(UNFINISHED).then(|| u32::from_le_bytes(field(sector, UNFINISHED.len())))
}

/// The offset at which a disk with this first sector would have a boot partition.
pub(crate) fn esp_offset(sector: &[u8], sector_bytes: u32) -> Option<u64> {
    let first = u32::from_le_bytes(field(sector, MBR_ENTRY_AT + 8));
    match (field(sector, MBR_ENTRY_AT + 4), field(sector, 510)) {
        ([MBR_PROTECTIVE], [0x55, 0xaa]) => Some(ALIGN_BYTES),
        ([MBR_ESP], [0x55, 0xaa]) => Some(u64::from(first) * u64::from(sector_bytes)),
        _ => None,
    }
}

fn mbr(kind: u8, first: u32, sectors: u32, signature: u32) -> [u8; 512] {
    let mut sector = [0; 512];
    put(&mut sector, 440, &signature.to_le_bytes());
    // The CHS addresses say "use the sector numbers".
    let start = if kind == MBR_PROTECTIVE { [0, 2, 0] } else { [0xfe, 0xff, 0xff] };
    put(&mut sector, MBR_ENTRY_AT + 1, &start);
    put(&mut sector, MBR_ENTRY_AT + 4, &[kind, 0xfe, 0xff, 0xff]);
    put(&mut sector, MBR_ENTRY_AT + 8, [first, sectors].map(u32::to_le_bytes).as_flattened());
    put(&mut sector, 510, &[0x55, 0xaa]);
    sector
}

/// Makes a range of a disk its only partition, the boot partition. This needs only the first
/// sector, which ext4 leaves unused.
pub fn commit_mbr(
    device: &dyn Device,
    range: Range<u64>,
    sector_bytes: u32,
    id: u32,
) -> io::Result<()> {
    let sector = |at: u64| {
        let number = u32::try_from(at / u64::from(sector_bytes));
        number.map_err(|_| invalid("the boot partition lies beyond what an MBR can address"))
    };
    let (first, end) = (sector(range.start)?, sector(range.end)?);
    device.commit(0, &mbr(MBR_ESP, first, end - first, id))
}

/// The GUID of the first partition of a disk with a GPT.
pub fn first_guid(device: &dyn Device, sector_bytes: u32) -> io::Result<[u8; 16]> {
    Ok(field(&device.read_vec(2 * u64::from(sector_bytes), 32)?, 16))
}

impl Table {
    /// Writes the table. Linux and UEFI ignore it until the last write, of the protective MBR.
    pub fn commit(&self, device: &dyn Device) -> io::Result<()> {
        let sector = u64::from(self.sector_bytes);
        let mut entries = vec![0; (ENTRIES * ENTRY_BYTES) as usize];
        for (entry, partition) in entries.chunks_mut(ENTRY_BYTES as usize).zip(&self.partitions) {
            let ((kind, name), Range { start, end }) =
                (partition.kind.describe(), &partition.range);
            put(entry, 0, [kind.to_be_bytes(), partition.guid].as_flattened());
            put(entry, 32, [start / sector, end / sector - 1].map(u64::to_le_bytes).as_flattened());
            put(entry, 56, &Vec::from_iter(name.encode_utf16().flat_map(u16::to_le_bytes)));
        }
        let (last, span) = (self.disk_bytes / sector - 1, entries.len() as u64 / sector);
        for (own, other, entries_at) in [(1, last, 2), (last, 1, last - span)] {
            let mut header = vec![0; self.sector_bytes as usize];
            put(&mut header, 0, b"EFI PART\0\0\x01\0");
            put(&mut header, 12, &(HEADER_BYTES as u32).to_le_bytes());
            let sectors = [own, other, 2 + span, last - span - 1];
            put(&mut header, 24, sectors.map(u64::to_le_bytes).as_flattened());
            put(&mut header, 56, &self.guid);
            put(&mut header, 72, &entries_at.to_le_bytes());
            let array = [ENTRIES, ENTRY_BYTES, crc32fast::hash(&entries)];
            put(&mut header, 80, array.map(u32::to_le_bytes).as_flattened());
            let sum = crc32fast::hash(&header[..HEADER_BYTES]);
            put(&mut header, 16, &sum.to_le_bytes());
            device.write(entries_at * sector, &entries)?;
            device.write(own * sector, &header)?;
        }
        device.commit(0, &mbr(MBR_PROTECTIVE, 1, u32::try_from(last).unwrap_or(u32::MAX), 0))
    }
}
