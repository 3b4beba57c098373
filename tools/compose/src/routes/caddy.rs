//! The labels of caddy-docker-proxy: `caddy: HOST`, also as `caddy_0`, and its directives.

use super::{Labels, PathMatch, REQUEST_HEADERS, RESPONSE_HEADERS, Route, RouteError};

/// One label below a site.
struct Directive<'a> {
    label: &'a str,
    /// The parts of its key, without the numbers that only order or distinguish labels.
    names: Vec<&'a str>,
    value: &'a str,
}

/// `labels` have their keys as they were written, because user names are among them.
pub(super) fn routes(
    labels: &Labels,
    budget: &crate::budget::Budget,
) -> Result<Vec<Route>, RouteError> {
    let mut routes = Vec::new();
    for (site, hosts) in
        labels.iter().filter(|(key, _)| key.starts_with("caddy") && !key.contains('.'))
    {
        let prefix = format!("{site}.");
        let directives = super::with_prefix(labels, &prefix).filter_map(|(label, value)| {
            let key = label.strip_prefix(site.as_str())?.strip_prefix('.')?;
            Some(Directive { label, names: key.split('.').collect(), value: value.trim() })
        });
        let mut template = Route::default();
        for directive in directives {
            directive.apply(&mut template)?;
        }
        for host in hosts.split([',', ' ']).filter(|host| !host.is_empty()) {
            if template.port == 0 && template.options.get("redirect_to").is_none() {
                return Err(RouteError::CaddyUpstream);
            }
            budget.spend_on_route(template.steps() + routes.len() / 4)?;
            let plain = host.strip_prefix("http://");
            let host = plain.unwrap_or(host.trim_start_matches("https://")).to_ascii_lowercase();
            let tls = plain.map_or(template.tls.clone(), |_| "none".into());
            let route = Route { host, tls, port: template.port.max(1), ..template.clone() };
            super::merge(&mut routes, route)?;
        }
    }
    Ok(routes)
}

/// `1_header_2` is `header`.
fn bare(name: &str) -> &str {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let name = name.split_once('_').filter(|(order, _)| is_number(order)).map_or(name, |it| it.1);
    name.rsplit_once('_').filter(|(_, suffix)| is_number(suffix)).map_or(name, |it| it.0)
}

fn unquoted(text: &str) -> &str {
    let inner = ['"', '`'].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    inner.unwrap_or(text)
}

impl Directive<'_> {
    fn apply(&self, route: &mut Route) -> Result<(), RouteError> {
        self.translate(route)
            .unwrap_or_else(|| Err(RouteError::Label { label: self.label.to_owned() }))
    }

    /// `None` if the ingress has no equivalent.
    fn translate(&self, route: &mut Route) -> Option<Result<(), RouteError>> {
        let (names, value) = (Vec::from_iter(self.names.iter().map(|name| bare(name))), self.value);
        // A directive with a matcher applies to only some of the route's requests.
        let has_matcher = value.starts_with(['/', '@']);
        match names[..] {
            ["log", ..] | ["reverse_proxy", "flush_interval"] => {}
            ["tls"] if value == "internal" => route.tls = "internal".into(),
            ["tls"] if value.contains('@') && !value.contains(' ') => {}
            ["encode"] => route.options.set("compress", true),
            ["reverse_proxy"] | ["handle_path", "reverse_proxy"] if route.port == 0 => {
                return Some(upstream(value, route).ok_or(RouteError::CaddyUpstream));
            }
            ["reverse_proxy", "transport"] if value == "http" => {}
            ["reverse_proxy", "transport", "tls" | "tls_insecure_skip_verify"] => {
                route.options.set("scheme", "https");
            }
            ["reverse_proxy", "lb_policy"] if value.starts_with("cookie") => {
                route.options.set("sticky_cookie", value.split(' ').nth(1).unwrap_or("lb"));
            }
            ["reverse_proxy", "header_up"] => header(route, REQUEST_HEADERS, value)?,
            ["reverse_proxy", "header_down"] => header(route, RESPONSE_HEADERS, value)?,
            ["header"] if !has_matcher => header(route, RESPONSE_HEADERS, value)?,
            ["header", name] => header(route, RESPONSE_HEADERS, &format!("{name} {value}"))?,
            ["handle_path"] => {
                let prefix = value.strip_suffix('*').filter(|prefix| prefix.starts_with('/'))?;
                *route = std::mem::take(route).at(prefix, PathMatch::Text);
                route.rewrite("/");
            }
            ["redir"] if !has_matcher => redirect(route, value)?,
            ["request_body", "max_size"] => return Some(route.set_once("max_body", value)),
            ["basicauth" | "basic_auth"] if matches!(value, "" | "*" | "/*") => {
                route.users.get_or_insert_default();
            }
            ["basicauth" | "basic_auth", _, ..] => {
                let user = self.names[1..].join(".");
                route
                    .users
                    .get_or_insert_default()
                    .push_str(&format!("{user}:{}\n", unquoted(value)));
            }
            ["forward_auth"] if !has_matcher => {
                let address = value.strip_prefix("http://").unwrap_or(value);
                return Some(route.set_once("forward_auth", format!("http://{address}")));
            }
            ["forward_auth", "uri"] => {
                let address = route.options.text("forward_auth")?.to_owned();
                route.options.set("forward_auth", address + value);
            }
            ["forward_auth", "copy_headers"] => {
                value.split_whitespace().for_each(|name| route.options.push("auth_headers", name));
            }
            _ => return None,
        }
        Some(Ok(()))
    }
}

/// `{{upstreams [SCHEME] [PORT]}}`.
fn upstream(value: &str, route: &mut Route) -> Option<()> {
    let mut words = value.strip_prefix("{{")?.strip_suffix("}}")?.split_whitespace();
    words.next().filter(|word| *word == "upstreams")?;
    route.port = 80;
    for word in words.map(unquoted) {
        match word {
            "http" => {}
            "h2c" => route.options.set("scheme", word),
            "https" => {
                route.options.set("scheme", word);
                route.port = 443;
            }
            port => route.port = port.parse().ok()?,
        }
    }
    Some(())
}

/// `NAME VALUE` or `-NAME`, without placeholders.
fn header(route: &mut Route, side: &str, text: &str) -> Option<()> {
    let (name, value) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
    let value = unquoted(value.trim());
    match name.strip_prefix('-') {
        _ if name.is_empty() => {}
        _ if value.contains('{') || name.contains(['+', '?', '>', '*']) => return None,
        Some(name) => route.set_header(side, name, ""),
        None => route.set_header(side, name, value),
    }
    Some(())
}

/// `URL[{uri}] [permanent|temporary|CODE]`.
fn redirect(route: &mut Route, value: &str) -> Option<()> {
    let (to, code) = value.split_once(' ').unwrap_or((value, "302"));
    let status = match code.trim() {
        "permanent" => 301,
        "temporary" => 302,
        code => code.parse().ok()?,
    };
    let to = to.strip_suffix("{uri}").map_or(to.to_owned(), |base| format!("{base}/*"));
    (!to.contains('{')).then(|| route.redirect(&to, status))
}
