//! Errors in decoding and checking records and messages.

/// Why bytes were not accepted. Nothing was changed when one of these is returned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A record body or message ended inside a field.
    #[error("internal error: the scheduler rejected a truncated or malformed {what}")]
    Truncated {
        /// What was decoded: `node record`, `offer`, ...
        what: &'static str,
    },
    /// A field is there but does not hold what its tag says.
    #[error("internal error: the scheduler rejected a malformed {what} (field {tag})")]
    Field { what: &'static str, tag: u16 },
    /// A field of a later build that no reader may skip.
    #[error(
        "cannot read a {what} from a newer Quelea version (unknown field {tag}); upgrade this \
         node (see `quelea node upgrade --help`)"
    )]
    Critical { what: &'static str, tag: u16 },
    /// More bytes or fields than the named bound allows.
    #[error("internal error: the scheduler rejected a {what} of size {size}; the limit is {max}")]
    TooLarge {
        /// What was decoded or encoded.
        what: &'static str,
        size: usize,
        max: usize,
    },
    /// A version this build does not know.
    #[error(
        "the scheduler cannot read a {what} in format version {found}; bring all nodes to the \
         same Quelea version (see `quelea node upgrade --help`)"
    )]
    Version { what: &'static str, found: u8 },
    /// A node wrote a record that belongs to another node.
    #[error(
        "ignored a status update that node {writer} sent on behalf of another node; {writer} may \
         be faulty or compromised"
    )]
    WrongWriter { writer: String },
    /// The key of a claim does not end with a seat number.
    #[error("internal error: ignored a pod status whose key ends with {text:?}, not a number")]
    InvalidSeat { text: String },
    /// The body of a claim names another node or seat than its key.
    #[error(
        "internal error: ignored a pod status (entry {seat} of node {node}) that is stored under \
         the wrong key"
    )]
    WrongSeat { node: String, seat: u32 },
    /// The id of a claim is not one that its node can have made.
    #[error("internal error: ignored the status of pod {id:?}, which is not a pod of node {node}")]
    ForeignId { node: String, id: String },
}
