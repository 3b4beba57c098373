//! The crate's errors.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::map::Rev;

/// Errors of the gossip crate. Unless a variant says otherwise nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A node name is not `[a-z0-9-]{1,63}`.
    Name { name: String },
    /// A map key is empty, too long, or holds a byte outside printable ASCII.
    Key { key: String },
    /// A map body is longer than [`crate::BODY_MAX_BYTES`].
    Body { key: String, len_bytes: usize },
    /// A conditional put found another version than the caller had read.
    Stale {
        key: String,
        /// The current version; `None` if the key is absent.
        found: Option<Rev>,
    },
    /// The revision counter of a key cannot grow further.
    Exhausted { key: String },
    /// A writer, or the whole map, has reached its quota.
    Quota { key: String, writer: String },
    /// The writer may not write this key, or did not sign this record.
    Untrusted {
        key: String,
        /// The claimed writer.
        writer: String,
    },
    /// A unicast payload is longer than [`crate::UNICAST_MAX_BYTES`].
    Payload { to: String, len_bytes: usize },
    /// No member of that name is known.
    NoSuchMember { name: String },
    /// The member's state forbids the operation: forgetting a live member, or sending to one that
    /// left.
    WrongState { name: String, operation: &'static str },
    /// The member has a key, so only deleting that key removes it.
    HasKey { name: String },
    /// The key ring has no such key, is full, or the key is the one in use.
    KeyRing { id: u8, operation: &'static str },
    /// A file operation failed. After a failed write or fsync the log is never written again; a new
    /// one replaces it as soon as possible.
    File {
        operation: &'static str,
        path: PathBuf,
        /// 0 if the error had no errno.
        errno: i32,
    },
    /// A file is corrupt. It is left untouched for inspection.
    Corrupt {
        path: PathBuf,
        /// Offset of the first bad byte range.
        offset_bytes: u64,
        reason: &'static str,
    },
    /// Another process has locked the log's directory.
    InUse { path: PathBuf },
    /// A socket operation failed.
    Socket {
        operation: &'static str,
        /// The local address.
        addr: SocketAddr,
        errno: i32,
    },
    /// The operating system gave no random bytes.
    Random,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Name { name } => {
                write!(f, "node name {name:?} is not 1 to 63 characters of a-z, 0-9 and -")
            }
            Error::Key { key } => {
                write!(f, "map key {key:?} is not 1 to 255 printable ASCII characters")
            }
            Error::Body { key, len_bytes } => {
                let max = crate::BODY_MAX_BYTES;
                write!(f, "body of {key} has {len_bytes} bytes, the limit is {max}")
            }
            Error::Stale { key, found: Some(rev) } => {
                write!(f, "{key} was changed meanwhile and is now at revision {}", rev.rev)
            }
            Error::Stale { key, found: None } => write!(f, "{key} does not exist"),
            Error::Exhausted { key } => write!(f, "the revision counter of {key} is exhausted"),
            Error::Quota { key, writer } => {
                write!(f, "{key} refused: {writer} holds as many records or bytes as allowed")
            }
            Error::Untrusted { key, writer } => {
                write!(f, "{key} refused: {writer} may not write it, or has not signed it")
            }
            Error::Payload { to, len_bytes } => {
                let max = crate::UNICAST_MAX_BYTES;
                write!(f, "message of {len_bytes} bytes to {to}, the limit is {max}")
            }
            Error::NoSuchMember { name } => write!(f, "no member is named {name}"),
            Error::WrongState { name, operation } => {
                write!(f, "cannot {operation} {name} in its current state")
            }
            Error::HasKey { name } => write!(
                f,
                "{name} cannot be forgotten while its key is valid: evict it, and every node forgets it"
            ),
            Error::KeyRing { id, operation } => write!(f, "cannot {operation} gossip key {id}"),
            Error::File { operation, path, errno } => {
                let cause = std::io::Error::from_raw_os_error(*errno);
                write!(f, "{operation} {}: {cause}", path.display())
            }
            Error::Corrupt { path, offset_bytes, reason } => write!(
                f,
                "{} cannot be used from byte {offset_bytes} on ({reason}); move it away to start this \
                 node with an empty log; it will get the data back from its peers",
                path.display()
            ),
            Error::InUse { path } => write!(
                f,
                "{} is in use by another process: end that one first, or give this node another \
                 directory",
                path.display()
            ),
            Error::Socket { operation, addr, errno } => {
                let cause = std::io::Error::from_raw_os_error(*errno);
                write!(f, "{operation} on UDP {addr}: {cause}")
            }
            Error::Random => write!(f, "the operating system gave no random bytes"),
        }
    }
}

impl std::error::Error for Error {}
