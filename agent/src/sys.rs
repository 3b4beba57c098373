//! Calls of the C library that need `unsafe`.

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
