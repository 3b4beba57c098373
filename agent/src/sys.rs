//! Calls that need `unsafe`.

#![allow(unsafe_code)]

/// Limits glibc's malloc to one arena. By default it makes one per thread, and `malloc_trim` leaves
/// the top of each but the first at its high-water mark. Call it before the first thread starts.
pub(crate) fn share_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes two numbers; glibc locks its main heap for it.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// Maps a part of a disk for reading.
pub(crate) fn map(disk: &std::fs::File, at: u64, len: u64) -> std::io::Result<memmap2::Mmap> {
    // SAFETY: the bytes are only copied to sockets. They are those of the default boot slot, which
    // is not written, and a disk that fails ends only the process that serves them.
    unsafe { memmap2::MmapOptions::new().offset(at).len(len as usize).map(disk) }
}
