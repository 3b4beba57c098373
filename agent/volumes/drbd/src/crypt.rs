//! The dm-crypt device above a copy.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::Key;
use crate::sys::{self, Buffer, MAPPER_HEADER_BYTES};

const CREATE: u8 = 3;
const REMOVE: u8 = 4;
const RESUME: u8 = 6;
const STATUS: u8 = 7;
const LOAD_TABLE: u8 = 9;
/// DM_SKIP_LOCKFS_FLAG and DM_NOFLUSH_FLAG: a larger table replaces the old one under a mount.
const WITHOUT_FREEZING: u32 = 1 << 10 | 1 << 11;
/// DM_SECURE_DATA_FLAG: the kernel wipes its copy of the key.
const SECURE_DATA: u32 = 1 << 15;

fn request(name: &str, flags: u32) -> Buffer {
    let mut buffer = Buffer([0; Buffer::BYTES]);
    buffer.put(28, &flags.to_ne_bytes());
    buffer.put(48, name.as_bytes());
    buffer
}

/// The minor number of a device; `None` if there is none of this name.
fn minor(name: &str) -> Option<u32> {
    let mut status = request(name, 0);
    sys::mapper(STATUS, &mut status).ok()?;
    Some(rustix::fs::minor(u64::from_ne_bytes(*status.0[40..].first_chunk()?)))
}

/// The size of a device; `None` if it does not exist.
pub(crate) fn bytes(name: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/sys/block/dm-{}/size", minor(name)?)).ok()?;
    Some(text.trim().parse::<u64>().ok()? * 512)
}

/// Creates the device or changes its size, and returns its path.
pub(crate) fn open(name: &str, below: &Path, bytes: u64, key: &Key) -> io::Result<PathBuf> {
    if minor(name).is_none() {
        sys::mapper(CREATE, &mut request(name, 0))?;
    }
    let mut options = String::from("aes-xts-plain64 ");
    key.cipher.iter().for_each(|byte| _ = write!(options, "{byte:02x}"));
    // Without its queues, dm-crypt adds no thread switches to a commit.
    let rest = "0 3 allow_discards no_read_workqueue no_write_workqueue";
    let _ = write!(options, " 0 {} {rest}", below.display());
    // One struct dm_target_spec: its length in sectors, its type, and then its options.
    let mut table = request(name, SECURE_DATA);
    table.put(20, &1_u32.to_ne_bytes());
    table.put(MAPPER_HEADER_BYTES + 8, &(bytes / 512).to_ne_bytes());
    table.put(MAPPER_HEADER_BYTES + 24, b"crypt");
    table.put(MAPPER_HEADER_BYTES + 40, options.as_bytes());
    sys::mapper(LOAD_TABLE, &mut table)?;
    sys::mapper(RESUME, &mut request(name, WITHOUT_FREEZING))?;
    Ok(format!("/dev/dm-{}", minor(name).ok_or(io::ErrorKind::NotFound)?).into())
}

/// Removes the device if it exists. That fails while it is mounted.
pub(crate) fn close(name: &str) -> io::Result<()> {
    minor(name).map_or(Ok(()), |_| sys::mapper(REMOVE, &mut request(name, 0)))
}
