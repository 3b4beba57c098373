//! Errors about names, keys, credential files and API calls.

use std::fmt;
use std::path::{Path, PathBuf};

/// An error of a node or an operator. Each variant names the operation, its object and the cause.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed; nothing valid was left behind.
    Io { operation: &'static str, path: PathBuf, source: std::io::Error },
    /// A credential file has the wrong content.
    Credential { path: PathBuf, reason: String },
    /// A certificate or key could not be made or read.
    Certificate { reason: String },
    /// The node's configuration has a wrong key or value.
    Config {
        path: PathBuf,
        /// The problem, with line and column where known.
        reason: String,
    },
    /// An invalid name for a node, an operator or a flock.
    Name { name: String },
    /// The pod address range is invalid, or none is free.
    Pods { range: String, reason: String },
    /// A directory holds a flock already; it was left as it is.
    FlockExists { path: PathBuf },
    /// The bundle is an operator's reduced one, without the CA's key.
    NoAuthority { path: PathBuf },
    /// The kernel gave no random bytes.
    Random,
    /// A signature does not verify, or its key belongs to no operator of this flock.
    Untrusted { reason: String },
    /// A message is too long or cannot be decoded.
    Malformed {
        /// The kind of message.
        what: &'static str,
        reason: String,
    },
    /// A TLS configuration was refused.
    Tls(rustls::Error),
    /// No connection to a node's API could be made, so no request was sent.
    Unreachable { endpoint: String, reason: String },
    /// A request to a node's API failed.
    Request {
        endpoint: String,
        /// Method and path.
        what: String,
        reason: String,
    },
    /// A node answered with an error.
    Refused { status: u16, message: String },
}

impl Error {
    pub fn io(operation: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self::Io { operation, path: path.into(), source }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { operation, path, source } => {
                write!(f, "cannot {operation} {}: {source}", path.display())
            }
            Self::Credential { path, reason } => write!(f, "{}: {reason}", path.display()),
            Self::Certificate { reason } => write!(f, "certificate: {reason}"),
            Self::Config { path, reason } => write!(f, "{}: {reason}", path.display()),
            Self::Name { name } => write!(
                f,
                "{name:?} cannot be a name: 1 to 63 of a-z, 0-9 and '-', no '-' at the ends"
            ),
            Self::Pods { range, reason } => write!(f, "addresses for pods, {range}: {reason}"),
            Self::FlockExists { path } => write!(
                f,
                "{} holds a flock already; choose another directory, or remove it if you mean to lose that flock",
                path.display()
            ),
            Self::NoAuthority { path } => write!(
                f,
                "{} has no ca.key, which is needed to issue, change or revoke keys: ask the holder of the flock's original bundle, or pass that bundle with --flock",
                path.display()
            ),
            Self::Random => write!(f, "the kernel gave no random bytes"),
            Self::Untrusted { reason } => write!(f, "not trusted: {reason}"),
            Self::Malformed { what, reason } => write!(f, "malformed {what}: {reason}"),
            Self::Tls(error) => write!(f, "TLS: {error}"),
            Self::Unreachable { endpoint, reason } => {
                write!(f, "cannot reach {endpoint}: {reason}")
            }
            Self::Request { endpoint, what, reason } => {
                write!(f, "{endpoint}: {what} failed: {reason}")
            }
            Self::Refused { message, .. } => write!(f, "{message}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            Self::Tls(error) => Some(error),
            _ => None,
        }
    }
}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(error)
    }
}
