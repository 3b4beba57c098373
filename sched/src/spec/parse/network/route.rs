//! The route options of `[[publish]]` with `host`.

use super::web::{is_secret_name, path};
use crate::spec::fields::{Cx, Table};
use crate::spec::network::{ForwardAuth, IpRange, PathMatch, RouteOptions, Scheme, ip_range};
use crate::spec::parse::names::is_dns_name;
use crate::spec::{ValueError, units};

pub(super) const KEYS: [&str; 17] = [
    "match",
    "rewrite",
    "redirect_to",
    "redirect_status",
    "request_headers",
    "response_headers",
    "from",
    "trusted_proxies",
    "basic_auth",
    "forward_auth",
    "auth_headers",
    "auth_signin",
    "rate_limit",
    "rate_burst",
    "sticky_cookie",
    "scheme",
    "compress",
];
/// Keys that only qualify another one.
const DEPENDENT: [(&str, &str); 4] = [
    ("redirect_status", "redirect_to"),
    ("auth_headers", "forward_auth"),
    ("auth_signin", "forward_auth"),
    ("rate_burst", "rate_limit"),
];
const GUARDS: [&str; 6] =
    ["client_ca", "max_body", "from", "basic_auth", "forward_auth", "rate_limit"];
/// These describe one connection, or frame a message.
const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
const VALUE_BYTES_MAX: usize = 4096;

pub(super) fn options(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> RouteOptions {
    for (key, needed) in DEPENDENT {
        if let Some(value) = table.get(key).filter(|_| table.get(needed).is_none()) {
            cx.error(
                value.span(),
                format!("`{key}` needs `{needed}` in the same [[publish]] entry"),
            );
        }
    }
    let kinds =
        [("segments", PathMatch::Segments), ("exact", PathMatch::Exact), ("text", PathMatch::Text)];
    let path_match = table.word(cx, "match", &kinds, &[]).unwrap_or_default();
    for key in GUARDS.into_iter().filter(|_| path_match == PathMatch::Exact) {
        if let Some(value) = table.get(key) {
            let message = format!(
                "`{key}` cannot be combined with `match = \"exact\"`: other spellings of the path \
                 would get past it"
            );
            cx.error_help(value.span(), message, "remove `match`");
        }
    }
    let schemes = [("http", Scheme::Http), ("https", Scheme::Https), ("h2c", Scheme::H2c)];
    let rate = table.read(cx, "rate_limit", rate);
    let burst = table.number(cx, "rate_burst", 1, 1_000_000);
    RouteOptions {
        path_match,
        rewrite: table.read(cx, "rewrite", path),
        redirect_to: table.read(cx, "redirect_to", redirect).map(|to| (to, status(cx, table))),
        request_headers: headers(cx, table, "request_headers"),
        response_headers: headers(cx, table, "response_headers"),
        from: ranges(cx, table, "from"),
        trusted_proxies: ranges(cx, table, "trusted_proxies").unwrap_or_default(),
        basic_auth: table.read(cx, "basic_auth", |text| {
            let name = text.strip_prefix("secret:").filter(|name| is_secret_name(name));
            name.map(str::to_owned).ok_or(ValueError::BasicAuth)
        }),
        forward_auth: forward_auth(cx, table),
        rate_limit: rate.map(|(interval_us, requests)| (interval_us, burst.unwrap_or(requests))),
        sticky_cookie: table.read(cx, "sticky_cookie", |name| match is_token(name) {
            true => Ok(name.to_owned()),
            false => Err(ValueError::CookieName(name.to_owned())),
        }),
        scheme: table.word(cx, "scheme", &schemes, &[]).unwrap_or_default(),
        compress: table.boolean(cx, "compress").unwrap_or_default(),
    }
}

fn status(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> u16 {
    let status = table.number(cx, "redirect_status", 301, 308).unwrap_or(302);
    if let Some(value) = table.get("redirect_status").filter(|_| (304..=306).contains(&status)) {
        cx.error(value.span(), "`redirect_status` must be 301, 302, 303, 307 or 308");
    }
    status
}

fn ranges(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Option<Vec<IpRange>> {
    let entries = table.strings(cx, key)?.into_iter();
    let ranges = entries.filter_map(|at| {
        ip_range(&at.value).map_err(|error| cx.error(at.span, error.to_string())).ok()
    });
    Some(ranges.collect())
}

/// RFC 9110, section 5.6.2.
fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    (1..=128).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn header_name(text: &str) -> Result<String, ValueError> {
    let name = text.to_ascii_lowercase();
    match name {
        _ if !is_token(text) => Err(ValueError::HeaderName(text.escape_debug().to_string())),
        _ if RESERVED_HEADERS.contains(&name.as_str()) => Err(ValueError::ReservedHeader(name)),
        _ => Ok(name),
    }
}

fn headers(cx: &mut Cx<'_>, table: &Table<'_, '_>, key: &str) -> Vec<(String, String)> {
    let headers = table.map(cx, key, |cx, name, value| {
        let header = header_name(name).and_then(|name| {
            let is_valid = |text: &&str| {
                text.len() <= VALUE_BYTES_MAX
                    && !text.contains(|c: char| c.is_control() && c != '\t')
                    && !(name == "host" && text.is_empty())
            };
            match value.get_ref().as_str().map(|text| text.trim_matches(' ')).filter(is_valid) {
                Some(text) => Ok((name, text.to_owned())),
                None => Err(ValueError::HeaderValue(name)),
            }
        });
        header.map_err(|error| cx.error(value.span(), format!("`{key}`: {error}"))).ok()
    });
    headers.into_values().collect()
}

/// A URL, or an absolute path on the same host.
fn location(text: &str) -> Result<String, ValueError> {
    let rest = ["https://", "http://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    let has_start = match rest {
        Some(rest) => rest.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '['),
        None => text.starts_with('/') && !text.starts_with("//"),
    };
    let is_plain = text.bytes().all(|byte| byte.is_ascii_graphic() && !b"*\\".contains(&byte));
    match has_start && is_plain && text.len() <= VALUE_BYTES_MAX {
        true => Ok(text.to_owned()),
        false => Err(ValueError::Location(text.escape_debug().to_string())),
    }
}

fn redirect(text: &str) -> Result<String, ValueError> {
    let base = text.strip_suffix('*').filter(|base| base.ends_with('/'));
    location(base.unwrap_or(text)).map(|_| text.to_owned())
}

fn forward_auth(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<ForwardAuth> {
    let mut auth = table.read(cx, "forward_auth", |text| {
        auth_url(text).ok_or_else(|| ValueError::AuthUrl(text.escape_debug().to_string()))
    })?;
    for at in table.strings(cx, "auth_headers").unwrap_or_default() {
        match header_name(&at.value) {
            Ok(name) if name == "host" => {
                cx.error(at.span, ValueError::ReservedHeader(name).to_string());
            }
            Ok(name) => auth.headers.push(name),
            Err(error) => cx.error(at.span, error.to_string()),
        }
    }
    auth.signin = table.read(cx, "auth_signin", location);
    Some(auth)
}

fn auth_url(text: &str) -> Option<ForwardAuth> {
    let rest = text.strip_prefix("http://").filter(|_| location(text).is_ok())?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (name, port) = authority.split_once(':').unwrap_or((authority, "80"));
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    let port = port.parse().ok().filter(|port| *port != 0)?;
    let is_app = is_dns_name(name) && name.parse::<std::net::IpAddr>().is_err();
    let name = name.to_ascii_lowercase();
    is_app.then(|| ForwardAuth { name, port, path, ..ForwardAuth::default() })
}

/// Parses `100/s` or `5/10m` into the microseconds between two requests, and their number.
fn rate(text: &str) -> Result<(u64, u32), ValueError> {
    let parsed = text.split_once('/').and_then(|(requests, period)| {
        let requests = requests.trim().parse().ok().filter(|n| (1..=1_000_000).contains(n))?;
        let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
        let period_ms = units::duration_ms(&format!("{one}{period}")).ok();
        let period_ms = period_ms.filter(|ms| (1..=86_400_000).contains(ms))?;
        Some(((period_ms * 1000 / u64::from(requests)).max(1), requests))
    });
    parsed.ok_or_else(|| ValueError::Rate(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Spec;
    use crate::spec::Demand;

    fn parse(lines: &str) -> Result<Spec, String> {
        let text = "app = 'a'\n[[container]]\nname = 'c'\nimage = 'i'\n[[publish]]\nhost = 'a.de'";
        Spec::parse(&format!("{text}\n{lines}"), "").map_err(|errors| errors[0].message.clone())
    }

    #[test]
    fn options_are_read_and_need_nodes_that_know_them() {
        assert_eq!(parse("to = 80").unwrap().demands(), []);
        let spec = parse(
            "to = 80\nrate_limit = '30/m'\nfrom = ['10.0.0.0/8', '::1']\n\
             forward_auth = 'http://Auth.sso:9091?x=1'\nrequest_headers = { X-A = ' 1 ' }",
        );
        let spec = spec.unwrap();
        let options = &spec.publish[0].web.as_ref().unwrap().options;
        assert_eq!(options.rate_limit, Some((2_000_000, 30)));
        assert_eq!(options.from.as_ref().unwrap()[1], ("::1".parse().unwrap(), 128));
        let ForwardAuth { name, port, path, .. } = options.forward_auth.clone().unwrap();
        assert_eq!((&*name, port, &*path), ("auth.sso", 9091, "/?x=1"));
        assert_eq!(options.request_headers, [("x-a".to_owned(), "1".to_owned())]);
        assert_eq!(spec.demands(), [Demand::Pods(2)]);
        assert!(parse("redirect_to = 'https://b.de/*'").is_ok(), "a redirect needs no `to`");
    }

    #[test]
    fn mistakes_are_named() {
        for (lines, words) in [
            ("response_headers = { X-A = \"1\\r\\nSet-Cookie: a\" }", "line breaks"),
            ("request_headers = { X-A = \"1\\n\" }", "line breaks"),
            ("request_headers = { 'X A' = '1' }", "not a valid header name"),
            ("request_headers = { Content-Length = '1' }", "cannot be set"),
            ("redirect_to = 'b.de'", "not a valid URL"),
            ("redirect_to = '//b.de'", "not a valid URL"),
            ("redirect_to = 'https://b.de*'", "not a valid URL"),
            ("redirect_to = '/'\nredirect_status = 304", "must be 301"),
            ("from = ['10.0.0.0/33']", "not a valid address range"),
            ("basic_auth = 'ann:sesame'", "secret:NAME"),
            ("forward_auth = 'https://auth.example.com'", "an app of the flock"),
            ("forward_auth = 'http://169.254.0.1/'", "an app of the flock"),
            ("auth_headers = ['Remote-User']", "needs `forward_auth`"),
            ("rate_limit = '0/s'", "not a valid rate"),
            ("match = 'exact'\nfrom = []", "other spellings"),
            ("sticky_cookie = 'a;b'", "not a valid cookie name"),
        ] {
            let message = parse(&format!("to = 80\n{lines}")).unwrap_err();
            assert!(message.contains(words), "{lines}: {message}");
        }
    }
}
