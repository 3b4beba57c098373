//! Refuses submissions that claim another app's service address, port or host name. Conflicts that
//! arise anyway, as in a partition, are resolved by [`wiring::addresses`] and [`wiring::ports`].

use std::collections::BTreeMap;

use records::Submission;
use sched::spec::{Expr, Publish};

use crate::node::{Cluster, Network, Refusal};

pub(crate) fn check(
    (namespace, app): (&str, &str),
    submission: &Submission,
    cluster: &Cluster,
    network: &Network,
) -> Result<(), Refusal> {
    // The caller has validated the spec.
    let Ok(spec) = submission.spec() else { return Ok(()) };
    if !submission.address.is_empty() {
        let range = network.ipam().range().services();
        if !submission.address.parse().is_ok_and(|ip| range.contains(ip)) {
            let address = &submission.address;
            return Err((
                400,
                format!("{address} is no address for services: they are in {range}"),
            ));
        }
    } else if !spec.publish.is_empty() {
        return Err((
            400,
            "an app that publishes ports needs an address: submit it by a newer `quelea`".into(),
        ));
    }
    let address = submission.address.parse().ok();
    let mut claimants = address.into_iter().flat_map(|ip| cluster.apps.addresses().claimants(ip));
    if let Some((namespace, app)) = claimants.find(|(n, a)| (&**n, &**a) != (namespace, app)) {
        let address = &submission.address;
        return Err((
            409,
            format!("the address {address} was just given to {namespace}/{app}: submit again"),
        ));
    }
    if let Some(publish) = spec.publish.iter().find(|publish| publish.web.is_some()) {
        check_host_support(publish, cluster)?;
    }
    with_other_apps(&spec, cluster).pop_first().map_or(Ok(()), |(_, reason)| Err((409, reason)))
}

/// By `NAMESPACE/APP`, a port or host name of `spec` that this other app publishes.
pub(crate) fn with_other_apps(spec: &sched::Spec, cluster: &Cluster) -> BTreeMap<String, String> {
    let mut conflicts = BTreeMap::new();
    if spec.publish.is_empty() {
        return conflicts;
    }
    for (namespace, app) in
        cluster.apps.keys().filter(|(n, a)| (n, a) != (&spec.namespace, &spec.app))
    {
        let Some(theirs) = cluster.sched.spec_of(namespace, app) else { continue };
        for port in &spec.publish {
            let both =
                |p: &&Publish| p.clashes(port) && selectors_overlap(&p.nodes, &port.nodes, cluster);
            if let Some(held) = theirs.publish.iter().find(both) {
                let (name, advice) = match (&port.web, &held.web) {
                    (Some(_), Some(_)) => (port.name(), "choose another name or `path`"),
                    (Some(_), None) => (held.name(), "an ingress needs it: choose other `nodes`"),
                    _ => (port.name(), "choose another port, or nodes or an address of its own"),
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
fn check_host_support(publish: &Publish, cluster: &Cluster) -> Result<(), Refusal> {
    let Some(old) = cluster.outdated_nodes() else { return Ok(()) };
    Err((
        426,
        format!(
            "{} cannot be published: {old} cannot read `host` in [[publish]] with an earlier build: `quelea upgrade --all` first, or `quelea forget` what is gone",
            publish.name()
        ),
    ))
}
