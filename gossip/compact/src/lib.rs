//! Containers for many small values. Every node holds every claim of the flock, in the map and in
//! the scheduler, so each byte of overhead costs 100 kB at 100,000 pods.

mod arena;
mod interner;

pub use arena::{Arena, Handle, Item, PACKED_BYTES_MAX};
pub use interner::{Interner, Symbol};

/// [`Vec::insert`], growing by an eighth instead of doubling.
pub fn insert_tight<T>(list: &mut Vec<T>, at: usize, value: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(list.len() / 8 + 1);
    }
    list.insert(at, value);
}
