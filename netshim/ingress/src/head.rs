//! The head of a request on its way from a client to a replica, and of an answer on its way back.
//!
//! The parser of hyper refuses folded lines, a `Content-Length` that is no number and a `Transfer-Encoding` that does not end with `chunked`; beside
//! chunks it drops a length, and closes the connection behind such a request. What goes on is written anew, with a length or with chunks, never both: no replica sees two requests where this process saw one.

use std::net::IpAddr;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Request, Version};

/// Headers of one connection (RFC 9110, section 7.6.1).
const HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    // This process has said to go on as soon as it read the body.
    header::EXPECT,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::PROXY_AUTHENTICATE,
];
/// What a proxy says of a client. From a client itself it would be a lie.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const CLIENT_CERT: HeaderName = HeaderName::from_static("client-cert");

/// Whether only a proxy may set a header. CGI reads `X_Forwarded_For` as `X-Forwarded-For`.
fn is_reserved(name: &str) -> bool {
    if name.contains('_') {
        return is_reserved(&name.replace('_', "-"));
    }
    name.starts_with("x-forwarded-")
        || matches!(name, "forwarded" | "x-real-ip" | "client-cert" | "client-cert-chain")
}

/// The host name that a request is for, in lower case and without its port. `None`: it has none, or several, and servers disagree on which one counts.
#[must_use]
pub fn host<B>(request: &Request<B>) -> Option<String> {
    let mut named = request.headers().get_all(header::HOST).iter();
    let (first, second) = (named.next(), named.next());
    let of_header = |value: &HeaderValue| Authority::try_from(value.as_bytes()).ok();
    let authority = match (request.uri().authority(), first, second) {
        (_, _, Some(_)) | (None, None, None) => return None,
        // HTTP/2 has it there, and the header only if somebody has translated the request.
        (Some(authority), Some(value), None) if !same(authority, &of_header(value)?) => {
            return None;
        }
        (Some(authority), ..) => authority.clone(),
        (None, Some(value), None) => of_header(value)?,
    };
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    (!host.is_empty() && !authority.as_str().contains('@')).then_some(host)
}

fn same(one: &Authority, other: &Authority) -> bool {
    one.as_str().eq_ignore_ascii_case(other.as_str())
}

/// The protocol that a client of HTTP/1.1 would go on with, as a WebSocket does.
#[must_use]
pub fn upgrade(version: Version, headers: &HeaderMap) -> Option<HeaderValue> {
    let asked =
        tokens(headers, &header::CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let to = headers.get(header::UPGRADE).filter(|_| asked && version == Version::HTTP_11)?;
    // `h2c` is between two neighbours: the replica's HTTP/2 is asked for by `grpc`.
    (!to.as_bytes().eq_ignore_ascii_case(b"h2c")).then(|| to.clone())
}

fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Takes away what was meant for this connection alone.
pub fn end_connection(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> =
        tokens(headers, &header::CONNECTION).filter_map(|token| token.parse().ok()).collect();
    // With these a client could have a replica see a request without what it is known by.
    let kept = [header::HOST, header::CONTENT_LENGTH, header::AUTHORIZATION, header::COOKIE];
    for name in named.iter().filter(|name| !kept.contains(name)).chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}

/// HTTP/2 may send cookies one by one, HTTP/1.1 has one line of them (RFC 9113, section 8.2.3).
pub fn join_cookies(headers: &mut HeaderMap) {
    let mut all = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes);
    if let (Some(first), Some(second)) = (all.next(), all.next()) {
        let rest: Vec<&[u8]> = [first, second].into_iter().chain(all).collect();
        // Of parts that are headers the whole is one.
        if let Ok(joined) = HeaderValue::from_bytes(&rest.join(&b"; "[..])) {
            headers.insert(header::COOKIE, joined);
        }
    }
}

/// Says who asks, instead of what the client says of that.
pub fn forward(headers: &mut HeaderMap, client: IpAddr, host: &HeaderValue, https: bool) {
    let forged: Vec<_> =
        headers.keys().filter(|name| is_reserved(name.as_str())).cloned().collect();
    for name in forged {
        headers.remove(name);
    }
    // An address is visible ASCII.
    if let Ok(client) = HeaderValue::from_str(&client.to_canonical().to_string()) {
        headers.insert(FORWARDED_FOR, client);
    }
    headers.insert(FORWARDED_HOST, host.clone());
    let proto = if https { "https" } else { "http" };
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(proto));
}

/// Whether a replica is asked by HTTP/2, as gRPC needs it.
#[must_use]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    kind.is_some_and(|kind| {
        kind.strip_prefix(b"application/grpc")
            .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(uri: &str, headers: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::builder().uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn a_request_names_one_host() {
        for (uri, headers, host) in [
            ("/", &[("host", "Shop.Example.com:8443")][..], Some("shop.example.com")),
            ("/", &[("host", "a.com.")], Some("a.com")),
            ("https://a.com/", &[], Some("a.com")),
            ("http://a.com/", &[("host", "A.com")], Some("a.com")),
            ("http://a.com/", &[("host", "b.com")], None),
            ("/", &[], None),
            ("/", &[("host", "a.com"), ("host", "b.com")], None),
            ("/", &[("host", "a.com"), ("host", "a.com")], None),
            ("/", &[("host", "user@a.com")], None),
            ("/", &[("host", "a.com/x")], None),
        ] {
            let found = super::host(&request(uri, headers));
            assert_eq!(found.as_deref(), host, "{uri} {headers:?}");
        }
    }

    #[test]
    fn a_client_does_not_say_who_it_is() {
        let mut headers = request(
            "/",
            &[
                ("x-forwarded-for", "127.0.0.1"),
                ("x-forwarded-for", "10.0.0.1"),
                ("X_Forwarded_For", "127.0.0.1"),
                ("x-forwarded-user", "admin"),
                ("client-cert", ":AA==:"),
                ("x-real-ip", "127.0.0.1"),
                ("forwarded", "for=127.0.0.1"),
                ("x-forwarded-proto", "https"),
                ("x-own_header", "stays"),
                ("connection", "close, x-secret, Authorization, upgrade"),
                ("x-secret", "1"),
                ("authorization", "Basic x"),
                ("upgrade", "websocket"),
                ("te", "trailers"),
                ("expect", "100-continue"),
                ("transfer-encoding", "chunked"),
            ],
        )
        .into_parts()
        .0
        .headers;
        assert_eq!(upgrade(Version::HTTP_11, &headers).unwrap(), "websocket");
        assert_eq!(upgrade(Version::HTTP_2, &headers), None);
        end_connection(&mut headers);
        let host = HeaderValue::from_static("a.com");
        forward(&mut headers, "::ffff:192.0.2.1".parse().unwrap(), &host, false);
        let mut left: Vec<String> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        left.sort();
        assert_eq!(
            left,
            [
                "authorization: Basic x",
                "x-forwarded-for: 192.0.2.1",
                "x-forwarded-host: a.com",
                "x-forwarded-proto: http",
                "x-own_header: stays",
            ]
        );
    }

    #[test]
    fn grpc_is_told_by_its_type() {
        for (kind, grpc) in [
            ("application/grpc", true),
            ("application/grpc+proto", true),
            ("application/grpc-web", false),
            ("application/json", false),
        ] {
            let request = request("/", &[("content-type", kind)]);
            assert_eq!(is_grpc(request.headers()), grpc, "{kind}");
        }
    }
}
