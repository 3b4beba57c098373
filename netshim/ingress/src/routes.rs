//! Routing: by host name, then by the longest matching path prefix.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A route from host names and a path prefix to one app.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// In lower case. `*.example.com` matches exactly one more label.
    pub hosts: Vec<String>,
    /// A path prefix: `/api` matches itself and everything below.
    pub path: String,
    /// `NAMESPACE/APP`.
    pub app: String,
    /// The app's service address.
    pub to: SocketAddrV4,
    /// Redirect HTTP to HTTPS.
    #[serde(default)]
    pub redirect: bool,
    /// Allowed client ranges, as address and prefix length. `None` allows all.
    #[serde(default)]
    pub from: Option<Vec<(Ipv4Addr, u8)>>,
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
}

impl Route {
    /// A route without restrictions.
    #[must_use]
    pub fn new(hosts: Vec<String>, path: String, app: String, to: SocketAddrV4) -> Self {
        let (redirect, from, acme, client_ca, body_bytes_max, slot) = Default::default();
        let scales_to_zero = false;
        Self {
            hosts,
            path,
            app,
            to,
            redirect,
            from,
            acme,
            client_ca,
            body_bytes_max,
            slot,
            scales_to_zero,
        }
    }

    /// Whether a client's address is allowed.
    #[must_use]
    pub fn admits(&self, client: IpAddr) -> bool {
        self.from.as_ref().is_none_or(|ranges| contains(ranges, client))
    }
}

pub(crate) fn contains(ranges: &[(Ipv4Addr, u8)], ip: IpAddr) -> bool {
    let IpAddr::V4(ip) = ip.to_canonical() else { return false };
    ranges
        .iter()
        .any(|(base, len)| (ip.to_bits() ^ base.to_bits()).leading_zeros() >= (*len).into())
}

/// Routes by host name, each list with the longest path first.
#[derive(Debug, Default)]
pub struct Table {
    hosts: HashMap<String, Vec<Arc<Route>>>,
}

impl Table {
    /// Among identical routes, the first wins.
    #[must_use]
    pub fn new(routes: impl IntoIterator<Item = Route>) -> Self {
        let mut hosts = HashMap::<String, Vec<Arc<Route>>>::new();
        for route in routes.into_iter().map(Arc::new) {
            for host in &route.hosts {
                hosts.entry(host.clone()).or_default().push(route.clone());
            }
        }
        hosts.values_mut().for_each(|all| all.sort_by_key(|r| std::cmp::Reverse(r.path.len())));
        Self { hosts }
    }

    pub(crate) fn uses_acme(&self, host: &str) -> bool {
        self.hosts.get(host).is_some_and(|routes| routes.iter().any(|route| route.acme))
    }

    /// Finds a request's route. An exact host hides a wildcard, even if only the wildcard has a
    /// matching path.
    #[must_use]
    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<Route>> {
        let path = normalised(path);
        let fits = |route: &&Arc<Route>| match route.path.as_str() {
            "/" => true,
            prefix => path
                .strip_prefix(prefix)
                .is_some_and(|rest| matches!(rest.as_bytes().first(), None | Some(b'/'))),
        };
        covering(host).find_map(|name| self.hosts.get(&*name)).and_then(|all| all.iter().find(fits))
    }
}

/// A name, and the wildcard that covers it.
pub(crate) fn covering(host: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let wildcard =
        host.split_once('.').into_iter().map(|(_, rest)| Cow::Owned(format!("*.{rest}")));
    [Cow::Borrowed(host)].into_iter().chain(wildcard)
}

/// Normalizes a path (RFC 3986, section 6.2.2). Otherwise `/x/../api` and `/%61pi` would bypass the
/// route for `/api`.
fn normalised(path: &str) -> Cow<'_, str> {
    let plain = |part: &str| !matches!(part, "" | "." | "..");
    let inner = path.strip_prefix('/').unwrap_or(path);
    if !path.contains('%') && inner.strip_suffix('/').unwrap_or(inner).split('/').all(plain) {
        return Cow::Borrowed(path);
    }
    let decoded = decoded(path);
    let mut parts = Vec::new();
    for part in decoded.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    Cow::Owned(format!("/{}", parts.join("/")))
}

/// Percent-decodes a path.
fn decoded(path: &str) -> String {
    let mut bytes = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let digits = after.first_chunk::<2>().filter(|_| *first == b'%');
        let byte = digits.and_then(|d| u8::from_str_radix(std::str::from_utf8(d).ok()?, 16).ok());
        bytes.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { after.get(2..).unwrap_or_default() } else { after };
    }
    String::from_utf8_lossy(&bytes).into_owned()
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
            let found = table.find(host, path).map(|route| &*route.app);
            assert_eq!(found, app, "{host}{path}");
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
