//! Turns a client's request head into the one that a replica gets.

use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::{self, Authority};
use hyper::{Uri, Version};

use crate::headers;
use crate::options::Scheme;
use crate::pages::Page;
use crate::path::{self, Readings};
use crate::routes::Route;

/// Replaces what the client says about itself and its connection with what is known.
pub(crate) fn describe_client(
    head: &mut Parts,
    ip: Option<HeaderValue>,
    https: bool,
    certificate: Option<HeaderValue>,
) -> Result<(), Page> {
    let headers = &mut head.headers;
    let authority = match head.uri.authority() {
        Some(authority) => HeaderValue::from_str(authority.as_str()).ok().inspect(|authority| {
            headers.insert(header::HOST, authority.clone());
        }),
        None => headers.get(header::HOST).cloned(),
    };
    headers::strip_hop_by_hop(headers);
    headers::set_forwarded(headers, ip, authority.ok_or(Page::Malformed)?, https);
    headers::join_cookies(headers);
    if let Some(certificate) = certificate {
        headers.insert(headers::CLIENT_CERT, certificate);
    }
    Ok(())
}

/// Applies the route's rewrites, and frames the request for the replica's protocol.
pub(crate) fn for_replica(
    head: &mut Parts,
    body: &Incoming,
    route: &Route,
    http2: bool,
) -> Result<(), Page> {
    if let Some(prefix) = &route.options.rewrite {
        head.uri = with_path(&head.uri, replace_prefix(route, head.uri.path(), prefix)?)?;
        if let Ok(stripped) = HeaderValue::from_str(&route.path)
            && route.path != "/"
        {
            head.headers.insert(headers::FORWARDED_PREFIX, stripped);
        }
    }
    headers::apply(&mut head.headers, &route.options.request_headers);
    let mut target = uri::Parts::default();
    target.path_and_query = head.uri.path_and_query().cloned();
    if http2 {
        let host = head.headers.remove(header::HOST).ok_or(Page::Malformed)?;
        target.authority = Some(Authority::try_from(host.as_bytes()).map_err(|_| Page::Malformed)?);
        let is_encrypted = route.options.scheme == Scheme::Https;
        target.scheme = Some(if is_encrypted { uri::Scheme::HTTPS } else { uri::Scheme::HTTP });
        head.headers.insert(header::TE, const { HeaderValue::from_static("trailers") });
    } else {
        frame_body(head, body);
    }
    head.uri = Uri::from_parts(target).map_err(|_| Page::Malformed)?;
    head.version = if http2 { Version::HTTP_2 } else { Version::HTTP_11 };
    Ok(())
}

/// Frames a body for HTTP/1.1, whatever the method (RFC 9112, section 6).
fn frame_body(head: &mut Parts, body: &Incoming) {
    if body.is_end_stream() {
        return;
    }
    // Without this header, hyper drops a GET's or HEAD's body of unknown length.
    if body.size_hint().exact().is_none() {
        let chunked = const { HeaderValue::from_static("chunked") };
        head.headers.insert(header::TRANSFER_ENCODING, chunked);
    }
    // An app that expects no body would read it as the next request, which no route has checked.
    if head.method.is_safe() {
        head.headers.insert(header::CONNECTION, const { HeaderValue::from_static("close") });
    }
}

/// What follows a route's prefix in one of its paths.
fn rest<'a>(route: &Route, path: &'a str) -> &'a str {
    path.strip_prefix(route.path.trim_end_matches('/')).unwrap_or_default()
}

/// The new path stays below `prefix`, however the app reads it.
fn replace_prefix(route: &Route, path: &str, prefix: &str) -> Result<String, Page> {
    let joined = |rest: &str| match rest {
        "" => prefix.to_owned(),
        _ => format!("{}/{}", prefix.trim_end_matches('/'), rest.strip_prefix('/').unwrap_or(rest)),
    };
    let stays = |path: &String| !Readings::of(path).may_leave(prefix);
    let rest = rest(route, path);
    let normalized = || Some(joined(&path::normalized(rest, |_| false))).filter(stays);
    Some(joined(rest)).filter(stays).or_else(normalized).ok_or(Page::AmbiguousPath)
}

/// Fills in the `*` of a redirect's target.
pub(crate) fn location(to: &str, route: &Route, uri: &Uri) -> String {
    let Some(base) = to.strip_suffix('*') else { return to.to_owned() };
    // Browsers would read `//host` and `/\host` as another site.
    let rest = rest(route, uri.path()).trim_start_matches(['/', '\\']);
    let query = uri.query().into_iter().flat_map(|query| ["?", query]);
    [base, rest].into_iter().chain(query).collect()
}

pub(crate) fn with_path(uri: &Uri, mut path: String) -> Result<Uri, Page> {
    path.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path.try_into().map_err(|_| Page::Malformed)?);
    Uri::from_parts(parts).map_err(|_| Page::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(path: &str) -> Route {
        Route::new(Vec::new(), path.into(), String::new(), "10.0.0.1:80".parse().unwrap())
    }

    #[test]
    fn a_rewritten_path_stays_below_its_new_prefix() {
        for (prefix, path, new, expected) in [
            ("/api", "/api", "/", Some("/")),
            ("/api", "/api/", "/", Some("/")),
            ("/api", "/api/a%2Fb", "/", Some("/a%2Fb")),
            ("/api", "/apis", "/", Some("/s")),
            ("/api", "/api", "/v2", Some("/v2")),
            ("/", "/", "/public", Some("/public/")),
            ("/", "/a/../b", "/public", Some("/public/a/../b")),
            ("/", "/../secret", "/public", Some("/public/secret")),
            ("/api", "/api../secret", "/public", Some("/public/secret")),
            ("/", "/..%2Fsecret", "/public", None),
            ("/", "/..;/secret", "/public", None),
        ] {
            let found = replace_prefix(&route(prefix), path, new).ok();
            assert_eq!(found.as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn a_redirect_keeps_the_rest_and_never_leaves_its_site() {
        for (prefix, uri, to, expected) in [
            ("/", "/a/b?c=1", "https://b.com/*", "https://b.com/a/b?c=1"),
            ("/old", "/old/a", "/new/*", "/new/a"),
            ("/old", "/old/a?b", "/new", "/new"),
            ("/old", "/old//\\evil.com", "/*", "/evil.com"),
        ] {
            assert_eq!(location(to, &route(prefix), &uri.parse().unwrap()), expected);
        }
    }
}
