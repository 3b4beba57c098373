//! The crate's only unsafe code: a shared file mapping as counters.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;

use memmap2::{MmapOptions, MmapRaw};

use crate::counters::Layout;

/// A file of counters, mapped shared.
#[derive(Debug)]
pub(crate) struct Mapping(MmapRaw);

impl Mapping {
    pub(crate) fn new(file: &File) -> io::Result<Self> {
        MmapOptions::new().len(size_of::<Layout>()).map_raw(file).map(Self)
    }

    pub(crate) fn get(&self) -> &Layout {
        // SAFETY: the mapping is page-aligned, has the size of a layout and lives as long as
        // `self`. A layout holds only atomics, so any content and concurrent writers are sound.
        unsafe { &*self.0.as_ptr().cast() }
    }
}
