//! The entry of one key, as in [`std::collections::btree_map::Entry`].

use super::{BTreeMap, Position};

pub enum Entry<'a, K, V> {
    Vacant(VacantEntry<'a, K, V>),
    Occupied(OccupiedEntry<'a, K, V>),
}

pub struct VacantEntry<'a, K, V> {
    pub(super) map: &'a mut BTreeMap<K, V>,
    pub(super) at: Position,
    pub(super) key: K,
}

pub struct OccupiedEntry<'a, K, V> {
    pub(super) map: &'a mut BTreeMap<K, V>,
    pub(super) at: Position,
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn or_insert_with_key(self, value: impl FnOnce(&K) -> V) -> &'a mut V {
        match self {
            Self::Occupied(entry) => entry.into_mut(),
            Self::Vacant(entry) => {
                let value = value(&entry.key);
                entry.insert(value)
            }
        }
    }

    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        self.or_insert_with_key(|_| value())
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with_key(|_| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    pub fn insert_entry(self, value: V) -> OccupiedEntry<'a, K, V> {
        match self {
            Self::Occupied(mut entry) => {
                *entry.get_mut() = value;
                entry
            }
            Self::Vacant(VacantEntry { map, at, key }) => {
                OccupiedEntry { at: map.insert_at(at, (key, value)), map }
            }
        }
    }

    pub fn and_modify(mut self, modify: impl FnOnce(&mut V)) -> Self {
        if let Self::Occupied(entry) = &mut self {
            modify(entry.get_mut());
        }
        self
    }
}

impl<'a, K, V> VacantEntry<'a, K, V> {
    pub fn key(&self) -> &K {
        &self.key
    }

    pub fn insert(self, value: V) -> &'a mut V {
        let at = self.map.insert_at(self.at, (self.key, value));
        &mut self.map.at_mut(at).1
    }
}

impl<'a, K, V> OccupiedEntry<'a, K, V> {
    pub fn key(&self) -> &K {
        &self.map.at(self.at).0
    }

    pub fn get(&self) -> &V {
        &self.map.at(self.at).1
    }

    pub fn get_mut(&mut self) -> &mut V {
        &mut self.map.at_mut(self.at).1
    }

    pub fn into_mut(self) -> &'a mut V {
        &mut self.map.at_mut(self.at).1
    }

    pub fn remove_entry(self) -> (K, V) {
        self.map.remove_at(self.at)
    }

    pub fn remove(self) -> V {
        self.remove_entry().1
    }
}
