//! Limits glibc's malloc to one arena. By default it makes one per thread, and `malloc_trim` leaves
//! the top of each but the first at its high-water mark.

/// Makes all threads share the main arena. Call it before the first thread starts.
#[allow(unsafe_code)]
pub fn share() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes two numbers; glibc locks its main heap for it.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}
