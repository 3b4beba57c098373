//! Reads a copy's file below DRBD, which would detach the copy at the first bad sector.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use compact::BTreeSet;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use sha2::{Digest as _, Sha256};

pub(crate) const BLOCK_BYTES: u64 = 4096;
/// The data of one digest, and that of one [`Digests`].
pub const PIECE_BYTES: u64 = 64 << 10;
const CHUNK_BYTES: u64 = 16 << 20;
/// DRBD's largest request.
const REQUEST_BYTES: u64 = 1 << 20;
/// With more bad blocks than this in one place, the whole disk or its cable is at fault.
const BAD_BLOCKS_MAX: usize = 32;

/// The content of one part of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Digests {
    /// `None` for a piece that cannot be read.
    pub pieces: Vec<Option<u64>>,
    /// The start of the next part that was ever written.
    pub next: Option<u64>,
}

/// Reads from the disk, not from the page cache, where the file system can.
struct Reader {
    file: File,
    buffer: Vec<u8>,
}

impl Reader {
    fn open(path: &Path) -> io::Result<Self> {
        let direct = File::options().read(true).custom_flags(libc::O_DIRECT).open(path);
        let buffer = vec![0; (PIECE_BYTES + BLOCK_BYTES) as usize];
        Ok(Self { file: direct.or_else(|_| File::open(path))?, buffer })
    }

    /// `None` if the disk fails.
    fn read(&mut self, at: u64, bytes: u64) -> io::Result<Option<&[u8]>> {
        let start = self.buffer.as_ptr().align_offset(BLOCK_BYTES as usize);
        let aligned = &mut self.buffer[start..][..bytes as usize];
        match self.file.read_exact_at(aligned, at) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA)) => {
                Ok(None)
            }
            result => result.map(|()| Some(&*aligned)),
        }
    }
}

pub(crate) fn digests(path: &Path, at: u64) -> io::Result<Digests> {
    let mut reader = Reader::open(path)?;
    let end = at.saturating_add(CHUNK_BYTES).min(reader.file.metadata()?.len());
    let digest =
        |bytes: &[u8]| Sha256::digest(bytes).first_chunk().copied().map(u64::from_le_bytes);
    let piece = |at| Ok(reader.read(at, PIECE_BYTES)?.and_then(digest));
    let pieces = (at..end).step_by(PIECE_BYTES as usize).map(piece).collect::<io::Result<_>>()?;
    let next = seek(&reader.file, SeekFrom::Data(end)).ok().map(|at| at - at % PIECE_BYTES);
    Ok(Digests { pieces, next })
}

/// The position in a line that DRBD logs when it cannot read what its peer lacks.
fn failed_read(line: &str, minor: u16) -> Option<u64> {
    let (_, rest) = line.split_once(&format!("drbd{minor}: read: error="))?;
    let (sector, _) = rest.split_once(" s=")?.1.split_once('s')?;
    sector.parse::<u64>().ok()?.checked_mul(512)
}

/// Only the kernel's log says where resynchronisations have failed.
pub(crate) fn failed_reads(minor: u16) -> io::Result<BTreeSet<u64>> {
    let mut log = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg")?;
    let mut record = vec![0; 8192];
    let next = || {
        let len = log.read(&mut record).ok().filter(|len| *len > 0)?;
        Some(failed_read(&String::from_utf8_lossy(&record[..len]), minor))
    };
    Ok(std::iter::from_fn(next).flatten().collect())
}

/// The blocks of a request that fail in each of three rounds.
pub(crate) fn bad_blocks(path: &Path, at: u64) -> io::Result<Vec<u64>> {
    let mut reader = Reader::open(path)?;
    let end = at.saturating_add(REQUEST_BYTES).min(reader.file.metadata()?.len());
    let mut bad = Vec::from_iter((at - at % BLOCK_BYTES..end).step_by(BLOCK_BYTES as usize));
    for _ in 0..3 {
        let fails = |at: &u64| matches!(reader.read(*at, BLOCK_BYTES), Ok(None));
        bad = bad.into_iter().filter(fails).take(BAD_BLOCKS_MAX + 1).collect();
        if bad.len() > BAD_BLOCKS_MAX {
            return Ok(Vec::new());
        }
    }
    Ok(bad)
}

/// Makes blocks read as zeros. The disk replaces their sectors when they are next written.
pub(crate) fn discard(file: &File, blocks: &[u64]) -> io::Result<()> {
    let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    blocks.iter().try_for_each(|at| fallocate(file, mode, *at, BLOCK_BYTES))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failed_reads_of_this_device_count() {
        let line = "4,9,1,-;drbd quelea-7500/0 drbd7500: read: error=10 s=2048s\n";
        assert_eq!((failed_read(line, 7500), failed_read(line, 7501)), (Some(1 << 20), None));
        assert_eq!(failed_read(&line.replace("read", "write"), 7500), None);
    }

    #[test]
    fn digests_skip_what_was_never_written() {
        let dir = scratch::temp_dir("drbd-sectors");
        let (path, last) = (dir.join("data"), 4 * CHUNK_BYTES);
        let file = File::create_new(&path).unwrap();
        file.set_len(last + 3 * PIECE_BYTES).and_then(|()| file.write_all_at(&[1], last)).unwrap();
        assert_eq!(digests(&path, 0).unwrap().next, Some(last));
        let Digests { pieces, next } = digests(&path, last).unwrap();
        assert!(next.is_none() && pieces[0] != pieces[1] && pieces[1..] == [pieces[2]; 2]);
        assert!(bad_blocks(&path, last).unwrap().is_empty());
        std::fs::remove_dir_all(dir).unwrap();
    }
}
