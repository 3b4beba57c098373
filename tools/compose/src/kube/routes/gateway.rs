//! The Gateway API's HTTPRoute objects.

use super::{Routes, Scope, text, traefik};
use crate::kube::{Cx, Object};
use crate::routes::{self, PathMatch, REQUEST_HEADERS, RESPONSE_HEADERS, Route, RouteError};
use crate::yaml::Node;

fn unsupported(field: impl Into<String>) -> RouteError {
    RouteError::Field { field: field.into() }
}

/// Guards are objects of their own, which name a route or its Gateway.
pub(super) fn is_policy(object: &Object<'_>) -> bool {
    let keys = ["targetRef", "targetRefs", "targetSelectors"];
    object.kind.ends_with("Policy") && keys.iter().any(|key| object.spec().get(key).is_some())
}

pub(super) fn routes(cx: &mut Cx<'_>, scope: &Scope<'_, '_>) -> Result<Routes, RouteError> {
    let spec = scope.object.spec();
    if let Some(policy) = scope.policy {
        return Err(RouteError::Policy { kind: policy.kind.clone(), name: policy.name.clone() });
    }
    let (hosts, mut routes) = (spec.strings_at("hostnames"), Vec::new());
    if hosts.is_empty() {
        return Err(RouteError::NoHost);
    }
    let tls = tls(cx, scope)?;
    for rule in spec.items_at("rules") {
        let backends = rule.items_at("backendRefs");
        let backend = (!backends.is_empty()).then(|| scope.only_backend(backends)).transpose()?;
        let mut paths = rule.items_at("matches").iter().map(path).collect::<Result<Vec<_>, _>>()?;
        let filters: usize = [rule]
            .into_iter()
            .chain(backends)
            .flat_map(|it| it.get("filters"))
            .map(crate::yaml::size)
            .sum();
        paths.extend(paths.is_empty().then(Default::default));
        for (host, (path, matching)) in
            hosts.iter().flat_map(|host| paths.iter().map(move |it| (host, it)))
        {
            let route = Route::new(host, backend.map_or(80, |(_, port, _)| port), true);
            let mut route = Route { tls: tls.clone(), ..route.at(path, *matching) };
            scope.index.budget.spend_on_route(route.steps() + 8 * filters)?;
            let mut is_served = true;
            for one in rule
                .items_at("filters")
                .iter()
                .chain(backend.iter().flat_map(|it| it.2.items_at("filters")))
            {
                is_served &= filter(cx, scope, one, &mut route)?;
            }
            if let Some(session) = rule.get("sessionPersistence") {
                let name = session.text_at("sessionName");
                route.options.set(
                    "sticky_cookie",
                    name.as_deref().unwrap_or(routes::traefik::STICKY_COOKIE),
                );
            }
            if is_served && backend.is_none() && route.options.get("redirect_to").is_none() {
                return Err(RouteError::SeveralBackends);
            }
            routes.extend(is_served.then_some((backend.map(|(app, ..)| app), route)));
        }
    }
    Ok(routes)
}

/// The `tls` key, by the listeners of the route's Gateways if those are in the files.
fn tls(cx: &mut Cx<'_>, scope: &Scope<'_, '_>) -> Result<String, RouteError> {
    let mut modes = Vec::new();
    for parent in scope.object.spec().items_at("parentRefs") {
        let (name, section) = (text(parent, &["name"]), parent.text_at("sectionName"));
        let namespace =
            parent.text_at("namespace").unwrap_or_else(|| scope.object.namespace.clone());
        let gateway = scope.index.find("Gateway", &namespace, &name);
        let class = gateway.map(|it| text(it.spec(), &["gatewayClassName"])).unwrap_or_default();
        let is_private =
            |it: &String| ["intern", "private", "local"].iter().any(|word| it.contains(word));
        if parent.text_at("kind").is_some_and(|kind| kind != "Gateway")
            || is_private(&name)
            || is_private(&class)
        {
            return Err(RouteError::Class { class: name });
        }
        let listeners = gateway.map_or(&[][..], |it| it.spec().items_at("listeners"));
        scope.index.budget.spend_on_route(4 * listeners.len())?;
        for listener in
            listeners.iter().filter(|it| section.is_none() || it.text_at("name") == section)
        {
            let validates = listener.at_path("tls.frontendValidation").is_some();
            if validates || gateway.is_some_and(|it| it.spec().at_path("tls.frontend").is_some()) {
                return Err(unsupported("frontendValidation"));
            }
            let secret =
                listener.items_at("tls.certificateRefs").first().map(|it| text(it, &["name"]));
            let is_own = namespace == scope.object.namespace;
            modes.push(
                secret.map(|secret| if is_own { scope.tls(cx, secret) } else { String::new() }),
            );
        }
    }
    let is_plain = !modes.is_empty() && modes.iter().all(Option::is_none);
    Ok(if is_plain {
        "none".into()
    } else {
        modes.into_iter().flatten().next().unwrap_or_default()
    })
}

fn path(condition: &Node) -> Result<(String, PathMatch), RouteError> {
    if let Some((key, _)) = condition.entries().iter().find(|(key, _)| key.name != "path") {
        return Err(unsupported(format!("matches.{}", key.name)));
    }
    let matching = match text(condition, &["path.type"]).as_str() {
        "" | "PathPrefix" => PathMatch::Segments,
        "Exact" => PathMatch::Exact,
        other => return Err(unsupported(other)),
    };
    Ok((text(condition, &["path.value"]), matching))
}

/// Returns `false` if the route only leads to HTTPS, which the ingress does by itself.
fn filter(
    cx: &Cx<'_>,
    scope: &Scope<'_, '_>,
    filter: &Node,
    route: &mut Route,
) -> Result<bool, RouteError> {
    let kind = text(filter, &["type"]);
    let settings = filter.entries().iter().find(|(key, _)| key.name.eq_ignore_ascii_case(&kind));
    let settings = settings.map(|(_, node)| node).ok_or_else(|| unsupported(&kind))?;
    let (prefix, whole) =
        (settings.text_at("path.replacePrefixMatch"), settings.text_at("path.replaceFullPath"));
    match kind.as_str() {
        "RequestHeaderModifier" | "ResponseHeaderModifier" => {
            let side = if kind.starts_with("Request") { REQUEST_HEADERS } else { RESPONSE_HEADERS };
            settings.strings_at("remove").iter().for_each(|name| route.set_header(side, name, ""));
            for header in settings.items_at("set").iter().chain(settings.items_at("add")) {
                route.set_header(side, &text(header, &["name"]), &text(header, &["value"]));
            }
        }
        "URLRewrite" if whole.is_none() => {
            prefix.iter().for_each(|prefix| route.rewrite(prefix));
            settings
                .text_at("hostname")
                .iter()
                .for_each(|it| route.set_header(REQUEST_HEADERS, "host", it));
        }
        "RequestRedirect" if settings.get("hostname").or(settings.get("path")).is_none() => {
            return Ok(false);
        }
        "RequestRedirect" => {
            let own = if route.tls == "none" { "http" } else { "https" };
            let scheme = settings.text_at("scheme").unwrap_or_else(|| own.into());
            let host = settings.text_at("hostname").unwrap_or_else(|| route.host.clone());
            let port = settings.text_at("port").map(|port| format!(":{port}")).unwrap_or_default();
            let prefix = prefix.unwrap_or_else(|| route.path.clone());
            let path = whole.unwrap_or_else(|| format!("{}/*", prefix.trim_end_matches('/')));
            let status = settings.integer_at("statusCode").unwrap_or(302);
            route.redirect(&format!("{scheme}://{host}{port}{path}"), status);
        }
        "ExtensionRef" if text(settings, &["kind"]) == "Middleware" => {
            let name = traefik::reference(settings, &scope.object.namespace);
            return routes::traefik::apply(
                &[name],
                &|name| traefik::middleware(cx, scope, name),
                &scope.index.budget,
                route,
            );
        }
        _ => return Err(unsupported(kind)),
    }
    Ok(true)
}
