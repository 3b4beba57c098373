//! Measures the disk space of a tree.

use std::hash::Hasher as _;
use std::io;
use std::path::Path;

use rustix::fs::FileType;
use siphasher::sip::SipHasher13;

use crate::{Cursor, Entry, Limit, Walk};

/// A fingerprint covers this much of each directory's path, so that deep trees stay cheap.
const PATH_BYTES_MAX: usize = 1024;
/// The parts into which an inode is divided among its names.
const SHARES: u64 = 1 << 16;

/// What is below a directory, without other file systems.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Allocated bytes. Each name of a file counts its share.
    pub bytes: u64,
    /// The same for the lengths of files, which include holes.
    pub apparent_bytes: u64,
    pub entries: u64,
    /// The same, with each name of a file counted by its share.
    pub inodes: u64,
    /// The latest modification, in milliseconds since 1970.
    pub written_ms: u64,
    /// Changes with any file or link; 0 without any. Directories and empty files of 1970 do not
    /// count: the runtime creates those as mount points.
    pub fingerprint: u64,
    /// The same from what a copy keeps: names, sizes, modes, owners and modification times.
    pub portable_fingerprint: u64,
    /// Why a part is not counted. Code that enforces a size must then assume the worst.
    pub limit: Option<Limit>,
}

/// Measures up to `entries_max` entries of a tree that may change meanwhile.
pub fn measure(dir: &Path, entries_max: u64) -> io::Result<Usage> {
    let mut walk = Walk::new(Cursor::open(dir)?).at_most(entries_max);
    let (mut usage, mut shares) = (Usage::default(), 0);
    loop {
        let Entry { name, kind, stat } = match walk.entry() {
            Ok(Some(entry)) => entry,
            Ok(None) => return Ok(usage),
            Err(error) => {
                return Ok(Usage { limit: Some(Limit::of(&error).ok_or(error)?), ..usage });
            }
        };
        let names = if kind == FileType::Directory { 1 } else { (stat.st_nlink as u64).max(1) };
        let bytes = (stat.st_blocks as u64).saturating_mul(512);
        usage.bytes = usage.bytes.saturating_add(bytes.div_ceil(names));
        usage.entries += 1;
        shares += SHARES.div_ceil(names);
        usage.inodes = shares / SHARES;
        let ms = u64::try_from(stat.st_mtime).unwrap_or(0).saturating_mul(1000);
        let ms = ms.saturating_add(stat.st_mtime_nsec as u64 / 1_000_000);
        usage.written_ms = usage.written_ms.max(ms);
        if kind != FileType::Directory {
            if stat.st_size > 0 || ms > 0 {
                let hash = file_hash(walk.path(), stat.st_ctime as i64, stat.st_ctime_nsec as u64);
                usage.fingerprint = usage.fingerprint.wrapping_add(hash);
                let access = u64::from(stat.st_uid) << 40
                    | u64::from(stat.st_gid) << 20
                    | u64::from(stat.st_mode);
                let place = file_hash(walk.path(), stat.st_size as i64, access);
                let hash = file_hash(&name, ms.cast_signed(), place);
                usage.portable_fingerprint = usage.portable_fingerprint.wrapping_add(hash);
            }
            usage.apparent_bytes = usage.apparent_bytes.saturating_add(stat.st_size as u64 / names);
            continue;
        }
        let entered = walk.enter(&name);
        match entered.as_ref().err().and_then(Limit::of) {
            Some(Limit::Mount) => {}
            Some(limit) => usage.limit = Some(limit),
            None => _ = walk.unless_gone(&name, entered)?,
        }
    }
}

/// A file's part of a fingerprint, from its directory and its change time. Fingerprints are stored
/// (docs/formats.md), so these bytes must not change.
fn file_hash(dir: &[u8], seconds: i64, nanoseconds: u64) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(&u64::from(!dir.is_empty()).to_le_bytes());
    if let Some(end) = dir.rchunks(PATH_BYTES_MAX).next() {
        hasher.write(&(end.len() as u64).to_le_bytes());
        hasher.write(end);
    }
    hasher.write(&seconds.to_le_bytes());
    hasher.write(&nanoseconds.to_le_bytes());
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_have_the_hashes_that_release_0_4_stored() {
        assert_eq!(file_hash(b"", 0, 0), 0xf900_3207_cf9e_4d4c);
        assert_eq!(file_hash(b"conf/site", 1_798_761_600, 123_456_789), 0x863a_6087_06f4_73c4);
        assert_eq!(file_hash(&[b'a'; 2000], -1, 999_999_999), 0xcdbf_5646_32f3_6cd3);
    }
}
