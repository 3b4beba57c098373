//! Errors in decoding records and messages.

use std::fmt;

/// Why bytes were not accepted. Nothing was changed when one of these is returned.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A record body or message ended inside a field.
    Truncated {
        /// What was decoded: `node record`, `offer`, ...
        what: &'static str,
    },
    /// A field is there but does not hold what its tag says.
    Field { what: &'static str, tag: u16 },
    /// A field of a later build that no reader may skip.
    Critical { what: &'static str, tag: u16 },
    /// More bytes or fields than the named bound allows.
    TooLarge {
        /// What was decoded or encoded.
        what: &'static str,
        size: usize,
        max: usize,
    },
    /// A version this build does not speak.
    Version { what: &'static str, found: u8 },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Truncated { what } => write!(f, "{what}: ends inside a field"),
            Error::Field { what, tag } => write!(f, "{what}: field {tag} does not decode"),
            Error::Critical { what, tag } => write!(
                f,
                "{what}: field {tag} is of a later build, and only a build that knows it may act on this: upgrade this one"
            ),
            Error::TooLarge { what, size, max } => {
                write!(f, "{what}: {size} is more than the {max} allowed")
            }
            Error::Version { what, found } => {
                write!(f, "{what}: version {found} is not spoken here")
            }
        }
    }
}

impl std::error::Error for Error {}
