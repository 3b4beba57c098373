//! Errors of sealing and opening values.

use std::fmt;

use super::VALUE_BYTES_MAX;

/// An error about a sealed value. Nothing was written, and the error contains no secret data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SealError {
    /// The value is longer than [`VALUE_BYTES_MAX`].
    TooLong { bytes: usize },
    /// The rules of the circle do not fit beside the value.
    TooWide {
        /// The size that the record would have.
        bytes: usize,
        /// The value's part of it.
        value_bytes: usize,
    },
    /// No node or operator of this name has a sealing key.
    NoKey { who: String },
    /// A reader's public key is invalid.
    BadKey { key: [u8; 32] },
    /// No node belongs to the circle.
    Empty { circle: String },
    /// The value is not sealed for this key.
    NotAReader {
        /// Namespace, name and generation.
        what: String,
        circle: String,
    },
    /// The signed circle does not admit a node.
    NotAdmitted {
        node: String,
        /// Namespace, name and generation.
        what: String,
        circle: String,
    },
    /// The record was altered, or sealed under another binding.
    Altered {
        /// Namespace, name and generation.
        what: String,
    },
    /// The system gave no random bytes.
    Random,
}

impl fmt::Display for SealError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong { bytes } => write!(
                f,
                "the value has {bytes} bytes, {VALUE_BYTES_MAX} are allowed: split it, or put the non-secret parts into the image or a volume"
            ),
            Self::TooWide { bytes, value_bytes } => write!(
                f,
                "the value ({value_bytes} bytes) and its list of readers need {bytes} bytes, more than the limit: name the nodes by a label instead of one by one"
            ),
            Self::NoKey { who } => write!(
                f,
                "nothing can be sealed for {who}: the flock has no sealing key of that name. Is it misspelt, or was it evicted?"
            ),
            Self::BadKey { key } => {
                let key = crate::hex::encode(key);
                write!(
                    f,
                    "a key record has the invalid sealing key {key}: reissue that node's or operator's key"
                )
            }
            Self::Empty { circle } => write!(
                f,
                "no node may read the value: none matches {circle:?}. Labels count only as the authority has certified them"
            ),
            Self::NotAReader { what, circle } => write!(
                f,
                "{what} is not sealed for this key: it is for {circle}. A node that joined later gets the key from another reader, or an operator seals the value again"
            ),
            Self::NotAdmitted { node, what, circle } => {
                write!(f, "{node} may not read {what}: it is sealed for {circle}")
            }
            Self::Altered { what } => write!(
                f,
                "{what} does not open: its record was altered, or was sealed under another name or generation. Seal it again"
            ),
            Self::Random => {
                f.write_str("the system gave no random bytes for a new key: nothing was sealed")
            }
        }
    }
}

impl std::error::Error for SealError {}
