//! Ingress, IngressRoute and HTTPRoute objects as host names of the apps behind their Services.
//!
//! An object is published as a whole or not at all: an open route could cover the path of a guarded
//! one.

mod gateway;
mod ingress;
mod nginx;
mod traefik;

use compact::BTreeMap;

use super::index::Index;
use super::{Cx, Object, service};
use crate::note::Weight;
use crate::routes::{self, Route, RouteError, Secrets};
use crate::write::{Document, Table, Toml};
use crate::yaml::Node;
use crate::{Error, Source, ValueObject};

/// The kinds that are read here.
pub(super) const KINDS: [&str; 5] =
    ["Ingress", "IngressRoute", "HTTPRoute", "Middleware", "Gateway"];

/// Routes, each with the index of its app. One that only redirects may have none.
type Routes = Vec<(Option<usize>, Route)>;

/// One object with routes, and what they may refer to.
struct Scope<'a, 'b> {
    object: &'a Object<'b>,
    index: &'a Index<'a>,
    /// Middlewares by Traefik's name for them.
    middlewares: &'a BTreeMap<String, &'a Object<'a>>,
    /// An object that may guard any route of a Gateway.
    policy: Option<&'a Object<'b>>,
    apps: &'a [(&'a Object<'b>, Document)],
}

pub(super) fn publish<'b>(
    cx: &mut Cx<'_>,
    objects: &[Object<'b>],
    apps: &mut [(&Object<'b>, Document)],
) -> Result<(), Error> {
    let (index, policy) = (cx.index, objects.iter().find(|it| gateway::is_policy(it)));
    let middlewares = index.of_kind("Middleware").iter().rev();
    let middlewares = &middlewares
        .map(|it| (format!("{}-{}@kubernetescrd", it.namespace, it.name), *it))
        .collect();
    for object in objects {
        let (scope, values_before) =
            (Scope { object, index, middlewares, policy, apps }, cx.values.list.len());
        let routes = match object.kind.as_str() {
            "Ingress" => ingress::routes(cx, &scope),
            "IngressRoute" => traefik::routes(cx, &scope),
            "HTTPRoute" => gateway::routes(cx, &scope),
            _ => continue,
        };
        if let Err(cause) = routes.and_then(|routes| add(cx, object, routes, apps)) {
            cx.values.truncate(values_before);
            object.node.consume();
            let Object { kind, name, node, .. } = object;
            let text = format!(
                "{cause}, so the {kind} would not be published; set `host` in [[publish]] instead"
            );
            cx.notes.change("routes", kind, name, &node.at, text);
        }
        index.budget.check(&object.node.at)?;
    }
    Ok(())
}

fn add(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    routes: Routes,
    apps: &mut [(&Object<'_>, Document)],
) -> Result<(), RouteError> {
    let near = cx.index.in_namespace(&object.namespace).first().copied();
    let fallback = routes.iter().find_map(|(app, _)| *app).or(near);
    let mut by_app = BTreeMap::<usize, Vec<Route>>::new();
    for (app, route) in routes {
        routes::merge(
            by_app.entry(app.or(fallback).ok_or(RouteError::NoApp)?).or_default(),
            route,
        )?;
    }
    let mut changed = Vec::new();
    for (app, routes) in by_app {
        cx.index.budget.spend_on_route(apps[app].1.publish.len())?;
        let mut entries = apps[app].1.publish.clone();
        let is_encrypted = routes.iter().any(|route| route.tls != "none");
        let is_taken = |entry: &mut Table| {
            let is_port = |port| entry.get("port") == Some(&Toml::Number(port));
            entry.get("protocol").or(entry.get("pool")).is_none()
                && (is_port(80) || (is_encrypted && is_port(443)))
        };
        let has_yielded = entries.extract_if(.., is_taken).count() > 0;
        let (namespace, owner) = (&object.namespace, &object.name);
        routes::publish(
            &routes,
            &mut entries,
            &mut Secrets { values: &mut cx.values, budget: &cx.index.budget, namespace, owner },
        )?;
        changed.push((app, entries, has_yielded));
    }
    for (app, entries, has_yielded) in changed {
        apps[app].1.publish = entries;
        if has_yielded {
            let note = "the ingress has these ports of the nodes, so the app answers there only for \
                        its host names";
            cx.notes.add(
                Weight::Differs,
                "ports: 80, 443",
                &apps[app].0.name,
                &object.node.at,
                note,
            );
        }
    }
    Ok(())
}

/// The first of these fields that is set.
fn text(node: &Node, paths: &[&str]) -> String {
    paths.iter().find_map(|path| node.text_at(path)).unwrap_or_default()
}

/// Refuses a class that may be meant for internal traffic.
fn check_class(class: &str) -> Result<(), RouteError> {
    const PUBLIC: [&str; 9] = [
        "nginx", "traefik", "haproxy", "caddy", "cilium", "contour", "public", "external",
        "ingress",
    ];
    match class.split('-').all(|word| word.is_empty() || PUBLIC.contains(&word)) {
        true => Ok(()),
        false => Err(RouteError::Class { class: class.to_owned() }),
    }
}

impl Scope<'_, '_> {
    /// The app and its port behind a Service of the object's namespace. `port` may be a name.
    fn backend(&self, name: String, port: String) -> Result<(usize, u16), RouteError> {
        let found = self.index.find("Service", &self.object.namespace, &name).and_then(|service| {
            let [app] = service::selected(self.index, service)[..] else { return None };
            let is_it =
                |item: &&Node| text(item, &["port"]) == port || text(item, &["name"]) == port;
            let items = service.spec().items_at("ports").iter();
            let item = items.take_while(|_| self.index.budget.spend(2)).find(is_it)?;
            Some((app, service::target_port(item, &self.apps[app].1)?))
        });
        found.ok_or(RouteError::Backend { service: name, port })
    }

    /// The one entry of a list of backends, each with `name` and `port`.
    fn only_backend<'n>(&self, backends: &'n [Node]) -> Result<(usize, u16, &'n Node), RouteError> {
        let [backend] = backends else { return Err(RouteError::SeveralBackends) };
        let is_local = backend.text_at("namespace").is_none_or(|own| own == self.object.namespace);
        if !is_local || backend.text_at("kind").is_some_and(|kind| kind != "Service") {
            return Err(RouteError::ForeignBackend { name: text(backend, &["name"]) });
        }
        let (app, port) = self.backend(text(backend, &["name"]), text(backend, &["port"]))?;
        Ok((app, port, backend))
    }

    /// The `tls` key for a Secret. One that is not in the files is cert-manager's to make: here
    /// that is the default.
    fn tls(&self, cx: &mut Cx<'_>, secret: String) -> String {
        let namespace = self.object.namespace.clone();
        let [Some(certificate), Some(key)] =
            ["tls.crt", "tls.key"].map(|key| cx.value(true, &namespace, &secret, key))
        else {
            return String::new();
        };
        let (name, bytes) = (secret, [certificate, key].join(&b'\n'));
        let value = ValueObject { is_secret: true, namespace, name, bytes, source: Source::Inline };
        format!("secret:{}", cx.values.add(value))
    }
}
