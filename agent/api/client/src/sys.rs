//! Process set-up that needs `unsafe`, shared by `quelea` and `quelead`.

#![allow(unsafe_code)]

/// Disables `RUST_BACKTRACE` in release builds. They have no unwind tables, so taking a backtrace
/// (as each `anyhow` error does) would abort the process before it reports the error.
///
/// Call it first in `main`, before any thread.
pub fn forbid_backtraces() {
    if !cfg!(debug_assertions) {
        for name in ["RUST_BACKTRACE", "RUST_LIB_BACKTRACE"] {
            // SAFETY: no other thread exists yet, so nothing reads the environment concurrently.
            unsafe { std::env::remove_var(name) };
        }
    }
}
