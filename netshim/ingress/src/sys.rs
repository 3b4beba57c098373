//! The crate's only unsafe code: a shared file mapping as a slice of counters.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;

use memmap2::{MmapOptions, MmapRaw};

use crate::counters::Slot;

/// A file of slots, mapped shared.
#[derive(Debug)]
pub(crate) struct SlotMap(MmapRaw);

impl SlotMap {
    pub(crate) fn new(file: &File, bytes: usize) -> io::Result<Self> {
        MmapOptions::new().len(bytes).map_raw(file).map(Self)
    }

    pub(crate) fn slots(&self) -> &[Slot] {
        let count = self.0.len() / size_of::<Slot>();
        // SAFETY: the mapping is page-aligned, holds `count` slots and lives as long as `self`. A
        // slot holds only atomics, so any content and concurrent writers are sound.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().cast(), count) }
    }
}
