//! The ingress as operators see it: `ingress ls`, `why`, conditions.

use std::collections::{BTreeMap, BTreeSet};

use client::types::IngressRoute;
use ingress::routes::Route;
use records::Grants;
use sched::spec::Tls;

use super::super::{App, NAMED_MAX, UNREACHED};
use super::Web;
use crate::node::Node;

impl Web {
    /// Why apps are not served as their specs say.
    pub(in super::super) fn closed(&self) -> BTreeMap<App, Vec<String>> {
        let mut closed = BTreeMap::<App, Vec<String>>::new();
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
        if route.client_ca.as_deref() == Some("") {
            errors.push(format!("{host}: all clients are refused: the config object of `client_ca` is missing or holds no certificate in PEM"));
        }
        errors
    }

    /// Adds this node's own state of a route.
    fn describe(&self, view: &mut IngressRoute) {
        let same = |route: &&Route| route.hosts.contains(&view.host) && route.path == view.path;
        let Some(route) = self.plan.routes.iter().find(same) else { return };
        if route.app != view.app {
            view.errors.push(format!("{} is published by an older app", view.host));
            return;
        }
        view.expires_s = self.state.expires_s.get(&view.host).copied();
        view.errors = self.errors(route);
        let traffic =
            self.keeper.as_ref().and_then(|keeper| keeper.traffic(&self.state, &view.app));
        view.traffic = traffic.unwrap_or_default();
    }
}

impl Node {
    pub(super) fn live_nodes(&self) -> BTreeSet<String> {
        let live = self.driver.gossip().members().filter(|member| member.state.is_live());
        let names = live.map(|member| member.name.to_string()).chain([self.config.name.clone()]);
        names.filter(|name| self.nodes.get(name).is_some_and(|n| !n.in_maintenance())).collect()
    }

    /// All host names of the flock, as far as these grants show their apps.
    pub(crate) fn web_routes(&self, grants: &Grants) -> Vec<IngressRoute> {
        let (settings, live) = (self.ingress_settings().0, self.live_nodes());
        let mut routes = Vec::new();
        for ((namespace, app), stored) in &self.specs {
            let shown = grants.reads(Some(namespace)) && !stored.submission.stopped;
            let spec = self.sched.spec_of(namespace, app).filter(|_| shown);
            for publish in spec.iter().flat_map(|spec| &spec.publish) {
                let Some(web) = &publish.web else { continue };
                let nodes = self.nodes.iter().filter(|(name, node)| {
                    live.contains(*name) && publish.nodes.iter().all(|e| e.holds(&node.labels))
                });
                let nodes: Vec<String> = nodes.map(|(name, _)| name.clone()).collect();
                routes.extend(web.hosts.iter().map(|host| IngressRoute {
                    host: host.clone(),
                    path: web.path.clone(),
                    app: format!("{namespace}/{app}"),
                    to: publish.to,
                    tls: match self.tls_of(&web.tls, host, &settings) {
                        Tls::None => "none".into(),
                        Tls::Acme => "acme".into(),
                        Tls::Auto | Tls::Internal => "internal".into(),
                        Tls::Secret(name) => format!("secret:{name}"),
                    },
                    nodes: nodes.clone(),
                    ..IngressRoute::default()
                }));
            }
        }
        routes.iter_mut().for_each(|route| self.names.ports.web.describe(route));
        routes
    }

    /// Lines for `why`: certificates that are pending here, and the errors that other nodes report.
    pub(in crate::node) fn publish_notes(&self, namespace: &str, app: &str) -> Vec<String> {
        let (web, name) = (&self.names.ports.web, format!("{namespace}/{app}"));
        let ordered = web.plan.routes.iter().filter(|route| route.acme && route.app == name);
        let mut notes: Vec<String> = ordered
            .flat_map(|route| &route.hosts)
            .filter(|h| !web.state.expires_s.contains_key(*h) && !web.state.errors.contains_key(*h))
            .map(|host| format!("{host}: its certificate is being ordered"))
            .collect();
        let (live, own) = (self.live_nodes(), self.names.ports.refused(namespace, app).join("; "));
        let mut seen = BTreeSet::from([own.as_str()]);
        let others =
            self.nodes.iter().filter(|(n, _)| **n != self.config.name && live.contains(*n));
        for (node, record) in others {
            let reason = record.conditions.iter().find_map(|condition| reason(condition, &name));
            if let Some(reason) = reason
                && seen.len() <= NAMED_MAX
                && seen.insert(reason)
            {
                notes.push(format!("{node}: {reason}"));
            }
        }
        notes
    }
}

/// One app's part of a node's condition about published ports.
fn reason<'a>(condition: &'a str, app: &str) -> Option<&'a str> {
    let parts: Vec<&str> = condition.split(UNREACHED).collect();
    let at = parts.iter().position(|part| part.rsplit("; ").next() == Some(app))? + 1;
    let reason = parts.get(at)?;
    // Each part but the last ends with the next app's name.
    if at + 1 == parts.len() { Some(reason) } else { Some(reason.rsplit_once("; ")?.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_app_finds_its_part_of_a_condition() {
        let of = |namespace: &str| {
            ((namespace.into(), "web".into()), vec![namespace.into(), "x".into()])
        };
        let condition = super::super::super::words(&[of("ab"), of("b")].into());
        assert_eq!(reason(&condition, "ab/web"), Some("ab; x"));
        assert_eq!(reason(&condition, "b/web"), Some("b; x"));
        assert_eq!(reason(&condition, "c/web"), None);
    }
}
