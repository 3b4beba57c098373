//! Collections that save memory or machine code.
//!
//! [`Arena`] and [`Interner`] save memory: every node holds every claim of the flock, so each byte
//! of overhead costs 100 kB at 100,000 pods. [`BTreeMap`], [`BTreeSet`] and [`Sort`] save code.

mod arena;
pub mod btree_map;
mod btree_set;
mod interner;
mod sort;

pub use arena::{Arena, Handle, Item, PACKED_BYTES_MAX};
pub use btree_map::BTreeMap;
pub use btree_set::BTreeSet;
pub use interner::{Interner, Symbol};
pub use sort::Sort;

/// [`Vec::insert`], growing by an eighth instead of doubling.
pub fn insert_tight<T>(list: &mut Vec<T>, at: usize, value: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(list.len() / 8 + 1);
    }
    list.insert(at, value);
}
