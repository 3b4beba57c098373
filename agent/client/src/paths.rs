//! Where calls go that more than one place makes, and the protocols that some of them change to.

use std::net::IpAddr;

use imagefs::{BlobRef, Digest};

/// The protocol of a relay, in the `Upgrade` header.
pub const RELAY_PROTOCOL: &str = "quelea-relay/1";
/// The call that searches for strangers.
pub const STRANGERS: &str = "/v1/node/strangers";

/// The call that opens a relay to a node.
#[must_use]
pub fn relay(node: &str) -> String {
    format!("/v1/relay/{node}")
}

/// The call that opens a relay to a stranger.
#[must_use]
pub fn relay_stranger(address: IpAddr) -> String {
    format!("{STRANGERS}/{address}")
}

/// A blob that a node has.
#[must_use]
pub fn blob(blob: &BlobRef) -> String {
    format!("/v1/blobs/{}/{}/{}", blob.kind, blob.digest, blob.size_bytes)
}

/// A blob of an image that a node is to get from its registry.
#[must_use]
pub fn pull(manifest: &Digest, blob: &BlobRef) -> String {
    format!("/v1/pulls/{manifest}/{}/{}", blob.kind, blob.digest)
}
