//! Ingress objects, of `v1` and `v1beta1`.

use compact::BTreeMap;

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
    let (mut routes, secrets) = (Vec::new(), tls_secrets(spec));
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
            scope.index.budget.spend_on_route(route.steps() + routes::steps(&annotations))?;
            if let Some(secret) = tls_secret(spec, &secrets, &host) {
                route.tls = scope.tls(cx, secret);
            }
            nginx::apply(cx, scope, annotations.clone(), &mut route)?;
            if routes::traefik::apply(
                &middlewares,
                &|name| traefik::middleware(cx, scope, name),
                &scope.index.budget,
                &mut route,
            )? {
                routes.push((Some(app), route));
            }
        }
    }
    Ok(routes)
}

/// By host name, the position of its first entry in `tls`. `None` stands for all hosts.
fn tls_secrets(spec: &Node) -> BTreeMap<Option<String>, usize> {
    let mut positions = BTreeMap::new();
    for (at, entry) in spec.items_at("tls").iter().enumerate().rev() {
        let hosts = entry.strings_at("hosts");
        positions.extend(hosts.is_empty().then_some((None, at)));
        positions.extend(hosts.into_iter().map(|host| (Some(host), at)));
    }
    positions
}

/// The Secret's name, if the host is to have TLS.
fn tls_secret(
    spec: &Node,
    positions: &BTreeMap<Option<String>, usize>,
    host: &str,
) -> Option<String> {
    let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    let at =
        [Some(host.to_owned()), wildcard, None].iter().filter_map(|it| positions.get(it)).min()?;
    Some(text(spec.items_at("tls").get(*at)?, &["secretName"]))
}
