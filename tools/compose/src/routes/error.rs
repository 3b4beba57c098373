//! Why a route of a proxy or an Ingress cannot be served by the built-in ingress.

/// The service or Ingress that has the route stays unpublished.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum RouteError {
    /// The spec parser refuses the `[[publish]]` entry.
    #[error("the route is invalid: {diagnostic}")]
    InvalidEntry { diagnostic: String },
    #[error(
        "the service {service} already publishes port 80 or 443, which the built-in ingress \
        needs"
    )]
    PortTaken { service: String },
    #[error("the proxy {service} restricts who may connect, and the built-in ingress would not")]
    RestrictedProxy { service: String },
    #[error("the x-ports entry `{entry}` has no host name and port; list other ports in `ports`")]
    XPort { entry: String },
    #[error("the proxy label `{label}` is not supported")]
    Label { label: String },
    #[error("Caddy's `reverse_proxy` is supported only as {{{{upstreams PORT}}}}")]
    CaddyUpstream,
    #[error("the Traefik label `{label}` is not an HTTP router; only HTTP routers are converted")]
    NotHttp { label: String },
    #[error("the service has no Traefik router with a `Host` rule")]
    NoRouter,
    #[error(
        "the Traefik entry point `{name}` may be meant for internal traffic only, but the \
        built-in ingress is open to all clients"
    )]
    EntryPoint { name: String },
    #[error("`{setting}` of the Traefik middleware `{name}` is not supported")]
    Middleware { name: String, setting: String },
    #[error(
        "the Traefik middleware `{name}` is not defined in the input files, and may be a guard"
    )]
    UnknownMiddleware { name: String },
    #[error("an app can have at most {} published ports and routes", sched::spec::PUBLISH_MAX)]
    TooMany,
    /// The conversion fails with the error of its budget.
    #[error("the input is too large")]
    Budget,
    #[error("a route would need `{key}` twice")]
    Repeated { key: String },
    #[error("two different routes lead from {place}")]
    Conflict { place: String },
    #[error("the Secret {name} is not in the input files, or lacks the expected key")]
    Secret { name: String },
    #[error("`{field}` is not supported")]
    Field { field: String },
    #[error("the {kind} {name} may guard the route, and is not converted")]
    Policy { kind: String, name: String },
    #[error("a route needs exactly one backend")]
    SeveralBackends,
    #[error("the backend {name} is no Service of the same namespace")]
    ForeignBackend { name: String },
    #[error("a redirect needs a workload in its namespace to belong to")]
    NoApp,
    #[error("Traefik's `tls.options` is not supported, and may require client certificates")]
    TlsOptions,
    #[error(
        "the Traefik rule {rule} needs a `Host`, and can use only `Path`, `PathPrefix` and `ClientIP` besides"
    )]
    Rule { rule: String },
    #[error("`{name}` is an internal service of Traefik, so its route cannot be converted")]
    InternalService { name: String },
    #[error("`{text}` is not a valid port")]
    Port { text: String },
    #[error("the annotation {key} is not supported")]
    Annotation { key: String },
    #[error(
        "the ingress class or Gateway {class} may be meant for internal traffic only, but the built-in \
        ingress is open to all clients"
    )]
    Class { class: String },
    #[error("an Ingress with a default backend is not supported")]
    DefaultBackend,
    #[error("a rule without a host name is not supported")]
    NoHost,
    #[error("the backend {service}:{port} does not match exactly one workload in the input files")]
    Backend { service: String, port: String },
}

impl crate::budget::Budget {
    pub(crate) fn spend_on_route(&self, steps: usize) -> Result<(), RouteError> {
        if self.spend(steps) { Ok(()) } else { Err(RouteError::Budget) }
    }
}
