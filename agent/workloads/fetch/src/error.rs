//! Why an image could not be fetched.

use std::net::SocketAddr;
use std::time::Duration;

use imagefs::BlobRef;

/// An image that is still incomplete. Blobs that arrived stay in the store for the next attempt.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FetchError {
    /// The image would use the disk's reserve; nothing was fetched.
    #[error("image {image}: {explanation}")]
    DiskFull { image: String, explanation: String },
    /// An imported image that no live node has.
    #[error(
        "image {image}: no live node has the image; import it again with `quelea image import`"
    )]
    NoHolder { image: String },
    /// Every node that has the image failed; `tried` has each one's name, address and error.
    #[error("image {image}: cannot download the image from other nodes: {}", list_peers(.tried))]
    Peers { image: String, tried: Vec<(String, SocketAddr, String)> },
    /// The registry refuses a blob.
    #[error("image {image}: {message}")]
    Registry { image: String, message: String },
    /// No node could pull a blob; `tried` has each one's name and error.
    #[error("image {image}: cannot pull {} {} on any node: {}", .blob.kind, .blob.digest, .tried.join("; "))]
    Pullers { image: String, blob: BlobRef, tried: Vec<String> },
    /// The download could not be started, or its thread failed.
    #[error("image {image}: the download thread failed: {kind}")]
    Thread { image: String, kind: std::io::ErrorKind },
    /// The complete image could not be added to the store.
    #[error("image {image}: {error}")]
    Store { image: String, error: std::sync::Arc<imagefs::Error> },
}

fn list_peers(tried: &[(String, SocketAddr, String)]) -> String {
    let lines = tried.iter().map(|(node, addr, error)| format!("{node} ({addr}): {error}"));
    lines.collect::<Vec<_>>().join("; ")
}

/// A failed transfer of a blob from another node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Call(#[from] client::Error),
    #[error("the download was interrupted: {0}")]
    Interrupted(#[from] hyper::Error),
    #[error("the download stalled for {0:?}")]
    Stalled(Duration),
    #[error(transparent)]
    Store(#[from] imagefs::Error),
}
