//! The copy of a request that is sent if the connection breaks before a response.

use hyper::body::Body as _;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};

use crate::body::Upload;

/// Enough for the headers of most requests without cookies.
const FIELDS_BYTES: usize = 512;

/// Few copies are ever used. As text, one needs no reference count for each name and value.
pub(super) struct RequestCopy {
    method: Method,
    uri: Uri,
    /// Names and values, each followed by a line feed, which neither can contain.
    fields: Vec<u8>,
}

impl RequestCopy {
    /// `None` unless the request is safe and has no body.
    pub(super) fn of(request: &Request<Upload>) -> Option<Self> {
        let is_safe = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        if !is_safe || !request.body().is_end_stream() {
            return None;
        }
        let mut fields = Vec::with_capacity(FIELDS_BYTES);
        for (name, value) in request.headers() {
            for text in [name.as_ref(), value.as_bytes()] {
                fields.extend_from_slice(text);
                fields.push(b'\n');
            }
        }
        Some(Self { method: request.method().clone(), uri: request.uri().clone(), fields })
    }

    /// The fields were valid before, so this is never `None`.
    pub(super) fn into_request(self) -> Option<Request<Upload>> {
        let mut request = Request::new(Upload::default());
        (*request.method_mut(), *request.uri_mut()) = (self.method, self.uri);
        let mut texts = self.fields.split(|byte| *byte == b'\n');
        while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
            let (name, value) = (HeaderName::from_bytes(name), HeaderValue::from_bytes(value));
            request.headers_mut().append(name.ok()?, value.ok()?);
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_head_of_a_safe_request() {
        let request = |method| {
            let request = Request::builder().method(method).uri("/a?b").header("x-list", "1");
            let request = request.header("x-empty", "").header("x-list", &b"\xff:\t2"[..]);
            request.body(Upload::default()).unwrap()
        };
        let original = request(Method::HEAD);
        let copy = RequestCopy::of(&original).unwrap().into_request().unwrap();
        assert_eq!((copy.method(), copy.uri()), (original.method(), original.uri()));
        assert_eq!(copy.headers(), original.headers());
        assert!(RequestCopy::of(&request(Method::DELETE)).is_none());
    }
}
