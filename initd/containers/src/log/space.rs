//! Shrinks a log's limits while disk space is scarce, so that its newest lines are always kept.

use std::os::fd::AsFd;

use rustix::fs::{Access, AtFlags};

use crate::pod::LogPolicy;

/// Logs leave this fraction (1/n) of a file system free, up to a cap. It exceeds the node's own
/// reserve.
const FREE_PART: u64 = 6;
const FREE_BYTES_MAX: u64 = 2 << 30;
const FREE_INODES_MAX: u64 = 1 << 17;
/// Free space is checked after this many bytes.
const CHECK_EVERY_BYTES: u64 = 64 << 10;
/// The size and number of a log's files while space is scarce.
const FILE_BYTES: u64 = 64 << 10;
const FILES: u32 = 2;

/// A marker file that exists while a node's logs exceed their total limit. One level above a
/// container's directory it concerns that pod, and two levels above it concerns all.
pub const CROWDED_NAME: &str = "crowded";
const CROWDED_PATHS: [&str; 2] = ["../crowded", "../../crowded"];

/// The bytes that logs leave free on a file system of this size.
#[must_use]
pub fn left_free(size_bytes: u64) -> u64 {
    (size_bytes / FREE_PART).min(FREE_BYTES_MAX)
}

/// The last known state of free space for one log.
#[derive(Debug, Default)]
pub(super) struct SpaceCheck {
    unseen_bytes: u64,
    scarce: bool,
}

impl SpaceCheck {
    /// The effective policy. `written` is the number of bytes added since the last call, or 0 for a
    /// new file.
    pub(super) fn policy(&mut self, dir: impl AsFd, policy: LogPolicy, written: u64) -> LogPolicy {
        self.unseen_bytes = self.unseen_bytes.saturating_add(written);
        if written == 0 || self.unseen_bytes >= CHECK_EVERY_BYTES {
            self.unseen_bytes = 0;
            self.scarce = is_scarce(dir);
        }
        match self.scarce {
            true => LogPolicy {
                file_bytes: policy.file_bytes.min(FILE_BYTES),
                files: policy.files.min(FILES),
                ..policy
            },
            false => policy,
        }
    }
}

fn is_scarce(dir: impl AsFd) -> bool {
    let full = rustix::fs::fstatfs(&dir).is_ok_and(|seen| {
        let block = u64::try_from(seen.f_bsize).unwrap_or(0);
        let (size, free) =
            (seen.f_blocks.saturating_mul(block), seen.f_bavail.saturating_mul(block));
        free < left_free(size) || seen.f_ffree < (seen.f_files / FREE_PART).min(FREE_INODES_MAX)
    });
    let exists = |path| rustix::fs::accessat(&dir, path, Access::EXISTS, AtFlags::empty()).is_ok();
    full || CROWDED_PATHS.into_iter().any(exists)
}
