//! An append-only list of values, in a file without a name.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The end of the log goes to the file at this size.
const TAIL_BYTES: usize = if cfg!(test) { 256 } else { 256 << 10 };
/// Values are aligned to this, so that a position addresses 32 GiB.
const UNIT_BYTES: usize = 8;
/// One read of this size gets most values.
const READ_BYTES: usize = 256;

/// The place of a value; 0 for none.
pub(super) type Position = u32;

/// What the file does not take stays in memory: a volume must be able to leave a full disk.
#[derive(Debug, Default)]
pub(super) struct Log {
    file: Option<File>,
    file_bytes: usize,
    has_failed: bool,
    tail: Vec<u8>,
}

impl Log {
    /// Uses the disk of `dir` from now on, if that can be written.
    pub(super) fn keep_in(&mut self, dir: &Path) {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        if self.file.is_none() {
            self.file = rustix::fs::open(dir, flags, Mode::RUSR).ok().map(File::from);
        }
    }

    pub(super) fn push(&mut self, value: &impl Serialize) -> io::Result<Position> {
        let bytes = postcard::to_vec(value).map_err(io::Error::other)?;
        let narrow = |number| u32::try_from(number).map_err(|_| io::ErrorKind::FileTooLarge);
        let position = narrow((self.file_bytes + self.tail.len()) / UNIT_BYTES + 1)?;
        self.tail.extend(narrow(bytes.len())?.to_le_bytes());
        self.tail.extend(bytes);
        self.tail.resize(self.tail.len().next_multiple_of(UNIT_BYTES), 0);
        if let Some(file) = &self.file
            && !self.has_failed
            && self.tail.len() >= TAIL_BYTES
        {
            match file.write_all_at(&self.tail, self.file_bytes as u64) {
                Ok(()) => self.file_bytes += std::mem::take(&mut self.tail).len(),
                Err(_) => self.has_failed = true,
            }
        }
        Ok(position)
    }

    pub(super) fn get<T: DeserializeOwned>(&self, position: Position) -> io::Result<T> {
        let offset = (position as usize).saturating_sub(1) * UNIT_BYTES;
        let mut bytes = self.read(offset, READ_BYTES)?;
        let len =
            u32::from_le_bytes(*bytes.first_chunk().ok_or(io::ErrorKind::InvalidData)?) as usize;
        if 4 + len > bytes.len() {
            bytes = self.read(offset, 4 + len)?;
        }
        postcard::from_bytes(&bytes[4..]).map_err(io::Error::other)
    }

    /// No value lies partly in the file and partly in memory.
    fn read(&self, offset: usize, bytes_max: usize) -> io::Result<Vec<u8>> {
        let Some(file) = self.file.as_ref().filter(|_| offset < self.file_bytes) else {
            let rest = self.tail.get(offset - self.file_bytes..).unwrap_or_default();
            return Ok(rest[..rest.len().min(bytes_max)].to_vec());
        };
        let mut bytes = vec![0; bytes_max.min(self.file_bytes - offset)];
        file.read_exact_at(&mut bytes, offset as u64).map(|()| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_leave_memory_until_the_disk_refuses_them() {
        let (mut log, value) = (Log::default(), |n: usize| vec![n as u8; n]);
        log.keep_in(&std::env::temp_dir());
        let mut positions = Vec::from_iter((0..400).map(|n| log.push(&value(n)).unwrap()));
        assert!(log.tail.len() < TAIL_BYTES);
        let fd = std::os::fd::AsRawFd::as_raw_fd(log.file.as_ref().unwrap());
        log.file = Some(File::open(format!("/proc/self/fd/{fd}")).unwrap());
        positions.extend((400..500).map(|n| log.push(&value(n)).unwrap()));
        assert!(log.has_failed);
        for (n, position) in positions.into_iter().enumerate() {
            assert_eq!(log.get::<Vec<u8>>(position).unwrap(), value(n));
        }
    }
}
