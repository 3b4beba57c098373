//! Paths of blobs, and the relay's protocol. The table of all routes is [`crate::routes`].

use imagefs::{BlobRef, Digest};

pub use crate::routes::relay;
use crate::routes::{self, Route};

/// The protocol of a relay, in the `Upgrade` header.
pub const RELAY_PROTOCOL: &str = "quelea-relay/1";
pub const STRANGERS: &str = Route::Strangers.pattern();

/// A blob in a node's store.
#[must_use]
pub fn blob(blob: &BlobRef) -> String {
    routes::blob(blob.kind, blob.digest, blob.size_bytes)
}

/// A blob that a node is to pull from the registry of the image `manifest`.
#[must_use]
pub fn pull(manifest: &Digest, blob: &BlobRef) -> String {
    routes::pull(manifest, blob.kind, blob.digest)
}
