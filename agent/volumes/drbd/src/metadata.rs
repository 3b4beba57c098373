//! DRBD 8.4's external meta data: a superblock of 4 KiB, an activity log of 32 KiB, and a bitmap
//! with one bit for each 4 KiB of data. Numbers are big-endian.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use abi::crc32c_from;

const BLOCK_BYTES: usize = 4096;
const LOG_BLOCKS: u64 = 8;
const BITMAP_OFFSET: u64 = (1 + LOG_BLOCKS) * BLOCK_BYTES as u64;
/// Room for the bitmap of 16 TiB. The file is sparse.
const FILE_BYTES: u64 = BITMAP_OFFSET + (512 << 20);
/// The data for one byte of the bitmap, and for one extent of the activity log.
const MARK_BYTES: u64 = 8 * 4096;
const EXTENT_BYTES: u64 = 4 << 20;
/// The extents that may be written at a time. A crashed primary resynchronises them.
pub(crate) const ACTIVE_EXTENTS: u32 = 1237;

const MAGIC_CLEAN: u32 = 0x8374_026b;
const MAGIC_UNCLEAN: u32 = MAGIC_CLEAN + 1;
const TRANSACTION_MAGIC: u32 = 0x69cb_65a2;
/// The current UUID of a copy that has never had data.
const JUST_CREATED: u32 = 4;

// Positions in the superblock, in words.
const UUID_LOW: usize = 3;
const BITMAP_UUID_LOW: usize = 5;
const FLAGS: usize = 14;
const MAGIC: usize = 15;
// Positions in a transaction.
const CHECKSUM: usize = 2;
const FIRST_EXTENT: usize = 41;

// Flags.
const CONSISTENT: u32 = 1;
const WAS_PRIMARY: u32 = 1 << 1;
const WAS_UP_TO_DATE: u32 = 1 << 4;
const LOG_IS_APPLIED: u32 = 1 << 7;

/// What a blank copy has to fetch from the primary. While the two are not connected, the primary's
/// bitmap gets all later writes, and DRBD joins both bitmaps.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct UsedBlocks {
    /// The primary's current UUID. Without it, DRBD would copy everything.
    pub(crate) uuid: u64,
    pub(crate) ranges: Vec<Range<u64>>,
}

struct Block([[u8; 4]; BLOCK_BYTES / 4]);

impl Block {
    const ZEROS: Self = Self([[0; 4]; BLOCK_BYTES / 4]);

    fn read(file: &File, number: u64) -> io::Result<Self> {
        let mut block = Self::ZEROS;
        file.read_exact_at(block.0.as_flattened_mut(), number * BLOCK_BYTES as u64)?;
        Ok(block)
    }

    fn get(&self, word: usize) -> u32 {
        u32::from_be_bytes(self.0[word])
    }

    fn set(&mut self, word: usize, value: u32) {
        self.0[word] = value.to_be_bytes();
    }

    fn write_first(&self, file: &File) -> io::Result<()> {
        file.write_all_at(self.0.as_flattened(), 0)?;
        file.sync_all()
    }
}

/// Writes the meta data of a blank copy into an empty file.
pub(crate) fn create(file: &File, bytes: u64, used: Option<&UsedBlocks>) -> io::Result<()> {
    file.set_len(FILE_BYTES)?;
    let mut block = Block::ZEROS;
    // After the flags and the magic: the file's size and the log's offset in sectors, the log's
    // extents, the bitmap's offset and granularity, the peer's largest request, the log's stripes.
    let (sectors, bitmap) = ((FILE_BYTES / 512) as u32, (BITMAP_OFFSET / 512) as u32);
    let fields = [LOG_IS_APPLIED, MAGIC_CLEAN, sectors, 8, ACTIVE_EXTENTS, bitmap, 4096, 0, 1, 8];
    fields.into_iter().zip(FLAGS..).for_each(|(value, word)| block.set(word, value));
    for range in used.iter().flat_map(|it| &it.ranges) {
        mark(file, range.start..range.end.min(bytes))?;
    }
    // The device's last size, without which all blocks are out of sync, and the current UUID.
    let head = [bytes / 512, used.map_or(JUST_CREATED.into(), |it| it.uuid & !1)];
    block.0.as_flattened_mut()[..16].copy_from_slice(head.map(u64::to_be_bytes).as_flattened());
    block.write_first(file)
}

/// Marks data as out of sync.
fn mark(file: &File, data: Range<u64>) -> io::Result<()> {
    let end = data.end.div_ceil(MARK_BYTES);
    (data.start / MARK_BYTES..end).step_by(BLOCK_BYTES).try_for_each(|at| {
        let len = (end - at).min(BLOCK_BYTES as u64) as usize;
        file.write_all_at(&[0xff; BLOCK_BYTES][..len], BITMAP_OFFSET + at)
    })
}

/// Whether a copy that is not attached is usable, though perhaps old.
pub(crate) fn is_consistent(file: &File) -> io::Result<bool> {
    Ok(Block::read(file, 0)?.get(FLAGS) & CONSISTENT != 0)
}

/// Prepares for an attach: marks the extents that a crashed primary may have been writing, which
/// the kernel leaves to user space. For `was_current`, see [`replication::Action::Attach`].
pub(crate) fn recover(file: &File, was_current: bool) -> io::Result<()> {
    let mut superblock = Block::read(file, 0)?;
    if ![MAGIC_CLEAN, MAGIC_UNCLEAN].contains(&superblock.get(MAGIC)) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "its meta data is damaged"));
    }
    let mut flags = superblock.get(FLAGS);
    for number in (1..=LOG_BLOCKS).filter(|_| flags & WAS_PRIMARY != 0) {
        let mut transaction = Block::read(file, number)?;
        let checksum = transaction.get(CHECKSUM);
        transaction.set(CHECKSUM, 0);
        let is_intact = crc32c_from(0, transaction.0.as_flattened()) == checksum;
        if transaction.get(0) != TRANSACTION_MAGIC || !is_intact {
            continue;
        }
        // All that any transaction names: a superset of the active extents.
        let extents = (FIRST_EXTENT..BLOCK_BYTES / 4).map(|word| transaction.get(word));
        for extent in extents.filter(|extent| *extent != u32::MAX) {
            let start = u64::from(extent) * EXTENT_BYTES;
            mark(file, start..start + EXTENT_BYTES)?;
        }
    }
    file.sync_all()?;
    let is_blank = (superblock.get(UUID_LOW - 1), superblock.get(UUID_LOW)) == (0, JUST_CREATED);
    // It has gone on without its peer, and has been no target since, whatever the votes have
    // recorded.
    let is_ahead = superblock.get(BITMAP_UUID_LOW - 1) | superblock.get(BITMAP_UUID_LOW) != 0;
    if is_ahead || (was_current && !is_blank) {
        flags |= CONSISTENT | WAS_UP_TO_DATE;
    }
    superblock.set(FLAGS, flags | LOG_IS_APPLIED);
    superblock.set(MAGIC, MAGIC_CLEAN);
    superblock.write_first(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blank_copy_lacks_the_used_blocks_within_its_size() {
        let dir = scratch::temp_dir("drbd-used");
        let file = File::create_new(dir.join("meta")).unwrap();
        let ranges = vec![MARK_BYTES - 1..MARK_BYTES + 1, 5 * MARK_BYTES..u64::MAX];
        create(&file, 7 * MARK_BYTES, Some(&UsedBlocks { uuid: 77, ranges })).unwrap();
        assert_eq!(Block::read(&file, 9).unwrap().0[..2], [[255, 255, 0, 0], [0, 255, 255, 0]]);
        assert_eq!(Block::read(&file, 0).unwrap().get(UUID_LOW), 76);
        for bitmap_uuid in [0, 9] {
            let mut superblock = Block::read(&file, 0).unwrap();
            superblock.set(BITMAP_UUID_LOW, bitmap_uuid);
            superblock.write_first(&file).and_then(|()| recover(&file, false)).unwrap();
            assert_eq!(is_consistent(&file).unwrap(), bitmap_uuid != 0);
        }
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn only_intact_transactions_of_a_crashed_primary_reach_the_bitmap() {
        let dir = scratch::temp_dir("drbd-metadata");
        let file = File::create_new(dir.join("meta")).unwrap();
        assert!(recover(&file, false).is_err());
        create(&file, 1 << 30, None).unwrap();
        for (number, extent, damage) in [(1, 3, 0), (2, 5, 1)] {
            let mut transaction = Block([[0xff; 4]; BLOCK_BYTES / 4]);
            transaction.set(0, TRANSACTION_MAGIC);
            transaction.set(CHECKSUM, 0);
            transaction.set(FIRST_EXTENT, extent);
            transaction.set(CHECKSUM, crc32c_from(0, transaction.0.as_flattened()) ^ damage);
            file.write_all_at(transaction.0.as_flattened(), number * 4096).unwrap();
        }
        let marked = || {
            let bitmap = Block::read(&file, 9).unwrap();
            Vec::from_iter((0..32).filter(|extent| bitmap.get(extent * 32) != 0))
        };
        recover(&file, true).unwrap();
        let mut superblock = Block::read(&file, 0).unwrap();
        assert_eq!((marked(), superblock.get(FLAGS)), (vec![], LOG_IS_APPLIED), "it stays blank");
        superblock.set(FLAGS, WAS_PRIMARY);
        superblock.set(MAGIC, MAGIC_UNCLEAN);
        superblock.set(UUID_LOW, 77);
        superblock.write_first(&file).unwrap();
        recover(&file, true).unwrap();
        let superblock = Block::read(&file, 0).unwrap();
        assert_eq!((marked(), superblock.get(MAGIC)), (vec![3], MAGIC_CLEAN));
        assert_eq!(superblock.get(FLAGS) & CONSISTENT, CONSISTENT);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
