//! Responses that the ingress generates itself: error pages, redirects and ACME challenges.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER};
use hyper::{Response, StatusCode, Uri};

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
    /// A replica closed the connection or sent invalid HTTP.
    BadGateway,
    /// The client paused its upload for too long.
    UploadTimeout,
    /// The request body exceeds the route's limit.
    TooLarge,
    /// The route requires a client certificate.
    NoCertificate,
    /// The route requires a client certificate, but the handshake was for another name.
    Misdirected,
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
        if self == Self::Malformed {
            // The following bytes may be part of the malformed request.
            headers.insert(CONNECTION, const { HeaderValue::from_static("close") });
        }
        if self == Self::NoReplica {
            headers.insert(RETRY_AFTER, const { HeaderValue::from_static("2") });
        }
        response
    }
}

/// Redirects from HTTP to HTTPS, preserving the method.
pub(crate) fn redirect(host: &str, uri: &Uri) -> Response<Full<Bytes>> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let Ok(location) = format!("https://{host}{path}").try_into() else {
        return Page::Malformed.response();
    };
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(LOCATION, location);
    response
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
