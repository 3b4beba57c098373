//! Finds bad sectors, differences and file system errors in a copy.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::Stack;
use crate::{Digests, Error, sectors};

impl Stack {
    /// Describes the part of the copy that begins at this byte.
    ///
    /// # Errors
    /// The copies are not in sync, so that they may rightly differ.
    pub fn digests(&mut self, at: u64) -> Result<Digests, Error> {
        let device = self.observe()?;
        let digests = match device.resource.is_some_and(|it| it.is_in_sync()) {
            true => sectors::digests(&self.file("data", device.files), at),
            false => Err(io::ErrorKind::ResourceBusy.into()),
        };
        digests.map_err(Error::of("compare the copies"))
    }

    /// Gives up the unreadable blocks at which a resynchronisation has failed. Call it only for the
    /// last current copy, while that is not attached.
    pub fn discard_bad_blocks(&self) -> Result<(), Error> {
        let files = self.files();
        let discard = |at| {
            let bad = sectors::bad_blocks(&self.file("data", files), at)?;
            if bad.is_empty() {
                return Ok(());
            }
            // First, so that no loss goes unreported, and a wholly failing disk loses nothing.
            let mut list =
                File::options().append(true).create(true).open(self.file("lost", files))?;
            bad.iter().try_for_each(|at| writeln!(list, "{at}"))?;
            list.sync_all().and_then(|()| File::open(self.dir())?.sync_all())?;
            let still = sectors::bad_blocks(&self.file("data", files), at)?;
            if still == bad { sectors::discard(&self.data()?, &bad) } else { Ok(()) }
        };
        let done =
            sectors::failed_reads(self.port).and_then(|it| it.into_iter().try_for_each(discard));
        done.map_err(Error::of("look for bad sectors"))
    }

    /// What was given up since [`Self::acknowledge_loss`].
    #[must_use]
    pub fn lost_bytes(&self) -> u64 {
        let list = fs::read_to_string(self.file("lost", self.files())).unwrap_or_default();
        list.lines().count() as u64 * sectors::BLOCK_BYTES
    }

    pub fn acknowledge_loss(&self) {
        // A loss that stays reported does no harm.
        let _ = fs::remove_file(self.file("lost", self.files()));
    }

    /// Whether the mounted ext4 has met an error since its last e2fsck. Failed IO does not count,
    /// because every failover can cause that.
    #[must_use]
    pub fn has_file_system_errors(&self) -> bool {
        /// `EXT4_ERR_EFSBADCRC` and `EXT4_ERR_EFSCORRUPTED` in the superblock.
        const CORRUPT: [u32; 2] = [4, 5];
        let read = |name: &str| {
            let dir = Path::new("/sys/fs/ext4").join(self.link.read_link().ok()?.file_name()?);
            fs::read_to_string(dir.join(name)).ok()?.trim().parse::<u32>().ok()
        };
        read("errors_count") > Some(0)
            && ["first_error_errcode", "last_error_errcode"]
                .into_iter()
                .filter_map(read)
                .any(|it| CORRUPT.contains(&it))
    }
}
