//! The annotations of ingress-nginx, as route options. One that is not known here is refused.

use super::Scope;
use crate::kube::Cx;
use crate::routes::{Labels, PathMatch, REQUEST_HEADERS, Route, RouteError, list};

const PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// The ends of a path whose rest is a group of the expression, each with that group.
const GROUPS: [(&str, &str); 4] =
    [("(/|$)(.*)", "$2"), ("/?(.*)", "$1"), ("/(.*)", "$1"), ("/(.+)", "$1")];
/// ingress-nginx allows this many times the rate at once.
const BURST_FACTOR: u64 = 5;

/// Annotations are taken from it until none is left.
struct Annotations(Labels);

fn unsupported(name: &str) -> RouteError {
    RouteError::Annotation { key: format!("{PREFIX}{name}") }
}

pub(super) fn apply(
    cx: &mut Cx<'_>,
    scope: &Scope<'_, '_>,
    annotations: Labels,
    route: &mut Route,
) -> Result<(), RouteError> {
    let mut rest = Annotations(annotations);
    rest.paths(route)?;
    rest.backend(route)?;
    rest.limits(route)?;
    rest.secrets(cx, &scope.object.namespace, route)?;
    rest.forward_auth(route)?;
    rest.0.into_keys().next().map_or(Ok(()), |key| Err(RouteError::Annotation { key }))
}

impl Annotations {
    fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(&format!("{PREFIX}{name}")).map(|value| value.trim().to_owned())
    }

    fn paths(&mut self, route: &mut Route) -> Result<(), RouteError> {
        let (target, is_regex) = (self.take("rewrite-target"), self.take("use-regex").is_some());
        let parts =
            GROUPS.iter().find_map(|(end, group)| Some((route.path.strip_suffix(end)?, *group)));
        let parts = parts
            .filter(|_| is_regex || target.is_some())
            .map(|(it, group)| (it.to_owned(), group));
        if let Some((prefix, _)) = &parts {
            *route = std::mem::take(route).at(prefix, PathMatch::Text);
        }
        if route.path.contains(['(', '[', '$', '^', '+', '|']) {
            return Err(unsupported("use-regex"));
        }
        match (target.as_deref(), parts) {
            (None, _) => {}
            (Some("/"), None) if route.path.is_empty() => {}
            (Some(target), parts) => {
                let prefix =
                    parts.and_then(|(_, group)| target.strip_suffix(group)?.strip_suffix('/'));
                route.rewrite(
                    prefix.filter(|it| !it.contains('$')).ok_or(unsupported("rewrite-target"))?,
                );
            }
        }
        route.redirects.extend(self.take("app-root").map(|to| ("/".to_owned(), to, 302)));
        for (name, default) in [("permanent-redirect", 301), ("temporal-redirect", 302)] {
            let status = self.take(&format!("{name}-code")).and_then(|code| code.parse().ok());
            let Some(to) = self.take(name) else { continue };
            let whole =
                to.strip_suffix("$request_uri").map(|base| format!("{base}{}/*", route.path));
            let to = Some(whole.unwrap_or(to)).filter(|to| !to.contains('$'));
            route.redirect(&to.ok_or(unsupported(name))?, status.unwrap_or(default));
        }
        Ok(())
    }

    fn backend(&mut self, route: &mut Route) -> Result<(), RouteError> {
        match self.take("backend-protocol").unwrap_or_default().to_ascii_lowercase().as_str() {
            "" | "http" => {}
            "https" | "grpcs" => route.options.set("scheme", "https"),
            "grpc" => route.options.set("scheme", "h2c"),
            _ => return Err(unsupported("backend-protocol")),
        }
        for (name, header) in
            [("upstream-vhost", "host"), ("x-forwarded-prefix", "x-forwarded-prefix")]
        {
            match self.take(name) {
                Some(value) if value.contains('$') => return Err(unsupported(name)),
                Some(value) => route.set_header(REQUEST_HEADERS, header, &value),
                None => {}
            }
        }
        let cookie = self.take("session-cookie-name").unwrap_or_else(|| "INGRESSCOOKIE".into());
        if self.take("affinity").is_some() {
            route.options.set("sticky_cookie", cookie);
        }
        self.0
            .retain(|key, _| !key.contains("/session-cookie-") && !key.ends_with("/affinity-mode"));
        Ok(())
    }

    fn limits(&mut self, route: &mut Route) -> Result<(), RouteError> {
        for name in ["whitelist-source-range", "allowlist-source-range"] {
            self.take(name).map_or(Ok(()), |ranges| route.set_once("from", list(&ranges)))?;
        }
        let factor = self.take("limit-burst-multiplier").and_then(|factor| factor.parse().ok());
        for (name, unit) in [("limit-rps", "s"), ("limit-rpm", "m")] {
            let Some(rate) = self.take(name) else { continue };
            let rate: u64 = rate.parse().map_err(|_| unsupported(name))?;
            route.set_once("rate_limit", format!("{rate}/{unit}"))?;
            route.set_once("rate_burst", rate.saturating_mul(factor.unwrap_or(BURST_FACTOR)))?;
        }
        Ok(())
    }

    /// Basic authentication and client certificates.
    fn secrets(
        &mut self,
        cx: &mut Cx<'_>,
        home: &str,
        route: &mut Route,
    ) -> Result<(), RouteError> {
        let local = |name: &str| name.strip_prefix(&format!("{home}/")).unwrap_or(name).to_owned();
        if let Some(kind) = self.take("auth-type") {
            let name = local(
                &self
                    .take("auth-secret")
                    .filter(|_| kind == "basic")
                    .ok_or(unsupported("auth-type"))?,
            );
            let users = cx.value(true, home, &name, "auth").ok_or(RouteError::Secret { name })?;
            route.set_users(String::from_utf8_lossy(&users).into_owned())?;
            self.take("auth-realm");
        }
        if let Some(name) = self.take("auth-tls-secret").map(|name| local(&name)) {
            if self.take("auth-tls-verify-client").is_some_and(|mode| mode != "on") {
                return Err(unsupported("auth-tls-verify-client"));
            }
            let bytes = cx.value(true, home, &name, "ca.crt");
            let bytes = bytes.ok_or_else(|| RouteError::Secret { name: name.clone() })?;
            let (namespace, source) = (home.to_owned(), crate::Source::Inline);
            let value = crate::ValueObject { is_secret: false, namespace, name, bytes, source };
            route.set_once("client_ca", format!("config:{}", cx.values.add(value)))?;
        }
        Ok(())
    }

    fn forward_auth(&mut self, route: &mut Route) -> Result<(), RouteError> {
        let Some(url) = self.take("auth-url") else { return Ok(()) };
        route.set_once(
            "forward_auth",
            Some(url).filter(|it| !it.contains('$')).ok_or(unsupported("auth-url"))?,
        )?;
        self.0.retain(|key, value| !(key.ends_with("/auth-method") && value == "GET"));
        // The ingress passes on the service's cookies with any status.
        self.take("auth-always-set-cookie");
        if let Some(names) = self.take("auth-response-headers") {
            route.set_once("auth_headers", list(&names))?;
        }
        let Some(signin) = self.take("auth-signin") else { return Ok(()) };
        // The ingress adds the address to return to.
        let signin = signin.split("?rd=").next().unwrap_or_default().replace("$host", &route.host);
        let signin = signin.replace("?rm=$request_method", "");
        route.set_once(
            "auth_signin",
            Some(signin).filter(|it| !it.contains('$')).ok_or(unsupported("auth-signin"))?,
        )
    }
}
