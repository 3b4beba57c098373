//! Files: OCI layers kept as verified tars, EROFS indexes, overlay mounts.
//!
//! A layer is kept as its *uncompressed tar*, whose SHA-256 is the OCI `diff_id`, and a small EROFS index built here
//! beside it, for which the tar is the data device. The bytes that are mounted are the bytes that are served to peers, and
//! every node can check them against the image's own digests. Where the kernel mounts no such index (before Linux 6.12), each
//! layer is also unpacked into a directory that looks the same; [`Mounts::choose`] finds out.
//!
//! ```text
//!        import, unpack (OCI layout, docker save, registry)      ingest (a peer's tar, by diff_id)
//!                          │ gunzip, unzstd                      │
//!                          ▼                                     ▼
//!            one pass: SHA-256 · tar members → tree → EROFS index
//!                          │ diff_id right?  no: nothing is kept
//!                          ▼
//!   absent ──▶ ingest/n ──fsync, rename──▶ layers/<diff_id> ──┐
//!   absent ──▶ ingest/n ──fsync, rename──▶ blobs/<digest> ────┼─ link: refs/<name> last ─▶ image
//!                                                             │
//!   image ──remove──▶ unnamed ──gc──▶ trash ──▶ absent        └─▶ Mounts: mounted once, counted
//!                                                                   overlay(layers, fresh upper) at <ctr>/rootfs
//! ```
//!
//! # Invariants
//!
//! - A reference names an image all of whose blobs are here, durable and verified (`store/tests.rs`: a power cut and an
//!   error at every disk operation).
//! - An index is a function of the tar alone and is always built here: one received from elsewhere is never mounted.
//! - Overlay's own marks (`trusted.overlay.*`) in a mounted layer come from this crate, never from an image.
//! - The stack of layers looks as if the tars had been extracted over each other (`tests/it/oracle.rs`: against GNU tar,
//!   Python and a naive model), mounted or unpacked alike.
//! - No path of an image is resolved outside its own root: a layer is unpacked from the tree that its tar was found to be, entry by
//!   entry below open directories, and the assembled root is only touched through openat2(RESOLVE_IN_ROOT).
//! - What a running container uses stays: unpacked layers are pinned while they are mounted.
//! - A layer is mounted at most once per [`Mounts`]; the last holder unmounts it.
//!
//! # Refusals
//!
//! Tars that two readers could see differently, paths with `..`, members below a file or a symlink, hard links out of the
//! layer, sparse files, raw overlay whiteouts: see [`TarFault`]. Unknown media types, images of another platform, more
//! than 127 layers, bombs by ratio, size or free space ([`Limits`]). Layers that write through a lower layer's symlink are
//! refused when the image is assembled.
//!
//! # Deliberately not here
//!
//! Registries' and peers' transport (bytes come in through [`Store::unpack`] and [`Ingest::write`] and go out through [`Store::open_blob`]), lazy
//! loading, fs-verity enforcement by the kernel. An upper on disk has no bound here where its file system has no project quotas: who
//! gives the directory measures it (`agent::disk`).

mod decompress;
mod digest;
mod disk;
mod erofs;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod import;
mod mount;
mod name;
pub mod oci;
mod pack;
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
pub use mount::{LayerBackend, Mounts, Rootfs, Swept, Upper, namespace_is_private};
pub use name::{DOCKER, Remote, reference};
pub use pack::{PackOptions, PackSummary, pack};
pub use record::{BlobKind, BlobRef, Image, ImageRecord, LayerRecord, Says};
pub use sandbox::sandbox_main;
pub use store::{GcReport, Ingest, Limits, PartialLayer, Pin, Store};
pub use sys::give_memory_back;
pub use tarfmt::TarFault;
