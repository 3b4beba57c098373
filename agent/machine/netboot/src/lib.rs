//! A boot directory, and the server that boots machines from it. `quelea boot serve` runs the
//! server on an operator's machine; an installed node runs it from its own boot slot.

pub mod additions;
pub mod bootdir;
pub mod cpio;
mod error;
pub mod grub;
pub mod ipxe;
pub mod node;
pub mod pe;
pub mod serve;
pub mod served;
pub mod uki;

pub use bootdir::BootDir;
pub use error::{Error, Result};
pub use node::{node_archive, node_archive_of_dir};
pub use uki::Uki;
