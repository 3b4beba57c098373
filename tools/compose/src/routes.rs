//! Host names for the ingress, from Uncloud's `x-ports` and the labels of proxies that watch
//! Docker.
//!
//! A route that the ingress cannot serve alike (authentication, rewrites) stays unpublished.

mod error;
mod traefik;

use std::collections::BTreeMap;

pub(crate) use error::RouteError;

use crate::app::invalid;
use crate::note::{Notes, Weight};
use crate::ports;
use crate::write::{Table, Toml};
use crate::yaml::{Key, Node};

const WEB_PORTS: [u16; 2] = [80, 443];

/// Labels, with keys in lower case.
type Labels = BTreeMap<String, String>;

/// One entry of `[[publish]]` with `host`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Route {
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) port: u16,
    /// Empty for the default.
    pub(crate) tls: String,
    /// HTTP is served beside HTTPS.
    pub(crate) also_http: bool,
}

impl Route {
    pub(crate) fn new(host: &str, port: u16, is_https: bool) -> Self {
        let tls = if is_https { "" } else { "none" }.to_owned();
        Self { host: host.to_ascii_lowercase(), port, tls, ..Self::default() }
    }

    pub(crate) fn table(&self) -> Result<Table, RouteError> {
        let mut table = Table::default().with("host", self.host.as_str());
        for (key, value) in [("path", self.path.trim_end_matches('/')), ("tls", &self.tls)] {
            if !value.is_empty() {
                table.set(key, value);
            }
        }
        table.set("to", u64::from(self.port));
        if self.also_http {
            table.set("redirect", false);
        }
        invalid("publish", Toml::List(vec![table.clone().into()]))
            .map_or(Ok(table), |diagnostic| Err(RouteError::InvalidEntry { diagnostic }))
    }
}

/// The routes of a project.
#[derive(Default)]
pub(crate) struct Routes {
    by_service: BTreeMap<String, Vec<Table>>,
    proxies: Vec<String>,
}

/// Whether this module translates or reports the label.
pub(crate) fn reads(label: &str) -> bool {
    label.starts_with("traefik.") || label.starts_with("caddy")
}

impl Routes {
    pub(crate) fn read(services: &[(Key, Node)], notes: &mut Notes) -> Self {
        let mut routes = Self::default();
        let all_labels: Labels = services.iter().flat_map(|(_, node)| labels(node)).collect();
        let obstacle = services.iter().find_map(|(key, node)| obstacle(&key.name, node));
        for (key, node) in services {
            routes.proxies.extend(is_proxy(node).then(|| key.name.clone()));
            let labels = labels(node);
            for (source, found) in [
                ("labels: traefik", traefik::routes(&labels, &all_labels, default_port(node))),
                ("labels: caddy", caddy(&labels)),
                ("x-ports", items(node, "x-ports").iter().map(x_port).collect()),
            ] {
                let tables =
                    found.into_iter().map(|route| obstacle.clone().map_or(route, Err)?.table());
                match tables.collect::<Result<Vec<_>, _>>() {
                    Ok(tables) if tables.is_empty() => {}
                    Ok(tables) => {
                        let text = "the built-in ingress serves these host names on ports 80 and \
                                    443 of every node, without the proxy's own settings; the \
                                    target port is 80 unless the file names one";
                        if source != "x-ports" {
                            notes.add(Weight::Differs, source, &key.name, &key.at, text);
                        }
                        routes.by_service.entry(key.name.clone()).or_default().extend(tables);
                    }
                    // All or none: an open route could cover the path of a guarded one.
                    Err(cause) => {
                        let text = format!(
                            "the service is not published: {cause}. To publish the service \
                 anyway, add x-ports: [HOST:PORT/https]"
                        );
                        notes.add(Weight::Lacking, source, &key.name, &key.at, text);
                    }
                }
            }
        }
        routes
    }

    pub(crate) fn of(&self, service: &str) -> Vec<Table> {
        self.by_service.get(service).cloned().unwrap_or_default()
    }

    /// Whether the ingress takes over this published port.
    pub(crate) fn replaces(&self, service: &str, port: u16) -> bool {
        !self.by_service.is_empty()
            && WEB_PORTS.contains(&port)
            && self.proxies.iter().any(|proxy| proxy == service)
    }
}

fn items<'a>(node: &'a Node, key: &str) -> &'a [Node] {
    node.get(key).map(Node::items).unwrap_or_default()
}

fn text(node: &Node, key: &str) -> String {
    node.get(key).and_then(Node::scalar).unwrap_or_default()
}

fn labels(service: &Node) -> Labels {
    let owners = [Some(service), service.get("deploy")].into_iter();
    let entries = owners.filter_map(|owner| owner?.get("labels")).flat_map(Node::entries);
    entries
        .map(|(key, value)| (key.name.to_ascii_lowercase(), value.scalar().unwrap_or_default()))
        .collect()
}

fn is_proxy(service: &Node) -> bool {
    let image = text(service, "image");
    let name = image.rsplit('/').next().and_then(|last| last.split([':', '@']).next());
    matches!(name, Some("traefik" | "caddy-docker-proxy"))
}

/// Why the ingress cannot stand in while the project has this service.
fn obstacle(name: &str, service: &Node) -> Option<RouteError> {
    let is_web =
        |port: &Node, key| text(port, key).parse().is_ok_and(|port| WEB_PORTS.contains(&port));
    let mut ports = items(service, "ports").iter();
    if !is_proxy(service) {
        return ports
            .any(|port| is_web(port, "published"))
            .then(|| RouteError::PortTaken { service: name.to_owned() });
    }
    let is_private = |port: &Node| !matches!(text(port, "host_ip").as_str(), "" | "0.0.0.0" | "::");
    let mut flags = items(service, "command").iter().filter_map(Node::scalar);
    let guarded = ports.len() == 0
        || ports.any(|port| is_web(port, "target") && is_private(port))
        || flags.any(|flag| flag.contains(".middlewares"));
    guarded.then(|| RouteError::RestrictedProxy { service: name.to_owned() })
}

/// The lowest exposed port, as Traefik chooses it.
fn default_port(service: &Node) -> u16 {
    let exposed = items(service, "expose").iter().filter_map(Node::scalar);
    let all = exposed.chain(items(service, "ports").iter().map(|port| text(port, "target")));
    all.filter_map(|port| Some(ports::range(port.trim_end_matches("/tcp"))?.0)).min().unwrap_or(80)
}

/// `HOST[/PATH]:PORT[/https|/http]`.
fn x_port(item: &Node) -> Result<Route, RouteError> {
    let text = item.scalar().unwrap_or_default();
    let route = text.rsplit_once(':').and_then(|(outer, inner)| {
        let (port, scheme) = inner.split_once('/').unwrap_or((inner, "https"));
        let (host, path) = outer.split_at(outer.find('/').unwrap_or(outer.len()));
        let route = Route::new(host, port.parse().ok()?, scheme == "https");
        (matches!(scheme, "http" | "https") && host.contains(char::is_alphabetic))
            .then(|| Route { path: path.to_owned(), ..route })
    });
    route.ok_or(RouteError::XPort { entry: text })
}

/// `caddy: HOST` with `caddy.reverse_proxy: "{{upstreams PORT}}"`, also as `caddy_0`.
fn caddy(labels: &Labels) -> Vec<Result<Route, RouteError>> {
    let mut routes = Vec::new();
    for (site, hosts) in
        labels.iter().filter(|(key, _)| key.starts_with("caddy") && !key.contains('.'))
    {
        let (mut port, mut tls) = (None, "");
        for (key, value) in labels {
            match key.strip_prefix(&format!("{site}.")) {
                None | Some("encode" | "log") => {}
                Some("tls") if value == "internal" => tls = "internal",
                Some("reverse_proxy") => {
                    let argument = value.trim_matches(['{', '}', ' ']).strip_prefix("upstreams");
                    port = argument.and_then(|port| {
                        if port.is_empty() { Some(80) } else { port.trim().parse().ok() }
                    });
                }
                Some(_) => routes.push(Err(RouteError::Label { label: key.clone() })),
            }
        }
        routes.extend(hosts.split([',', ' ']).filter(|host| !host.is_empty()).map(|host| {
            let port = port.ok_or(RouteError::CaddyUpstream)?;
            Ok(match host.strip_prefix("http://") {
                Some(host) => Route::new(host, port, false),
                None => Route {
                    tls: tls.into(),
                    ..Route::new(host.trim_start_matches("https://"), port, true)
                },
            })
        }));
    }
    routes
}
