//! The iterators of a map, all in the order of its keys.

use std::iter::Flatten;
use std::{slice, vec};

use super::{BTreeMap, Position};

/// The rest of two leaves, and the whole leaves between them.
pub struct Range<'a, K, V> {
    front: slice::Iter<'a, (K, V)>,
    middle: slice::Iter<'a, Vec<(K, V)>>,
    back: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Range<'a, K, V> {
    fn new(front: &'a [(K, V)], middle: &'a [Vec<(K, V)>], back: &'a [(K, V)]) -> Self {
        Self { front: front.iter(), middle: middle.iter(), back: back.iter() }
    }
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self::new(self.front.as_slice(), self.middle.as_slice(), self.back.as_slice())
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front.len() == 0
            && let Some(leaf) = self.middle.next()
        {
            self.front = leaf.iter();
        }
        self.front.next().or_else(|| self.back.next()).map(|(key, value)| (key, value))
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0
            && let Some(leaf) = self.middle.next_back()
        {
            self.back = leaf.iter();
        }
        self.back.next_back().or_else(|| self.front.next_back()).map(|(key, value)| (key, value))
    }
}

/// Defines an iterator of known length over a part of each entry. The types have names, because an
/// `impl Iterator` would borrow its map until it is dropped.
macro_rules! iterator {
    ($name:ident $(<$a:lifetime>)?, $entries:ty, $item:ty, $part:expr $(, $clone:ident)?) => {
        pub struct $name<$($a,)? K, V> {
            entries: $entries,
            len: usize,
        }

        impl<$($a,)? K, V> Iterator for $name<$($a,)? K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                self.len = self.len.checked_sub(1)?;
                self.entries.next().map($part)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.len, Some(self.len))
            }

            fn last(mut self) -> Option<$item> {
                self.next_back()
            }
        }

        impl<$($a,)? K, V> DoubleEndedIterator for $name<$($a,)? K, V> {
            fn next_back(&mut self) -> Option<$item> {
                self.len = self.len.checked_sub(1)?;
                self.entries.next_back().map($part)
            }
        }

        impl<$($a,)? K, V> ExactSizeIterator for $name<$($a,)? K, V> {}

        $(impl<K, V> $clone for $name<'_, K, V> {
            fn clone(&self) -> Self {
                Self { entries: self.entries.clone(), len: self.len }
            }
        })?
    };
}

fn whole<T>(entry: T) -> T {
    entry
}

type EntriesMut<'a, K, V> = Flatten<slice::IterMut<'a, Vec<(K, V)>>>;
type IntoEntries<K, V> = Flatten<vec::IntoIter<Vec<(K, V)>>>;

iterator!(Iter<'a>, Range<'a, K, V>, (&'a K, &'a V), whole, Clone);
iterator!(Keys<'a>, Range<'a, K, V>, &'a K, |entry| entry.0, Clone);
iterator!(Values<'a>, Range<'a, K, V>, &'a V, |entry| entry.1, Clone);
iterator!(IterMut<'a>, EntriesMut<'a, K, V>, (&'a K, &'a mut V), |(key, value)| (&*key, value));
iterator!(ValuesMut<'a>, EntriesMut<'a, K, V>, &'a mut V, |entry| &mut entry.1);
iterator!(IntoIter, IntoEntries<K, V>, (K, V), whole);
iterator!(IntoKeys, IntoEntries<K, V>, K, |entry| entry.0);
iterator!(IntoValues, IntoEntries<K, V>, V, |entry| entry.1);

impl<K, V> BTreeMap<K, V> {
    pub(super) fn between(&self, start: Position, end: Position) -> Range<'_, K, V> {
        match self.leaves.get(start.leaf..=end.leaf).unwrap_or_default() {
            [] => Range::new(&[], &[], &[]),
            [only] => Range::new(&only[start.index..end.index], &[], &[]),
            [first, middle @ .., last] => {
                Range::new(&first[start.index..], middle, &last[..end.index])
            }
        }
    }

    fn all(&self) -> Range<'_, K, V> {
        Range::new(&[], &self.leaves, &[])
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { entries: self.all(), len: self.len }
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys { entries: self.all(), len: self.len }
    }

    pub fn values(&self) -> Values<'_, K, V> {
        Values { entries: self.all(), len: self.len }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut { entries: self.leaves.iter_mut().flatten(), len: self.len }
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        ValuesMut { entries: self.leaves.iter_mut().flatten(), len: self.len }
    }

    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys { entries: self.leaves.into_iter().flatten(), len: self.len }
    }

    pub fn into_values(self) -> IntoValues<K, V> {
        IntoValues { entries: self.leaves.into_iter().flatten(), len: self.len }
    }
}

impl<K, V> IntoIterator for BTreeMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter { entries: self.leaves.into_iter().flatten(), len: self.len }
    }
}

impl<'a, K, V> IntoIterator for &'a BTreeMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut BTreeMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
