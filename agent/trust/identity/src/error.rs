//! Errors about names, keys and credential files.

use std::path::{Path, PathBuf};

/// An error of a node or an operator. Each variant names the operation, its object and the cause.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed; nothing valid was left behind.
    #[error("cannot {operation} {}: {source}", .path.display())]
    Io { operation: &'static str, path: PathBuf, source: std::io::Error },
    /// A credential file has the wrong content.
    #[error("{}: {reason}", .path.display())]
    Credential { path: PathBuf, reason: String },
    /// A key or certificate file cannot be parsed.
    #[error("{}: {error}", .path.display())]
    Pem { path: PathBuf, error: pki::Error },
    /// A certificate could not be made, or has the wrong kind of key.
    #[error(transparent)]
    Pki(#[from] pki::Error),
    /// A certificate cannot be parsed or used.
    #[error("invalid certificate: {reason}")]
    Certificate { reason: String },
    /// The node's configuration has a wrong key or value.
    #[error("{}: {reason}", .path.display())]
    Config {
        path: PathBuf,
        /// The problem, with line and column where known.
        reason: String,
    },
    /// An invalid name for a node, an operator or a flock.
    #[error("invalid name {name:?}: use 1 to 63 of a-z, 0-9 and '-', with no '-' at either end")]
    Name { name: String },
    /// The pod address range is invalid.
    #[error("invalid pod address range {range}: {reason}")]
    Pods { range: String, reason: String },
    /// Every default pod address range is routed elsewhere.
    #[error(
        "cannot choose a pod address range: all private ranges overlap routes of these machines; \
         pass a range that the nodes do not need with --pods"
    )]
    NoFreeRange,
    /// A directory holds a flock already; it was left as it is.
    #[error(
        "{} already contains a flock; choose another directory, or remove it if you no longer \
         need that flock",
        .path.display()
    )]
    FlockExists { path: PathBuf },
    /// The bundle is an operator's reduced one, without the CA's key.
    #[error(
        "{} has no ca.key, which is needed to issue, change or revoke keys: ask the holder of the \
         flock's original bundle, or pass that bundle with --flock",
        .path.display()
    )]
    NoAuthority { path: PathBuf },
    /// The kernel gave no random bytes.
    #[error("cannot get random numbers from the kernel")]
    Random,
    /// A signature does not verify, or its key belongs to no operator of this flock.
    #[error("signature not trusted: {reason}")]
    Untrusted { reason: String },
    /// A message is too long or cannot be decoded.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// The kind of message.
        what: &'static str,
        reason: String,
    },
    /// A TLS configuration was refused.
    #[error("invalid TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
}

impl Error {
    /// An [`Error::Io`].
    pub fn io(operation: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self::Io { operation, path: path.into(), source }
    }
}
