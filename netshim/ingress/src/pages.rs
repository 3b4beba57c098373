//! Responses that the ingress generates itself: error pages, redirects and ACME challenges.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{
    CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE,
};
use hyper::{Response, StatusCode};

const BASIC: &str = "Basic realm=\"Restricted\", charset=\"UTF-8\"";

/// An error page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// The request is invalid or ambiguous.
    Malformed,
    /// Apps could read the path as that of another route.
    AmbiguousPath,
    /// The body has a transfer coding other than `chunked`.
    UnknownCoding,
    /// No route matches the host and path.
    NoApp,
    /// The client's address is not allowed.
    Forbidden,
    /// No replica accepts connections.
    NoReplica,
    /// A replica closed the connection.
    BadGateway,
    /// The client paused its upload for too long.
    UploadTimeout,
    /// The request body exceeds the route's limit.
    TooLarge,
    /// The route requires a client certificate.
    NoCertificate,
    /// The route requires a client certificate, but the handshake was for another name.
    Misdirected,
    /// The route requires a user and password.
    Unauthorized,
    /// The authentication service is unknown, down or too slow.
    AuthUnavailable,
    TooManyRequests {
        wait_s: u64,
    },
    /// A replica's response is not HTTP, or its head is too large.
    InvalidResponse,
    /// The TLS handshake with a replica failed.
    BackendTls,
}

impl std::fmt::Display for Page {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.message().1)
    }
}

impl std::error::Error for Page {}

impl Page {
    fn message(self) -> (StatusCode, &'static str) {
        match self {
            Self::Malformed => (StatusCode::BAD_REQUEST, "This request is malformed."),
            Self::AmbiguousPath => (
                StatusCode::BAD_REQUEST,
                "This path is ambiguous. Check its letter case, and write it without `..`, `;`, `\\` and encoded slashes.",
            ),
            Self::UnknownCoding => {
                (StatusCode::NOT_IMPLEMENTED, "Only the transfer coding `chunked` is supported.")
            }
            Self::NoApp => (StatusCode::NOT_FOUND, "No app answers at this address."),
            Self::Forbidden => {
                (StatusCode::FORBIDDEN, "Access from your IP address is not allowed.")
            }
            Self::NoReplica => (
                StatusCode::SERVICE_UNAVAILABLE,
                "This app is not running at the moment. Try again soon.",
            ),
            Self::BadGateway => {
                (StatusCode::BAD_GATEWAY, "The app ended the connection without an answer.")
            }
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "This request is too large."),
            Self::NoCertificate => (StatusCode::FORBIDDEN, "This app needs a client certificate."),
            Self::Misdirected => (
                StatusCode::MISDIRECTED_REQUEST,
                "This TLS connection was opened for another host \
                    name. Reconnect and try again.",
            ),
            Self::Unauthorized => (StatusCode::UNAUTHORIZED, "This app needs a user and password."),
            Self::AuthUnavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "The authentication service of this app does not answer. Try again soon.",
            ),
            Self::TooManyRequests { .. } => {
                (StatusCode::TOO_MANY_REQUESTS, "Too many requests. Try again later.")
            }
            Self::InvalidResponse => (
                StatusCode::BAD_GATEWAY,
                "The app's answer is not valid HTTP, or its headers are too large.",
            ),
            Self::BackendTls => (StatusCode::BAD_GATEWAY, "The TLS handshake with the app failed."),
            Self::UploadTimeout => (StatusCode::REQUEST_TIMEOUT, "The request timed out."),
        }
    }

    pub(crate) fn response(self) -> Response<Full<Bytes>> {
        let (status, message) = self.message();
        let text = format!("{} {message}\n", status.as_u16());
        let mut response = Response::new(Full::new(Bytes::from(text)));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers
            .insert(CONTENT_TYPE, const { HeaderValue::from_static("text/plain; charset=utf-8") });
        headers.extend(match self {
            // The following bytes may be part of the malformed request.
            Self::Malformed => Some((CONNECTION, const { HeaderValue::from_static("close") })),
            Self::NoReplica | Self::AuthUnavailable => Some((RETRY_AFTER, 2.into())),
            Self::TooManyRequests { wait_s } => Some((RETRY_AFTER, wait_s.into())),
            Self::Unauthorized => {
                Some((WWW_AUTHENTICATE, const { HeaderValue::from_static(BASIC) }))
            }
            _ => None,
        });
        response
    }
}

pub(crate) fn redirect(status: u16, location: String) -> Result<Response<Full<Bytes>>, Page> {
    let response = Response::builder().status(status).header(LOCATION, location);
    response.body(Full::default()).map_err(|_| Page::Malformed)
}

/// The answer to any HTTP-01 challenge (RFC 8555, section 8.3). Only base64url is echoed.
pub(crate) fn challenge(token: &str, thumbprint: &str) -> Response<Full<Bytes>> {
    if !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')) {
        return Page::NoApp.response();
    }
    let mut response = Response::new(Full::from(format!("{token}.{thumbprint}")));
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("text/plain") });
    response
}
