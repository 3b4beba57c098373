//! A node's images, without IO: which it announces, which it replicates, and which it collects.
//!
//! ```text
//!  a name `t/…` ─▶ only one live holder? ─▶ the node that all agree on fetches a second copy
//!  a store scan ─▶ needed by a pod, a spec, or as a last copy? ─no─▶ collected by age or for space
//! ```
//!
//! Invariant: two copies of a named image stay, even if all nodes collect at once. Each node
//! reaches the same answer from the replicated records; no message is needed.

mod choose;
mod inventory;
mod superseded;

use std::ops::Bound;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use inventory::Inventory;
use sched::NodeRecord;

pub use choose::{Bounds, Cause, Hold, LocalImage as Found};
pub use superseded::superseded;

/// Copies kept of an unused named image: there may be no registry to restore it from.
pub const COPIES: usize = 2;
/// An image whose name moved to a newer one stays this long: a submission may be about to use it.
const RENAMED_MS: u64 = 600_000;
/// The interval between scans for missing second copies.
const SCAN_EVERY_US: u64 = 2_000_000;
/// Names per scan; the next scan continues after them.
const NAMES_MAX: usize = 64;
/// A started copy is not started again for this long.
const COPY_RETRY_US: u64 = 60_000_000;

/// The flock as a node sees it.
pub struct Flock<'a> {
    pub me: &'a str,
    /// The node records.
    pub nodes: &'a BTreeMap<String, Arc<NodeRecord>>,
    pub is_live: &'a dyn Fn(&str) -> bool,
}

impl Flock<'_> {
    fn live(&self) -> impl Iterator<Item = (&String, &NodeRecord)> {
        let live = self.nodes.iter().filter(|(name, _)| (self.is_live)(name));
        live.map(|(name, record)| (name, &**record))
    }

    /// Whether this node is among the first live holders by name, which keep their copies.
    fn keeps_a_copy(&self, digest: &str) -> bool {
        let holds = |record: &NodeRecord| record.has_image(digest);
        let before = self.live().filter(|(name, record)| name.as_str() < self.me && holds(record));
        before.take(COPIES).count() < COPIES
    }

    /// Whether this node should fetch the image: as its second holder, or from its registry if no
    /// node has it.
    #[must_use]
    pub fn is_second(&self, digest: &str, has_registry: bool) -> bool {
        let mut holders = self.live().filter(|(_, record)| record.has_image(digest));
        let holder = match (holders.next(), holders.next()) {
            (holder, None) => holder,
            _ => return false,
        };
        // An image without holders can come only from a registry.
        if holder.is_none() && !has_registry {
            return false;
        }
        let rack = holder.and_then(|(_, at)| at.labels.get("rack"));
        let others = self.live().filter(|(name, record)| {
            holder.is_none_or(|(holder, _)| holder != *name) && !record.drain
        });
        let chosen = others.min_by_key(|(name, record)| {
            let hash = sched::hash::stable(&[b"copy", digest.as_bytes(), name.as_bytes()]);
            (rack.is_some() && record.labels.get("rack") == rack, hash)
        });
        chosen.is_some_and(|(name, _)| name == self.me)
    }
}

/// The flock's image names and this node's copies.
#[derive(Debug, Default)]
pub struct Images {
    /// The manifest digest behind each image name.
    names: BTreeMap<String, String>,
    /// Each name's digests for other platforms.
    others: BTreeMap<String, BTreeSet<String>>,
    inventory: Inventory,
    /// Superseded images, each with its position in the collection order: see [`superseded()`].
    superseded: BTreeMap<String, usize>,
    /// Local images whose last name an operator removed; the next collection deletes them.
    disowned: BTreeSet<String>,
    /// Local images without a name in the store, each with the Unix time since when.
    nameless_ms: BTreeMap<String, u64>,
    /// When the next scan is due.
    due_us: u64,
    /// The name at which the last scan stopped.
    last: String,
    begun_us: BTreeMap<String, u64>,
}

impl Images {
    /// The manifest digest behind each image name.
    #[must_use]
    pub fn names(&self) -> &BTreeMap<String, String> {
        &self.names
    }

    /// Points a name to a digest, or removes it. Returns the previous digest.
    pub fn name(&mut self, name: &str, digest: Option<&str>) -> Option<String> {
        let old = match digest {
            Some(digest) => self.names.insert(name.to_owned(), digest.to_owned()),
            None => self.names.remove(name),
        };
        self.inventory.rename(name, old.as_deref(), digest);
        if let Some(digest) = digest {
            self.disowned.remove(digest);
        } else {
            let nameless =
                |old: &&String| self.inventory.contains(old) && !self.inventory.is_named(old);
            self.disowned.extend(old.iter().find(nameless).cloned());
        }
        old
    }

    /// Sets a name's digests for other platforms, after [`Images::name`]. Returns the previous
    /// ones.
    pub fn name_others(&mut self, name: &str, others: BTreeSet<String>) -> BTreeSet<String> {
        let first = self.names.get(name).cloned();
        let mut old = self.others.remove(name).unwrap_or_default();
        for new in others.difference(&old) {
            self.inventory.rename(name, None, Some(new));
            self.disowned.remove(new);
        }
        old.retain(|digest| !others.contains(digest) && Some(digest) != first.as_ref());
        for digest in &old {
            self.inventory.rename(name, Some(digest), None);
            if first.is_none()
                && self.inventory.contains(digest)
                && !self.inventory.is_named(digest)
            {
                self.disowned.insert(digest.clone());
            }
        }
        if !others.is_empty() {
            self.others.insert(name.to_owned(), others);
        }
        old
    }

    /// Sets the images whose last copies may be collected, oldest first.
    pub fn supersede(&mut self, digests: Vec<String>) {
        self.inventory.supersede(&digests);
        self.superseded =
            digests.into_iter().enumerate().map(|(at, digest)| (digest, at)).collect();
    }

    /// The image's position in the collection order; `None` if it must stay.
    #[must_use]
    pub fn place_in_line(&self, digest: &str) -> Option<usize> {
        self.superseded.get(digest).copied()
    }

    /// Whether any name points to this image.
    #[must_use]
    pub fn is_named(&self, digest: &str) -> bool {
        self.inventory.is_named(digest)
    }

    /// Adds an image that is complete on this node.
    pub fn insert(&mut self, digest: &str) {
        self.inventory.insert(digest);
    }

    /// Replaces the needed images `old` by `new`. Needed images are announced first when not all
    /// fit. Returns whether the announcement may have changed.
    pub fn need(&mut self, old: &BTreeSet<String>, new: &BTreeSet<String>) -> bool {
        new.difference(old).for_each(|digest| self.inventory.need(digest));
        old.difference(new).for_each(|digest| self.inventory.release(digest));
        self.inventory.is_cut() && old != new
    }

    /// Whether all of an image is here.
    #[must_use]
    pub fn contains(&self, digest: &str) -> bool {
        self.inventory.contains(digest)
    }

    /// Whether a local image is to be deleted because an operator removed its last name.
    #[must_use]
    pub fn is_disowned(&self, digest: &str) -> bool {
        self.disowned.contains(digest)
    }

    /// Digests of all images here.
    pub fn here(&self) -> impl Iterator<Item = &String> {
        self.inventory.iter()
    }

    /// Sets [`NodeRecord::images`] and [`NodeRecord::more_images`]. Earlier builds read only the
    /// former.
    pub fn announce(&self, record: &mut NodeRecord, has_earlier_builds: bool) {
        self.inventory.announce(record, has_earlier_builds);
    }

    /// When [`Images::seconds`] has something to do.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        (!self.names.is_empty()).then_some(self.due_us)
    }

    /// The images of which this node is to get the second copy now.
    pub fn seconds(
        &mut self,
        now_us: u64,
        flock: &Flock<'_>,
        has_registry: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        if now_us < self.due_us {
            return Vec::new();
        }
        self.due_us = now_us + SCAN_EVERY_US;
        self.begun_us.retain(|_, begun_us| now_us < *begun_us + COPY_RETRY_US);
        let after = (Bound::Excluded(self.last.clone()), Bound::Unbounded);
        let next = || self.names.range::<String, _>(after.clone()).take(NAMES_MAX);
        let mut wanted = Vec::new();
        for digest in next().flat_map(|(name, digest)| {
            std::iter::once(digest).chain(self.others.get(name).into_iter().flatten())
        }) {
            // A superseded image needs no second copy.
            let begun = self.begun_us.contains_key(digest) || self.superseded.contains_key(digest);
            if !begun && !wanted.contains(digest) && flock.is_second(digest, has_registry(digest)) {
                wanted.push(digest.clone());
            }
        }
        // Wraps around after the last name.
        let last = next().nth(NAMES_MAX - 1).map(|(name, _)| name.clone());
        self.last = last.unwrap_or_default();
        self.begun_us.extend(wanted.iter().map(|digest| (digest.clone(), now_us)));
        wanted
    }

    /// Chooses the images to collect, among those with a name in the store and those that lost
    /// theirs, and stops announcing them. `is_used`: a local pod or any spec names the image.
    pub fn let_go(
        &mut self,
        now_ms: u64,
        mut found: Vec<Found>,
        bounds: Bounds,
        flock: &Flock<'_>,
        is_used: impl Fn(&str) -> bool,
        layers: impl Fn(&str) -> Vec<(String, u64)>,
    ) -> BTreeMap<String, Cause> {
        let hold = |images: &Self, digest: &str| {
            if is_used(digest) {
                Hold::Needed
            } else if images.disowned.contains(digest) {
                Hold::Removed
            } else if images.is_named(digest) && flock.keeps_a_copy(digest) {
                match images.place_in_line(digest) {
                    Some(_) => Hold::Superseded,
                    None => Hold::Needed,
                }
            } else {
                Hold::Unneeded
            }
        };
        for image in &mut found {
            image.hold = hold(self, &image.digest);
        }
        let in_store: BTreeSet<&String> = found.iter().map(|image| &image.digest).collect();
        let lost = self.here().filter(|digest| !in_store.contains(digest)).cloned();
        let lost: Vec<String> = lost.collect();
        self.nameless_ms.retain(|digest, _| lost.contains(digest));
        for digest in lost {
            let used_ms = *self.nameless_ms.entry(digest.clone()).or_insert(now_ms);
            let hold = match hold(self, &digest) {
                hold @ (Hold::Needed | Hold::Superseded) => hold,
                _ if now_ms.saturating_sub(used_ms) < RENAMED_MS => Hold::Needed,
                // The store dropped its time of last use with its name.
                _ => Hold::Removed,
            };
            found.push(Found { layers: layers(&digest), digest, used_ms, hold });
        }
        let gone = choose::choose(now_ms, &found, bounds);
        for digest in gone.keys() {
            self.inventory.remove(digest);
            self.nameless_ms.remove(digest);
        }
        gone
    }

    /// Records that a collected image is gone from the disk.
    pub fn forget(&mut self, digest: &str) {
        self.disowned.remove(digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds { unused_ms: u64::MAX, bytes_max: u64::MAX, lacks_bytes: 0 };

    /// A flock with only images, whose node records propagate at once.
    struct World {
        images: BTreeMap<String, Images>,
        nodes: BTreeMap<String, Arc<NodeRecord>>,
        dead: BTreeSet<String>,
    }

    impl World {
        fn new(nodes: usize) -> Self {
            let names: Vec<String> = (0..nodes).map(|n| format!("n{n}")).collect();
            let record = |at: usize| {
                let labels = [("rack".to_owned(), format!("r{}", at / 2))].into();
                NodeRecord { labels, ..NodeRecord::default() }
            };
            Self {
                images: names.iter().map(|name| (name.clone(), Images::default())).collect(),
                nodes: names
                    .iter()
                    .enumerate()
                    .map(|(at, n)| (n.clone(), record(at).into()))
                    .collect(),
                dead: BTreeSet::new(),
            }
        }

        fn name(&mut self, name: &str, digest: Option<&str>) {
            self.images.values_mut().for_each(|images| drop(images.name(name, digest)));
        }

        fn say(&mut self) {
            for (node, images) in &self.images {
                let record = Arc::make_mut(self.nodes.get_mut(node).unwrap());
                images.announce(record, false);
            }
        }

        fn arrive(&mut self, node: &str, digest: &str) {
            self.images.get_mut(node).unwrap().insert(digest);
            self.say();
        }

        fn holders(&self, digest: &str) -> Vec<&str> {
            let holds = self.images.iter().filter(|(_, images)| images.contains(digest));
            holds.map(|(name, _)| name.as_str()).collect()
        }

        /// The second copies that are due: (node, digest).
        fn seconds(&mut self, now_us: u64) -> Vec<(String, String)> {
            let mut all = Vec::new();
            for (me, images) in &mut self.images {
                let is_live = |name: &str| !self.dead.contains(name);
                let flock = Flock { me, nodes: &self.nodes, is_live: &is_live };
                let wanted = images.seconds(now_us, &flock, |_| false);
                all.extend(wanted.into_iter().map(|digest| (me.clone(), digest)));
            }
            all
        }

        /// All nodes collect at once, with full disks.
        fn collect(&mut self, used: &[&str]) {
            self.look(1, Bounds { lacks_bytes: u64::MAX, ..BOUNDS }, used, 100);
        }

        fn look(&mut self, now_ms: u64, bounds: Bounds, used: &[&str], size_bytes: u64) {
            let nodes = self.nodes.clone();
            for (me, images) in &mut self.images {
                let is_live = |name: &str| !self.dead.contains(name);
                let flock = Flock { me, nodes: &nodes, is_live: &is_live };
                let found = images.here().map(|digest| Found {
                    digest: digest.clone(),
                    used_ms: 0,
                    layers: vec![(digest.clone(), size_bytes)],
                    hold: Hold::Unneeded,
                });
                let found = found.collect();
                images.let_go(now_ms, found, bounds, &flock, |d| used.contains(&d), |_| Vec::new());
            }
            self.say();
        }
    }

    fn digest(n: u8) -> String {
        format!("sha256:{n:064x}")
    }

    #[test]
    fn a_new_image_gets_one_copy_in_another_rack() {
        let mut world = World::new(6);
        let image = digest(1);
        world.name("web:1", Some(&image));
        world.arrive("n0", &image);
        let [(node, copied)] = world.seconds(SCAN_EVERY_US).try_into().unwrap();
        assert_eq!(copied, image);
        assert!(!["n0", "n1"].contains(&node.as_str()), "{node} is in its rack");
        assert_eq!(world.seconds(2 * SCAN_EVERY_US), [], "it is on its way");
        let again = world.seconds(2 * SCAN_EVERY_US + COPY_RETRY_US);
        assert_eq!(again, [(node.clone(), image.clone())], "it never came");
        world.arrive(&node, &image);
        assert_eq!(world.seconds(4 * COPY_RETRY_US), []);
        // A holder is lost: another one takes its place.
        world.dead.insert(node.clone());
        let next = world.seconds(5 * COPY_RETRY_US);
        assert!(next.len() == 1 && next[0].0 != node, "{next:?}");
    }

    #[test]
    fn two_copies_stay_when_all_lack_room_at_once() {
        let mut world = World::new(6);
        let (named, old, used) = (digest(1), digest(2), digest(3));
        world.name("web:1", Some(&named));
        world.name("used:1", Some(&used));
        for node in 0..6 {
            for image in [&named, &old, &used] {
                world.arrive(&format!("n{node}"), image);
            }
        }
        world.collect(&[&used]);
        assert_eq!(world.holders(&named), ["n0", "n1"]);
        assert_eq!(world.holders(&used).len(), 6);
        assert!(world.holders(&old).is_empty(), "nobody can ask for what has no name");
        world.collect(&[]);
        assert_eq!(world.holders(&used).len(), 2, "its app is gone");
        world.name("web:1", None);
        world.collect(&[]);
        assert!(world.holders(&named).is_empty(), "an operator took its name away");
    }

    /// A hundred builds a day on two nodes with room for 300, for a month.
    #[test]
    fn builds_always_find_room_and_the_newest_stay() {
        let (mut world, day) = (World::new(2), 86_400_000_u64);
        let build = |n: u64| (format!("ci:{n}"), format!("sha256:{n:064x}"), n * day / 100);
        let used = build(7).1;
        for n in 0..3_000 {
            let (name, digest, now_ms) = build(n);
            world.name(&name, Some(&digest));
            world.arrive("n0", &digest);
            world.arrive("n1", &digest);
            if n % 100 != 0 {
                continue;
            }
            let names: Vec<_> = (0..=n).map(build).collect();
            let names =
                names.iter().map(|(name, digest, ms)| (name.as_str(), digest.as_str(), *ms));
            let old = superseded(now_ms, names);
            world.images.values_mut().for_each(|images| images.supersede(old.clone()));
            let bounds = Bounds { bytes_max: 300, ..BOUNDS };
            world.look(now_ms, bounds, &[&used], 1);
            let held = world.images["n0"].here().count();
            assert!(held <= 300, "{held} after {n} builds");
            let newest = (n.saturating_sub(99)..=n).map(|n| build(n).1);
            assert!(newest.into_iter().all(|digest| world.holders(&digest).len() == 2));
            assert!(n < 7 || world.holders(&used).len() == 2, "an app runs it");
        }
        assert!(world.seconds(u64::MAX / 2).is_empty(), "what went is not brought back");
    }

    #[test]
    fn images_for_other_platforms_are_kept_with_their_name() {
        let mut world = World::new(4);
        let (amd64, arm64, newer) = (digest(1), digest(2), digest(3));
        let name = |world: &mut World, first: Option<&str>, others: &[&String]| {
            world.name("web:1", first);
            for images in world.images.values_mut() {
                images.name_others("web:1", others.iter().map(|d| (*d).clone()).collect());
            }
        };
        name(&mut world, Some(&amd64), &[&arm64]);
        world.arrive("n0", &amd64);
        world.arrive("n0", &arm64);
        let mut copied: Vec<String> =
            world.seconds(SCAN_EVERY_US).into_iter().map(|(_, d)| d).collect();
        copied.sort();
        assert_eq!(copied, [amd64.clone(), arm64.clone()]);
        world.collect(&[]);
        assert_eq!((world.holders(&amd64), world.holders(&arm64)), (vec!["n0"], vec!["n0"]));
        // The second becomes the first.
        name(&mut world, Some(&arm64), &[&newer]);
        world.collect(&[]);
        assert_eq!((world.holders(&amd64).len(), world.holders(&arm64).len()), (0, 1));
        name(&mut world, None, &[]);
        world.collect(&[]);
        assert!(world.holders(&arm64).is_empty());
    }

    #[test]
    fn many_names_are_looked_at_in_turns() {
        let mut world = World::new(2);
        let image = digest(1);
        for n in 0..200 {
            world.name(&format!("ci:{n:03}"), Some(&digest(2)));
        }
        world.name("z:1", Some(&image));
        world.arrive("n0", &image);
        let mut turns = (1..10).filter(|turn| !world.seconds(turn * SCAN_EVERY_US).is_empty());
        assert_eq!(turns.next(), Some(4), "64 at a time");
        assert_eq!(world.images["n0"].next_deadline(), Some(4 * SCAN_EVERY_US + SCAN_EVERY_US));
    }

    #[test]
    fn an_image_that_is_named_again_is_no_longer_to_be_deleted() {
        let mut images = Images::default();
        for digest in ["amd64", "arm64"] {
            images.insert(digest);
        }
        for is_named in [true, false, true] {
            images.name("web:1", is_named.then_some("amd64"));
            images.name_others("web:1", is_named.then(|| "arm64".into()).into_iter().collect());
            assert_eq!(["amd64", "arm64"].map(|digest| images.is_disowned(digest)), [!is_named; 2]);
        }
    }
}
