//! Header rewriting for proxied requests and responses.
//!
//! hyper's parser refuses folded lines, a non-numeric `Content-Length`, and a `Transfer-Encoding`
//! that does not end in `chunked`. If a request has both headers, it drops the length and closes
//! the connection afterwards. Forwarded requests are serialized anew with exactly one framing,
//! which prevents request smuggling.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr};

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Version};

/// Headers that describe the client. A client's own values are untrusted.
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub(crate) const CLIENT_CERT: HeaderName = HeaderName::from_static("client-cert");

/// A request's host name, in lower case and without the port. `None` if it has none, or several,
/// since servers disagree on which one counts.
pub(crate) fn host(request: &Parts) -> Option<String> {
    let mut named = request.headers.get_all(header::HOST).iter();
    let (first, second) = (named.next(), named.next());
    let authority = match (request.uri.authority().map(Authority::as_str), first, second) {
        (_, _, Some(_)) | (None, None, None) => return None,
        // HTTP/2 uses `:authority`. A `Host` header, as in a translated request, must agree.
        (Some(one), Some(other), None) if !one.as_bytes().eq_ignore_ascii_case(other.as_ref()) => {
            return None;
        }
        (Some(authority), ..) => authority,
        (None, Some(value), None) => std::str::from_utf8(value.as_bytes()).ok()?,
    };
    // Apps split `a.com:1,b.com` or `x,b.com` in ways of their own, and may find another host.
    let without_digits = authority.trim_end_matches(|c: char| c.is_ascii_digit());
    let host = without_digits.strip_suffix(':').unwrap_or(authority);
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &[u8]| {
        !label.is_empty() && label.iter().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(b))
    };
    let ipv6 = || host.strip_prefix('[')?.strip_suffix(']')?.parse::<Ipv6Addr>().ok();
    (name.as_bytes().split(|b| *b == b'.').all(is_label) || ipv6().is_some())
        .then(|| name.to_ascii_lowercase())
}

/// The protocol that an HTTP/1.1 client wants to upgrade to, such as WebSocket.
pub(crate) fn upgrade(version: Version, headers: &HeaderMap) -> Option<HeaderValue> {
    let is_asked =
        || tokens(headers, &header::CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let to = headers.get(header::UPGRADE).filter(|_| version == Version::HTTP_11 && is_asked())?;
    // A tunnel that carries HTTP would take requests past the routes.
    let carries_http = |protocol: &str| {
        let name = protocol.trim().split(['/', '-', ' ', ';']).next().unwrap_or_default();
        ["h2c", "h2", "http", "tls"].iter().any(|known| name.eq_ignore_ascii_case(known))
    };
    (!to.to_str().ok()?.split(',').any(carries_http)).then(|| to.clone())
}

/// Whether a body has a transfer coding besides the one `chunked` that hyper removes. The header is
/// not forwarded, so the app would take the coded bytes for the content.
pub(crate) fn has_unknown_coding(headers: &HeaderMap) -> bool {
    tokens(headers, &header::TRANSFER_ENCODING).filter(|coding| !coding.is_empty()).count() > 1
}

/// Removes the headers that some frameworks prefer to the request's path.
pub(crate) fn strip_path_overrides(headers: &mut HeaderMap) {
    remove_if(headers, |name| matches!(name, "x-original-url" | "x-rewrite-url"));
}

/// Removes the fields that only a proxy may set.
pub(crate) fn strip_reserved(headers: &mut HeaderMap) {
    remove_if(headers, |name| {
        name.starts_with("x-forwarded-")
            || matches!(name, "forwarded" | "x-real-ip" | "client-cert" | "client-cert-chain")
    });
}

/// CGI and PHP read `X_Forwarded_For` and `X.Forwarded.For` as `X-Forwarded-For`.
pub(crate) fn canonical(name: &str) -> Cow<'_, str> {
    match name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        true => name.into(),
        false => name.replace(|c: char| !c.is_ascii_alphanumeric(), "-").into(),
    }
}

/// Sets headers, or removes those with an empty value, in all their spellings.
pub(crate) fn apply(headers: &mut HeaderMap, changes: &[(String, String)]) {
    for (name, value) in changes {
        remove_if(headers, |other| other == canonical(name));
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value))
            && !value.is_empty()
        {
            headers.insert(name, value);
        }
    }
}

/// Adds cookies before a response's own. Of two with one name a browser keeps the later, so an app
/// can still end a session.
pub(crate) fn prepend_cookies(headers: &mut HeaderMap, mut cookies: Vec<HeaderValue>) {
    if cookies.is_empty() {
        return;
    }
    cookies.extend(headers.get_all(header::SET_COOKIE).iter().cloned());
    headers.remove(header::SET_COOKIE);
    for cookie in cookies {
        headers.append(header::SET_COOKIE, cookie);
    }
}

/// Whether the client waits for `100 Continue` before it sends the body.
pub(crate) fn expects(headers: &HeaderMap) -> bool {
    let expect = headers.get(header::EXPECT);
    expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Removes headers by their [`canonical`] names.
pub(crate) fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let is_unwanted = |name: &&HeaderName| is_unwanted(&canonical(name.as_str()));
    let unwanted: Vec<_> = headers.keys().filter(is_unwanted).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

pub(crate) fn tokens<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Removes the hop-by-hop headers and returns their names. Those named in `Connection` go too.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) -> Vec<HeaderName> {
    // One pass costs less than a lookup for each name.
    let always: Vec<_> = headers.keys().filter(|name| is_hop_by_hop(name)).cloned().collect();
    if always.is_empty() {
        return always;
    }
    let named: Vec<HeaderName> =
        tokens(headers, &header::CONNECTION).filter_map(|token| token.parse().ok()).collect();
    // A client must not be able to strip headers that identify or frame the request.
    let kept = [header::HOST, header::CONTENT_LENGTH, header::AUTHORIZATION, header::COOKIE];
    for name in named.iter().filter(|name| !kept.contains(name)).chain(&always) {
        headers.remove(name);
    }
    always
}

/// RFC 9110, section 7.6.1. `Expect` is added again for replicas that speak HTTP/1.1.
fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "expect"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// HTTP/2 may split cookies over several headers, but HTTP/1.1 needs one (RFC 9113, section 8.2.3).
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    let mut all = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes);
    if let (Some(first), Some(second)) = (all.next(), all.next()) {
        let rest: Vec<&[u8]> = [first, second].into_iter().chain(all).collect();
        // Joining valid header values cannot fail.
        if let Ok(joined) = HeaderValue::from_bytes(&rest.join(&b"; "[..])) {
            headers.insert(header::COOKIE, joined);
        }
    }
}

/// Sets the `X-Forwarded-*` headers and `X-Real-IP`, removing any that the client sent.
pub(crate) fn set_forwarded(
    headers: &mut HeaderMap,
    client: Option<HeaderValue>,
    host: HeaderValue,
    https: bool,
) {
    strip_reserved(headers);
    if let Some(client) = client {
        headers.insert(REAL_IP, client.clone());
        headers.insert(FORWARDED_FOR, client);
    }
    headers.insert(FORWARDED_HOST, host);
    let proto = match https {
        true => const { HeaderValue::from_static("https") },
        false => const { HeaderValue::from_static("http") },
    };
    headers.insert(FORWARDED_PROTO, proto);
}

/// An address is visible ASCII, so this is never `None`.
pub(crate) fn of_address(ip: IpAddr) -> Option<HeaderValue> {
    HeaderValue::from_str(&ip.to_canonical().to_string()).ok()
}

/// Copies header values out of the buffer that they were parsed from.
///
/// The HPACK table of an HTTP/2 connection keeps the values that it has sent. One value would keep
/// the replica's whole 8 KiB read buffer alive for as long as the client stays connected.
pub(crate) fn detach_values(headers: &mut HeaderMap) {
    for value in headers.values_mut() {
        // The bytes come from a valid value, so this cannot fail.
        if let Ok(mut copy) = HeaderValue::from_bytes(value.as_bytes()) {
            copy.set_sensitive(value.is_sensitive());
            *value = copy;
        }
    }
}

/// Whether the request is gRPC, and so must reach the replica over HTTP/2.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    kind.is_some_and(|kind| {
        kind.strip_prefix(b"application/grpc")
            .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
    })
}

#[cfg(test)]
mod tests {
    use hyper::Request;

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
            ("/", &[("host", "a.com@a.com")], None),
            ("/", &[("host", "x,admin.a.com")], None),
            ("/", &[("host", "a.com:1,admin.a.com")], None),
            ("/", &[("host", ".a.com")], None),
            ("/", &[("host", "a.com..")], None),
            ("/", &[("host", "[::1]:80")], Some("[::1]")),
            ("/", &[("host", "[::1]")], Some("[::1]")),
            ("/", &[("host", "192.0.2.1")], Some("192.0.2.1")),
            ("/", &[("host", "a.com.:")], Some("a.com")),
            ("/", &[("host", "")], None),
            ("/", &[("host", ":80")], None),
            ("/", &[("host", "::1")], None),
            ("/", &[("host", "[::1].")], None),
            ("/", &[("host", "[[::1]]")], None),
            ("/", &[("host", "a.com:1:2")], None),
            ("/", &[("host", "a.com:x")], None),
            ("http://user@a.com/", &[], None),
        ] {
            let found = super::host(&request(uri, headers).into_parts().0);
            assert_eq!(found.as_deref(), host, "{uri} {headers:?}");
        }
    }

    #[test]
    fn client_cannot_forge_forwarded_headers() {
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
        strip_hop_by_hop(&mut headers);
        let host = HeaderValue::from_static("a.com");
        set_forwarded(&mut headers, of_address("::ffff:192.0.2.1".parse().unwrap()), host, false);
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
                "x-real-ip: 192.0.2.1",
            ]
        );
    }

    #[test]
    fn no_upgrade_leads_to_a_tunnel_for_http() {
        for (protocols, is_forwarded) in [
            ("SPDY/3.1", true),
            ("h2c", false),
            ("websocket, H2C", false),
            ("HTTP/2.0", false),
            ("TLS/1.2, HTTP/1.1", false),
        ] {
            let request = request("/", &[("connection", "upgrade"), ("upgrade", protocols)]);
            let upgrade = upgrade(Version::HTTP_11, request.headers());
            assert_eq!(upgrade.is_some(), is_forwarded, "{protocols}");
        }
    }

    #[test]
    fn detached_values_release_their_buffer() {
        let buffer = hyper::body::Bytes::from(b"a=1b=2".to_vec());
        let mut headers = HeaderMap::new();
        for range in [0..3, 3..6] {
            let mut value = HeaderValue::from_maybe_shared(buffer.slice(range)).unwrap();
            value.set_sensitive(true);
            headers.append(header::SET_COOKIE, value);
        }
        assert!(!buffer.is_unique());
        detach_values(&mut headers);
        assert!(buffer.is_unique());
        assert_eq!(Vec::from_iter(headers.values()), ["a=1", "b=2"]);
        assert!(headers.values().all(HeaderValue::is_sensitive));
    }

    #[test]
    fn grpc_is_detected_by_content_type() {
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
