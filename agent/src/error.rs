//! The error response of the API.

use std::fmt::Display;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use client::ErrorCode;
use client::types::Failure;

/// An error response: its code, which determines the status, and its message.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub(crate) struct ApiError(pub(crate) ErrorCode, pub(crate) String);

/// The result of a handler that answers with JSON.
pub(crate) type Answer<T> = Result<Json<T>, ApiError>;

impl ApiError {
    pub(crate) fn new(code: ErrorCode, error: impl Display) -> Self {
        Self(code, error.to_string())
    }

    /// The core thread has ended.
    pub(crate) fn stopping() -> Self {
        Self::new(
            ErrorCode::Unavailable,
            "the node's agent is stopping; retry, or use another node",
        )
    }

    /// A handler's helper thread ended without a result.
    pub(crate) fn interrupted<E>(_: E) -> Self {
        Self::new(ErrorCode::Internal, "a worker thread of the agent exited unexpectedly; retry")
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let Self(code, error) = self;
        let status = StatusCode::from_u16(code.status());
        (status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), Json(Failure { error, code }))
            .into_response()
    }
}
