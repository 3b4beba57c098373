//! Refuses submissions that claim another app's service address, port or host name. Conflicts that
//! arise anyway, as in a partition, are resolved by [`wiring::addresses`] and [`wiring::ports`].

use compact::BTreeMap;
use records::Submission;
use sched::spec::{Expr, Publish};

use crate::node::{Cluster, Error, Network, tenancy};

pub(crate) fn check(
    (namespace, app): (&str, &str),
    submission: &Submission,
    cluster: &Cluster,
    network: &Network,
) -> Result<(), Error> {
    // The caller has validated the spec.
    let Ok(spec) = submission.spec() else { return Ok(()) };
    if !submission.address.is_empty() {
        let range = network.ipam().range().services();
        if !submission.address.parse().is_ok_and(|ip| range.contains(ip)) {
            let (address, range) = (submission.address.clone(), range.to_string());
            return Err(Error::InvalidServiceAddress { address, range });
        }
    } else if !spec.publish.is_empty() {
        return Err(Error::ServiceAddressMissing);
    }
    let address = submission.address.parse().ok();
    let mut claimants = address.into_iter().flat_map(|ip| cluster.apps.addresses().claimants(ip));
    if let Some((namespace, app)) = claimants.find(|(n, a)| (&**n, &**a) != (namespace, app)) {
        let (namespace, app) = (namespace.clone(), app.clone());
        return Err(Error::ServiceAddressTaken {
            address: submission.address.clone(),
            namespace,
            app,
        });
    }
    if let Some(publish) = spec.publish.iter().find(|publish| publish.web.is_some()) {
        check_host_support(publish, cluster)?;
    }
    if let Some(conflict) = redirect_loop(&spec, cluster).filter(|_| !submission.stopped) {
        return Err(Error::PublishConflict { conflict });
    }
    // An app that has lost a conflict can still be stopped.
    let stored = cluster.sched.spec_of(namespace, app);
    if submission.stopped && stored.is_some_and(|stored| stored.publish == spec.publish) {
        return Ok(());
    }
    with_other_apps(&spec, cluster)
        .pop_first()
        .map_or(Ok(()), |(_, conflict)| Err(Error::PublishConflict { conflict }))
}

/// Describes a redirect of `spec` that leads back to itself, perhaps through other apps.
fn redirect_loop(spec: &sched::Spec, cluster: &Cluster) -> Option<String> {
    spec.webs().find(|web| web.options.redirect_to.is_some())?;
    let is_other = |it: &&sched::Spec| (&it.namespace, &it.app) != (&spec.namespace, &spec.app);
    let others = cluster.sched.publishing().filter(is_other);
    let all = Vec::from_iter(others.flat_map(sched::Spec::webs).chain(spec.webs()));
    let (host, web) = spec.webs().find_map(|web| Some((web.redirect_loop(&all)?, web)))?;
    Some(format!(
        "`redirect_to` of {host}{} is a redirect loop: publish its target first, or add `match = \
         \"exact\"` to redirect only that path",
        web.path
    ))
}

/// By `NAMESPACE/APP`, a port or host name of `spec` that this other app publishes.
pub(crate) fn with_other_apps(spec: &sched::Spec, cluster: &Cluster) -> BTreeMap<String, String> {
    let mut conflicts = BTreeMap::new();
    if spec.publish.is_empty() {
        return conflicts;
    }
    let names = spec.webs().next().map(|_| tenancy::hosts(cluster)).unwrap_or_default();
    for key @ (namespace, app) in
        cluster.apps.keys().filter(|(n, a)| (n, a) != (&spec.namespace, &spec.app))
    {
        let Some(theirs) = cluster.sched.spec_of(namespace, app) else { continue };
        for port in &spec.publish {
            // A route that has lost its host name does not hold the path against the owner.
            let is_served = |held: &Publish| {
                let Some((ours, theirs)) = port.web.as_ref().zip(held.web.as_ref()) else {
                    return true;
                };
                let mut common = theirs.hosts.iter().filter(|host| ours.hosts.contains(host));
                common.any(|host| names.check_served(host, key).is_ok())
            };
            let both = |p: &&Publish| {
                p.clashes(port) && is_served(p) && selectors_overlap(&p.nodes, &port.nodes, cluster)
            };
            if let Some(held) = theirs.publish.iter().find(both) {
                let (name, advice) = match (&port.web, &held.web) {
                    (Some(_), Some(_)) => {
                        (port.name(), "choose another name (`host`) or `path` in [[publish]]")
                    }
                    (Some(_), None) => {
                        (held.name(), "the ingress needs this port; change `nodes` in [[publish]]")
                    }
                    _ => (port.name(), "choose another port, `nodes` or `address` in [[publish]]"),
                };
                let reason = format!("{name} is published by {namespace}/{app} already: {advice}");
                conflicts.entry(format!("{namespace}/{app}")).or_insert(reason);
            }
        }
    }
    conflicts
}

/// Whether a node matches both selectors. Equal selectors overlap even if no node matches yet.
fn selectors_overlap(one: &[Expr], other: &[Expr], cluster: &Cluster) -> bool {
    let holds =
        |labels: &BTreeMap<String, String>| one.iter().chain(other).all(|expr| expr.holds(labels));
    one == other || cluster.nodes.values().any(|node| holds(&node.labels))
}

/// Refuses host names while a node runs a build that cannot parse them: it would ignore the app.
fn check_host_support(publish: &Publish, cluster: &Cluster) -> Result<(), Error> {
    let Some(nodes) = cluster.outdated_nodes() else { return Ok(()) };
    Err(Error::HostsUnsupported { host: publish.name(), nodes })
}
