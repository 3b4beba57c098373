//! Routing: by host name, then by the longest matching path prefix.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;

use compact::Sort as _;
use pki::chain::covering;
use serde::{Deserialize, Serialize};

use crate::options::{Options, Range, contains};
use crate::pages::Page;
use crate::path::{self, Case, Readings};

/// How a route's path is compared with a request's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatch {
    /// The path and everything below it.
    #[default]
    Segments,
    /// Only the path, with or without a trailing slash. Such a route has no guards.
    Exact,
    /// Every path that begins with this text.
    Text,
}

/// A route from host names and a path prefix to one app.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// In lower case. `*.example.com` matches exactly one more label.
    pub hosts: Vec<String>,
    /// A path prefix: `/api` matches itself and everything below.
    pub path: String,
    #[serde(default)]
    pub path_match: PathMatch,
    /// `NAMESPACE/APP`.
    pub app: String,
    /// The app's service address.
    pub to: SocketAddrV4,
    /// Redirect HTTP to HTTPS.
    #[serde(default)]
    pub redirect: bool,
    /// The clients that the app's network policy allows. `None` allows all.
    #[serde(default)]
    pub from: Option<Vec<Range>>,
    /// The ingress answers HTTP-01 challenges for these hosts itself.
    #[serde(default)]
    pub acme: bool,
    /// Clients need a certificate of this CA, in PEM.
    #[serde(default)]
    pub client_ca: Option<Arc<str>>,
    #[serde(default)]
    pub body_bytes_max: Option<u64>,
    /// The app's slot in [`crate::counters`].
    #[serde(default)]
    pub slot: Option<usize>,
    /// Requests are held while the app has no replica.
    #[serde(default)]
    pub scales_to_zero: bool,
    #[serde(default)]
    pub options: Options,
}

impl Route {
    /// A route without restrictions.
    #[must_use]
    pub fn new(hosts: Vec<String>, path: String, app: String, to: SocketAddrV4) -> Self {
        let (redirect, from, acme, client_ca, body_bytes_max, slot) = Default::default();
        let (path_match, scales_to_zero, options) = Default::default();
        Self {
            hosts,
            path,
            path_match,
            app,
            to,
            redirect,
            from,
            acme,
            client_ca,
            body_bytes_max,
            slot,
            scales_to_zero,
            options,
        }
    }

    /// Whether a client's address is allowed.
    #[must_use]
    pub fn admits(&self, client: IpAddr) -> bool {
        self.from.as_ref().is_none_or(|ranges| contains(ranges, client))
    }

    /// Whether it may refuse or redirect a request that `other` forwards.
    fn is_stricter_than(&self, other: &Self) -> bool {
        let limit = |route: &Self| route.body_bytes_max.unwrap_or(u64::MAX);
        self.client_ca.is_some() && self.client_ca != other.client_ca
            || self.from.is_some() && self.from != other.from
            || self.redirect && !other.redirect
            || limit(self) < limit(other)
            || self.options.guards.are_stricter_than(&other.options.guards)
    }

    /// Whether a path literally matches.
    fn matches(&self, path: &str) -> bool {
        match (self.path_match, path.strip_prefix(self.path.trim_end_matches('/'))) {
            (_, None) => false,
            (PathMatch::Exact, Some(rest)) => rest.is_empty() || rest == "/",
            (PathMatch::Text, Some(_)) => true,
            (_, Some(rest)) => self.path == "/" || rest.is_empty() || rest.starts_with('/'),
        }
    }

    /// Whether it takes some of the paths that `other` would have.
    fn is_narrower_than(&self, other: &Self) -> bool {
        let depth = |route: &Self| path::segments(&route.path).count();
        let has_text = [self, other].iter().any(|route| route.path_match == PathMatch::Text);
        depth(self) > depth(other)
            || has_text && depth(self) == depth(other) && self.path.len() > other.path.len()
    }
}

/// Routes by host name, each list with the longest path first.
#[derive(Debug, Default)]
pub struct Table {
    hosts: HashMap<String, Vec<Arc<Route>>>,
}

impl Table {
    /// Among identical routes, the first wins.
    #[must_use]
    #[inline]
    pub fn new(routes: impl IntoIterator<Item = Route>) -> Self {
        let mut hosts = HashMap::<String, Vec<Arc<Route>>>::new();
        for route in routes.into_iter().map(Arc::new) {
            for host in &route.hosts {
                hosts.entry(host.clone()).or_default().push(route.clone());
            }
        }
        let order = |route: &Arc<Route>| {
            (std::cmp::Reverse(route.path.len()), route.path_match != PathMatch::Exact)
        };
        hosts.values_mut().for_each(|all| all.stable_sort_by_key(order));
        Self { hosts }
    }

    pub(crate) fn uses_acme(&self, host: &str) -> bool {
        self.hosts.get(host).is_some_and(|routes| routes.iter().any(|route| route.acme))
    }

    /// An exact host hides a wildcard, even if only the wildcard has a matching path.
    pub(crate) fn of_host(&self, host: &str) -> HostRoutes<'_> {
        let routes = covering(host).find_map(|name| self.hosts.get(&*name));
        HostRoutes(routes.map_or(&[], Vec::as_slice))
    }

    /// For a guarded route that other nodes serve: a route that refuses all clients, if this table
    /// would lead there by a more general route of the same app.
    #[must_use]
    pub fn missing_guard(&self, host: &str, guarded: &Route) -> Option<Route> {
        let mut prefixes =
            self.of_host(host).0.iter().filter(|it| it.path_match != PathMatch::Exact);
        let open = prefixes.find(|route| route.matches(&guarded.path))?;
        let is_here = self.hosts.contains_key(host) && open.path == guarded.path;
        (open.app == guarded.app && !is_here).then(|| Route {
            from: Some(Vec::new()),
            path_match: guarded.path_match,
            ..Route::new(vec![host.to_owned()], guarded.path.clone(), open.app.clone(), open.to)
        })
    }
}

/// The routes of one host, with the longest path first.
#[derive(Clone, Copy)]
pub(crate) struct HostRoutes<'a>(&'a [Arc<Route>]);

impl<'a> HostRoutes<'a> {
    /// Whether the path matters.
    pub(crate) fn depend_on_path(self) -> bool {
        self.0.iter().any(|route| route.path != "/")
    }

    /// The route with the longest prefix that a path literally begins with.
    fn longest_match(self, path: &str) -> Option<&'a Route> {
        self.0.iter().map(|route| &**route).find(|route| route.matches(path))
    }

    /// Finds a request's route, and the path to forward if that is not the client's.
    ///
    /// However the app reads the forwarded path, it belongs to this route. A path is normalized
    /// only if that is needed to make it so.
    pub(crate) fn find(self, path: &str) -> Result<(&'a Route, Option<String>), Page> {
        if let Ok(route) = self.only_route(path) {
            return Ok((route, None));
        }
        let names = self.0.iter().flat_map(|route| path::segments(&route.path));
        let names: HashSet<&str> = names.collect();
        let path = path::normalized(path, |name| names.contains(name));
        Ok((self.only_route(&path)?, Some(path)))
    }

    fn only_route(self, path: &str) -> Result<&'a Route, Page> {
        let route = self.longest_match(path).ok_or(Page::NoApp)?;
        if !self.depend_on_path() {
            return Ok(route);
        }
        let readings = Readings::of(path);
        let is_candidate = |other: &Arc<Route>| {
            // Paths are case-sensitive, but an app that ignores case must not undo a restriction.
            let case = if other.is_stricter_than(route) { Case::Ignored } else { Case::Exact };
            other.path_match != PathMatch::Exact
                && other.is_narrower_than(route)
                && readings.may_enter(&other.path, case, other.path_match == PathMatch::Text)
        };
        match readings.may_leave(&route.path) || self.0.iter().any(is_candidate) {
            true => Err(Page::AmbiguousPath),
            false => Ok(route),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(hosts: &[&str], path: &str, app: &str) -> Route {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        Route::new(hosts, path.into(), app.into(), "10.0.0.1:80".parse().unwrap())
    }

    #[test]
    fn the_longest_path_of_the_closest_name_decides() {
        let table = Table::new([
            route(&["a.com", "www.a.com"], "/", "web"),
            route(&["a.com"], "/api", "api"),
            route(&["a.com"], "/api/v2", "v2"),
            route(&["*.a.com"], "/", "any"),
            route(&["b.com"], "/only", "only"),
        ]);
        for (host, path, app) in [
            ("a.com", "/", Some("web")),
            ("a.com", "/apis", Some("web")),
            ("a.com", "/api", Some("api")),
            ("a.com", "/api/", Some("api")),
            ("a.com", "/api/v2/x", Some("v2")),
            ("a.com", "/%61pi", Some("api")),
            ("a.com", "/x/../api", Some("api")),
            ("a.com", "/x/%2e%2E/api", Some("api")),
            ("a.com", "//api", Some("api")),
            ("a.com", "/api/../..", Some("web")),
            ("a.com", "/%zz%", Some("web")),
            ("www.a.com", "/api", Some("web")),
            ("shop.a.com", "/api", Some("any")),
            ("x.shop.a.com", "/", None),
            ("b.com", "/", None),
            ("com", "/", None),
        ] {
            let found = table.of_host(host).find(path).ok().map(|(route, _)| &*route.app);
            assert_eq!(found, app, "{host}{path}");
        }
    }

    fn guarded() -> Table {
        Table::new([
            route(&["a.com", "one.com", "*.a.com"], "/", "web"),
            Route { client_ca: Some("CA".into()), ..route(&["a.com"], "/admin", "web") },
            route(&["a.com"], "/admin/public", "web"),
            route(&["a.com", "b.com"], "/api", "api"),
        ])
    }

    #[test]
    fn a_path_that_apps_may_read_as_another_route_is_refused() {
        let table = guarded();
        for path in [
            "/admin/users/..%2F..%2Fx",
            "/admin%2Fusers",
            "/admin%5cusers",
            "/admin\\users",
            "/%2Fadmin",
            "/\\host/admin",
            "/x%2F..%2Fadmin",
            "/x/..;/admin",
            "/x/%252e%252e/admin",
            "/x/%25%32%65./admin",
            "/x/.%09./admin",
            "/x/%c0%ae%c0%ae/admin",
            "/x/%u002e%u002e/admin",
            "/x/%EF%BC%8E%EF%BC%8E/admin",
            "/%2561dmin",
            "/admin;x=1/users",
            "/;/admin",
            "/.;x%2Fy/admin",
            "/admin%00",
            "/admin%3Fx",
            "/admin%23",
            "/admin%20",
            "/admin%0A",
            "/admin.",
            "/ADMIN/users",
            "/adm%C4%B1n",
            "/admin/public/..;/users",
            "/admin/public/..%5Cusers",
            "/api/..%2Finternal",
            "/api%2Fv1",
        ] {
            assert_eq!(table.of_host("a.com").find(path), Err(Page::AmbiguousPath), "{path}");
        }
        assert_eq!(table.of_host("b.com").find("/api/..;/internal"), Err(Page::AmbiguousPath));
        assert_eq!(table.of_host("b.com").find("/api/../internal"), Err(Page::NoApp));
    }

    #[test]
    fn a_path_with_one_route_in_all_readings_is_not_changed() {
        let table = guarded();
        for (host, path, prefix) in [
            ("a.com", "/api/v4/projects/a%2Fb", "/api"),
            ("a.com", "/api/v4/projects/a%2Fadmin/files/x%2F..%2Fy", "/api"),
            ("a.com", "/api/a/../b//c;v=1/%252F%00", "/api"),
            ("a.com", "/api/...", "/api"),
            ("a.com", "/admin//users/a%2Fb", "/admin"),
            ("a.com", "/admin/PUBLIC", "/admin"),
            ("a.com", "/API", "/"),
            ("a.com", "/administrator;jsessionid=1", "/"),
            ("a.com", "/docs/admin/x%2F..%2Fy", "/"),
            ("a.com", "/fetch/https://a.com/admin", "/"),
            ("a.com", "/@scope%2fadmin", "/"),
            ("a.com", "/100%/caf%C3%A9/%ff", "/"),
            ("a.com", "*", "/"),
            ("one.com", "//x/../..%2F\\admin", "/"),
        ] {
            let found = table.of_host(host).find(path).map(|(route, path)| (&*route.path, path));
            assert_eq!(found, Ok((prefix, None)), "{path}");
        }
    }

    #[test]
    fn a_path_that_is_routed_in_normal_form_is_forwarded_in_it() {
        let table = guarded();
        for (path, prefix, forwarded) in [
            ("/admin/users/../../x", "/", "/x"),
            ("/admin/%2e%2e", "/", "/"),
            ("/x/../admin/", "/admin", "/admin/"),
            ("//host/admin", "/", "/host/admin"),
            ("//api/a%2Fb/%41", "/api", "/api/a%2Fb/%41"),
            ("/%61pi/.", "/api", "/api/"),
        ] {
            let found = table.of_host("a.com").find(path).map(|(route, path)| (&*route.path, path));
            assert_eq!(found, Ok((prefix, Some(forwarded.into()))), "{path}");
        }
    }

    #[test]
    fn a_guarded_path_of_other_nodes_is_not_served_by_a_more_general_route() {
        let table = guarded();
        for (host, path) in [("one.com", "/admin"), ("staff.a.com", "/")] {
            let guard = table.missing_guard(host, &route(&[], path, "web")).unwrap();
            assert_eq!((&*guard.hosts[0], &*guard.path), (host, path));
            assert!(!guard.admits([127, 0, 0, 1].into()));
        }
        for (host, path) in [("a.com", "/admin"), ("a.com", "/api/x"), ("other.com", "/")] {
            assert_eq!(table.missing_guard(host, &route(&[], path, "web")), None, "{host}{path}");
        }
    }

    #[test]
    fn exact_and_partial_paths_match_as_they_say() {
        let with = |path_match, path, app| Route { path_match, ..route(&["a.com"], path, app) };
        let table = Table::new([
            route(&["a.com"], "/", "web"),
            with(PathMatch::Exact, "/", "home"),
            with(PathMatch::Exact, "/up", "up"),
            Route { from: Some(Vec::new()), ..with(PathMatch::Text, "/wp-login", "login") },
        ]);
        for (path, app) in [
            ("/", Some("home")),
            ("/x", Some("web")),
            ("/up/", Some("up")),
            ("/up/x", Some("web")),
            ("/wp-login.php", Some("login")),
            ("/x/../wp-login.php", Some("login")),
            ("/%77p-login.php", None),
            ("/WP-login.php", None),
        ] {
            assert_eq!(
                table.of_host("a.com").find(path).ok().map(|(it, _)| &*it.app),
                app,
                "{path}"
            );
        }
    }

    #[test]
    fn only_named_clients_are_admitted() {
        let open = route(&[], "/", "web");
        assert!(open.admits("2001:db8::1".parse().unwrap()));
        let ranges = vec![("192.0.2.0".parse().unwrap(), 24), ("10.0.0.1".parse().unwrap(), 32)];
        let closed = Route { from: Some(ranges), ..open.clone() };
        for (client, admitted) in
            [("192.0.2.9", true), ("::ffff:10.0.0.1", true), ("10.0.0.2", false), ("::1", false)]
        {
            assert_eq!(closed.admits(client.parse().unwrap()), admitted, "{client}");
        }
        let all = Route { from: Some(vec![("0.0.0.0".parse().unwrap(), 0)]), ..open };
        assert!(all.admits("203.0.113.1".parse().unwrap()));
    }
}
