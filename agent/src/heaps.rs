//! Limits glibc's malloc arenas. It makes one per thread, and each retains freed memory.

/// Rarely more threads than this allocate at once.
#[cfg(target_env = "gnu")]
const HEAPS: i32 = 2;

/// Makes all threads share two arenas, which saves a megabyte after a pull. Call it before the
/// first thread starts.
#[allow(unsafe_code)]
pub fn share() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes two numbers; glibc locks its main heap for it.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, HEAPS);
    }
}
