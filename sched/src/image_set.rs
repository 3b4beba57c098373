//! The compact set in which a node's record announces its images.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::record::image_hash;

/// Images in one set, about 6 KiB. With the full hashes, a node announces 2,048.
pub const IMAGE_SET_MAX: usize = 1_536;

/// Sorted 32-bit halves of [`image_hash`], delta-encoded on the wire. One lookup in three million
/// is a false positive; the fetch then moves on to the next node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageSet(Vec<u32>);

impl ImageSet {
    /// Those with these hashes, as far as there is room.
    #[must_use]
    pub fn new(hashes: impl Iterator<Item = u64>) -> Self {
        let mut halves: Vec<u32> = hashes.take(IMAGE_SET_MAX).map(half).collect();
        halves.sort_unstable();
        Self(halves)
    }

    /// Whether an image is in it.
    #[must_use]
    pub fn has(&self, digest: &str) -> bool {
        self.0.binary_search(&half(image_hash(digest))).is_ok()
    }

    /// Whether it may have been truncated.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.0.len() >= IMAGE_SET_MAX
    }
}

/// The lower half: in a list truncated by order, the upper halves are similar.
fn half(hash: u64) -> u32 {
    hash as u32
}

impl Serialize for ImageSet {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let mut last = 0;
        let distance = |half: &u32| half - std::mem::replace(&mut last, *half);
        s.collect_seq(self.0.iter().map(distance))
    }
}

impl<'de> Deserialize<'de> for ImageSet {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let mut last = 0_u32;
        let distances = Vec::<u32>::deserialize(d)?;
        // A lying node's set may be unsorted; lookups then find fewer images.
        let half = |distance: u32| {
            last = last.wrapping_add(distance);
            last
        };
        Ok(Self(distances.into_iter().map(half).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_set_comes_back_whole_and_has_few_bytes() {
        let digest = |n: usize| format!("sha256:{n:064x}");
        let all = (0..2 * IMAGE_SET_MAX).map(|n| image_hash(&digest(n)));
        let set = ImageSet::new(all);
        let bytes = postcard::to_vec(&set).unwrap();
        assert!(bytes.len() < 4 * IMAGE_SET_MAX, "{} bytes", bytes.len());
        let back: ImageSet = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(back, set);
        assert!(back.is_full() && (0..IMAGE_SET_MAX).all(|n| back.has(&digest(n))));
        assert!((IMAGE_SET_MAX..2 * IMAGE_SET_MAX).all(|n| !back.has(&digest(n))));
        let wild = postcard::to_vec(&vec![u32::MAX; 3]).unwrap();
        assert!(!postcard::from_bytes::<ImageSet>(&wild).unwrap().has(&digest(1)));
    }
}
