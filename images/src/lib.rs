//! Builds what a machine boots: kernel, initramfs, firmware, loaders and UKI.
//!
//! ```text
//! linux-image-6.12-* ─apt, dpkg-deb─▶ Kernel ─.modinfo─▶ Closure ─┬─▶ firmware.cpio
//!                                       │                         ├─▶ Initramfs
//! quelead (static), root certificates ──┼─────────────────────────┘
//! systemd-boot-efi, ipxe, shim, GRUB ───┴─▶ a boot directory, which the crate `netboot` serves
//! ```
//!
//! Invariants:
//! - The same inputs give the same bytes: entries sorted, no times, no owners, no inode numbers of
//!   the build machine. Only a signature differs.
//! - An image that lacks something a module in it depends on is not written.
//! - Modules come from the package: as shipped (`.ko.xz`) for racks; decompressed and unsigned for
//!   virtual machines, whose whole initramfs is compressed at once.
//! - An operator's additions replace no file of the image, and a rebuild drops none unasked.
//!
//! Refused: kernels that are not from a Debian package, and modules packed by other means than xz.

mod additions;
pub mod build;
pub mod deb;
mod error;
pub mod firmware;
pub mod image;
mod iso;
pub mod kernel;
mod medium;
pub mod modinfo;
pub mod modules;
mod part;
pub mod roots;
pub mod set;
pub mod vmlinux;

pub use build::{Build, BuildOptions, BuildReport, SigningKey};
pub use error::{Error, Result};
pub use image::{Extra, Initramfs, Product};
pub use kernel::{Flavour, Kernel};
pub use netboot::{BootDir, Uki, bootdir, cpio, node_archive, node_archive_of_dir};
pub use part::{Part, add_programs};
pub use set::Set;
