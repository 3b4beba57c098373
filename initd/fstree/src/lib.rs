//! Walks directory trees that a container, an image or an uploaded archive has shaped.
//!
//! Such a tree is untrusted input: its depth, its size, its names and file types, and what changes
//! during the walk. So nothing here recurses, follows a symlink, waits for a FIFO or enters a
//! mount. Each system call gets a descriptor and one name. A walk holds fewer than 32 descriptors,
//! and its memory and its number of steps are bounded; see [`Limit`].
//!
//! ```text
//!  Cursor    a position in a tree; code that creates a tree uses it alone
//!  Walk      visits every entry, with a cursor
//!  remove, discard, measure    operations that need nothing else
//!  HardLinks, next_data, attributes    what a copy needs to know of a file
//! ```

#![allow(clippy::unnecessary_cast, reason = "the types of `stat` vary by platform")]

#[cfg(test)]
#[macro_use]
extern crate skip;

#[cfg(target_os = "linux")]
mod contents;
mod cursor;
mod error;
mod links;
mod measure;
mod remove;
mod walk;

#[cfg(target_os = "linux")]
pub use contents::{attributes, copy_data, next_data};
pub use cursor::{Cursor, DEPTH_MAX, split};
pub use error::{Limit, is_gone, with_path};
pub use links::HardLinks;
pub use measure::{Usage, measure};
pub use remove::{discard, remove, remove_at, remove_small};
pub use walk::{ENTRIES_MAX, Entry, PATH_BYTES_MAX, Step, Walk};

#[cfg(test)]
mod tests;
