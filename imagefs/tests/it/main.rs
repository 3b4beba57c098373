//! imagefs through its public API, on a real kernel. Tests that mount do so in a mount namespace of
//! their own.

// Helpers outside #[test] functions unwrap as well: a panic is the report.
#![allow(clippy::unwrap_used)]

mod corpus;
mod formats;
mod kit;
mod mounts;
mod oracle;
mod round_trip;
mod stores;
/// The same with unpacked layers, as on kernels that mount none from files.
#[path = "."]
mod unpacked {
    #[allow(clippy::duplicate_mod)]
    mod mounts;
    #[allow(clippy::duplicate_mod)]
    mod oracle;
}
