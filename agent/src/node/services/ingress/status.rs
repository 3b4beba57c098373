//! The ingress as operators see it: `ingress ls`, `why`, conditions.

use client::types::IngressRoute;
use compact::BTreeMap;
use ingress::routes::{PathMatch, Route};
use records::Grants;
use sched::spec::Tls;

use super::{Ingress, settings, tls_mode};
use crate::node::cluster::AppKey;
use crate::node::{Cluster, Services, tenancy};

impl Ingress {
    /// By app, the reasons why its host names are not served as specified.
    pub(crate) fn failures(&self) -> BTreeMap<AppKey, Vec<String>> {
        let mut closed = BTreeMap::<AppKey, Vec<String>>::new();
        for route in &self.plan.routes {
            let Some((namespace, app)) = route.app.split_once('/') else { continue };
            for error in self.errors(route) {
                let known = closed.entry((namespace.into(), app.into())).or_default();
                known.extend(Some(error).filter(|error| !known.contains(error)));
            }
        }
        closed
    }

    fn errors(&self, route: &Route) -> Vec<String> {
        let host = route.hosts.concat();
        let encrypted = self.plan.issuers.contains_key(&host);
        let ports = self.state.closed.iter().filter(|(port, _)| encrypted || **port != 443);
        let mut errors: Vec<_> =
            self.state.failed.iter().chain(ports.map(|p| p.1)).cloned().collect();
        errors.extend(self.state.errors.get(&host).map(|error| format!("{host}: {error}")));
        if self.state.keeps_crashing {
            errors.push("the ingress process keeps crashing; see `quelea node logs`".into());
        }
        if route.client_ca.as_deref() == Some("") {
            errors.push(format!(
                "{host}: all clients are refused: the config named by `client_ca` is missing or \
                 contains no PEM certificate"
            ));
        }
        let guards = &route.options.guards;
        let users = guards.basic_auth.as_deref().and_then(|name| self.state.user_errors.get(name));
        errors.extend(users.map(|error| format!("{host}: `basic_auth`: {error}")));
        if let Some(auth) = guards.forward_auth.as_ref().filter(|auth| auth.to.is_none()) {
            errors.push(format!(
                "{host}: all clients are refused: `forward_auth` names {}, which is no app, or one \
                 of another namespace whose [allow] does not admit {}",
                auth.host, route.app
            ));
        }
        errors
    }

    /// The hosts of `NAMESPACE/APP` whose certificates are being ordered.
    pub(crate) fn pending_certificates<'a>(
        &'a self,
        app: &'a str,
    ) -> impl Iterator<Item = &'a String> {
        let routes = self.plan.routes.iter().filter(move |route| route.acme && route.app == app);
        routes.flat_map(|route| &route.hosts).filter(|host| {
            !self.state.expires_s.contains_key(*host) && !self.state.errors.contains_key(*host)
        })
    }

    /// Adds this node's own state of a route.
    fn describe(&self, mut view: IngressRoute, is_exact: bool) -> IngressRoute {
        let same = |route: &&Route| {
            route.hosts.contains(&view.host)
                && (&route.path, route.path_match == PathMatch::Exact) == (&view.path, is_exact)
        };
        let Some(route) = self.plan.routes.iter().find(same) else { return view };
        if route.app != view.app {
            view.errors.push(format!(
                "{} is already published by an older app; change `host` or `path` in [[publish]]",
                view.host
            ));
            return view;
        }
        view.expires_s = self.state.expires_s.get(&view.host).copied();
        view.lifetime_s = self.state.lifetimes_s.get(&view.host).copied();
        view.errors = self.errors(route);
        let traffic = self
            .supervisor
            .as_ref()
            .and_then(|supervisor| supervisor.traffic(&self.state, &view.app));
        view.traffic = traffic.unwrap_or_default();
        view
    }
}

impl Services {
    /// The host names of all apps that these grants show, and all routes on those names.
    pub(crate) fn ingress_routes(&self, grants: &Grants, cluster: &Cluster) -> Vec<IngressRoute> {
        let settings = settings(cluster).0;
        let (names, mut routes) = (tenancy::hosts(cluster), Vec::new());
        for spec in cluster.sched.publishing() {
            let app = (spec.namespace.clone(), spec.app.clone());
            let is_readable = grants.reads(Some(&spec.namespace));
            for publish in &spec.publish {
                let Some(web) = &publish.web else { continue };
                let nodes = cluster.nodes.iter().filter(|(name, node)| {
                    cluster.is_serving(name)
                        && crate::features::Ingress.is_in(&node.features)
                        && publish.nodes.iter().all(|e| e.holds(&node.labels))
                });
                let nodes: Vec<String> = nodes.map(|(name, _)| name.clone()).collect();
                let shown =
                    web.hosts.iter().filter(|it| is_readable || grants.reads(names.owner(it)));
                let views = shown.map(|host| IngressRoute {
                    owner: names.owner(host).unwrap_or_default().to_owned(),
                    shared_with: names.shared_with(host),
                    host: host.clone(),
                    path: web.path.clone(),
                    app: format!("{}/{}", spec.namespace, spec.app),
                    to: if web.options.redirect_to.is_some() { 0 } else { publish.to },
                    tls: match tls_mode(&web.tls, host, &settings, cluster) {
                        Tls::None => "none".into(),
                        Tls::Acme => "acme".into(),
                        Tls::Auto | Tls::Internal => "internal".into(),
                        Tls::Secret(name) => format!("secret:{name}"),
                    },
                    nodes: nodes.clone(),
                    ..IngressRoute::default()
                });
                routes.extend(views.map(|view| match names.check_served(&view.host, &app) {
                    Err(error) => IngressRoute { errors: vec![error.to_string()], ..view },
                    Ok(()) if is_readable => self.ingress.describe(view, web.paths().1),
                    // The counters are of the whole app, which has other names too.
                    Ok(()) => IngressRoute {
                        traffic: Default::default(),
                        ..self.ingress.describe(view, web.paths().1)
                    },
                }));
            }
        }
        routes
    }
}
