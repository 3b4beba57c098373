//! The HTTP routers of Traefik 2 and 3.

use super::{Labels, Route, RouteError};
use crate::scalar::truth;

const ROUTERS: &str = "traefik.http.routers.";

/// The routes of one service. Middlewares may be defined by any service of the `project`.
pub(super) fn routes(
    labels: &Labels,
    project: &Labels,
    default_port: u16,
) -> Vec<Result<Route, RouteError>> {
    if labels.get("traefik.enable").is_some_and(|enable| truth(enable) == Some(false)) {
        return Vec::new();
    }
    let mut routes: Vec<Route> = Vec::new();
    for key in labels.keys().filter(|key| key.starts_with("traefik.")) {
        let Some(prefix) = key.strip_suffix(".rule") else { continue };
        let found = match prefix.starts_with(ROUTERS) {
            true => Router { prefix, labels, project }.routes(default_port),
            false => Err(RouteError::NotHttp { label: key.clone() }),
        };
        match found {
            Ok(found) => found.into_iter().for_each(|route| merge(&mut routes, route)),
            Err(cause) => return vec![Err(cause)],
        }
    }
    if routes.is_empty() && labels.keys().any(|key| key.starts_with("traefik.")) {
        return vec![Err(RouteError::NoRouter)];
    }
    routes.into_iter().map(Ok).collect()
}

/// Traefik has one router per scheme, the ingress one route for both.
fn merge(routes: &mut Vec<Route>, route: Route) {
    match routes.iter_mut().find(|other| (&other.host, &other.path) == (&route.host, &route.path)) {
        Some(other) if other.tls != route.tls => {
            (other.tls, other.also_http) = (String::new(), true)
        }
        Some(_) => {}
        None => routes.push(route),
    }
}

struct Router<'a> {
    prefix: &'a str,
    labels: &'a Labels,
    project: &'a Labels,
}

impl Router<'_> {
    fn get(&self, key: &str) -> &str {
        self.labels.get(&format!("{}.{key}", self.prefix)).map_or("", |value| value.trim())
    }

    fn list(&self, key: &str) -> impl Iterator<Item = String> {
        let names = self.get(key).split(',').map(|name| name.trim().trim_end_matches("@docker"));
        names.filter(|name| !name.is_empty()).map(str::to_ascii_lowercase)
    }

    fn routes(&self, default_port: u16) -> Result<Vec<Route>, RouteError> {
        let mut is_https =
            truth(self.get("tls")) == Some(true) || !self.get("tls.certresolver").is_empty();
        for entrypoint in self.list("entrypoints") {
            match entrypoint.as_str() {
                "web" | "http" => {}
                "websecure" | "web-secure" | "https" => is_https = true,
                _ => return Err(RouteError::EntryPoint { name: entrypoint }),
            }
        }
        for middleware in self.list("middlewares") {
            let prefix = format!("traefik.http.middlewares.{middleware}.");
            let kind =
                self.project.keys().find_map(|key| key.strip_prefix(&prefix)?.split('.').next());
            match kind {
                // The ingress redirects by itself.
                Some("redirectscheme") | None
                    if !is_https && (kind.is_some() || middleware.contains("redirect")) =>
                {
                    return Ok(Vec::new());
                }
                Some("redirectscheme" | "compress") => {}
                _ => return Err(RouteError::Middleware { name: middleware }),
            }
        }
        if !self.get("tls.options").is_empty() {
            return Err(RouteError::TlsOptions);
        }
        let (port, rule) = (self.port(default_port)?, self.get("rule"));
        let pairs =
            hosts_and_paths(rule).ok_or_else(|| RouteError::Rule { rule: rule.to_owned() })?;
        Ok(pairs
            .into_iter()
            .map(|(host, path)| Route { path: path.into(), ..Route::new(host, port, is_https) })
            .collect())
    }

    fn port(&self, default: u16) -> Result<u16, RouteError> {
        let service = self.list("service").next();
        if let Some(service) = service.as_ref().filter(|service| service.contains('@')) {
            return Err(RouteError::InternalService { name: service.clone() });
        }
        let prefix = format!(
            "traefik.http.services.{}",
            service.map_or_else(String::new, |name| name + ".")
        );
        let mut port = default;
        for (key, value) in self.labels.iter().filter(|(key, _)| key.starts_with(&prefix)) {
            match (key.split_once(".loadbalancer.").map_or("", |(_, option)| option), value.trim())
            {
                ("server.port", value) => {
                    port = value.parse().map_err(|_| RouteError::Port { text: value.to_owned() })?
                }
                ("server.scheme", "http" | "h2c") | ("passhostheader", "true") => {}
                _ => return Err(RouteError::Label { label: key.clone() }),
            }
        }
        Ok(port)
    }
}

/// Alternatives of `Host(…)`, each perhaps with `&& PathPrefix(…)`.
fn hosts_and_paths(rule: &str) -> Option<Vec<(&str, &str)>> {
    let mut pairs = Vec::new();
    for alternative in rule.split("||").map(str::trim) {
        let bare = alternative
            .strip_prefix('(')
            .map_or(Some(alternative), |rest| rest.strip_suffix(')'))?;
        let (mut hosts, mut paths) = (None, None);
        for matcher in bare.split("&&") {
            let (name, arguments) = matcher.trim().strip_suffix(')')?.split_once('(')?;
            let arguments = arguments
                .split(',')
                .map(|text| text.trim().strip_prefix(['`', '"'])?.strip_suffix(['`', '"']));
            let arguments: Vec<&str> = arguments.collect::<Option<_>>()?;
            match name {
                "Host" if hosts.is_none() => hosts = Some(arguments),
                "PathPrefix" if paths.is_none() => paths = Some(arguments),
                _ => return None,
            }
        }
        let paths = paths.unwrap_or_else(|| vec![""]);
        for host in hosts? {
            pairs.extend(paths.iter().map(|path| (host, path.trim_end_matches('/'))));
        }
    }
    Some(pairs)
}
