//! Where each part of a boot partition lies. It follows from the partition's size alone.

use std::io;
use std::ops::Range;

use crate::{Slot, invalid};

/// The size of a new disk's boot partition.
pub const ESP_BYTES: u64 = 512 << 20;
/// FAT32 has at least 65,525 clusters, which is this much with the smallest that are used here.
pub const ESP_BYTES_MIN: u64 = 136 << 20;
pub(crate) const RESERVED_SECTORS: u32 = 32;
const CLUSTERS_MIN: u32 = 65_525;
/// Areas start at multiples of this, so that no two share a page of the allocation table.
const AREA_CLUSTERS: u32 = 1024;
const NODE_FILES_BYTES: u32 = 2 << 20;
const LOADER_BYTES: u32 = 8 << 20;

/// The directories and small files, one cluster each. The clusters between the last of them and
/// the first area are free, because firmware may store files of its own.
pub(crate) mod cluster {
    pub(crate) const ROOT: u32 = 2;
    pub(crate) const EFI: u32 = 3;
    pub(crate) const EFI_BOOT: u32 = 4;
    pub(crate) const EFI_DEBIAN: u32 = 5;
    pub(crate) const GRUB_CFG: u32 = 6;
    pub(crate) const QUELEA: u32 = 7;
    pub(crate) const GRUBENV: u32 = 8;
    pub(crate) const LOADER: u32 = 9;
    pub(crate) const LOADER_CONF: u32 = 10;
    pub(crate) const ENTRIES: u32 = 11;
    /// Of slot a; that of b follows.
    pub(crate) const ENTRY: u32 = 12;
    /// Of slot a; that of b follows.
    pub(crate) const SLOT: u32 = 14;
    pub(crate) const LAST: u32 = 15;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Geometry {
    pub(crate) bytes: u64,
    pub(crate) sector_bytes: u32,
    pub(crate) cluster_bytes: u32,
    /// Of each of the two allocation tables.
    pub(crate) fat_bytes: u64,
    /// One more than the last cluster's number.
    end: u32,
}

impl Geometry {
    pub(crate) fn new(bytes: u64, sector_bytes: u32) -> io::Result<Self> {
        if ![512, 4096].contains(&sector_bytes) || bytes > ESP_BYTES {
            return Err(invalid(format!("sectors of {sector_bytes} bytes are not supported")));
        }
        let cluster_bytes = sector_bytes.max(if bytes < 300 << 20 { 2048 } else { 4096 });
        let fat_bytes = (bytes / u64::from(cluster_bytes) * 4).next_multiple_of(4096);
        let mut geometry = Self { bytes, sector_bytes, cluster_bytes, fat_bytes, end: 0 };
        let clusters = bytes.saturating_sub(geometry.offset(2)) / u64::from(cluster_bytes);
        if clusters < u64::from(CLUSTERS_MIN) {
            return Err(invalid(format!("{} MiB are too few for a boot partition", bytes >> 20)));
        }
        geometry.end = clusters as u32 + 2;
        Ok(geometry)
    }

    /// The offset of one of the allocation tables.
    pub(crate) fn fat(&self, copy: u64) -> u64 {
        u64::from(RESERVED_SECTORS * self.sector_bytes) + copy * self.fat_bytes
    }

    pub(crate) fn offset(&self, cluster: u32) -> u64 {
        self.fat(2) + u64::from(cluster - 2) * u64::from(self.cluster_bytes)
    }

    pub(crate) fn size(&self, clusters: &Range<u32>) -> u64 {
        clusters.len() as u64 * u64::from(self.cluster_bytes)
    }

    pub(crate) fn clusters(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.div_ceil(self.cluster_bytes.into())).unwrap_or(u32::MAX)
    }

    fn half(&self, start: u32, bytes: u32, half: usize) -> Range<u32> {
        let len = self.clusters(bytes.into()).next_multiple_of(AREA_CLUSTERS);
        start + half as u32 * len..start + (half as u32 + 1) * len
    }

    pub(crate) fn node_files(&self, half: usize) -> Range<u32> {
        self.half(AREA_CLUSTERS, NODE_FILES_BYTES, half)
    }

    pub(crate) fn loader(&self, half: usize) -> Range<u32> {
        self.half(self.node_files(1).end, LOADER_BYTES, half)
    }

    pub(crate) fn slot(&self, slot: Slot) -> Range<u32> {
        let start = self.loader(1).end;
        let len = (self.end - start) / 2 / AREA_CLUSTERS * AREA_CLUSTERS;
        start + slot as u32 * len..start + (slot as u32 + 1) * len
    }
}
