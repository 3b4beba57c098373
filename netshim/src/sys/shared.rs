//! Memory that two processes share.

use std::ffi::CStr;
use std::fs::File;
use std::io;

use memmap2::{MmapOptions, MmapRaw};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use crate::status::Layout;

/// A file of zeros that nobody can shorten, which would be a SIGBUS in the other process.
pub(crate) fn sealed_memory(name: &CStr, len: usize) -> io::Result<File> {
    let file = File::from(memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.set_len(len as u64)?;
    fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
    Ok(file)
}

pub(crate) struct StatusMapping(MmapRaw);

impl StatusMapping {
    /// Maps a file of [`sealed_memory`], or else private memory.
    pub(crate) fn new(file: Option<&File>) -> io::Result<Self> {
        let mut options = MmapOptions::new();
        options.len(size_of::<Layout>());
        let Some(file) = file else { return options.map_anon().map(MmapRaw::from).map(Self) };
        let len = usize::try_from(rustix::fs::fstat(file)?.st_size);
        if len != Ok(size_of::<Layout>())
            || !rustix::fs::fcntl_get_seals(file)?.contains(SealFlags::SHRINK)
        {
            return Err(io::ErrorKind::InvalidData.into());
        }
        options.map_raw(file).map(Self)
    }

    #[inline]
    pub(crate) fn get(&self) -> &Layout {
        // SAFETY: the mapping is page-aligned, has the size of a layout and lives as long as
        // `self`. A layout holds only atomic integers, so any content and any writer is sound.
        unsafe { &*self.0.as_ptr().cast() }
    }
}
