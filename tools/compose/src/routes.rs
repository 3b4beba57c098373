//! Host names for the ingress, from Uncloud's `x-ports` and the labels of proxies that watch
//! Docker.
//!
//! A service whose routes the ingress cannot serve alike stays unpublished.

mod caddy;
mod error;
mod route;
pub(crate) mod traefik;

use compact::BTreeMap;

pub(crate) use error::RouteError;
pub(crate) use route::{
    PathMatch, REQUEST_HEADERS, RESPONSE_HEADERS, Route, Secrets, list, merge, publish,
};

use crate::load::Project;
use crate::note::{Notes, Weight};
use crate::ports;
use crate::values::Values;
use crate::write::Table;
use crate::yaml::Node;

const WEB_PORTS: [u16; 2] = [80, 443];

/// Labels or other settings. Their keys are in lower case, unless it is said otherwise.
pub(crate) type Labels = BTreeMap<String, String>;

/// The labels whose keys begin with a prefix.
fn with_prefix<'a>(
    labels: &'a Labels,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a String, &'a String)> {
    labels.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix))
}

/// The steps of the budget for copying labels.
pub(crate) fn steps<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> usize {
    labels.into_iter().map(|(key, value)| 2 + (key.len() + value.len()) / 8).sum()
}

/// The routes of a project.
#[derive(Default)]
pub(crate) struct Routes {
    by_service: BTreeMap<String, Vec<Table>>,
    proxies: Vec<String>,
    /// The services whose routes cannot be translated.
    pub(crate) unpublished: Vec<String>,
}

/// Whether this module translates or reports the label.
pub(crate) fn reads(label: &str) -> bool {
    label.starts_with("traefik.") || label.starts_with("caddy")
}

impl Routes {
    pub(crate) fn read(project: &Project, notes: &mut Notes, values: &mut Values) -> Self {
        let (mut routes, services) = (Self::default(), project.services());
        let budget = &project.budget;
        let nodes = || services.iter().map(|(_, node)| node);
        let all_labels: Labels = nodes().flat_map(|node| lower_case(labels(node))).collect();
        let proxy: Labels = nodes().filter(|node| is_proxy(node)).flat_map(flags).collect();
        let traefik = traefik::Project { labels: &all_labels, proxy: &proxy, budget };
        let routers = nodes()
            .map(|node| traefik.routes(&lower_case(labels(node)).collect(), default_port(node)));
        let routers = Vec::from_iter(routers);
        let guards = traefik::Guards::new(routers.iter().flatten().flatten());
        let obstacle = services.iter().find_map(|(key, node)| obstacle(&key.name, node));
        for ((key, node), routers) in services.iter().zip(routers) {
            routes.proxies.extend(is_proxy(node).then(|| key.name.clone()));
            for (source, found) in [
                (
                    "labels: traefik",
                    routers.and_then(|own| traefik::effective(own, &guards, budget)),
                ),
                ("labels: caddy", caddy::routes(&labels(node), budget)),
                ("x-ports", items(node, "x-ports").iter().map(x_port).collect()),
            ] {
                if found.as_ref().is_ok_and(Vec::is_empty) {
                    continue;
                }
                let mut entries = routes.of(&key.name);
                let mut secrets =
                    Secrets { values, budget, namespace: &project.name, owner: &key.name };
                let found = obstacle.clone().map_or(found, Err);
                match found.and_then(|found| publish(&found, &mut entries, &mut secrets)) {
                    Ok(()) => {
                        let text = "the built-in ingress serves these host names on ports 80 and \
                                    443 of every node, without the proxy's configuration file; the \
                                    target port is 80 unless the file names one";
                        if source != "x-ports" {
                            notes.add(Weight::Differs, source, &key.name, &key.at, text);
                        }
                        routes.by_service.insert(key.name.clone(), entries);
                    }
                    // All or none: an open route could cover the path of a guarded one.
                    Err(cause) => {
                        let text = format!(
                            "the service is not published: {cause}. To publish the service \
                             anyway, add x-ports: [HOST:PORT/https]"
                        );
                        notes.add(Weight::Lacking, source, &key.name, &key.at, text);
                        routes.unpublished.push(key.name.clone());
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

/// With their keys as they were written.
fn labels(service: &Node) -> Labels {
    let owners = [Some(service), service.get("deploy")].into_iter();
    let entries = owners.filter_map(|owner| owner?.get("labels")).flat_map(Node::entries);
    entries.map(|(key, value)| (key.name.clone(), value.scalar().unwrap_or_default())).collect()
}

fn lower_case(labels: Labels) -> impl Iterator<Item = (String, String)> {
    labels.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value))
}

/// The `--key=value` arguments of a service, and its `TRAEFIK_` variables in the same form.
fn flags(service: &Node) -> Labels {
    let arguments = service.strings_at("command").into_iter().filter_map(|argument| {
        let (key, value) = argument.strip_prefix("--")?.split_once('=')?;
        Some((key.to_owned(), value.to_owned()))
    });
    let variables = service.get("environment").map(Node::entries).unwrap_or_default();
    let variables = variables.iter().filter_map(|(key, value)| {
        Some((key.name.strip_prefix("TRAEFIK_")?.replace('_', "."), value.scalar()?))
    });
    lower_case(arguments.chain(variables).collect()).collect()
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
    let arguments = service.strings_at("command").into_iter().chain(flags(service).into_keys());
    let is_guard = |flag: String| flag.contains(".middlewares") || flag.contains(".tls.options");
    let guarded = ports.len() == 0
        || ports.any(|port| is_web(port, "target") && is_private(port))
        || arguments.map(|flag| flag.to_ascii_lowercase()).any(is_guard);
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
            .then(|| route.at(path, PathMatch::Segments))
    });
    route.ok_or(RouteError::XPort { entry: text })
}

/// The words in a service's labels and `x-ports` that may be host names, whatever their syntax.
pub(crate) fn host_names(service: &Node) -> Vec<String> {
    let maps = ["labels", "deploy.labels"].into_iter().filter_map(|path| service.at_path(path));
    let values =
        maps.flat_map(Node::entries).map(|(_, value)| value).chain(service.items_at("x-ports"));
    let text = Vec::from_iter(values.filter_map(Node::literal)).join(" ").to_ascii_lowercase();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !".-*".contains(c));
    words.filter(|word| word.contains('.')).map(str::to_owned).collect()
}
