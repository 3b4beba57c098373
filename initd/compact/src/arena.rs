//! Short byte strings without headers, padding or holes: those of one length share an array.

use std::sync::Arc;

pub const PACKED_BYTES_MAX: usize = u8::MAX as usize;
/// An array is made of chunks, so that it grows without copying and its clones share memory.
const CHUNK_ITEMS: usize = 128;
const INDEX_BITS: u32 = 24;

/// A value that is packed into 1 to [`PACKED_BYTES_MAX`] bytes, or else kept whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Item<'a, T> {
    Packed(&'a [u8]),
    Whole(T),
}

impl<T> Item<'_, T> {
    fn class(&self) -> usize {
        match self {
            Self::Packed(bytes) => {
                assert!(
                    (1..=PACKED_BYTES_MAX).contains(&bytes.len()),
                    "internal error: a cluster state entry is empty or too long"
                );
                bytes.len()
            }
            Self::Whole(_) => 0,
        }
    }
}

/// An item's size class (its length, or 0 if whole) and its index in that class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handle(u32);

impl Handle {
    fn new(class: usize, index: usize) -> Self {
        assert!(index < 1 << INDEX_BITS, "internal error: too many entries in the cluster state");
        Self((class as u32) << INDEX_BITS | index as u32)
    }

    fn class(self) -> usize {
        (self.0 >> INDEX_BITS) as usize
    }

    fn index(self) -> usize {
        (self.0 & ((1 << INDEX_BITS) - 1)) as usize
    }

    /// The chunk and the bytes in it.
    fn place(self) -> (usize, std::ops::Range<usize>) {
        let start = self.index() % CHUNK_ITEMS * self.class();
        (self.index() / CHUNK_ITEMS, start..start + self.class())
    }
}

/// Its methods panic on a handle that is no longer in use.
#[derive(Debug, Clone)]
pub struct Arena<T> {
    whole: Vec<T>,
    /// The chunks of each class. None is empty.
    packed: Vec<Vec<Arc<Vec<u8>>>>,
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Self { whole: Vec::new(), packed: Vec::new() }
    }
}

impl<T> Arena<T> {
    #[must_use]
    pub fn get(&self, handle: Handle) -> Item<'_, &T> {
        if handle.class() == 0 {
            return Item::Whole(&self.whole[handle.index()]);
        }
        let (chunk, bytes) = handle.place();
        Item::Packed(&self.packed[handle.class()][chunk][bytes])
    }

    pub fn whole_mut(&mut self, handle: Handle) -> Option<&mut T> {
        (handle.class() == 0).then(|| &mut self.whole[handle.index()])
    }

    pub fn insert(&mut self, item: Item<'_, T>) -> Handle {
        let class = item.class();
        let handle = Handle::new(class, self.count(class));
        match item {
            Item::Whole(value) => self.whole.push(value),
            Item::Packed(bytes) => {
                self.packed.resize_with(self.packed.len().max(class + 1), Vec::new);
                let (chunks, (at, place)) = (&mut self.packed[class], handle.place());
                chunks.resize_with(at + 1, Arc::default);
                let chunk = Arc::make_mut(&mut chunks[at]);
                // A small flock has many classes of a few items each.
                let items = (handle.index() + 1).next_power_of_two().min(CHUNK_ITEMS);
                chunk.reserve_exact(items * class - place.start);
                chunk.extend_from_slice(bytes);
            }
        }
        handle
    }

    /// Overwrites an item if the new one is of the same class. Otherwise it inserts the new one
    /// and returns its handle; the old one is left to [`Arena::swap_remove`].
    pub fn replace(&mut self, handle: Handle, item: Item<'_, T>) -> Option<Handle> {
        match item {
            _ if item.class() != handle.class() => return Some(self.insert(item)),
            Item::Whole(value) => self.whole[handle.index()] = value,
            Item::Packed(bytes) => {
                let (chunk, place) = handle.place();
                Arc::make_mut(&mut self.packed[handle.class()][chunk])[place]
                    .copy_from_slice(bytes);
            }
        }
        None
    }

    /// The item that would take over this handle in [`Arena::swap_remove`], if any.
    #[must_use]
    pub fn successor(&self, handle: Handle) -> Option<Handle> {
        let last = Handle::new(handle.class(), self.count(handle.class()) - 1);
        (last != handle).then_some(last)
    }

    /// Removes an item and moves its [successor](Arena::successor) into the gap.
    pub fn swap_remove(&mut self, handle: Handle) {
        if handle.class() == 0 {
            return drop(self.whole.swap_remove(handle.index()));
        }
        let last = self.successor(handle);
        let (chunk, place) = last.unwrap_or(handle).place();
        let chunks = &mut self.packed[handle.class()];
        let moved = Arc::make_mut(&mut chunks[chunk]).split_off(place.start);
        chunks.pop_if(|chunk| chunk.is_empty());
        if last.is_some() {
            self.replace(handle, Item::Packed(&moved));
        }
    }

    /// The number of items that are not packed.
    #[must_use]
    pub fn whole_count(&self) -> usize {
        self.whole.len()
    }

    /// The total length of the packed items.
    #[must_use]
    pub fn packed_bytes(&self) -> usize {
        self.packed.iter().flatten().map(|chunk| chunk.len()).sum()
    }

    fn count(&self, class: usize) -> usize {
        match self.packed.get(class).and_then(|chunks| chunks.split_last()) {
            _ if class == 0 => self.whole.len(),
            Some((last, full)) => full.len() * CHUNK_ITEMS + last.len() / class,
            None => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Empty values are kept whole, as their number.
    type Model = Vec<(Handle, usize, Vec<u8>)>;

    fn item(number: usize, bytes: &[u8]) -> Item<'_, usize> {
        if bytes.is_empty() { Item::Whole(number) } else { Item::Packed(bytes) }
    }

    fn remove(arena: &mut Arena<usize>, model: &mut Model, handle: Handle) {
        let successor = arena.successor(handle);
        model.iter_mut().filter(|row| Some(row.0) == successor).for_each(|row| row.0 = handle);
        arena.swap_remove(handle);
    }

    fn holds(arena: &Arena<usize>, model: &Model) -> bool {
        let bytes: usize = model.iter().map(|(.., bytes)| bytes.len()).sum();
        arena.packed_bytes() == bytes
            && model.iter().all(|(handle, number, bytes)| match arena.get(*handle) {
                Item::Whole(found) => bytes.is_empty() && found == number,
                Item::Packed(found) => found == bytes,
            })
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_list_and_its_clones_do_not_change(
            steps in proptest::collection::vec(
                (0..6u8, any::<usize>(), proptest::sample::select(&[0, 3, 3, 3, 255][..])),
                0..900,
            ),
        ) {
            let (mut arena, mut model) = (Arena::default(), Model::new());
            let mut snapshots = Vec::new();
            for (number, (action, at, len)) in steps.into_iter().enumerate() {
                let bytes: Vec<u8> = at.to_le_bytes().into_iter().cycle().take(len).collect();
                match (action, at.checked_rem(model.len())) {
                    (0, Some(at)) => {
                        let (handle, ..) = model.swap_remove(at);
                        remove(&mut arena, &mut model, handle);
                    }
                    (1, Some(at)) => {
                        let old = model[at].0;
                        let new = arena.replace(old, item(number, &bytes));
                        model[at] = (new.unwrap_or(old), number, bytes);
                        new.into_iter().for_each(|_| remove(&mut arena, &mut model, old));
                    }
                    _ => model.push((arena.insert(item(number, &bytes)), number, bytes)),
                }
                if number % 100 == 0 {
                    snapshots.push((arena.clone(), model.clone()));
                }
            }
            while !model.is_empty() {
                prop_assert!(model.len() % 50 != 1 || holds(&arena, &model));
                let (handle, ..) = model.remove(0);
                remove(&mut arena, &mut model, handle);
            }
            prop_assert_eq!((arena.whole_count(), arena.packed.iter().flatten().count()), (0, 0));
            prop_assert!(snapshots.iter().all(|(arena, model)| holds(arena, model)));
        }
    }
}
