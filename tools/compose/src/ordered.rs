//! A list of keys and values that keeps its order, and finds a key without a search.

use std::cell::OnceCell;
use std::ops::{Deref, DerefMut};

use compact::BTreeMap;

/// Up to this length, a search is faster than an index.
const SEARCH_MAX: usize = 16;

/// Of equal keys, the first counts. Mutable access to the list drops the index.
#[derive(Clone, Debug)]
pub(crate) struct OrderedMap<K, V> {
    list: Vec<(K, V)>,
    /// Built by the first lookup. The box keeps small maps small.
    index: OnceCell<Box<BTreeMap<Box<str>, usize>>>,
}

impl<K: AsRef<str>, V> OrderedMap<K, V> {
    fn position(&self, key: &str) -> Option<usize> {
        if self.list.len() <= SEARCH_MAX {
            return self.list.iter().position(|(other, _)| other.as_ref() == key);
        }
        let index = self.index.get_or_init(|| {
            let mut index = BTreeMap::new();
            for (at, (key, _)) in self.list.iter().enumerate() {
                index.entry(key.as_ref().into()).or_insert(at);
            }
            Box::new(index)
        });
        index.get(key).copied()
    }

    pub(crate) fn entry(&self, key: &str) -> Option<&(K, V)> {
        self.list.get(self.position(key)?)
    }

    pub(crate) fn value_mut(&mut self, key: &str) -> Option<&mut V> {
        let at = self.position(key)?;
        self.list.get_mut(at).map(|(_, value)| value)
    }

    /// Appends an entry, and keeps the index.
    pub(crate) fn push(&mut self, (key, value): (K, V)) {
        if let Some(index) = self.index.get_mut() {
            index.entry(key.as_ref().into()).or_insert(self.list.len());
        }
        self.list.push((key, value));
    }
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for OrderedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.list == other.list
    }
}

impl<K, V> From<Vec<(K, V)>> for OrderedMap<K, V> {
    fn from(list: Vec<(K, V)>) -> Self {
        Self { list, index: OnceCell::new() }
    }
}

impl<K, V> FromIterator<(K, V)> for OrderedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Vec::from_iter(entries).into()
    }
}

impl<K, V> IntoIterator for OrderedMap<K, V> {
    type Item = (K, V);
    type IntoIter = std::vec::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.list.into_iter()
    }
}

impl<K, V> Deref for OrderedMap<K, V> {
    type Target = Vec<(K, V)>;

    fn deref(&self) -> &Self::Target {
        &self.list
    }
}

impl<K, V> DerefMut for OrderedMap<K, V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.index.take();
        &mut self.list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_agree_with_a_search_after_each_change() {
        let mut map = OrderedMap::<String, usize>::default();
        for step in 0..200 {
            match step % 7 {
                6 => drop(map.remove(step % 5)),
                _ => map.push(((step * 31 % 101).to_string(), step)),
            }
            for key in (0..101).map(|key| key.to_string()) {
                assert_eq!(map.entry(&key), map.iter().find(|(other, _)| *other == key));
            }
        }
    }
}
