//! What can go wrong with names, keys, files and calls. Errors of other crates are carried whole.

use std::fmt;
use std::path::{Path, PathBuf};

/// An error of a node or an operator. Each variant says what was attempted, on what, and why it failed.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed; nothing valid was left behind.
    Io {
        /// What was attempted: `read`, `write`, ...
        operation: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// A credential file has the wrong content.
    Credential {
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A certificate or key could not be made or read.
    Certificate { reason: String },
    /// The node's configuration has a wrong key or value.
    Config {
        path: PathBuf,
        /// What is wrong, with line and column where known.
        reason: String,
    },
    /// A name that may not name a node, an operator or a flock.
    Name { name: String },
    /// No range for the pods' addresses.
    Pods {
        /// What was asked for.
        range: String,
        reason: String,
    },
    /// A directory holds a flock already; it was left as it is.
    FlockExists { path: PathBuf },
    /// A bundle is an operator's: it lacks what the flock's trust rests on.
    NoAuthority { path: PathBuf },
    /// The kernel gave no random bytes.
    Random,
    /// A signature does not verify, or its key belongs to no operator of this flock.
    Untrusted {
        /// What was refused and why.
        reason: String,
    },
    /// A message has more bytes than allowed, or is not what its version says.
    Malformed {
        /// What it was meant to be.
        what: &'static str,
        /// Why it is not.
        reason: String,
    },
    /// A TLS configuration was refused.
    Tls(rustls::Error),
    /// No connection to a node's API came up; nothing was asked.
    Unreachable {
        /// The endpoint, as given.
        endpoint: String,
        reason: String,
    },
    /// Talking to a node's API failed.
    Request {
        /// The endpoint, as given.
        endpoint: String,
        /// What was asked: method and path.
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
                "{} has no ca.key, without which nobody issues, changes or ends a key of this flock: ask who keeps the flock's first bundle, or give that one by --flock",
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
