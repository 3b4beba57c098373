//! Ingress objects as host names of the apps behind their Services.

use super::{Cx, Object, service, texts};
use crate::routes::{Route, RouteError};
use crate::write::{Document, Table};
use crate::yaml::Node;
use crate::{Source, ValueObject, values};

/// Parts of annotations that neither guard nor rewrite requests.
const HARMLESS: [&str; 9] = [
    "cert-manager.io/",
    "external-dns.",
    "kubectl.kubernetes.io/",
    "helm.sh/",
    "/ingress.class",
    "/tls-acme",
    "ssl-redirect",
    "-timeout",
    "/proxy-body-size",
];

pub(super) fn ingresses(
    cx: &mut Cx<'_>,
    objects: &[Object<'_>],
    apps: &mut [(&Object<'_>, Document)],
) {
    for ingress in objects.iter().filter(|object| object.kind == "Ingress") {
        match routes(cx, ingress, objects, apps) {
            Ok(routes) => {
                routes.into_iter().for_each(|(app, route)| apps[app].1.publish.push(route))
            }
            Err(cause) => {
                let text = format!(
                    "{cause}, so the Ingress would not be published; set `host` in \
                         [[publish]] instead"
                );
                cx.notes.change("routes", "Ingress", &ingress.name, &ingress.node.at, text);
            }
        }
    }
}

/// The first of these fields that is set: they differ between `v1` and `v1beta1`.
fn text(node: &Node, paths: &[&str]) -> String {
    paths.iter().find_map(|path| node.text_at(path)).unwrap_or_default()
}

/// Entries of `[[publish]]`, by the index of their app.
fn routes(
    cx: &mut Cx<'_>,
    ingress: &Object<'_>,
    objects: &[Object<'_>],
    apps: &[(&Object<'_>, Document)],
) -> Result<Vec<(usize, Table)>, RouteError> {
    let (spec, annotations) = (ingress.spec(), texts(ingress.node.at_path("metadata.annotations")));
    for key in annotations.keys() {
        if !HARMLESS.iter().any(|part| key.contains(part)) {
            return Err(RouteError::Annotation { key: key.clone() });
        }
        cx.needless(key);
    }
    let class = annotations
        .get("kubernetes.io/ingress.class")
        .cloned()
        .unwrap_or_else(|| text(spec, &["ingressClassName"]));
    if !["", "nginx", "traefik", "haproxy", "caddy", "cilium", "contour", "public", "external"]
        .contains(&class.as_str())
    {
        return Err(RouteError::Class { class });
    }
    if spec.get("defaultBackend").or_else(|| spec.get("backend")).is_some() {
        return Err(RouteError::DefaultBackend);
    }
    let mut routes = Vec::new();
    for rule in spec.items_at("rules") {
        let host = rule.get("host").and_then(Node::scalar).ok_or(RouteError::NoHost)?;
        for path in rule.items_at("http.paths") {
            if text(path, &["pathType"]) == "Exact" {
                return Err(RouteError::ExactPath);
            }
            let name = text(path, &["backend.service.name", "backend.serviceName"]);
            let port = text(
                path,
                &[
                    "backend.service.port.number",
                    "backend.service.port.name",
                    "backend.servicePort",
                ],
            );
            let service = objects.iter().find(|object| {
                object.kind == "Service"
                    && object.namespace == ingress.namespace
                    && object.name == name
            });
            let backend = service.and_then(|service| {
                let [app] = service::selected(service, apps)[..] else { return None };
                let is_backend_port =
                    |item: &&Node| text(item, &["port"]) == port || text(item, &["name"]) == port;
                let item = service.spec().items_at("ports").iter().find(is_backend_port)?;
                Some((app, service::target_port(item, &apps[app].1)?))
            });
            let (app, port) = backend.ok_or(RouteError::Backend { service: name, port })?;
            let route = Route {
                path: text(path, &["path"]),
                tls: tls(cx, ingress, &host),
                ..Route::new(&host, port, true)
            };
            routes.push((app, route.table()?));
        }
    }
    Ok(routes)
}

/// A Secret that is not in the files is cert-manager's to make: here that is the default.
fn tls(cx: &mut Cx<'_>, ingress: &Object<'_>, host: &str) -> String {
    let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    let covers = |entry: &&Node| {
        let hosts = entry.items_at("hosts");
        hosts.is_empty()
            || hosts
                .iter()
                .map(Node::scalar)
                .any(|name| name.as_deref() == Some(host) || name == wildcard)
    };
    let Some(entry) = ingress.spec().items_at("tls").iter().find(covers) else {
        return "none".into();
    };
    let (namespace, secret) = (ingress.namespace.clone(), text(entry, &["secretName"]));
    let [Some(certificate), Some(key)] =
        ["tls.crt", "tls.key"].map(|key| cx.value(true, &namespace, &secret, key))
    else {
        return String::new();
    };
    let (name, bytes) = (secret, [certificate, key].join(&b'\n'));
    let value = ValueObject { is_secret: true, namespace, name, bytes, source: Source::Inline };
    format!("secret:{}", values::add(&mut cx.values, value))
}
