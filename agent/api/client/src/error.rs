//! The errors of API calls, and their stable codes.

use serde::{Deserialize, Serialize};

use crate::types::Failure;

macro_rules! codes {
    ($(#[doc = $doc:literal] $name:ident = $status:literal,)*) => {
        /// The stable reason of an error response. In JSON it is the variant's name.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub enum ErrorCode {
            $(#[doc = $doc] $name,)*
            /// A code that this build does not know.
            #[default]
            #[serde(other)]
            Unknown,
        }

        impl ErrorCode {
            /// Each code with its status and meaning. The most general code of a status is first.
            pub(crate) const TABLE: &[(Self, u16, &str)] = &[$((Self::$name, $status, $doc)),*];

            /// The HTTP status of responses with this code.
            #[must_use]
            pub fn status(self) -> u16 {
                match self {
                    $(Self::$name => $status,)*
                    Self::Unknown => 500,
                }
            }
        }
    };
}

codes! {
    /// The path, the query or the body is malformed.
    InvalidRequest = 400,
    /// The app's spec is invalid; the message lists the mistakes.
    InvalidSpec = 400,
    /// The caller lacks a grant, or the route is for another kind of caller.
    Forbidden = 403,
    /// The caller's key was removed or replaced, or has expired.
    KeyRevoked = 403,
    /// The invite is malformed or not of this flock.
    InvalidInvite = 403,
    /// The named object does not exist, or not on this node.
    NotFound = 404,
    /// This build lacks the route, or (status 405) the method. The object may well exist.
    NoSuchRoute = 404,
    /// The machine belongs to no flock yet.
    NotAdopted = 404,
    /// The upload stalled.
    Timeout = 408,
    /// The object's current state does not allow the request.
    Conflict = 409,
    /// A newer revision of the record exists. Read it and submit again.
    StaleRevision = 409,
    /// Another app has the service address. Choose another and submit again.
    AddressInUse = 409,
    /// The body exceeds a limit.
    TooLarge = 413,
    /// The image or blob is malformed or has the wrong digest.
    InvalidImage = 422,
    /// The registry refused the pull; it would refuse other nodes too.
    RegistryRefused = 424,
    /// Some nodes are too old for the request. Upgrade them first.
    UpgradeRequired = 426,
    /// An operation failed on the node.
    Internal = 500,
    /// The node could not reach another node, a pod or a registry.
    UpstreamFailed = 502,
    /// The node is busy or stopping. Retry, or ask another node.
    Unavailable = 503,
    /// The node could not store the data.
    InsufficientStorage = 507,
}

impl ErrorCode {
    /// The code of a response that has no known one: from an older node, or from a newer one.
    /// This is the only place that reads the wording of an API error.
    fn inferred(status: u16, message: &str) -> Self {
        if status == 404 && message.ends_with("no such call") {
            return Self::NoSuchRoute;
        }
        let general = Self::TABLE.iter().find(|(_, known, _)| *known == status);
        general.map_or(Self::Unknown, |(code, ..)| *code)
    }
}

/// A failed call of a node's API.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No connection could be made, so no request was sent.
    #[error("cannot reach {endpoint}: {reason}")]
    Unreachable { endpoint: String, reason: String },
    /// The connection failed or the response is unreadable. The request may have taken effect.
    #[error("{endpoint}: {what} failed: {reason}")]
    Request {
        endpoint: String,
        /// Method and path.
        what: String,
        reason: String,
    },
    /// The node answered with an error.
    #[error("{message}")]
    Refused { status: u16, code: ErrorCode, message: String },
    /// A request cannot be encoded, or a line of a stream cannot be decoded.
    #[error("malformed {what}: {reason}")]
    Malformed { what: &'static str, reason: String },
}

impl Error {
    /// The error that a node's response with this code gives.
    pub fn refused(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Refused { status: code.status(), code, message: message.into() }
    }

    /// The code, if the node answered with an error.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Reads an error response to the request `what`.
    pub(crate) fn of_response(what: &str, status: hyper::StatusCode, body: &[u8]) -> Self {
        let Failure { error: message, code } = serde_json::from_slice(body).unwrap_or_else(|_| {
            let error = format!("{what}: {status}: {}", String::from_utf8_lossy(body).trim());
            Failure { error, code: ErrorCode::Unknown }
        });
        let status = status.as_u16();
        let code = match code {
            ErrorCode::Unknown => ErrorCode::inferred(status, &message),
            known => known,
        };
        Self::Refused { status, code, message }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_response_gets_a_code() {
        for (status, body, code) in [
            (404, r#"{"error":"x","code":"NoSuchRoute"}"#, ErrorCode::NoSuchRoute),
            (404, r#"{"error":"no app no such call","code":"NotFound"}"#, ErrorCode::NotFound),
            (404, r#"{"error":"GET /v1/new: no such call"}"#, ErrorCode::NoSuchRoute),
            (404, r#"{"error":"no app a/b"}"#, ErrorCode::NotFound),
            (409, r#"{"error":"x","code":"OfALaterBuild"}"#, ErrorCode::Conflict),
            (400, "not JSON", ErrorCode::InvalidRequest),
            (418, "", ErrorCode::Unknown),
        ] {
            let status = hyper::StatusCode::from_u16(status).unwrap();
            let error = Error::of_response("GET /", status, body.as_bytes());
            assert_eq!(error.code(), Some(code), "{body}");
        }
    }
}
