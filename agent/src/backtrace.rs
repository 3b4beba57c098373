//! Backtraces, which binaries without unwind tables cannot take.

/// Disables `RUST_BACKTRACE` in release builds. They have no unwind tables, so taking a backtrace
/// (as each `anyhow` error does) would abort the process before it reports the error.
///
/// Called first in `main`, before any thread.
pub fn forbid() {
    if !cfg!(debug_assertions) {
        for name in ["RUST_BACKTRACE", "RUST_LIB_BACKTRACE"] {
            remove(name);
        }
    }
}

#[allow(unsafe_code)]
fn remove(name: &str) {
    // SAFETY: `main` calls this before it starts a thread, so nothing reads the environment
    // concurrently.
    unsafe { std::env::remove_var(name) };
}
