//! One copy of a replicated volume in the kernel, driven without vendor tools (ADR 027).
//!
//! ```text
//!  ext4 ─▶ dm-crypt ─▶ flush filter ─▶ DRBD ─▶ loop ─▶ data.N, meta.N   on the state disk
//!                                       └──▶ TCP ─▶ the other copy       sees only ciphertext
//! ```
//!
//! The kernel keeps all of this when the agent ends, and [`Stack::observe`] finds it again. What
//! to do next is decided in the crate `replication`.

mod crypt;
mod data;
mod flush_filter;
mod host;
mod metadata;
mod netlink;
mod sectors;
mod stack;

use std::io;

pub use data::can_hang_in;
pub use host::check_host;
pub use metadata::UsedBlocks;
pub use sectors::{Digests, PIECE_BYTES};
pub use stack::{Key, Stack, stored_bytes};

/// A step that has failed. It can be repeated.
#[derive(Debug, thiserror::Error)]
#[error("cannot {op}: {error}")]
pub struct Error {
    /// What was attempted, such as `attach the copy`.
    pub op: &'static str,
    pub error: io::Error,
}

impl Error {
    /// Adds the operation to an IO error.
    pub fn of<E: Into<io::Error>>(op: &'static str) -> impl Fn(E) -> Self {
        move |error| Self { op, error: error.into() }
    }
}
