//! The images that are complete on this node, and the names that point to images.
//!
//! The node record announces the hashes of their digests, in a compact set and a list. Images that
//! fit into neither are still served, and peers also query a node whose record is full. Images that
//! apps need come first, because earlier builds fetch only what is announced.

use compact::{BTreeMap, BTreeSet, Sort as _, btree_map::Entry};
use sched::NodeRecord;
use sched::image_set::{IMAGE_SET_MAX, ImageSet};
use sched::record::{IMAGES_MAX, image_hash};

#[derive(Debug, Default)]
pub(super) struct Inventory {
    digests: BTreeSet<String>,
    /// Every image name of the flock, as (digest, name).
    names: BTreeSet<(String, String)>,
    /// Hashes of the digests.
    hashes: BTreeSet<u64>,
    /// Reference counts of the digests that apps need, whether local or not.
    needed: BTreeMap<u64, usize>,
    /// Hashes of superseded digests; they are announced last.
    superseded: BTreeSet<u64>,
}

impl Inventory {
    /// Whether all of an image is here.
    pub(super) fn contains(&self, digest: &str) -> bool {
        self.digests.contains(digest)
    }

    /// Digests of all images here.
    pub(super) fn iter(&self) -> impl Iterator<Item = &String> {
        self.digests.iter()
    }

    /// Whether any name points to this image.
    pub(super) fn is_named(&self, digest: &str) -> bool {
        let mut names = self.names.range((digest.to_owned(), String::new())..);
        names.next().is_some_and(|(named, _)| named == digest)
    }

    /// An image is complete here.
    pub(super) fn insert(&mut self, digest: &str) {
        self.digests.insert(digest.to_owned());
        self.hashes.insert(image_hash(digest));
    }

    /// An image is here no more.
    pub(super) fn remove(&mut self, digest: &str) {
        if self.digests.remove(digest) {
            self.hashes.remove(&image_hash(digest));
        }
    }

    /// Moves a name from `old` to `new`.
    pub(super) fn rename(&mut self, name: &str, old: Option<&str>, new: Option<&str>) {
        if let Some(old) = old {
            self.names.remove(&(old.to_owned(), name.to_owned()));
        }
        self.names.extend(new.map(|new| (new.to_owned(), name.to_owned())));
    }

    /// An app needs an image from now on.
    pub(super) fn need(&mut self, digest: &str) {
        *self.needed.entry(image_hash(digest)).or_default() += 1;
    }

    /// An app needs an image no more.
    pub(super) fn release(&mut self, digest: &str) {
        if let Entry::Occupied(mut count) = self.needed.entry(image_hash(digest)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Whether some images do not fit into the list of full hashes.
    pub(super) fn is_cut(&self) -> bool {
        self.hashes.len() > IMAGES_MAX
    }

    /// Sets the images that are announced last.
    pub(super) fn supersede(&mut self, digests: &[String]) {
        self.superseded = digests.iter().map(|digest| image_hash(digest)).collect();
    }

    /// Hashes of all local digests, in order of priority for the node record.
    fn ranked(&self) -> impl Iterator<Item = u64> {
        let rank = |hash: &u64| match hash {
            _ if self.needed.contains_key(hash) => 0,
            _ if self.superseded.contains(hash) => 2,
            _ => 1,
        };
        (0..3).flat_map(move |wanted| {
            self.hashes.iter().copied().filter(move |hash| rank(hash) == wanted)
        })
    }

    /// Announces the images in a node record. Earlier builds read only the list, which takes more
    /// than twice the bytes per image; without any, the set is filled first.
    pub(super) fn announce(&self, record: &mut NodeRecord, has_earlier_builds: bool) {
        let (list_from, set_from) =
            if has_earlier_builds { (0, IMAGES_MAX) } else { (IMAGE_SET_MAX, 0) };
        record.images = self.ranked().skip(list_from).take(IMAGES_MAX).collect();
        record.images.stable_sort();
        record.more_images = ImageSet::new(self.ranked().skip(set_from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(n: u32) -> String {
        format!("sha256:{n:064x}")
    }

    impl Inventory {
        /// What earlier builds read.
        fn hashes(&self) -> Vec<u64> {
            record_of(self, true).images
        }
    }

    #[test]
    fn hashes_follow_names_and_images_in_any_order() {
        use rand::{RngExt as _, SeedableRng as _};

        let mut rng = rand::rngs::StdRng::seed_from_u64(7);
        let (mut held, mut names, mut here) =
            (Inventory::default(), BTreeMap::new(), BTreeSet::new());
        for _ in 0..2000 {
            let image = digest(rng.random_range(0..6));
            let name = format!("team/app:{}", rng.random_range(0..8_u32));
            match rng.random_range(0..4_u32) {
                0 => {
                    held.insert(&image);
                    here.insert(image);
                }
                1 => {
                    held.remove(&image);
                    here.remove(&image);
                }
                2 => {
                    let old: Option<String> = names.insert(name.clone(), image.clone());
                    held.rename(&name, old.as_deref(), Some(&image));
                }
                _ => {
                    let old = names.remove(&name);
                    held.rename(&name, old.as_deref(), None);
                }
            }
            let hashes: BTreeSet<u64> = here.iter().map(|digest| image_hash(digest)).collect();
            assert_eq!(held.hashes(), Vec::from_iter(hashes));
        }
        for n in 0..6 {
            let named = names.values().any(|d| *d == digest(n));
            assert_eq!(held.is_named(&digest(n)), named);
        }
    }

    #[test]
    fn adding_a_name_does_not_scan_the_others() {
        let mut held = Inventory::default();
        held.insert(&digest(1));
        // Scanning them would take hours, and so exceed the time limit of a test.
        for n in 0..100_000 {
            held.rename(&format!("ci:build-{n}"), None, Some(&digest(1)));
            held.hashes();
        }
        assert_eq!(held.hashes(), [image_hash(&digest(1))]);
    }

    fn record_of(held: &Inventory, has_earlier_builds: bool) -> NodeRecord {
        let mut record = NodeRecord::default();
        held.announce(&mut record, has_earlier_builds);
        record
    }

    /// As builds leave them in a week, each with a name of its own.
    #[test]
    fn two_thousand_images_are_all_announced() {
        for has_earlier_builds in [true, false] {
            let mut held = Inventory::default();
            for n in 0..2_000 {
                held.insert(&digest(n));
                held.rename(&format!("ci:build-{n}"), None, Some(&digest(n)));
            }
            let body = record_of(&held, has_earlier_builds).encode();
            let record = NodeRecord::decode(&body).unwrap();
            assert!((0..2_000).all(|n| record.has_image(&digest(n))));
            assert!(!record.has_image(&digest(2_000)) && !record.may_have_more_images());
            assert!(body.len() < sched::record::BODY_MAX * 3 / 4, "there is room for others");
            (2_000..3_000).for_each(|n| held.insert(&digest(n)));
            let record = record_of(&held, has_earlier_builds);
            assert!(record.may_have_more_images(), "the others are asked for all the same");
        }
    }

    #[test]
    fn without_earlier_builds_an_image_takes_four_bytes() {
        let mut held = Inventory::default();
        (0..100).for_each(|n| held.insert(&digest(n)));
        let len = record_of(&held, false).encode().len();
        assert!(len <= 410, "{len}");
    }

    /// Earlier builds know the first list alone.
    #[test]
    fn images_of_apps_are_announced_first() {
        let mut held = Inventory::default();
        (0..3_000).for_each(|n| held.insert(&digest(n)));
        let record_of = |held: &Inventory, n| held.hashes().contains(&image_hash(&digest(n)));
        let used: Vec<u32> = (0..3_000).filter(|n| !record_of(&held, *n)).take(400).collect();
        used.iter().for_each(|n| held.need(&digest(*n)));
        held.need(&digest(used[0]));
        assert!(used.iter().all(|n| record_of(&held, *n)));
        assert_eq!(held.hashes().len(), IMAGES_MAX);
        used.iter().for_each(|n| held.release(&digest(*n)));
        assert!(record_of(&held, used[0]), "another app needs it");
        let old: Vec<String> = (0..3_000).filter(|n| *n != used[1]).map(digest).collect();
        held.supersede(&old);
        assert!(record_of(&held, used[1]), "all others are old builds");
        held.supersede(&[]);
        assert!(!record_of(&held, used[1]));
    }
}
