//! Devices of the device mapper, and their tables.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::sys::{self, Buffer, MAPPER_HEADER_BYTES};

// Commands.
const CREATE: u8 = 3;
const REMOVE: u8 = 4;
const RESUME: u8 = 6;
const STATUS: u8 = 7;
const LOAD_TABLE: u8 = 9;
const TABLE_STATUS: u8 = 12;

// Flags.
const WITH_OPTIONS: u32 = 1 << 4;
/// DM_SKIP_LOCKFS_FLAG and DM_NOFLUSH_FLAG: only the requests in flight are waited for.
const WITHOUT_FREEZING: u32 = 1 << 10 | 1 << 11;
/// The kernel wipes its copy of a table, which may have a key.
const SECURE_DATA: u32 = 1 << 15;
const DEFERRED: u32 = 1 << 17;

/// The size of struct dm_target_spec.
const TARGET_BYTES: usize = 40;
/// A signal interrupts the exchange of a table.
const EXCHANGES_MAX: usize = 3;

/// One line of a table. It begins where the one before it ends.
#[derive(Clone)]
pub struct Target {
    pub bytes: u64,
    pub kind: String,
    pub options: String,
}

impl Target {
    /// A part of another device.
    #[must_use]
    pub fn linear(below: &Path, offset: u64, bytes: u64) -> Self {
        Self {
            bytes,
            kind: "linear".into(),
            options: format!("{} {}", below.display(), offset / 512),
        }
    }
}

/// The name of a device, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MappedDevice(pub String);

impl MappedDevice {
    /// The mapped device with this device number.
    #[must_use]
    pub fn numbered(number: u64) -> Option<Self> {
        let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
        Self::in_sysfs(format!("/sys/dev/block/{major}:{minor}").into())
    }

    /// The mapped device whose file system has this path.
    pub fn under(path: &Path) -> io::Result<Option<Self>> {
        Ok(Self::numbered(fs::metadata(path)?.dev()))
    }

    fn in_sysfs(dir: PathBuf) -> Option<Self> {
        Some(Self(fs::read_to_string(dir.join("dm/name")).ok()?.trim_end().into()))
    }

    fn call(&self, command: u8, flags: u32, table: &[Target]) -> io::Result<Buffer> {
        let mut buffer = Buffer::new();
        buffer.put(20, &(table.len() as u32).to_ne_bytes());
        buffer.put(28, &flags.to_ne_bytes());
        buffer.put(48, self.0.as_bytes());
        let (mut at, mut sector) = (MAPPER_HEADER_BYTES, 0_u64);
        for Target { bytes, kind, options } in table {
            let len = (TARGET_BYTES + options.len() + 1).next_multiple_of(8);
            buffer.put(at, &sector.to_ne_bytes());
            buffer.put(at + 8, &(bytes / 512).to_ne_bytes());
            buffer.put(at + 20, &(len as u32).to_ne_bytes());
            buffer.put(at + 24, kind.as_bytes());
            buffer.put(at + TARGET_BYTES, options.as_bytes());
            buffer.put(at + len - 1, &[0]);
            (at, sector) = (at + len, sector + bytes / 512);
        }
        sys::mapper(command, &mut buffer).map(|()| buffer)
    }

    fn minor(&self) -> io::Result<u32> {
        Ok(rustix::fs::minor(u64::from_ne_bytes(self.call(STATUS, 0, &[])?.get(40))))
    }

    /// Its file in `/dev`. Fails if it does not exist.
    pub fn path(&self) -> io::Result<PathBuf> {
        Ok(format!("/dev/dm-{}", self.minor()?).into())
    }

    pub(crate) fn sysfs(&self) -> io::Result<PathBuf> {
        Ok(format!("/sys/block/dm-{}", self.minor()?).into())
    }

    /// Its size; `None` if it does not exist.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        let text = fs::read_to_string(self.sysfs().ok()?.join("size")).ok()?;
        Some(text.trim().parse::<u64>().ok()? * 512)
    }

    /// The devices whose tables name it.
    pub(crate) fn holders(&self) -> io::Result<Vec<Self>> {
        Self::above(&self.path()?)
    }

    /// The devices whose tables name this one of `/dev`.
    pub fn above(device: &Path) -> io::Result<Vec<Self>> {
        let entries = fs::read_dir(crate::sysfs(device).join("holders"))?.flatten();
        Ok(entries.filter_map(|entry| Self::in_sysfs(entry.path())).collect())
    }

    /// Whether multipathd has created it.
    #[must_use]
    pub fn is_multipath(&self) -> bool {
        let uuid = self.sysfs().and_then(|dir| fs::read_to_string(dir.join("dm/uuid")));
        uuid.is_ok_and(|it| it.starts_with("mpath-"))
    }

    /// The only line of its table.
    pub(crate) fn target(&self) -> io::Result<Target> {
        self.line(WITH_OPTIONS | SECURE_DATA)
    }

    /// What the only line of its table reports.
    pub(crate) fn status(&self) -> io::Result<String> {
        Ok(self.line(WITHOUT_FREEZING)?.options)
    }

    fn line(&self, flags: u32) -> io::Result<Target> {
        let (reply, at) = (self.call(TABLE_STATUS, flags, &[])?, MAPPER_HEADER_BYTES);
        if u32::from_ne_bytes(reply.get(20)) != 1 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let bytes = u64::from_ne_bytes(reply.get(at + 8)) * 512;
        Ok(Target { bytes, kind: reply.text(at + 24), options: reply.text(at + TARGET_BYTES) })
    }

    /// Creates the device, or exchanges its table under its users. One system call suspends and
    /// resumes it, so no crash leaves it suspended. Returns its path.
    pub fn set_table(&self, table: &[Target]) -> io::Result<PathBuf> {
        if self.minor().is_err() {
            self.call(CREATE, 0, &[])?;
        }
        let exchange = || {
            self.call(LOAD_TABLE, SECURE_DATA, table)?;
            self.call(RESUME, WITHOUT_FREEZING, &[])
        };
        (1..EXCHANGES_MAX).fold(exchange(), |done, _| done.or_else(|_| exchange()))?;
        self.path()
    }

    /// Removes the device if it exists. That fails while it is open.
    pub fn remove(&self) -> io::Result<()> {
        self.minor().map_or(Ok(()), |_| self.call(REMOVE, 0, &[]).map(drop))
    }

    /// Removes the device now, or has the kernel do so when its last user closes it.
    pub fn remove_when_closed(&self) -> io::Result<()> {
        self.minor().map_or(Ok(()), |_| self.call(REMOVE, DEFERRED, &[]).map(drop))
    }
}
