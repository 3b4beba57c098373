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
        reason: Corruption,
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

/// What is wrong with a file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Corruption {
    /// Durable bytes do not match their checksum.
    Checksum,
    /// The first entry is not a header.
    NoHeader,
    /// An entry has a valid checksum but cannot be decoded.
    MalformedEntry,
    /// The header has a format version that this build does not know.
    NewerVersion,
    /// The header names another node.
    OtherNode,
    /// The file is larger than any log can be.
    TooLarge,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Checksum => "checksum mismatch",
            Self::NoHeader => "the cluster state log has no header",
            Self::MalformedEntry => "malformed entry in the cluster state log",
            Self::NewerVersion => "the cluster state log needs a later version of Quelea",
            Self::OtherNode => "the cluster state log was written by a node with another name",
            Self::TooLarge => "the cluster state log is too large",
        })
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Name { name } => {
                write!(f, "node name {name:?} is not 1 to 63 characters of a-z, 0-9 and -")
            }
            Error::Key { key } => {
                write!(f, "cluster state key {key:?} is not 1 to 255 printable ASCII characters")
            }
            Error::Body { key, len_bytes } => {
                let max = crate::BODY_MAX_BYTES;
                write!(f, "cluster state record {key} has {len_bytes} bytes; the limit is {max}")
            }
            Error::Stale { key, found: Some(rev) } => {
                write!(
                    f,
                    "write conflict: cluster state record {key} was changed meanwhile and is \
                     now at revision {}; try again",
                    rev.rev
                )
            }
            Error::Stale { key, found: None } => {
                write!(f, "cluster state record {key} does not exist")
            }
            Error::Exhausted { key } => {
                write!(
                    f,
                    "cannot update record {key} in the cluster state: its revision number has \
                     reached the maximum"
                )
            }
            Error::Quota { key, writer } => {
                write!(
                    f,
                    "record {key} refused: {writer} has reached its quota of storage in the \
                     cluster state"
                )
            }
            Error::Untrusted { key, writer } => {
                write!(
                    f,
                    "cluster state record {key} refused: {writer} may not write it, or has not \
                     signed it"
                )
            }
            Error::Payload { to, len_bytes } => {
                let max = crate::UNICAST_MAX_BYTES;
                write!(f, "message to node {to} has {len_bytes} bytes; the limit is {max}")
            }
            Error::NoSuchMember { name } => write!(f, "the flock has no node named {name}"),
            Error::WrongState { name, operation } => {
                write!(
                    f,
                    "cannot {operation} node {name} in its current state; `quelea node ls` \
                     shows whether the node is up"
                )
            }
            Error::HasKey { name } => write!(
                f,
                "node {name} cannot be forgotten while its key is valid: evict the node with \
                 `quelea flock key rotate --evict {name}`, which revokes the key and removes the \
                 node from the flock"
            ),
            Error::KeyRing { id, operation } => write!(
                f,
                "cannot {operation} gossip key {id} (an encryption key for traffic between \
                 nodes): the key is unknown, already present or in use, or the key ring is \
                 full"
            ),
            Error::File { operation, path, errno } => {
                let cause = std::io::Error::from_raw_os_error(*errno);
                write!(f, "cannot {operation} {}: {cause}", path.display())
            }
            Error::Corrupt { path, offset_bytes, reason } => write!(
                f,
                "{} cannot be used from byte {offset_bytes} on ({reason}); move it away to start this \
                 node with an empty log; it will get the data back from its peers",
                path.display()
            ),
            Error::InUse { path } => write!(
                f,
                "{} is in use by another process: stop that process, or give this node another \
                 directory",
                path.display()
            ),
            Error::Socket { operation, addr, errno } => {
                let cause = std::io::Error::from_raw_os_error(*errno);
                write!(f, "cannot {operation} on UDP {addr}: {cause}")
            }
            Error::Random => write!(f, "cannot get random bytes from the operating system"),
        }
    }
}

impl std::error::Error for Error {}
