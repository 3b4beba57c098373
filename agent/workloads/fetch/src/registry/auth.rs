//! Registry authentication: Basic, or a Bearer token from the server that the challenge names
//! (distribution's `spec/auth/token.md`).

use std::time::{Duration, SystemTime};

use client::escape;
use hyper::body::Bytes;
use hyper::{HeaderMap, Method, header};
use quelea_http::{Url, basic_auth};
use serde::Deserialize;

use super::hosts::{IDENTITY, Target};
use super::{ERROR_BYTES_MAX, Fault, read_body};

/// The specification's minimum, and the default without `expires_in`.
const TOKEN_LIFETIME_MIN: Duration = Duration::from_secs(60);
/// A longer `expires_in` is cut to this, so that adding it to an `Instant` cannot overflow.
const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(86_400);
const TOKEN_RENEW_MARGIN: Duration = Duration::from_secs(10);
/// A larger skew invalidates tokens.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// A value for the `Authorization` header.
pub(super) struct Authorization {
    pub(super) header: String,
    pub(super) lifetime: Duration,
}

/// A challenge of `WWW-Authenticate`, RFC 9110 section 11.3.
#[derive(Debug, PartialEq, Eq)]
struct Challenge {
    scheme: String,
    parameters: Vec<(String, String)>,
}

impl Challenge {
    fn get(&self, name: &str) -> Option<&str> {
        let found = self.parameters.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str())
    }
}

/// Reads all challenges of one header. Quoted values may hold commas: scopes do.
fn challenges(text: &str) -> Vec<Challenge> {
    let mut found: Vec<Challenge> = Vec::new();
    let mut rest = text.trim_start_matches([' ', ',']);
    while !rest.is_empty() {
        let end = rest.find([' ', ',', '=']).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        let after = after.trim_start_matches(' ');
        match (after.strip_prefix('='), found.last_mut()) {
            (Some(value), Some(challenge)) => {
                let value = value.trim_start_matches(' ');
                let (value, more) = match value.strip_prefix('"') {
                    Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
                    None => value.split_at(value.find([',', ' ']).unwrap_or(value.len())),
                };
                challenge.parameters.push((word.to_ascii_lowercase(), value.to_owned()));
                rest = more;
            }
            (Some(_), None) => return found,
            (None, _) => {
                found.push(Challenge { scheme: word.to_ascii_lowercase(), parameters: Vec::new() });
                rest = after;
            }
        }
        rest = rest.trim_start_matches([' ', ',']);
    }
    found
}

#[derive(Deserialize)]
struct Token {
    #[serde(default)]
    token: String,
    #[serde(default)]
    access_token: String,
    #[serde(default)]
    expires_in: Option<u64>,
}

/// Parses `Retry-After`, which is seconds or a date (RFC 9110, section 10.2.3).
pub(super) fn retry_after(headers: &HeaderMap) -> Option<u64> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?.trim();
    let date = || {
        let until = httpdate::parse_http_date(text).ok()?;
        // Prefer the server's clock, from its `Date` header.
        let now = headers.get(header::DATE).and_then(|date| date.to_str().ok());
        let now = now.and_then(|now| httpdate::parse_http_date(now).ok());
        let left = until.duration_since(now.unwrap_or_else(SystemTime::now));
        Some(left.unwrap_or_default().as_secs())
    };
    text.parse().ok().or_else(date)
}

/// Answers a registry's challenge, for a pull or to check a login.
pub(super) async fn answer(
    http: &quelea_http::Client,
    target: &Target<'_>,
    is_pull: bool,
    headers: &HeaderMap,
) -> Result<Authorization, Fault> {
    let origin = target.to_string();
    let advice = Some(target.trust_command.as_str());
    let refused = |status, retry_s, words: String| Fault::Refused {
        origin: origin.clone(),
        status,
        retry_s,
        words,
    };
    let texts = headers.get_all(header::WWW_AUTHENTICATE).iter();
    let all: Vec<Challenge> =
        texts.filter_map(|text| text.to_str().ok()).flat_map(challenges).collect();
    let Some(bearer) = all.iter().find(|c| c.scheme == "bearer") else {
        return match target.login.filter(|_| all.iter().any(|c| c.scheme == "basic")) {
            Some(login) => Ok(Authorization {
                header: basic_auth(&login.words()),
                lifetime: Duration::from_secs(3600),
            }),
            None => Err(refused(
                401,
                None,
                format!(
                    "the registry requires a login; run `quelea image registry login {}`",
                    target.base.host()
                ),
            )),
        };
    };
    let realm = bearer.get("realm").unwrap_or_default();
    let wrong = |words: String| Fault::Wrong { origin: origin.clone(), words };
    let mut url = Url::parse(realm).map_err(|error| wrong(format!("token server: {error}")))?;
    // Never send a password in clear text over the network if the registry itself uses TLS.
    if !url.is_tls() && target.base.is_tls() && !url.is_loopback() {
        return Err(wrong(format!(
            "refusing to use the registry's token server {realm}: it does not use HTTPS"
        )));
    }
    let scope = format!("repository:{}:pull", target.repository);
    // Like `docker login`, check a login without a scope: some token servers reject a wrong
    // password only then.
    let scope = is_pull.then(|| bearer.get("scope").unwrap_or(&scope));
    let parameters = [("service", bearer.get("service")), ("scope", scope)];
    let parameters = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let identity = target.login.filter(|login| login.user == IDENTITY);
    let sent = match identity {
        // An identity token is exchanged by POST (distribution's `spec/auth/oauth.md`).
        Some(login) => {
            let fixed = [
                ("grant_type", "refresh_token"),
                ("client_id", "quelea"),
                ("refresh_token", login.password.as_str()),
            ];
            let pair = |(name, value): (&str, &str)| format!("{name}={}", escape(value));
            let form: Vec<String> = fixed.into_iter().chain(parameters).map(pair).collect();
            let kind = "application/x-www-form-urlencoded".to_owned();
            let headers = [(header::CONTENT_TYPE, kind)];
            http.send_advising(advice, Method::POST, &url, &headers, &form.join("&").into()).await
        }
        None => {
            parameters.for_each(|(name, value)| url.add_query(name, &escape(value)));
            let login =
                target.login.map(|login| (header::AUTHORIZATION, basic_auth(&login.words())));
            http.send_advising(advice, Method::GET, &url, login.as_slice(), &Bytes::new()).await
        }
    };
    let unreachable = |words: String| Fault::Unreachable {
        origin: origin.clone(),
        words: format!("token server {}: {words}", url.host()),
    };
    let answer = sent.map_err(|error| unreachable(error.to_string()))?;
    let (status, retry_s) = (answer.status(), retry_after(answer.headers()));
    let body = read_body(answer, 4 * ERROR_BYTES_MAX)
        .await
        .map_err(|error| unreachable(error.to_string()))?;
    if status.is_server_error() {
        return Err(unreachable(format!("returned HTTP {status}")));
    }
    if !status.is_success() {
        let detail = error_message(&body);
        let words = format!("token server {} refused to issue a token: {detail}", url.host());
        return Err(refused(status.as_u16(), retry_s, words));
    }
    let read: Token = serde_json::from_slice(&body)
        .map_err(|e| wrong(format!("invalid response from the registry's token server: {e}")))?;
    let token = if read.token.is_empty() { read.access_token } else { read.token };
    let lifetime = read.expires_in.map_or(TOKEN_LIFETIME_MIN, Duration::from_secs);
    let lifetime = lifetime.clamp(TOKEN_LIFETIME_MIN, TOKEN_LIFETIME_MAX);
    Ok(Authorization { header: format!("Bearer {token}"), lifetime: lifetime - TOKEN_RENEW_MARGIN })
}

/// The messages in an error response: its `errors`, or else the start of its text.
pub(super) fn error_message(body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Errors {
        errors: Vec<One>,
    }
    #[derive(Deserialize)]
    struct One {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    if let Ok(detail) = serde_json::from_slice::<Errors>(body) {
        let words = |one: &One| match one.message.as_str() {
            "" => one.code.clone(),
            message => message.to_owned(),
        };
        return detail.errors.iter().take(3).map(words).collect::<Vec<_>>().join(", ");
    }
    let text = String::from_utf8_lossy(body);
    let text = text.trim();
    // HTML is of no use in an error message.
    if text.starts_with('<') { String::new() } else { text.chars().take(200).collect() }
}

/// A hint if the registry's `Date` differs from the local clock enough to invalidate tokens.
pub(super) fn clock_skew_hint(date: &str) -> Option<String> {
    let theirs = httpdate::parse_http_date(date).ok()?;
    let now = SystemTime::now();
    let off = now.duration_since(theirs).or_else(|_| theirs.duration_since(now)).ok()?;
    (off > CLOCK_SKEW_MAX).then(|| {
        format!(
            "the registry rejected a token that it had just issued, and its clock differs from this machine's by {} s; set this machine's clock",
            off.as_secs()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_read_with_commas_in_their_values() {
        let text = r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io",scope="repository:a/b:pull,push", Basic realm=x"#;
        let found = challenges(text);
        assert_eq!(found.len(), 2);
        assert_eq!(found[0].get("scope"), Some("repository:a/b:pull,push"));
        assert_eq!(found[0].get("realm"), Some("https://auth.docker.io/token"));
        assert_eq!((&*found[1].scheme, found[1].get("realm")), ("basic", Some("x")));
        assert!(challenges("").is_empty() && challenges("=,\"").is_empty());
        assert_eq!(challenges("Bearer realm=\"unclosed").len(), 1);
    }

    proptest::proptest! {
        #[test]
        fn no_header_panics(text in "[a-zB =,\"]{0,40}") {
            challenges(&text);
        }
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let at = |s| httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_secs(s));
        let read = |retry: &str, date: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::RETRY_AFTER, retry.parse().unwrap());
            headers.insert(header::DATE, date.parse().unwrap());
            retry_after(&headers)
        };
        assert_eq!(read("120", ""), Some(120));
        // A registry whose clock is years behind.
        assert_eq!(read(&at(1_000_090), &at(1_000_000)), Some(90));
        assert_eq!(read(&at(1_000_000), &at(1_000_090)), Some(0), "over already");
        assert_eq!(read("soon", ""), None);
        assert_eq!(retry_after(&HeaderMap::new()), None);
    }

    #[test]
    fn error_messages_are_extracted_and_html_is_dropped() {
        let json = br#"{"errors":[{"code":"DENIED","message":"no pull"},{"code":"X"}]}"#;
        assert_eq!(error_message(json), "no pull, X");
        assert_eq!(error_message(b"<html>"), "");
        assert_eq!(error_message(b" slow down\n"), "slow down");
    }

    #[test]
    fn clock_skew_is_reported() {
        let at = |s| httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(s));
        assert_eq!(clock_skew_hint(&at(5)), None);
        assert!(clock_skew_hint(&at(7200)).unwrap().contains("clock"));
    }
}
