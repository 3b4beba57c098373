//! Errors in decoding and checking records and messages.

/// Why bytes were not accepted. Nothing was changed when one of these is returned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A record body or message ended inside a field.
    #[error("{what} is truncated or malformed")]
    Truncated {
        /// What was decoded: `node record`, `offer`, ...
        what: &'static str,
    },
    /// A field is there but does not hold what its tag says.
    #[error("the {what} is malformed: cannot decode field {tag}")]
    Field { what: &'static str, tag: u16 },
    /// A field of a later build that no reader may skip.
    #[error("{what} has the required field {tag} from a newer version; upgrade this node")]
    Critical { what: &'static str, tag: u16 },
    /// More bytes or fields than the named bound allows.
    #[error("{what} is too large: size {size} exceeds the limit of {max}")]
    TooLarge {
        /// What was decoded or encoded.
        what: &'static str,
        size: usize,
        max: usize,
    },
    /// A version this build does not know.
    #[error(
        "{what} has the unsupported format version {found}; check that all nodes run \
             compatible Quelea versions"
    )]
    Version { what: &'static str, found: u8 },
    /// A node wrote a record that belongs to another node.
    #[error("node {writer} tried to write a scheduler record that belongs to another node")]
    WrongWriter { writer: String },
    /// The key of a claim does not end with a seat number.
    #[error("malformed pod record: its key ends with {text:?} instead of a number")]
    InvalidSeat { text: String },
    /// The body of a claim names another node or seat than its key.
    #[error(
        "malformed pod record: it claims to be record {seat} of node {node}, but is stored \
             under another key"
    )]
    WrongSeat { node: String, seat: u32 },
    /// The id of a claim is not one that its node can have made.
    #[error("malformed pod record: pod ID {id:?} does not belong to node {node}")]
    ForeignId { node: String, id: String },
}
