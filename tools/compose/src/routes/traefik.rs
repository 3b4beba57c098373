//! The HTTP routers of Traefik 2 and 3, from labels or from IngressRoute objects.

mod middleware;
mod rule;

use compact::BTreeMap;

use self::middleware::Middleware;
use super::{Labels, PathMatch, Route, RouteError, list, merge, steps, with_prefix};
use crate::budget::Budget;
use crate::scalar::truth;

const ROUTERS: &str = "traefik.http.routers.";
/// Middlewares of one router, with those in chains.
const MIDDLEWARES_MAX: usize = 64;
/// The cookie for a sticky service that names none.
pub(crate) const STICKY_COOKIE: &str = "route";

/// The settings of a middleware by its name, with keys such as `stripprefix.prefixes`. They are
/// empty if there is no such middleware.
pub(crate) type Definitions<'a> = &'a dyn Fn(&str) -> Labels;

/// A router and its backend.
pub(crate) struct Router<'a> {
    pub(crate) rule: &'a str,
    /// 0 for the default.
    pub(crate) priority: i64,
    pub(crate) middlewares: Vec<String>,
    pub(crate) port: u16,
    pub(crate) is_https: bool,
}

impl Router<'_> {
    /// The routes, each with the router's priority.
    pub(crate) fn routes(
        &self,
        definitions: Definitions<'_>,
        budget: &Budget,
    ) -> Result<Vec<(i64, Route)>, RouteError> {
        budget.spend_on_route(self.rule.len())?;
        let priority = if self.priority == 0 { self.rule.len() as i64 } else { self.priority };
        let mut routes = Vec::new();
        for mut route in rule::routes(self.rule, self.port, self.is_https)? {
            if apply(&self.middlewares, definitions, budget, &mut route)? {
                routes.push((priority, route));
            }
        }
        Ok(routes)
    }
}

/// Applies middlewares in their order. Returns `false` if the route only leads to HTTPS, which the
/// ingress does by itself.
pub(crate) fn apply(
    names: &[String],
    definitions: Definitions<'_>,
    budget: &Budget,
    route: &mut Route,
) -> Result<bool, RouteError> {
    budget
        .spend_on_route(route.steps() + names.iter().map(|it| 1 + it.len() / 32).sum::<usize>())?;
    let (mut names, is_plain) = (Vec::from_iter(names.iter().rev().cloned()), route.tls == "none");
    for count in 0.. {
        let Some(name) = names.pop() else { break };
        let settings = definitions(&name);
        budget.spend_on_route(steps(&settings))?;
        match Middleware::new(&name, &settings).filter(|_| count < MIDDLEWARES_MAX) {
            None if is_plain && name.contains("redirect") => return Ok(false),
            None => return Err(RouteError::UnknownMiddleware { name }),
            Some(it) if is_plain && it.kind == "redirectscheme" => return Ok(false),
            Some(mut it) if it.kind == "chain" => {
                names.extend(it.take_list("middlewares").into_iter().rev())
            }
            Some(it) => it.apply(route)?,
        }
    }
    Ok(true)
}

/// The guarded routes by host name, each with its priority.
pub(crate) struct Guards(BTreeMap<String, Vec<(i64, Route)>>);

impl Guards {
    pub(crate) fn new<'a>(all: impl Iterator<Item = &'a (i64, Route)>) -> Self {
        let mut by_host = BTreeMap::<String, Vec<(i64, Route)>>::new();
        for ranked in all.filter(|(_, route)| route.is_guarded()) {
            by_host.entry(ranked.1.host.clone()).or_default().push(ranked.clone());
        }
        Self(by_host)
    }

    /// Whether a guarded router of higher priority takes all requests of this route. The ingress
    /// goes by the longest path, and would let them past the guard.
    pub(crate) fn shadow(&self, (priority, route): &(i64, Route), budget: &Budget) -> bool {
        let others = self.0.get(&route.host).filter(|others| budget.spend(others.len()));
        others.into_iter().flatten().any(|(other_priority, other)| {
            let covers = |rest: &str| match other.matching {
                PathMatch::Segments => rest.is_empty() || rest.starts_with('/'),
                PathMatch::Text => true,
                PathMatch::Exact => false,
            };
            other_priority > priority
                && route.path.strip_prefix(&other.path).is_some_and(covers)
                && other.place() != route.place()
        })
    }
}

/// Whether an entry point is one for HTTPS. `proxy` has the flags of the project's Traefik.
pub(crate) fn is_secure(entry_point: &str, proxy: &Labels) -> Result<bool, RouteError> {
    let address = proxy.get(&format!("entrypoints.{entry_point}.address"));
    match (entry_point, address.map(String::as_str)) {
        ("web" | "http", _) | (_, Some(":80")) => Ok(false),
        ("websecure" | "web-secure" | "https", _) | (_, Some(":443")) => Ok(true),
        _ => Err(RouteError::EntryPoint { name: entry_point.to_owned() }),
    }
}

/// The labels of a Compose project.
pub(super) struct Project<'a> {
    /// Of all services, since any of them may define a middleware.
    pub(super) labels: &'a Labels,
    /// The flags of its Traefik, without dashes and in lower case.
    pub(super) proxy: &'a Labels,
    pub(super) budget: &'a Budget,
}

impl Project<'_> {
    /// The routes of one service's routers, each with its priority.
    pub(super) fn routes(
        &self,
        own: &Labels,
        default_port: u16,
    ) -> Result<Vec<(i64, Route)>, RouteError> {
        if own.get("traefik.enable").is_some_and(|enable| truth(enable) == Some(false)) {
            return Ok(Vec::new());
        }
        let mut routes = Vec::new();
        for key in own.keys().filter(|key| key.starts_with("traefik.")) {
            let Some(prefix) = key.strip_suffix(".rule") else { continue };
            if !prefix.starts_with(ROUTERS) {
                return Err(RouteError::NotHttp { label: key.clone() });
            }
            routes.extend(self.router(prefix, own, default_port)?);
        }
        // A service may only define middlewares for others.
        let is_own = |key: &String| key.starts_with("traefik.") && !key.contains(".middlewares.");
        match routes.is_empty() && own.keys().any(is_own) {
            true => Err(RouteError::NoRouter),
            false => Ok(routes),
        }
    }

    fn router(
        &self,
        prefix: &str,
        own: &Labels,
        port: u16,
    ) -> Result<Vec<(i64, Route)>, RouteError> {
        let get = |key: &str| own.get(&format!("{prefix}.{key}")).map_or("", |value| value.trim());
        if !get("tls.options").is_empty() {
            return Err(RouteError::TlsOptions);
        }
        let indexed = format!("{prefix}.middlewares[");
        let indexed = with_prefix(own, &indexed);
        let middlewares =
            indexed.flat_map(|(_, names)| list(names)).chain(list(get("middlewares")));
        let entry_points = list(&get("entrypoints").to_ascii_lowercase());
        let mut is_https = truth(get("tls")) == Some(true) || !get("tls.certresolver").is_empty();
        for name in &entry_points {
            is_https |= is_secure(name, self.proxy)?;
        }
        let backend = backend(own, get("service"), port, self.budget)?;
        let router = Router {
            rule: get("rule"),
            priority: get("priority").parse().unwrap_or(0),
            middlewares: middlewares.collect(),
            port: backend.port,
            is_https,
        };
        let mut routes = router.routes(&|name| self.middleware(name), self.budget)?;
        let trusted = self.trusted_proxies(&entry_points);
        let copies = backend.steps() + steps(with_prefix(self.proxy, "entrypoints."));
        self.budget.spend_on_route((1 + routes.len()) * copies)?;
        for (_, route) in &mut routes {
            route.options.0.extend(backend.options.0.clone());
            if !trusted.is_empty() {
                route.options.set("trusted_proxies", trusted.clone());
            }
        }
        Ok(routes)
    }

    fn middleware(&self, name: &str) -> Labels {
        let name = name.trim_end_matches("@docker").trim_end_matches("@swarm").to_ascii_lowercase();
        let prefix = format!("traefik.http.middlewares.{name}.");
        let own = self
            .labels
            .range(prefix.clone()..)
            .map_while(|(key, value)| Some((key.strip_prefix(&prefix)?.to_owned(), value.clone())));
        own.collect()
    }

    /// A router without entry points is on all of them.
    fn trusted_proxies(&self, entry_points: &[String]) -> Vec<String> {
        let ranges = with_prefix(self.proxy, "entrypoints.").filter_map(|(key, value)| {
            let name =
                key.strip_prefix("entrypoints.")?.strip_suffix(".forwardedheaders.trustedips")?;
            (entry_points.is_empty() || entry_points.iter().any(|own| own == name))
                .then(|| list(value))
        });
        compact::BTreeSet::from_iter(ranges.flatten()).into_iter().collect()
    }
}

/// Joins the routes of one service, without those that guarded routers of the project hide.
pub(super) fn effective(
    own: Vec<(i64, Route)>,
    guards: &Guards,
    budget: &Budget,
) -> Result<Vec<Route>, RouteError> {
    let mut routes = Vec::new();
    let mut visible = own.into_iter().filter(|route| !guards.shadow(route, budget));
    visible.try_for_each(|(_, route)| merge(&mut routes, route)).map(|()| routes)
}

/// The port and options of a router's service, as a route without a host.
fn backend(
    labels: &Labels,
    service: &str,
    port: u16,
    budget: &Budget,
) -> Result<Route, RouteError> {
    let service =
        service.trim_end_matches("@docker").trim_end_matches("@swarm").to_ascii_lowercase();
    if service.contains('@') {
        return Err(RouteError::InternalService { name: service });
    }
    let prefix =
        format!("traefik.http.services.{service}{}", if service.is_empty() { "" } else { "." });
    let mut backend = Route { port, ..Route::default() };
    budget.spend_on_route(steps(with_prefix(labels, &prefix)))?;
    for (key, value) in with_prefix(labels, &prefix) {
        match (key.split_once(".loadbalancer.").map_or("", |(_, option)| option), value.trim()) {
            ("server.port", text) => {
                backend.port =
                    text.parse().map_err(|_| RouteError::Port { text: text.to_owned() })?;
            }
            ("server.scheme", scheme @ ("https" | "h2c")) => backend.options.set("scheme", scheme),
            ("sticky.cookie.name", name) => backend.options.set("sticky_cookie", name),
            ("sticky" | "sticky.cookie", "false") | ("server.scheme", "http") => {}
            (sticky, _) if sticky.starts_with("sticky") => {
                let name =
                    backend.options.text("sticky_cookie").unwrap_or(STICKY_COOKIE).to_owned();
                backend.options.set("sticky_cookie", name);
            }
            // Readiness probes stand in for health checks, and replicas may have any certificate.
            (other, _) if other.starts_with("healthcheck.") || other == "serverstransport" => {}
            ("passhostheader", "true") | ("responseforwarding.flushinterval", _) => {}
            _ => return Err(RouteError::Label { label: key.clone() }),
        }
    }
    Ok(backend)
}
