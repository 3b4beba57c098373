//! Traefik's IngressRoute and Middleware objects.

use super::{Routes, Scope, check_class, text};
use crate::clip::clipped;
use crate::kube::{Cx, texts};
use crate::routes::traefik::{Guards, Router, STICKY_COOKIE, is_secure};
use crate::routes::{Labels, RouteError};
use crate::yaml::{KEY_BYTES_MAX, Node, Value};

pub(super) fn routes(cx: &mut Cx<'_>, scope: &Scope<'_, '_>) -> Result<Routes, RouteError> {
    let (spec, home) = (scope.object.spec(), &scope.object.namespace);
    let annotations = texts(scope.object.node.at_path("metadata.annotations"));
    check_class(annotations.get("kubernetes.io/ingress.class").map_or("", String::as_str))?;
    // The one named `default` applies without being named.
    if spec.at_path("tls.options").is_some() || !scope.index.of_kind("TLSOption").is_empty() {
        return Err(RouteError::TlsOptions);
    }
    let mut is_https = spec.get("tls").is_some();
    for name in spec.strings_at("entryPoints") {
        is_https |= is_secure(&name, &Labels::new())?;
    }
    let tls = is_https.then(|| scope.tls(cx, text(spec, &["tls.secretName"])));
    let (mut ranked, mut apps) = (Vec::new(), Vec::new());
    for entry in spec.items_at("routes") {
        let (app, port, backend) = scope.only_backend(entry.items_at("services"))?;
        let router = Router {
            rule: &text(entry, &["match"]),
            priority: entry.integer_at("priority").unwrap_or(0),
            middlewares: entry
                .items_at("middlewares")
                .iter()
                .map(|it| reference(it, home))
                .collect(),
            port,
            is_https,
        };
        let is_port_443 =
            text(backend, &["port"]) == "443" || text(backend, &["port"]).starts_with("https");
        let scheme = backend.text_at("scheme").or(is_port_443.then(|| "https".into()));
        for (priority, mut route) in
            router.routes(&|name| middleware(cx, scope, name), &scope.index.budget)?
        {
            route.tls = tls.clone().unwrap_or(route.tls);
            if let Some(scheme) = scheme.clone().filter(|scheme| scheme != "http") {
                route.options.set("scheme", scheme);
            }
            if let Some(sticky) = backend.get("sticky") {
                let name = sticky.text_at("cookie.name").unwrap_or_else(|| STICKY_COOKIE.into());
                route.options.set("sticky_cookie", name);
            }
            ranked.push((priority, route));
            apps.push(app);
        }
    }
    let guards = Guards::new(ranked.iter());
    let visible =
        ranked.iter().zip(apps).filter(|(route, _)| !guards.shadow(route, &scope.index.budget));
    Ok(visible.map(|((_, route), app)| (Some(app), route.clone())).collect())
}

/// Traefik's name for an entry with `name` and `namespace`.
pub(super) fn reference(entry: &Node, home: &str) -> String {
    match text(entry, &["name"]) {
        name if name.contains('@') => name,
        name => format!(
            "{}-{name}@kubernetescrd",
            entry.text_at("namespace").as_deref().unwrap_or(home)
        ),
    }
}

/// The settings of a Middleware, with the keys that its labels would have.
pub(super) fn middleware(cx: &Cx<'_>, scope: &Scope<'_, '_>, name: &str) -> Labels {
    let mut settings = Labels::new();
    let Some(object) = scope.middlewares.get(name) else {
        return settings;
    };
    // Each setting repeats the keys above it.
    if !scope.index.budget.spend(32 * crate::yaml::size(object.spec())) {
        return settings;
    }
    for (kind, node) in object.spec().entries() {
        flatten(kind.name.to_ascii_lowercase(), node, &object.namespace, &mut settings);
    }
    let secret = settings.get("basicauth.secret").cloned().unwrap_or_default();
    if let [key] = &cx.keys(true, &object.namespace, &secret)[..]
        && let Some(users) = cx.value(true, &object.namespace, &secret, key)
    {
        settings.remove("basicauth.secret");
        settings
            .insert("basicauth.users".into(), String::from_utf8_lossy(&users).replace('\n', ","));
    }
    settings
}

fn flatten(key: String, node: &Node, home: &str, settings: &mut Labels) {
    match &node.value {
        Value::Map(entries) if !entries.is_empty() => {
            for (name, node) in entries.iter() {
                let key = format!("{key}.{}", name.name.to_ascii_lowercase());
                flatten(clipped(&key, KEY_BYTES_MAX).into_owned(), node, home, settings);
            }
        }
        Value::List(items) => {
            let items =
                items.iter().map(|item| item.scalar().unwrap_or_else(|| reference(item, home)));
            settings.insert(key, Vec::from_iter(items).join(","));
        }
        _ => drop(settings.insert(key, node.scalar().unwrap_or_default())),
    }
}
