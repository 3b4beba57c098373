//! The layout of an installed disk (ADR 029).
//!
//! ```text
//! GPT ┊ boot partition: loader ×2, node's files ×2, slot a, slot b ┊ state: ext4, or md RAID1
//! ```
//!
//! Everything here is bytes at offsets of a [`Device`], so the same code writes a disk, an image
//! file, and the memory in which tests cut the power after every write.
//!
//! Invariant: a change takes effect by the write of one sector, after a flush of all that this
//! sector refers to.

mod device;
mod esp;
mod fat;
mod geometry;
mod loader;
pub mod md;
mod node_files;
mod selection;
mod slot;
pub mod table;

pub use device::{Content, Device};
pub use esp::{Esp, Purpose};
pub use geometry::{ESP_BYTES, ESP_BYTES_MIN};
pub use node_files::{NodeFiles, NodeFilesArea};
pub use selection::{Selection, Slot, SlotArgument, Trial};
pub use slot::{BootFiles, INITRDS, KERNEL};

fn invalid(message: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, message.into())
}

/// Copies `value` to an offset that the caller's constants keep within `bytes`.
fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    if let Some(place) = bytes.get_mut(at..at + value.len()) {
        place.copy_from_slice(value);
    }
}

/// The bytes at an offset; zeros beyond the end.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(|rest| rest.first_chunk().copied()).unwrap_or([0; N])
}
