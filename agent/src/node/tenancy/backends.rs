//! The apps to which a spec may lead clients from outside, by `service.apps` or `forward_auth`.
//!
//! Network policy sees only the ingress or the outside client on such a path, not the spec that
//! made it. So the target's rules are applied to that spec here.

use std::net::{Ipv4Addr, SocketAddrV4};

use compact::BTreeMap;
use sched::Spec;
use sched::spec::{ForwardAuth, PeerSelector, Publish, Web};

use super::Refusal;
use crate::node::Cluster;
use crate::node::cluster::AppKey;
use crate::node::services::{effective, labels_in, named_app};

fn key_of(spec: &Spec) -> AppKey {
    (spec.namespace.clone(), spec.app.clone())
}

fn labels(spec: &Spec, site: &str) -> BTreeMap<String, String> {
    labels_in(&key_of(spec), Some(spec), site)
}

/// Whether a backend's `from` admits an app on a port; `None` if it has no such list.
fn admits(backend: &Spec, client: &Spec, port: u16, cluster: &Cluster) -> Option<bool> {
    let from =
        backend.allow.from.clone().or_else(|| effective(&key_of(backend), cluster).allow.from)?;
    let labels = labels(client, &cluster.site_settings().name);
    Some(from.iter().any(|peer| {
        let ports = peer.conditions().1;
        (ports.is_empty() || ports.contains(&port)) && peer.admits(&backend.namespace, &labels)
    }))
}

/// Whether `front` may select `backend`. `is_trusted`: its operator may deploy there too.
pub(in crate::node) fn may_select(
    front: &Spec,
    backend: &Spec,
    is_trusted: bool,
    cluster: &Cluster,
) -> bool {
    let is_guarded = backend.webs().any(Web::is_guarded);
    let may_publish = |entry: &Publish| match admits(backend, front, entry.to, cluster) {
        None => is_trusted || !is_guarded,
        Some(_)
            if entry.ports().all(|(_, to)| admits(backend, front, to, cluster) == Some(true)) =>
        {
            true
        }
        Some(_) => is_trusted && (!is_guarded || entry.web.as_ref().is_some_and(Web::is_guarded)),
    };
    front.namespace == backend.namespace || front.publish.iter().all(may_publish)
}

/// The apps with pods that the `service.apps` of a spec match.
fn matches<'a>(front: &'a Spec, cluster: &'a Cluster) -> Vec<&'a Spec> {
    if front.serve.apps.is_empty() {
        return Vec::new();
    }
    let site = cluster.site_settings().name;
    let is_match = |other: &&Spec| {
        let labels = labels(other, &site);
        let selects = |selector: &PeerSelector| selector.admits(&front.namespace, &labels);
        !other.serve.is_for_others()
            && other.runs_as().is_none()
            && front.serve.apps.iter().any(selects)
    };
    let specs = cluster.apps.keys().filter_map(|key| cluster.sched.spec_of(&key.0, &key.1));
    specs.filter(is_match).collect()
}

pub(in crate::node) fn refusal(key: &'static str, spec: &Spec, backend: &Spec) -> Refusal {
    let ((namespace, app), backend) =
        (key_of(spec), format!("{}/{}", backend.namespace, backend.app));
    Refusal::Backend { key, namespace, app, backend }
}

/// The app that a `forward_auth` key names, and its address; `None` if there is no such app.
///
/// # Errors
/// The app of another namespace that does not admit `client`: the route would hand its answers to
/// anyone.
pub(in crate::node) fn auth_service<'a>(
    auth: &ForwardAuth,
    client: &Spec,
    cluster: &'a Cluster,
) -> Result<Option<(AppKey, SocketAddrV4)>, &'a Spec> {
    let app = named_app(&auth.name, &client.namespace, cluster);
    let Some(spec) = app.and_then(|app| cluster.sched.spec_of(&app.0, &app.1)) else {
        return Ok(None);
    };
    let mapped = spec.serve.ports.iter().find(|(own, _)| *own == auth.port);
    let port = mapped.map_or(auth.port, |(_, to)| *to);
    let is_closed = |it: &&Spec| {
        it.namespace != client.namespace && admits(it, client, port, cluster) == Some(false)
    };
    if let Some(closed) = matches(spec, cluster).into_iter().chain([spec]).find(is_closed) {
        return Err(closed);
    }
    let app = key_of(spec);
    Ok(cluster.apps.address_of(&app).map(|ip| (app, SocketAddrV4::new(ip, port))))
}

/// Whether an address is of the pod network, here or in another site.
pub(in crate::node) fn is_internal(ip: Ipv4Addr, cluster: &Cluster) -> bool {
    let is_here = cluster.credentials.info.pods().is_ok_and(|range| range.contains(ip));
    is_here || netshim::sites::site_of(ip).is_some()
}

/// Checks a submitted spec. `together` are about to replace their stored versions.
pub(super) fn check(
    spec: &Spec,
    together: &[Spec],
    may_deploy: &dyn Fn(&str) -> bool,
    cluster: &Cluster,
) -> Result<(), Refusal> {
    if let Some((ip, _)) = spec.serve.external.iter().find(|(ip, _)| is_internal(*ip, cluster)) {
        return Err(Refusal::InternalAddress { ip: *ip });
    }
    for stored in matches(spec, cluster) {
        let backend = together.iter().find(|new| key_of(new) == key_of(stored)).unwrap_or(stored);
        if !may_select(spec, backend, may_deploy(&backend.namespace), cluster) {
            return Err(refusal("service.apps", spec, backend));
        }
    }
    // An operator of both namespaces may open the service afterwards. Until then no client passes.
    let auths = spec.webs().filter_map(|web| web.options.forward_auth.as_ref());
    let mut closed = auths.filter_map(|auth| auth_service(auth, spec, cluster).err());
    let closed = closed.find(|backend| !may_deploy(&backend.namespace));
    closed.map_or(Ok(()), |backend| Err(refusal("forward_auth", spec, backend)))
}
