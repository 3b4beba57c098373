//! The inodes of a file system, and how many of them a node keeps free.

/// The reserve is a twentieth of the inodes, within these bounds, but at most an eighth.
const RESERVE_MIN: u64 = 1 << 10;
const RESERVE_MAX: u64 = 1 << 16;

/// Both are 0 if the file system has no fixed number, as with btrfs. It then never lacks any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inodes {
    pub total: u64,
    pub free: u64,
}

impl Inodes {
    /// From `f_files` and `f_ffree` of statfs(2). CephFS reports more free inodes than it has.
    #[must_use]
    pub fn new(total: u64, free: u64) -> Self {
        if free > total { Self::default() } else { Self { total, free } }
    }

    /// How many stay free, so that the node can still write its state.
    #[must_use]
    pub fn reserve(self) -> u64 {
        (self.total / 20).clamp(RESERVE_MIN, RESERVE_MAX).min(self.total / 8)
    }

    /// How many are missing from the reserve.
    #[must_use]
    pub fn lacking(self) -> u64 {
        self.reserve().saturating_sub(self.free)
    }

    /// Whether fewer than `count` files can be created.
    #[must_use]
    pub fn are_below(self, count: u64) -> bool {
        self.total > 0 && self.free < count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_follows_the_number_of_inodes() {
        let reserve = |total| Inodes::new(total, 0).reserve();
        assert_eq!([800, 16_000, 100_000, 1 << 30].map(reserve), [100, 1024, 5000, 65_536]);
        assert_eq!([99, 100].map(|free| Inodes::new(800, free).lacking()), [1, 0]);
    }

    #[test]
    fn a_file_system_without_a_number_lacks_none() {
        for inodes in [Inodes::new(0, 0), Inodes::new(5, u64::MAX)] {
            assert!(inodes.lacking() == 0 && !inodes.are_below(u64::MAX), "{inodes:?}");
        }
    }
}
