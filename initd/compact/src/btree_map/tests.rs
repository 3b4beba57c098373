//! The standard library's collections are the model.

use std::collections as model;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Bound;

use proptest::collection::vec;
use proptest::prelude::*;

use super::{BTreeMap, LEAF_MAX};
use crate::BTreeSet;

/// Takes the items from both ends, as the bits of `ends` say.
fn from_both_ends<T>(mut items: impl DoubleEndedIterator<Item = T>, ends: u8) -> Vec<T> {
    let next =
        |turn| if ends.rotate_left(turn) % 2 == 1 { items.next() } else { items.next_back() };
    (0..u32::MAX).map_while(next).collect()
}

fn bound(key: u8, kind: u8) -> Bound<u8> {
    [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][usize::from(kind % 3)]
}

/// Evaluates an expression for both of a pair, and compares the results as text.
macro_rules! same {
    ($pair:ident, |$it:pat_param| $body:expr) => {{
        let $it = &mut $pair.0;
        let ours = format!("{:?}", $body);
        let $it = &mut $pair.1;
        assert_eq!(ours, format!("{:?}", $body), "{}", stringify!($body));
    }};
}

proptest! {
    #[test]
    fn a_map_behaves_like_the_standard_one(steps in vec((0..24, 0..60u8, any::<u8>()), 0..120)) {
        let mut maps = (BTreeMap::<u8, u8>::new(), model::BTreeMap::<u8, u8>::new());
        let hasher = RandomState::new();
        for (step, key, n) in steps {
            let range = (bound(key, n), bound(key + 1 + n % 23, n / 3));
            match step {
                0..3 => same!(maps, |it| it.remove(&key)),
                3 => same!(maps, |it| (it.pop_first(), it.pop_last())),
                4 => same!(maps, |it| it.retain(|key, _| (key ^ n) % 8 > 1)),
                5 => same!(maps, |it| Vec::from_iter(it.extract_if(range, |_, value| *value > n))),
                6 => same!(maps, |it| {
                    let mut rest = it.split_off(&key);
                    (it.clone(), it.len(), rest.pop_first(), rest.len(), it.append(&mut rest))
                }),
                7 => same!(maps, |it| it.get_mut(&key).map(|value| std::mem::replace(value, n))),
                8 => same!(maps, |it| it.extend((key..key + n % 9).map(|key| (key, n)))),
                9 => same!(maps, |it| from_both_ends(it.iter_mut(), n)),
                10 => same!(maps, |it| from_both_ends(it.clone().into_iter(), n)),
                11..16 => same!(maps, |it| it.entry(key).and_modify(|it| *it /= 2).or_insert(n)),
                16 => same!(maps, |it| it.entry(key).insert_entry(n).into_mut()),
                _ => same!(maps, |it| it.insert(key, n)),
            }
            same!(maps, |it| (it.get(&(n % 60)), it.first_key_value(), it.last_key_value()));
            same!(maps, |it| (from_both_ends(it.range(range), n), it.values().skip(1).len()));
            same!(maps, |it| hasher.hash_one(it));
            assert!(maps.0.leaves.iter().all(|leaf| (1..=LEAF_MAX).contains(&leaf.len())));
        }
        same!(maps, |it| (postcard::to_vec(it), it));
        assert_eq!(postcard::from_bytes(&postcard::to_vec(&maps.1).unwrap()), Ok(maps.0));
    }

    #[test]
    fn a_set_behaves_like_the_standard_one(a in vec(0..12u8, 0..12), b in vec(0..12u8, 0..12)) {
        let lists = [a, b];
        let mut sets = (lists.clone().map(BTreeSet::from_iter), lists.map(model::BTreeSet::from_iter));
        same!(sets, |[a, b]| (Vec::from_iter(a.union(b)), Vec::from_iter(a.intersection(b))));
        same!(sets, |[a, b]| Vec::from_iter(a.difference(b).chain(a.symmetric_difference(b))));
        same!(sets, |[a, b]| (a.is_subset(b), a.is_superset(b), a.is_disjoint(b), a < b, a == b));
        same!(sets, |[a, _]| (a.insert(3), a.remove(&4), a.pop_first(), postcard::to_vec(a), a));
        assert_eq!(postcard::from_bytes(&postcard::to_vec(&sets.1).unwrap()), Ok(sets.0));
    }
}

#[test]
fn insertions_in_any_order_fill_at_least_half_of_each_leaf() {
    let orders: [fn(usize) -> usize; 3] = [|n| n, |n| 1000 - n, |n| n * 383 % 1000];
    let leaves =
        orders.map(|key| BTreeMap::from_iter((0..1000).map(|n| (key(n), ()))).leaves.len());
    assert_eq!(leaves[0], 1000 / LEAF_MAX);
    assert!(leaves.iter().all(|count| *count <= 2000 / LEAF_MAX), "{leaves:?}");
}
