//! The superblock of md RAID1 in version 1.2 (`linux/raid/md_p.h`), and the choice of the members
//! that a mirror starts with. `mdadm` reads and assembles what is written here.

use std::io;

use crate::{Device, field, put};

/// The superblock's offset in its partition.
pub const SUPERBLOCK_AT: usize = 4096;
/// The file system's offset in its partition.
pub const DATA_AT: u64 = 1 << 20;
const NAME: &[u8] = b"quelea:state";
const POOL_NAME: &[u8] = b"quelea:pool";
const MAGIC: u32 = 0xa92b_4efc;
const FEATURE_BITMAP: u32 = 1;
const FEATURE_RECOVERY: u32 = 2;
const ROLES_AT: usize = 256;
const ROLES: usize = 2;
const CHECKSUM_AT: usize = 216;
const SPARE: u16 = 0xffff;
/// After a power cut, only chunks of this size that were being written are synchronised.
const BITMAP_CHUNK_BYTES: u32 = 64 << 20;
const BITMAP_SECTORS_AFTER: u32 = 8;

/// One disk's view of its mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The same on both disks.
    pub array: [u8; 16],
    /// The size of the mirrored data.
    pub data_bytes: u64,
    /// Which of the two it is.
    pub number: u32,
    /// Counts the updates of the superblock.
    pub events: u64,
    /// The time of the last one, in seconds since 1970.
    pub updated_s: u64,
    /// Which of the two took part in the mirror then.
    pub active: [bool; 2],
    /// It does not have all the data yet.
    pub is_rebuilding: bool,
    /// The mirror has a pool, not the node's state.
    pub is_pool: bool,
}

fn checksum(block: &[u8]) -> u32 {
    let roles = u32::from_le_bytes(field(block, 220)) as usize;
    let words =
        (0..(ROLES_AT + 2 * roles).min(block.len())).step_by(4).filter(|at| *at != CHECKSUM_AT);
    let end = ROLES_AT + 2 * roles;
    let word = |at: usize| match end - at {
        2 => u64::from(u16::from_le_bytes(field(block, at))),
        _ => u64::from(u32::from_le_bytes(field(block, at))),
    };
    let sum: u64 = words.map(word).sum();
    (sum as u32).wrapping_add((sum >> 32) as u32)
}

impl Member {
    /// One of the two members of a new mirror.
    #[must_use]
    pub fn first(array: [u8; 16], number: u32, data_bytes: u64, is_pool: bool) -> Self {
        let (events, updated_s, active) = (1, 0, [true; 2]);
        Self { array, data_bytes, number, events, updated_s, active, is_rebuilding: false, is_pool }
    }

    /// Reads the start of a partition; `None` unless it is a member of a mirror of ours.
    #[must_use]
    pub fn parse(start: &[u8]) -> Option<Self> {
        let block = start.get(SUPERBLOCK_AT..SUPERBLOCK_AT + 4096)?;
        let u32_at = |at| u32::from_le_bytes(field(block, at));
        let u64_at = |at| u64::from_le_bytes(field(block, at));
        let is_pool = block.get(32..)?.starts_with(POOL_NAME);
        let is_ours = u32_at(0) == MAGIC && (is_pool || block.get(32..)?.starts_with(NAME));
        let is_active = |number: usize| u16::from_le_bytes(field(block, ROLES_AT + 2 * number)) < 2;
        (is_ours && u32_at(CHECKSUM_AT) == checksum(block) && u32_at(160) < 2).then(|| Self {
            array: field(block, 16),
            is_pool,
            data_bytes: u64_at(80).saturating_mul(512),
            number: u32_at(160),
            events: u64_at(200),
            // The upper bits are microseconds.
            updated_s: u64_at(192) & 0xff_ffff_ffff,
            active: [is_active(0), is_active(1)],
            is_rebuilding: u32_at(8) & FEATURE_RECOVERY != 0 || !is_active(u32_at(160) as usize),
        })
    }

    /// Writes the superblock and an empty write-intent bitmap to the partition at `at`. The members
    /// of a new mirror count as equal: no block that the file system has not written is ever read.
    pub fn write(&self, device: &dyn Device, at: u64, uuid: [u8; 16]) -> io::Result<()> {
        let sectors = self.data_bytes / 512;
        let mut block = vec![0; 4096];
        put(&mut block, 0, [MAGIC, 1, FEATURE_BITMAP].map(u32::to_le_bytes).as_flattened());
        put(&mut block, 16, &self.array);
        put(&mut block, 32, if self.is_pool { POOL_NAME } else { NAME });
        // The level, then the number of disks.
        put(&mut block, 72, &1u32.to_le_bytes());
        put(&mut block, 80, &sectors.to_le_bytes());
        put(&mut block, 92, [2, BITMAP_SECTORS_AFTER].map(u32::to_le_bytes).as_flattened());
        let offsets = [DATA_AT / 512, sectors, SUPERBLOCK_AT as u64 / 512];
        put(&mut block, 128, offsets.map(u64::to_le_bytes).as_flattened());
        put(&mut block, 160, &self.number.to_le_bytes());
        put(&mut block, 168, &uuid);
        // The last means that nothing needs a resynchronisation.
        let state = [self.updated_s, self.events, u64::MAX];
        put(&mut block, 192, state.map(u64::to_le_bytes).as_flattened());
        put(&mut block, 220, &(ROLES as u32).to_le_bytes());
        for (number, is_active) in self.active.into_iter().enumerate() {
            let role = if is_active { number as u16 } else { SPARE };
            put(&mut block, ROLES_AT + 2 * number, &role.to_le_bytes());
        }
        let sum = checksum(&block);
        put(&mut block, CHECKSUM_AT, &sum.to_le_bytes());
        // `bitmap_super_t` of md-bitmap.h, in version 4, with 5 s between flushes.
        let mut bitmap = [0; 256];
        put(&mut bitmap, 0, b"bitm\x04\0\0\0");
        put(&mut bitmap, 8, &self.array);
        put(&mut bitmap, 24, [self.events, 0, sectors].map(u64::to_le_bytes).as_flattened());
        put(&mut bitmap, 52, [BITMAP_CHUNK_BYTES, 5].map(u32::to_le_bytes).as_flattened());
        device.zero(at, DATA_AT)?;
        device.write(at + SUPERBLOCK_AT as u64 + u64::from(BITMAP_SECTORS_AFTER) * 512, &bitmap)?;
        device.commit(at + SUPERBLOCK_AT as u64, &block)
    }

    /// Whether it took the other for a part of the mirror when it was last written.
    #[must_use]
    pub fn counts_on(&self, other: &Self) -> bool {
        self.number != other.number && self.active.get(other.number as usize) == Some(&true)
    }

    /// Whether it has served without the other disk, and may have data that the other lacks.
    #[must_use]
    pub fn ran_alone(&self) -> bool {
        !self.is_rebuilding && self.active != [true; 2]
    }
}

/// The members to start a mirror with, as indexes. The kernel would also take one that has run
/// alone in the meantime, and mix the two histories.
#[must_use]
pub fn choose(members: &[Member]) -> Vec<usize> {
    let whole = members.iter().enumerate().filter(|(_, member)| !member.is_rebuilding);
    let alone = whole.clone().filter(|(_, member)| member.ran_alone());
    // Two that ran alone have counted on their own, so the clock decides.
    let best = match alone.clone().count() {
        2.. => alone.max_by_key(|(_, member)| member.updated_s),
        _ => whole.max_by_key(|(_, member)| (member.events, member.ran_alone())),
    };
    let Some((first, best)) = best else { return Vec::new() };
    let is_current = |other: &Member| {
        best.counts_on(other) && other.counts_on(best) && best.events.abs_diff(other.events) <= 1
    };
    [first].into_iter().chain(members.iter().position(is_current)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: u32, events: u64, active: [bool; 2]) -> Member {
        let (array, data_bytes) = ([7; 16], 1 << 30);
        Member {
            array,
            data_bytes,
            number,
            events,
            updated_s: events,
            active,
            is_rebuilding: false,
            is_pool: false,
        }
    }

    #[test]
    fn only_members_with_one_history_start_together() {
        let both = [true; 2];
        assert_eq!(choose(&[member(0, 9, both), member(1, 10, both)]), [1, 0]);
        assert_eq!(choose(&[member(1, 10, both)]), [0]);
        // The second was absent, even if only for one update.
        assert_eq!(choose(&[member(0, 11, [true, false]), member(1, 10, both)]), [0]);
        assert_eq!(choose(&[member(0, 10, [true, false]), member(1, 10, both)]), [0]);
        // A disk that was replaced has come back.
        assert_eq!(choose(&[member(1, 3, both), member(0, 40, both), member(1, 40, both)]), [2, 1]);
        let later = Member { updated_s: 99, ..member(1, 11, [false, true]) };
        assert_eq!(choose(&[member(0, 50, [true, false]), later]), [1], "each ran alone");
    }

    #[test]
    fn a_member_that_is_being_rebuilt_never_starts_alone() {
        let new = Member { is_rebuilding: true, ..member(1, 11, [true; 2]) };
        assert_eq!(choose(std::slice::from_ref(&new)), [0; 0]);
        assert_eq!(choose(&[new, member(0, 10, [true; 2])]), [1, 0]);
    }
}
