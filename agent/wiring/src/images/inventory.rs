//! The images that are complete on this node, under every name by which a spec may ask for one.
//!
//! The node's record tells the flock of them by hashes, those of their digests first: others find an image by its digest. What has no room there is
//! still given to whoever asks, and others ask a node whose record is full. So the images that apps need come first: earlier builds ask nobody for
//! what they are not told of. Names are counted as they come and go, so that one more costs the same with ten others as with ten thousand.

use std::collections::{BTreeMap, BTreeSet};

use sched::image_set::ImageSet;
use sched::record::{IMAGES_MAX, image_hash};

use crate::pinned;

#[derive(Debug, Default)]
pub(super) struct Held {
    digests: BTreeSet<String>,
    /// Every name of the flock: the digest that it means, and it.
    names: BTreeSet<(String, String)>,
    /// Hashes of the digests.
    hashes: BTreeSet<u64>,
    /// Hashes of names with the digest behind them, and how many names have each: earlier builds place pods by these.
    named: BTreeMap<u64, usize>,
    /// Hashes of the digests that apps need, here or not, and how many need each.
    needed: BTreeMap<u64, usize>,
    /// Hashes of the digests that builds have left behind: they are told last.
    superseded: BTreeSet<u64>,
}

impl Held {
    /// Whether all of an image is here.
    pub(super) fn contains(&self, digest: &str) -> bool {
        self.digests.contains(digest)
    }

    /// Digests of all images here.
    pub(super) fn iter(&self) -> impl Iterator<Item = &String> {
        self.digests.iter()
    }

    /// Whether a name means this image.
    pub(super) fn is_named(&self, digest: &str) -> bool {
        self.names_of(digest).next().is_some()
    }

    /// An image is complete here.
    pub(super) fn insert(&mut self, digest: &str) {
        if self.digests.insert(digest.to_owned()) {
            self.hashes.insert(image_hash(digest));
            for hash in self.hashes_of_names(digest) {
                *self.named.entry(hash).or_default() += 1;
            }
        }
    }

    /// An image is here no more.
    pub(super) fn remove(&mut self, digest: &str) {
        if self.digests.remove(digest) {
            self.hashes.remove(&image_hash(digest));
            for hash in self.hashes_of_names(digest) {
                self.forget(hash);
            }
        }
    }

    /// A name means `new` now, and `old` no more.
    pub(super) fn rename(&mut self, name: &str, old: Option<&str>, new: Option<&str>) {
        if old == new {
            return;
        }
        if let Some(old) = old
            && self.names.remove(&(old.to_owned(), name.to_owned()))
            && self.contains(old)
        {
            self.forget(image_hash(&pinned(name, old)));
        }
        if let Some(new) = new
            && self.names.insert((new.to_owned(), name.to_owned()))
            && self.contains(new)
        {
            *self.named.entry(image_hash(&pinned(name, new))).or_default() += 1;
        }
    }

    /// An app needs an image from now on.
    pub(super) fn need(&mut self, digest: &str) {
        *self.needed.entry(image_hash(digest)).or_default() += 1;
    }

    /// An app needs an image no more.
    pub(super) fn release(&mut self, digest: &str) {
        take_one(&mut self.needed, image_hash(digest));
    }

    /// Whether the list of whole hashes has no room for all.
    pub(super) fn is_cut(&self) -> bool {
        self.hashes.len() > IMAGES_MAX
    }

    /// These are told last from now on.
    pub(super) fn supersede(&mut self, digests: &[String]) {
        self.superseded = digests.iter().map(|digest| image_hash(digest)).collect();
    }

    /// Hashes of all digests here, in the order in which the node's record has room for them.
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

    /// What the node's record says of them, sorted.
    pub(super) fn hashes(&self) -> Vec<u64> {
        let mut first: Vec<u64> = self.ranked().take(IMAGES_MAX).collect();
        first.extend(self.named.keys().take(IMAGES_MAX - first.len()));
        // Two sorted runs, which this merges.
        first.sort();
        first
    }

    /// The images that these have no room for.
    pub(super) fn more(&self) -> ImageSet {
        ImageSet::new(self.ranked().skip(IMAGES_MAX))
    }

    fn names_of(&self, digest: &str) -> impl Iterator<Item = &str> {
        let names = self.names.range((digest.to_owned(), String::new())..);
        let of = digest.to_owned();
        names.take_while(move |(digest, _)| *digest == of).map(|(_, name)| name.as_str())
    }

    fn hashes_of_names(&self, digest: &str) -> Vec<u64> {
        self.names_of(digest).map(|name| image_hash(&pinned(name, digest))).collect()
    }

    fn forget(&mut self, hash: u64) {
        take_one(&mut self.named, hash);
    }
}

fn take_one(counts: &mut BTreeMap<u64, usize>, hash: u64) {
    if let Some(count) = counts.get_mut(&hash) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(n: u32) -> String {
        format!("sha256:{n:064x}")
    }

    /// What the record has to say, counted anew from all names.
    fn naive(names: &BTreeMap<String, String>, here: &BTreeSet<String>) -> Vec<u64> {
        let by_name = names.iter().filter(|(_, digest)| here.contains(*digest));
        let by_name = by_name.map(|(name, digest)| image_hash(&pinned(name, digest)));
        let all: BTreeSet<u64> = here.iter().map(|d| image_hash(d)).chain(by_name).collect();
        all.into_iter().collect()
    }

    #[test]
    fn hashes_follow_names_and_images_in_any_order() {
        use rand::{RngExt as _, SeedableRng as _};

        let mut rng = rand::rngs::StdRng::seed_from_u64(7);
        let (mut held, mut names, mut here) = (Held::default(), BTreeMap::new(), BTreeSet::new());
        for _ in 0..2000 {
            let image = digest(rng.random_range(0..6));
            // Two references of one name: both are pinned as one.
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
            assert_eq!(held.hashes(), naive(&names, &here));
        }
        for n in 0..6 {
            let named = names.values().any(|d| *d == digest(n));
            assert_eq!(held.is_named(&digest(n)), named);
        }
    }

    #[test]
    fn a_name_among_ten_thousand_costs_no_look_at_the_others() {
        let mut held = Held::default();
        held.insert(&digest(1));
        let began = std::time::Instant::now();
        for n in 0..10_000 {
            held.rename(&format!("ci:build-{n}"), None, Some(&digest(1)));
            held.hashes();
        }
        let took = began.elapsed();
        // Counted anew each time, this takes minutes.
        assert!(took < std::time::Duration::from_secs(5), "{took:?}");
        assert_eq!(held.hashes().len(), IMAGES_MAX);
    }

    fn told(held: &Held) -> sched::NodeRecord {
        let (images, more_images) = (held.hashes(), held.more());
        let record = sched::NodeRecord { images, more_images, ..Default::default() };
        sched::NodeRecord::decode(&record.encode()).unwrap()
    }

    /// As builds leave them in a week, each with a name of its own.
    #[test]
    fn two_thousand_images_are_all_told() {
        let mut held = Held::default();
        for n in 0..2_000 {
            held.insert(&digest(n));
            held.rename(&format!("ci:build-{n}"), None, Some(&digest(n)));
        }
        let record = told(&held);
        assert!((0..2_000).all(|n| record.has_image(&digest(n))));
        assert!(!record.has_image(&digest(2_000)) && !record.may_have_more_images());
        assert!(
            record.encode().len() < sched::record::BODY_MAX * 3 / 4,
            "there is room for others"
        );
        (2_000..3_000).for_each(|n| held.insert(&digest(n)));
        let record = told(&held);
        assert!(record.may_have_more_images(), "the others are asked for all the same");
    }

    /// Earlier builds know the first list alone.
    #[test]
    fn images_of_apps_are_told_first() {
        let mut held = Held::default();
        (0..3_000).for_each(|n| held.insert(&digest(n)));
        let told = |held: &Held, n| held.hashes().contains(&image_hash(&digest(n)));
        let used: Vec<u32> = (0..3_000).filter(|n| !told(&held, *n)).take(400).collect();
        used.iter().for_each(|n| held.need(&digest(*n)));
        held.need(&digest(used[0]));
        assert!(used.iter().all(|n| told(&held, *n)));
        assert_eq!(held.hashes().len(), IMAGES_MAX);
        used.iter().for_each(|n| held.release(&digest(*n)));
        assert!(told(&held, used[0]), "another app needs it");
        let old: Vec<String> = (0..3_000).filter(|n| *n != used[1]).map(digest).collect();
        held.supersede(&old);
        assert!(told(&held, used[1]), "all others are old builds");
        held.supersede(&[]);
        assert!(!told(&held, used[1]));
    }
}
