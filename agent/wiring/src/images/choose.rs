//! Image garbage collection: chooses unneeded images by age and total size.
//!
//! Invariants: needed images stay whatever the bounds; nothing within the bounds is collected; a
//! shared layer counts once.

use compact::{BTreeMap, Sort as _};

/// The limits on unneeded images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The longest time since the last use.
    pub unused_ms: u64,
    /// The total size; needed images may exceed it.
    pub bytes_max: u64,
    /// Bytes to free to restore the disk's reserve.
    pub lacks_bytes: u64,
}

/// Whether an image has to stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// A pod here or a spec of the flock names it, or this is one of the flock's last copies of a
    /// named image.
    Needed,
    Unneeded,
    /// One of the last copies of a superseded image. It is collected only for space, after all
    /// unneeded ones.
    Superseded,
    /// An operator has removed it from the flock.
    Removed,
}

/// One image of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalImage {
    pub digest: String,
    /// Unix time of its last use by a local pod, or of its arrival.
    pub used_ms: u64,
    /// Its layers: name and size in bytes.
    pub layers: Vec<(String, u64)>,
    /// Whether it has to stay.
    pub hold: Hold,
}

/// Why an image is collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// [`Hold::Removed`].
    Removed,
    /// Longer unused than [`Bounds::unused_ms`].
    Age,
    /// The total exceeded [`Bounds::bytes_max`], and this was the least recently used unneeded
    /// image.
    Room,
    /// The disk's reserve was in use, and this was the least recently used unneeded image.
    Reserve,
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Removed => "the image was removed from the flock",
            Self::Age => "the image was unused for longer than images.unused_hours in node.toml",
            Self::Room => "the total size of images exceeded images.max_mib in node.toml",
            Self::Reserve => "the node is low on disk space",
        })
    }
}

/// The images to collect, each with its cause.
pub(super) fn choose(
    now_ms: u64,
    images: &[LocalImage],
    bounds: Bounds,
) -> BTreeMap<String, Cause> {
    let mut gone = BTreeMap::new();
    for image in images {
        // A clock that was set back makes nothing old.
        let unused_ms = now_ms.saturating_sub(image.used_ms);
        let cause = match image.hold {
            Hold::Removed => Cause::Removed,
            Hold::Unneeded if unused_ms >= bounds.unused_ms => Cause::Age,
            _ => continue,
        };
        gone.insert(image.digest.clone(), cause);
    }
    let may_go = |h: &&LocalImage| matches!(h.hold, Hold::Unneeded | Hold::Superseded);
    let mut rest: Vec<&LocalImage> = images.iter().filter(may_go).collect();
    rest.stable_sort_by_key(|h| (h.hold == Hold::Superseded, h.used_ms, &h.digest));
    let all = size_bytes(images.iter());
    for image in rest {
        let left = size_bytes(images.iter().filter(|h| !gone.contains_key(&h.digest)));
        let cause = if left > bounds.bytes_max {
            Cause::Room
        } else if all - left < bounds.lacks_bytes {
            Cause::Reserve
        } else {
            break;
        };
        gone.entry(image.digest.clone()).or_insert(cause);
    }
    gone
}

/// Bytes of all their layers, each counted once.
pub(super) fn size_bytes<'a>(images: impl Iterator<Item = &'a LocalImage>) -> u64 {
    let layers: BTreeMap<&str, u64> =
        images.flat_map(|h| h.layers.iter().map(|(name, size)| (name.as_str(), *size))).collect();
    layers.values().sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BOUNDS: Bounds = Bounds { unused_ms: 1000, bytes_max: 100, lacks_bytes: 0 };

    fn image(digest: &str, used_ms: u64, hold: Hold, layers: &[(&str, u64)]) -> LocalImage {
        let layers = layers.iter().map(|(name, size)| ((*name).to_owned(), *size)).collect();
        LocalImage { digest: digest.into(), used_ms, layers, hold }
    }

    fn gone(now_ms: u64, images: &[LocalImage]) -> Vec<(String, Cause)> {
        choose(now_ms, images, BOUNDS).into_iter().collect()
    }

    #[test]
    fn unneeded_images_are_collected_at_their_age() {
        let images = [
            image("a", 10, Hold::Unneeded, &[("x", 1)]),
            image("b", 10, Hold::Needed, &[("y", 1)]),
            image("c", 2000, Hold::Removed, &[("z", 1)]),
        ];
        assert_eq!(gone(1009, &images), [("c".into(), Cause::Removed)]);
        let both = [("a".into(), Cause::Age), ("c".into(), Cause::Removed)];
        assert_eq!(gone(1010, &images), both);
        assert_eq!(gone(0, &images).len(), 1, "a clock that was set back");
    }

    #[test]
    fn room_is_made_by_the_longest_unused_and_layers_count_once() {
        let base = ("base", 60);
        let images = [
            image("old", 1, Hold::Unneeded, &[base, ("o", 30)]),
            image("new", 2, Hold::Unneeded, &[base, ("n", 20)]),
            image("used", 0, Hold::Needed, &[base, ("u", 10)]),
        ];
        assert_eq!(size_bytes(images.iter()), 120, "the base once");
        assert_eq!(gone(3, &images), [("old".into(), Cause::Room)]);
        let fits = Bounds { bytes_max: 120, ..BOUNDS };
        assert!(choose(3, &images, fits).is_empty());
        // Even a limit of zero collects no needed image.
        let none = Bounds { bytes_max: 0, ..BOUNDS };
        assert!(!choose(3, &images, none).contains_key("used"));
        assert_eq!(choose(3, &images, none).len(), 2);
    }

    #[test]
    fn last_copies_of_old_builds_go_for_room_alone_and_after_all_others() {
        let images = [
            image("build", 1, Hold::Superseded, &[("b", 30)]),
            image("other", 5, Hold::Unneeded, &[("o", 30)]),
            image("used", 0, Hold::Needed, &[("u", 30)]),
        ];
        assert!(choose(500, &images, BOUNDS).is_empty());
        let age = choose(5_000, &images, BOUNDS);
        assert_eq!(age.keys().collect::<Vec<_>>(), ["other"], "never by their age");
        let bounds = |bytes_max| Bounds { unused_ms: u64::MAX, bytes_max, lacks_bytes: 0 };
        assert_eq!(choose(500, &images, bounds(60)).keys().collect::<Vec<_>>(), ["other"]);
        assert_eq!(choose(500, &images, bounds(30)).keys().collect::<Vec<_>>(), ["build", "other"]);
    }

    #[test]
    fn only_the_missing_reserve_is_freed() {
        let images = [
            image("old", 1, Hold::Unneeded, &[("o", 30)]),
            image("new", 2, Hold::Unneeded, &[("n", 20)]),
            image("used", 0, Hold::Needed, &[("u", 10)]),
        ];
        let lacks = |lacks_bytes| choose(3, &images, Bounds { lacks_bytes, ..BOUNDS });
        assert_eq!(lacks(30), [("old".to_owned(), Cause::Reserve)].into());
        assert_eq!(lacks(31).len(), 2);
        assert_eq!(lacks(u64::MAX).len(), 2, "what is needed stays");
    }

    fn images() -> impl Strategy<Value = Vec<LocalImage>> {
        let hold = prop_oneof![
            Just(Hold::Needed),
            Just(Hold::Unneeded),
            Just(Hold::Superseded),
            Just(Hold::Removed)
        ];
        let layers = prop::collection::vec((0u8..6, 1u64..50), 1..4);
        let one = (0u64..2000, hold, layers);
        prop::collection::vec(one, 0..8).prop_map(|images| {
            let named = images.into_iter().enumerate();
            named
                .map(|(n, (used_ms, hold, layers))| {
                    // A layer's name determines its size.
                    let layers = layers.iter().map(|(l, _)| (l.to_string(), u64::from(*l) * 10));
                    LocalImage { digest: n.to_string(), used_ms, layers: layers.collect(), hold }
                })
                .collect()
        })
    }

    proptest! {
        /// Needed images stay; images are collected for space only while over the limit, least
        /// recently used first.
        #[test]
        fn invariants_hold_for_any_images(images in images(), now_ms in 0u64..3000) {
            let gone = choose(now_ms, &images, BOUNDS);
            let stays = |h: &&LocalImage| !gone.contains_key(&h.digest);
            for image in &images {
                let cause = gone.get(&image.digest);
                match image.hold {
                    Hold::Needed => prop_assert_eq!(cause, None),
                    Hold::Removed => prop_assert_eq!(cause, Some(&Cause::Removed)),
                    Hold::Unneeded | Hold::Superseded => {}
                }
            }
            let may_go = |h: &LocalImage| matches!(h.hold, Hold::Unneeded | Hold::Superseded);
            let unneeded_left = images.iter().filter(stays).any(may_go);
            if size_bytes(images.iter().filter(stays)) > BOUNDS.bytes_max {
                prop_assert!(!unneeded_left);
            }
            let for_room: Vec<&LocalImage> =
                images.iter().filter(|h| gone.get(&h.digest) == Some(&Cause::Room)).collect();
            if let Some(last) = for_room.iter().max_by_key(|h| (h.hold == Hold::Superseded, h.used_ms, &h.digest)) {
                // Without the last of them it was still too much.
                let before = images.iter().filter(|h| stays(h) || h.digest == last.digest);
                prop_assert!(size_bytes(before) > BOUNDS.bytes_max);
            }
        }
    }
}
