//! Errors of sealing and opening values.

use super::VALUE_BYTES_MAX;

/// An error about a sealed value. Nothing was written, and the error contains no secret data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The value is longer than [`VALUE_BYTES_MAX`].
    #[error(
        "the secret has {bytes} bytes; the limit is {VALUE_BYTES_MAX}: split it, or put the \
         non-secret parts into the image or a volume"
    )]
    TooLong { bytes: usize },
    /// The rules of the circle do not fit beside the value.
    #[error(
        "the secret ({value_bytes} bytes) and its list of nodes need {bytes} bytes, more than the \
         limit: select the nodes by a label instead of by name"
    )]
    TooWide {
        /// The size that the record would have.
        bytes: usize,
        /// The value's part of it.
        value_bytes: usize,
    },
    /// No node or operator of this name has a sealing key.
    #[error(
        "cannot encrypt the secret for {who}: no node or operator of that name has an encryption \
         key; check the spelling, and whether it was evicted"
    )]
    NoKey { who: String },
    /// A reader's public key is invalid.
    #[error(
        "a node or operator has the invalid public encryption key {}; issue new credentials for it",
        crate::hex::encode(.key)
    )]
    BadKey { key: [u8; 32] },
    /// No node belongs to the circle.
    #[error(
        "cannot encrypt the secret: no node matches {circle:?} (--to). Only labels signed by the \
         flock's CA are matched; set one with `quelea node label NODE KEY=VALUE`"
    )]
    Empty { circle: String },
    /// The value is not sealed for this key.
    #[error(
        "cannot decrypt secret {what}: it was encrypted for {circle}, without this node's or \
         user's key. A newly joined node gets access from those nodes automatically; if the error \
         persists, run `quelea secret set` again"
    )]
    NotAReader {
        /// Namespace, name and generation.
        what: String,
        circle: String,
    },
    /// The signed circle does not admit a node.
    #[error(
        "node {node} may not read secret {what}: it is encrypted only for {circle}; change \
        that with `quelea secret set NAME --to NODES`"
    )]
    NotAdmitted {
        node: String,
        /// Namespace, name and generation.
        what: String,
        circle: String,
    },
    /// The record was altered, or sealed under another binding.
    #[error(
        "cannot decrypt secret {what}: the data was altered, or was encrypted under another name \
         or revision. Set the secret again"
    )]
    Altered {
        /// Namespace, name and generation.
        what: String,
    },
    /// The system gave no random bytes.
    #[error("cannot encrypt the secret: cannot get random numbers from the kernel")]
    Random,
}
