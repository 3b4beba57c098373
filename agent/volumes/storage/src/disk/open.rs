//! Quotas for volumes without a size. They may fill the disk except for its reserve: with project
//! quotas each gets an equal share of the free space, recomputed at every scan.

use std::path::Path;

use imagefs::{Limits, quota};
use rustix::io::Result;

use super::{Room, Volume, file_system, volume_quota};

/// A volume's limit in bytes if `parts` volumes share the free space.
fn part(disk: Room, own: Room, parts: u64) -> u64 {
    // Without a bound of its own the directory shows the whole disk.
    let used = if own.bytes == disk.bytes { 0 } else { own.bytes.saturating_sub(own.free_bytes) };
    let free = disk.free_bytes.saturating_sub(Limits::reserve_of(disk.bytes));
    // 0 would be no bound.
    used.saturating_add(free / parts.max(1)).max(4096)
}

/// Bounds a volume without a size, one of `parts`.
///
/// # Errors
/// The disk has no project quotas.
pub fn bound(dir: &Path, parts: u64) -> Result<()> {
    let (disk, own) = (file_system(dir.parent().unwrap_or(dir))?, file_system(dir)?);
    quota::renew(dir, volume_quota(dir, part(disk, own, parts)))
}

/// Recomputes the limits of all volumes in use, each of which is listed once.
pub(super) fn redistribute(volumes: &[&Volume]) {
    let parts = volumes.iter().filter(|volume| volume.bytes.is_none()).count() as u64;
    // Missing quota support is reported as a node condition instead.
    for volume in volumes.iter().filter(|volume| quota::is_bounded(&volume.dir)) {
        let dir = &volume.dir;
        let set = match volume.bytes {
            None => bound(dir, parts),
            // A scan or a pod start may have overwritten the limit that a resize had just set.
            Some(bytes) if volume.owner.is_named() => quota::renew(dir, volume_quota(dir, bytes)),
            Some(_) => Ok(()),
        };
        if let Err(error) = set {
            tracing::warn!(path = %volume.dir.display(), %error, "cannot set the size limit of a volume");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_without_a_size_share_what_is_free_beside_the_reserve() {
        const GIB: u64 = 1 << 30;
        let room = |bytes, free_bytes| Room { bytes, free_bytes, ..Room::default() };
        let reserve = Limits::reserve_of(100 * GIB);
        let disk = room(100 * GIB, 40 * GIB);
        assert_eq!(part(disk, disk, 1), 40 * GIB - reserve, "a new one");
        let own = room(30 * GIB, 10 * GIB);
        assert_eq!(part(disk, own, 2), 20 * GIB + (40 * GIB - reserve) / 2, "one that holds 20");
        assert_eq!(part(room(100 * GIB, 0), own, 1), 20 * GIB, "nothing of the reserve");
    }
}
