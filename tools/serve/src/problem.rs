//! The errors of requests.

use axum::Json;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use ops_context::failure::{self, Code};
use ops_deploy::release::OutdatedPlan;
use ops_deploy::release::revisions::RevisionChanged;

/// Why a request has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ErrorCode")]
pub(super) enum Reason {
    BadRequest,
    Unauthorized,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    Hazard,
    Conflict,
    ReleaseFailed,
    RevisionChanged,
    TooLarge,
    Refused,
    TooManyRequests,
    Internal,
    NodeFailed,
    Unavailable,
}

impl Reason {
    /// Each with its status and its meaning.
    pub(super) const TABLE: [(Self, u16, &str); 15] = [
        (Self::BadRequest, 400, "A parameter or the body is malformed."),
        (Self::Unauthorized, 401, "The token is missing, unknown, expired or revoked."),
        (Self::Forbidden, 403, "The role lacks a right, or the request is from another site."),
        (Self::NotFound, 404, "There is no such object or route."),
        (Self::MethodNotAllowed, 405, "The route has no such method."),
        (Self::Hazard, 409, "The change could cost data or a route; see `hazards`."),
        (Self::Conflict, 409, "Another change or object is in the way."),
        (Self::ReleaseFailed, 409, "The change was submitted, and has failed."),
        (Self::RevisionChanged, 412, "The project is not at the revision of `If-Match`."),
        (Self::TooLarge, 413, "The body is too large, or its files take too much memory or time."),
        (Self::Refused, 422, "The files are invalid, or the change is not possible."),
        (Self::TooManyRequests, 429, "A limit is reached; repeat after `Retry-After`."),
        (Self::Internal, 500, "The service has a bug."),
        (Self::NodeFailed, 502, "A node has failed in mid-request. A change may be in effect."),
        (Self::Unavailable, 503, "No node answers, or the sign-in provider does not."),
    ];

    pub(super) fn status(self) -> StatusCode {
        let code = Self::TABLE.iter().find(|(reason, ..)| *reason == self).map(|it| it.1);
        let status = code.and_then(|code| StatusCode::from_u16(code).ok());
        status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

/// An effect that needs your consent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Hazard {
    /// The word that accepts it in the parameter `force`.
    pub(super) name: String,
    pub(super) message: String,
}

impl From<&failure::Hazard> for Hazard {
    fn from(hazard: &failure::Hazard) -> Self {
        Self { name: hazard.word.to_owned(), message: hazard.text.clone() }
    }
}

/// The body of every response with a status of 400 or more.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
#[schemars(rename = "Error")]
pub(super) struct Problem {
    pub(super) code: Reason,
    /// The cause and the way out, for people. Its wording may change.
    pub(super) message: String,
    /// Empty unless the code is `hazard`.
    pub(super) hazards: Vec<Hazard>,
    /// Details, such as the mistakes of a file with their lines.
    pub(super) notes: Vec<String>,
}

impl Problem {
    pub(super) fn new(code: Reason, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hazards: Vec::new(), notes: Vec::new() }
    }

    pub(super) fn internal() -> Self {
        Self::new(Reason::Internal, "internal error: the operation has ended without a result")
    }

    /// As the page and a browser show it.
    pub(super) fn into_text(self) -> (StatusCode, String) {
        (self.code.status(), self.message)
    }
}

pub(super) fn bad_request(message: impl Into<String>) -> Problem {
    Problem::new(Reason::BadRequest, message)
}

pub(super) fn unauthorized(message: impl Into<String>) -> Problem {
    Problem::new(Reason::Unauthorized, message)
}

pub(super) fn forbidden(message: impl Into<String>) -> Problem {
    Problem::new(Reason::Forbidden, message)
}

impl From<anyhow::Error> for Problem {
    fn from(error: anyhow::Error) -> Self {
        if let Some(problem) = error.downcast_ref::<Self>() {
            return problem.clone();
        }
        let hazards = Vec::from_iter(failure::hazards(&error).iter().map(Hazard::from));
        let call = error.chain().find_map(|cause| cause.downcast_ref::<client::Error>());
        let code = match (Code::of(&error), call) {
            _ if !hazards.is_empty() => Reason::Hazard,
            (Code::Missing, _) => Reason::NotFound,
            (Code::Forbidden, _) => Reason::Forbidden,
            (Code::Unreachable, _) => Reason::Unavailable,
            _ if error.is::<RevisionChanged>() => Reason::RevisionChanged,
            (_, Some(client::Error::Refused { status: 409, .. })) => Reason::Conflict,
            (_, Some(client::Error::Refused { status: 429, .. })) => Reason::TooManyRequests,
            (_, Some(client::Error::Refused { status: ..500, .. })) => Reason::Refused,
            (_, Some(_)) => Reason::NodeFailed,
            _ if error.is::<OutdatedPlan>() => Reason::Conflict,
            _ => Reason::Refused,
        };
        Self { hazards, ..Self::new(code, format!("{error:#}")) }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let header = match self.code {
            Reason::Unauthorized => Some((header::WWW_AUTHENTICATE, "Bearer")),
            Reason::TooManyRequests | Reason::Unavailable => Some((header::RETRY_AFTER, "2")),
            _ => None,
        };
        let header = header.map(|(name, value)| [(name, HeaderValue::from_static(value))]);
        (self.code.status(), header, Json(self)).into_response()
    }
}

pub(super) async fn no_route(uri: Uri) -> Problem {
    let message = format!("there is no route {}; /openapi.json lists them", uri.path());
    Problem::new(Reason::NotFound, message)
}

pub(super) async fn no_method(method: Method, uri: Uri) -> Problem {
    let message = format!("{} does not take {method}; see /openapi.json", uri.path());
    Problem::new(Reason::MethodNotAllowed, message)
}
