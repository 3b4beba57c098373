//! Ingress objects, of `v1` and `v1beta1`.

use super::{Routes, Scope, check_class, nginx, text, traefik};
use crate::kube::{Cx, texts};
use crate::routes::{self, PathMatch, Route, RouteError, list};
use crate::yaml::Node;

/// Parts of annotations that neither guard nor rewrite requests.
const HARMLESS: [&str; 13] = [
    "cert-manager.io/",
    "external-dns.",
    "kubectl.kubernetes.io/",
    "helm.sh/",
    "/ingress.class",
    "/tls-acme",
    "ssl-redirect",
    "-timeout",
    "/proxy-body-size",
    "/proxy-buffer",
    "/proxy-request-buffering",
    "/proxy-http-version",
    "/client-body-buffer-size",
];
const TRAEFIK: &str = "traefik.ingress.kubernetes.io/router.";

pub(super) fn routes(cx: &mut Cx<'_>, scope: &Scope<'_, '_>) -> Result<Routes, RouteError> {
    let spec = scope.object.spec();
    let mut annotations = texts(scope.object.node.at_path("metadata.annotations"));
    let class = annotations.get("kubernetes.io/ingress.class").cloned();
    check_class(&class.unwrap_or_else(|| text(spec, &["ingressClassName"])))?;
    if spec.get("defaultBackend").or_else(|| spec.get("backend")).is_some() {
        return Err(RouteError::DefaultBackend);
    }
    for (key, _) in annotations.extract_if(.., |key, _| HARMLESS.iter().any(|it| key.contains(it)))
    {
        cx.needless(&key);
    }
    let mut take = |key: &str| annotations.remove(&format!("{TRAEFIK}{key}")).unwrap_or_default();
    let (middlewares, mut is_https) =
        (list(&take("middlewares")), crate::scalar::truth(&take("tls")) == Some(true));
    is_https |= !take("tls.certresolver").is_empty();
    for name in list(&take("entrypoints")) {
        is_https |= routes::traefik::is_secure(&name, &Default::default())?;
    }
    let mut routes = Vec::new();
    for rule in spec.items_at("rules") {
        let host = rule.get("host").and_then(Node::scalar).ok_or(RouteError::NoHost)?;
        for path in rule.items_at("http.paths") {
            let name = text(path, &["backend.service.name", "backend.serviceName"]);
            let ports =
                ["backend.service.port.number", "backend.service.port.name", "backend.servicePort"];
            let (app, port) = scope.backend(name, text(path, &ports))?;
            let matching = match text(path, &["pathType"]).as_str() {
                "Exact" => PathMatch::Exact,
                // Traefik compares text there too.
                "Prefix" if middlewares.is_empty() => PathMatch::Segments,
                _ => PathMatch::Text,
            };
            let mut route = Route::new(&host, port, is_https).at(&text(path, &["path"]), matching);
            if let Some(secret) = tls_secret(spec, &host) {
                route.tls = scope.tls(cx, secret);
            }
            nginx::apply(cx, scope, annotations.clone(), &mut route)?;
            if routes::traefik::apply(
                &middlewares,
                &|name| traefik::middleware(cx, scope, name),
                &mut route,
            )? {
                routes.push((Some(app), route));
            }
        }
    }
    Ok(routes)
}

/// The Secret's name, if the host is to have TLS.
fn tls_secret(spec: &Node, host: &str) -> Option<String> {
    let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    let covers = |entry: &&Node| {
        let hosts = entry.strings_at("hosts");
        hosts.is_empty() || hosts.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
    };
    spec.items_at("tls").iter().find(covers).map(|entry| text(entry, &["secretName"]))
}
