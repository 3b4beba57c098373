//! Reads enough of the ext4 superblock to recognise a state disk and detect damage, and gives a new
//! one its own UUID.
//!
//! The layout is in Documentation/filesystems/ext4/super.rst.

/// The label of a state disk.
pub const LABEL: &str = "quelea-state";
/// The superblock's offset on the device.
pub(super) const OFFSET: usize = 1024;
/// The superblock's size.
pub(super) const BYTES: usize = 1024;

const MAGIC: u16 = 0xEF53;
const STATE_CLEAN: u16 = 1;
const STATE_ERRORS: u16 = 2;
const COMPAT_HAS_JOURNAL: u32 = 0x4;
const INCOMPAT_RECOVER: u32 = 0x4;
const INCOMPAT_JOURNAL_DEV: u32 = 0x8;
const INCOMPAT_64BIT: u32 = 0x80;
const INCOMPAT_CSUM_SEED: u32 = 0x2000;
const RO_COMPAT_METADATA_CSUM: u32 = 0x400;
/// `quota` and `project`.
const RO_COMPAT_PROJECT_QUOTA: u32 = 0x100 | 0x2000;

const AT_BLOCKS_LO: usize = 0x04;
const AT_LOG_BLOCK_SIZE: usize = 0x18;
const AT_MAGIC: usize = 0x38;
const AT_STATE: usize = 0x3A;
const AT_COMPAT: usize = 0x5C;
const AT_INCOMPAT: usize = 0x60;
const AT_RO_COMPAT: usize = 0x64;
const AT_UUID: usize = 0x68;
const AT_LABEL: usize = 0x78;
const AT_HASH_SEED: usize = 0xEC;
const AT_BLOCKS_HI: usize = 0x150;
const AT_ERROR_COUNT: usize = 0x194;
const AT_CHECKSUM: usize = 0x3FC;

/// The relevant fields of a superblock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Superblock {
    /// The file system's size.
    pub bytes: u64,
    pub block_bytes: u32,
    pub label: String,
    /// Project quotas are enabled.
    pub quota: bool,
    /// The journal needs replay, because the file system was not unmounted.
    pub replay: bool,
}

/// What was found at the superblock's offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SuperblockProbe {
    /// No ext file system, and no remains of a state disk.
    None,
    /// A foreign file system with this label.
    Other(String),
    Ours(Superblock),
    /// A state disk that must not be mounted.
    Broken(Damage),
}

/// Why a state disk must not be mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("the ext4 superblock is damaged: no magic number; run `quelea node disk repair NODE`")]
    Magic,
    #[error("the ext4 superblock is damaged: wrong checksum; run `quelea node disk repair NODE`")]
    Checksum,
    #[error("the ext4 superblock is damaged: invalid block size of 2^{exponent} bytes")]
    BlockSize { exponent: u32 },
    #[error(
        "the ext4 superblock is missing, but a backup exists; run `quelea node disk repair NODE`"
    )]
    OnlyBackup,
    #[error("the file system ({bytes} bytes) is larger than the device ({device_bytes} bytes)")]
    Truncated { bytes: u64, device_bytes: u64 },
    #[error("the ext4 file system has no journal on the same disk, which Quelea requires")]
    NoJournal,
    #[error("the kernel has found errors in the file system; run `quelea node disk repair NODE`")]
    Errors,
    #[error(
        "the file system was not cleanly unmounted and its journal is empty; run `quelea node disk repair NODE`"
    )]
    Unclean,
}

/// The number and the size of the blocks of any ext file system.
pub(super) fn size(block: &[u8]) -> Option<(u64, u64)> {
    let read = Reader::new(block).filter(|read| read.u16(AT_MAGIC) == MAGIC)?;
    let is_wide = read.u32(AT_INCOMPAT) & INCOMPAT_64BIT != 0;
    let high = if is_wide { u64::from(read.u32(AT_BLOCKS_HI)) << 32 } else { 0 };
    let block_bytes =
        1024u64.checked_shl(read.u32(AT_LOG_BLOCK_SIZE)).filter(|bytes| *bytes > 0)?;
    Some((high | u64::from(read.u32(AT_BLOCKS_LO)), block_bytes))
}

/// Parses the [`BYTES`] at [`OFFSET`] of a device of `device_bytes`.
#[must_use]
pub(super) fn parse(block: &[u8], device_bytes: u64) -> SuperblockProbe {
    parse_as(LABEL, block, device_bytes)
}

/// The same for a file system of ours that has another label.
pub(super) fn parse_as(own: &str, block: &[u8], device_bytes: u64) -> SuperblockProbe {
    let Some(read) = Reader::new(block) else { return SuperblockProbe::None };
    let label = read.label();
    let has_magic = read.u16(AT_MAGIC) == MAGIC;
    if label != own {
        return if has_magic { SuperblockProbe::Other(label) } else { SuperblockProbe::None };
    }
    match whole(&read, has_magic, device_bytes) {
        Ok(superblock) => SuperblockProbe::Ours(superblock),
        Err(why) => SuperblockProbe::Broken(why),
    }
}

fn whole(read: &Reader<'_>, has_magic: bool, device_bytes: u64) -> Result<Superblock, Damage> {
    if !has_magic {
        return Err(Damage::Magic);
    }
    let (compat, incompat) = (read.u32(AT_COMPAT), read.u32(AT_INCOMPAT));
    let summed = read.u32(AT_RO_COMPAT) & RO_COMPAT_METADATA_CSUM != 0;
    if summed && read.u32(AT_CHECKSUM) != checksum(read.0) {
        return Err(Damage::Checksum);
    }
    let log = read.u32(AT_LOG_BLOCK_SIZE);
    if log > 6 {
        return Err(Damage::BlockSize { exponent: log.saturating_add(10) });
    }
    let block_bytes = 1024 << log;
    let high = if incompat & INCOMPAT_64BIT == 0 { 0 } else { read.u32(AT_BLOCKS_HI) };
    let blocks = u64::from(high) << 32 | u64::from(read.u32(AT_BLOCKS_LO));
    let bytes = blocks.saturating_mul(u64::from(block_bytes));
    if blocks == 0 || bytes > device_bytes {
        return Err(Damage::Truncated { bytes, device_bytes });
    }
    if incompat & INCOMPAT_JOURNAL_DEV != 0 || compat & COMPAT_HAS_JOURNAL == 0 {
        return Err(Damage::NoJournal);
    }
    let state = read.u16(AT_STATE);
    if state & STATE_ERRORS != 0 || read.u32(AT_ERROR_COUNT) != 0 {
        return Err(Damage::Errors);
    }
    let replay = incompat & INCOMPAT_RECOVER != 0;
    if state & STATE_CLEAN == 0 && !replay {
        return Err(Damage::Unclean);
    }
    let quota = read.u32(AT_RO_COMPAT) & RO_COMPAT_PROJECT_QUOTA == RO_COMPAT_PROJECT_QUOTA;
    Ok(Superblock { bytes, block_bytes, label: LABEL.into(), quota, replay })
}

/// Sets a new UUID and hash seed. All other checksums depend on `s_checksum_seed`, which stays the
/// same.
///
/// # Errors
/// Returns `false` and changes nothing if this is no superblock or its UUID cannot be changed.
#[must_use]
pub(super) fn rename(block: &mut [u8], label: &str, uuid: [u8; 16], hash_seed: [u8; 16]) -> bool {
    let Some(read) = Reader::new(block) else { return false };
    if read.u16(AT_MAGIC) != MAGIC || read.u32(AT_INCOMPAT) & INCOMPAT_CSUM_SEED == 0 {
        return false;
    }
    let label = std::array::from_fn(|at| label.as_bytes().get(at).copied().unwrap_or(0));
    for (at, value) in [(AT_LABEL, label), (AT_UUID, uuid), (AT_HASH_SEED, hash_seed)] {
        if let Some(place) = block.get_mut(at..at + 16) {
            place.copy_from_slice(&value);
        }
    }
    let sum = checksum(block);
    if let Some(place) = block.get_mut(AT_CHECKSUM..AT_CHECKSUM + 4) {
        place.copy_from_slice(&sum.to_le_bytes());
    }
    true
}

/// Bytes of exactly one superblock.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn new(block: &'a [u8]) -> Option<Self> {
        (block.len() == BYTES).then_some(Self(block))
    }

    fn u16(&self, at: usize) -> u16 {
        self.0.get(at..).and_then(|b| b.first_chunk()).map_or(0, |b| u16::from_le_bytes(*b))
    }

    fn u32(&self, at: usize) -> u32 {
        self.0.get(at..).and_then(|b| b.first_chunk()).map_or(0, |b| u32::from_le_bytes(*b))
    }

    fn label(&self) -> String {
        let bytes = self.0.get(AT_LABEL..AT_LABEL + 16).unwrap_or_default();
        let text = bytes.split(|b| *b == 0).next().unwrap_or_default();
        String::from_utf8_lossy(text).into_owned()
    }
}

/// The superblock checksum covers everything before the checksum field (`ext4_superblock_csum`).
fn checksum(block: &[u8]) -> u32 {
    abi::crc32c(block.get(..AT_CHECKSUM).unwrap_or_default())
}
