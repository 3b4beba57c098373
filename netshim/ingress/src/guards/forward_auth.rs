//! Asks an authentication service about each request, as Traefik's `forwardAuth` and nginx's
//! `auth_request` do. Anything but a 2xx answer denies the request.

use std::fmt::Write as _;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode};

use super::Origin;
use crate::body::Upload;
use crate::headers;
use crate::options::ForwardAuth;
use crate::pages::Page;
use crate::upstream::{Pool, Target};

const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) enum Decision {
    Pass,
    /// The service's answer, for the client.
    Deny(Response<Incoming>),
    /// The client has to sign in at this location.
    SignIn(String),
}

/// `request` has its `X-Forwarded-*` headers already. If it passes, it gets the service's headers.
/// `cookies` receives the cookies of an answer that the client does not get itself.
pub(crate) async fn ask(
    pool: &Pool,
    auth: &ForwardAuth,
    origin: Origin,
    request: &mut Parts,
    cookies: &mut Vec<HeaderValue>,
) -> Result<Decision, Page> {
    headers::remove_if(&mut request.headers, |name| {
        auth.headers.iter().any(|own| headers::canonical(own) == name)
    });
    let target = Target::plain(auth.to.ok_or(Page::AuthUnavailable)?);
    let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let path = request.uri.path_and_query().map_or("/", |path| path.as_str());
    let url = format!("{}://{}{path}", origin.scheme(), host.unwrap_or_default());
    let mut question = Request::new(Upload::default());
    *question.uri_mut() = auth.path.parse().map_err(|_| Page::AuthUnavailable)?;
    let fields = question.headers_mut();
    fields.clone_from(&request.headers);
    headers::remove_if(fields, |name| name.starts_with("x-original-") || name == "content-length");
    for (name, value) in [
        ("host", auth.host.as_str()),
        ("x-forwarded-method", request.method.as_str()),
        ("x-forwarded-uri", path),
        ("x-original-method", request.method.as_str()),
        ("x-original-url", &url),
    ] {
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| Page::Malformed)?;
        fields.insert(HeaderName::from_static(name), value);
    }
    let answer = tokio::time::timeout(TIMEOUT, pool.send_http1(target, question)).await;
    let answer = answer.ok().and_then(Result::ok).ok_or(Page::AuthUnavailable)?;
    let mut keep_cookies =
        || cookies.extend(answer.headers().get_all(header::SET_COOKIE).iter().cloned());
    match (answer.status(), &auth.signin) {
        (status, _) if status.is_informational() => return Err(Page::AuthUnavailable),
        (StatusCode::UNAUTHORIZED, Some(signin)) => {
            keep_cookies();
            return Ok(Decision::SignIn(with_return_address(signin, &url)));
        }
        (status, _) if !status.is_success() => return Ok(Decision::Deny(answer)),
        _ => keep_cookies(),
    }
    for name in auth.headers.iter().filter_map(|name| HeaderName::try_from(name).ok()) {
        for value in answer.headers().get_all(&name) {
            request.headers.append(&name, value.clone());
        }
    }
    Ok(Decision::Pass)
}

/// Adds the parameter `rd`, which oauth2-proxy, Authelia and authentik read.
fn with_return_address(signin: &str, url: &str) -> String {
    let mut location = format!("{signin}{}rd=", if signin.contains('?') { '&' } else { '?' });
    for byte in url.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => location.push(byte.into()),
            // Writing to a string cannot fail.
            false => write!(location, "%{byte:02X}").unwrap_or_default(),
        }
    }
    location
}
