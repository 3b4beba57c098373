//! The image store: OCI layers as verified tars, their EROFS indexes, and overlay mounts.
//!
//! A layer is stored as its *uncompressed tar*, whose SHA-256 is the OCI `diff_id`. A small EROFS
//! index, built locally, uses that tar as its data device. So the same bytes are mounted and served
//! to peers, and every node can verify them against the image's digests. Kernels before Linux 6.12
//! cannot mount such an index; there each layer is also unpacked into a directory with the same
//! contents ([`Mounts::choose`] decides).
//!
//! ```text
//!        import, unpack (OCI layout, docker save, registry)      ingest (a peer's tar, by diff_id)
//!                          │ gunzip, unzstd                      │
//!                          ▼                                     ▼
//!              SHA-256 and write; unless the diff_id matches, nothing is kept
//!                          │ tar members → tree → EROFS index
//!                          ▼
//!   absent ──▶ ingest/n ──fsync, rename──▶ layers/<diff_id> ──┐
//!   absent ──▶ ingest/n ──fsync, rename──▶ blobs/<digest> ────┼─ link: refs/<name> last ─▶ image
//!                                                             │
//!   image ──remove──▶ unnamed ──gc──▶ trash ──▶ absent        └─▶ Mounts: overlay at <ctr>/rootfs
//! ```
//!
//! A node decompresses and parses layers in unprivileged child processes: see [`sandbox_main`].
//!
//! # Invariants
//!
//! - All blobs of a referenced image are present, durable and verified (`store/tests.rs` injects a
//!   power cut and an error at every disk operation).
//! - An index depends only on the tar and is always built locally, after the tar's digest was
//!   verified.
//! - The `trusted.overlay.*` attributes of a mounted layer come from this crate, never from an
//!   image.
//! - The stack of layers looks as if the tars had been extracted over each other
//!   (`tests/it/oracle.rs`: against GNU tar, Python and a naive model), mounted or unpacked alike.
//! - No path of an image is resolved outside its root: a layer is unpacked entry by entry below
//!   open directories, and the assembled root is only accessed through openat2(RESOLVE_IN_ROOT).
//! - Unpacked layers are pinned while they are mounted, so running containers keep their files.
//! - A layer is mounted at most once per [`Mounts`]; the last holder unmounts it.
//!
//! # Refusals
//!
//! Tars that two readers could interpret differently, paths with `..`, members below a file, hard
//! links out of the layer, GNU sparse members, raw overlay whiteouts: see [`TarFault`]. Also
//! unknown media types, images for another platform, more than 127 layers, and decompression bombs
//! ([`Limits`]).
//!
//! # Deliberately not here
//!
//! Network transport: bytes enter through [`Store::unpack`] and [`Ingest::write`] and leave through
//! [`Store::open_blob`]. Lazy loading and fs-verity. Limiting an upper directory on a file system
//! without project quotas: `storage::disk` measures those.

// Elsewhere the command line imports and packs images, but nothing mounts them.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

mod decompress;
mod digest;
mod disk;
mod erofs;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod import;
mod inodes;
#[cfg(target_os = "linux")]
mod mount;
mod name;
pub mod oci;
mod pack;
#[cfg(target_os = "linux")]
pub mod quota;
mod record;
mod sandbox;
mod scan;
mod store;
mod sys;
mod tarfmt;
mod tree;

pub use digest::Digest;
pub use error::{Error, Result};
pub use import::Progress;
pub use inodes::Inodes;
#[cfg(target_os = "linux")]
pub use mount::{LayerBackend, Mounts, Rootfs, SweepReport, Upper, namespace_is_private};
pub use name::{DOCKER, Remote, reference};
pub use pack::{PackOptions, PackSummary, pack};
pub use record::{BlobKind, BlobRef, Image, ImageHints, ImageRecord, LayerRecord};
pub use sandbox::sandbox_main;
pub use store::{GcReport, Ingest, Limits, PartialLayer, Pin, Store};
pub use sys::trim_heap;
pub use tarfmt::TarFault;
