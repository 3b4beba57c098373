//! Chooses the parts of a layer that leave the page cache while it is being written.
//!
//! A large layer would otherwise evict the pages of running apps, and fresh pages cost more CPU
//! time than the write itself. Tar headers stay, because the scanner reads them next; with them
//! stay small files. So does a layer's end, which peers may be streaming.

use std::collections::VecDeque;
use std::ops::Range;

/// A layer up to this size stays whole, so that it starts without a read from the disk.
const SMALL_BYTES: u64 = 32 << 20;
/// The end that stays. Older bytes have usually reached the disk; those that have not stay too.
const LAG_BYTES: u64 = 6 << 20;
/// Dropping costs a system call, so it happens once in so many bytes.
const STEP_BYTES: u64 = 2 << 20;
/// The kernel drops only whole folios, which are as large as the writes.
pub(super) const ALIGNMENT: u64 = 64 << 10;
/// The scanner reads a little beyond each header.
const AFTER_HEADER_BYTES: u64 = 8 << 10;
const TAR_BLOCK_BYTES: usize = 512;
const MAGIC: Range<usize> = 257..262;

#[derive(Debug, Default)]
pub(super) struct DropBehind {
    size: u64,
    /// Stretches between headers, oldest first.
    closed: VecDeque<Range<u64>>,
    /// Where the stretch after the last header begins, or what is left of it.
    open: u64,
}

impl DropBehind {
    /// Observes the next bytes. They are not parsed: a wrong guess costs a read from the disk.
    pub(super) fn observe(&mut self, bytes: &[u8]) {
        let first = self.size.next_multiple_of(TAR_BLOCK_BYTES as u64);
        let blocks = bytes.get((first - self.size) as usize..).unwrap_or_default();
        for (at, block) in (first..).step_by(TAR_BLOCK_BYTES).zip(blocks.chunks(TAR_BLOCK_BYTES)) {
            if block.get(MAGIC) == Some(b"ustar") {
                let stretch = self.open..at - at % ALIGNMENT;
                self.closed.extend(Some(stretch).filter(|stretch| !stretch.is_empty()));
                self.open = (at + AFTER_HEADER_BYTES).next_multiple_of(ALIGNMENT);
            }
        }
        self.size += bytes.len() as u64;
    }

    /// The next range to drop, if one is due.
    pub(super) fn next_due(&mut self) -> Option<Range<u64>> {
        if self.size <= SMALL_BYTES {
            return None;
        }
        let end = self.size - self.size % STEP_BYTES - LAG_BYTES;
        if let Some(stretch) = self.closed.pop_front_if(|stretch| stretch.end <= end) {
            return Some(stretch);
        }
        let start = self.closed.front_mut().map_or(&mut self.open, |stretch| &mut stretch.start);
        (*start < end).then(|| std::mem::replace(start, end)..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The dropped ranges of a tar with headers at these offsets; adjacent ones are joined.
    fn dropped(size: u64, headers: &[u64], piece_bytes: usize) -> Vec<Range<u64>> {
        let (mut tar, mut policy) = (vec![0; size as usize], DropBehind::default());
        headers.iter().for_each(|at| tar[*at as usize..][MAGIC].copy_from_slice(b"ustar"));
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for piece in tar.chunks(piece_bytes) {
            policy.observe(piece);
            while let Some(range) = policy.next_due() {
                let before = ranges.pop_if(|last| last.end == range.start);
                ranges.push(before.map_or(range.start, |before| before.start)..range.end);
            }
        }
        ranges
    }

    #[test]
    fn a_small_layer_stays_whole() {
        assert_eq!(dropped(SMALL_BYTES, &[0], 1 << 16), []);
    }

    #[test]
    fn large_files_go_but_headers_small_files_and_the_end_stay() {
        let headers = [0, 20 * MIB + 512, 20 * MIB + 4096, 21 * MIB - 512, 50 * MIB];
        let expected = [
            ALIGNMENT..20 * MIB,
            20 * MIB + ALIGNMENT..21 * MIB - ALIGNMENT,
            21 * MIB + ALIGNMENT..50 * MIB,
            50 * MIB + ALIGNMENT..54 * MIB,
        ];
        for piece_bytes in [256 << 10, 100_003, 64 << 20] {
            assert_eq!(dropped(60 * MIB, &headers, piece_bytes), expected, "{piece_bytes}");
        }
    }
}
