//! The floating addresses that namespaces take for themselves.
//!
//! A port with `pool` hides the ingress and other apps at its address. So the address must be in
//! the pool, when the app is submitted and for as long as it is served.

use std::net::Ipv4Addr;

use compact::BTreeMap;
use sched::Spec;
use wiring::ports::Allocation;

use super::ingress;
use crate::node::Cluster;

/// Each address of the pool, with the namespace whose apps have it, also while they are stopped.
pub(crate) fn owners(cluster: &Cluster) -> BTreeMap<Ipv4Addr, Option<&str>> {
    let specs = || cluster.apps.keys().filter_map(|key| cluster.sched.spec_of(&key.0, &key.1));
    let owner = |ip| specs().find(|spec| spec.publish.iter().any(|it| it.address == Some(ip)));
    let pool = ingress::settings(cluster).0.pool().into_iter();
    pool.map(|ip| (ip, owner(ip).map(|spec| spec.namespace.as_str()))).collect()
}

/// Why the spec cannot have one of the addresses that `old` does not have yet.
pub(in crate::node) fn refusal(
    spec: &Spec,
    old: Option<&Spec>,
    cluster: &Cluster,
) -> Option<String> {
    let new = spec.publish.iter().filter(|it| old.is_none_or(|old| !old.publish.contains(it)));
    new.filter_map(|it| Some((it.address?, it.pool))).find_map(|(ip, is_pooled)| {
        match owners(cluster).get(&ip) {
            None if is_pooled => Some(not_in_pool(ip)),
            Some(Some(owner)) if *owner != spec.namespace => Some(format!(
                "another namespace has the address {ip} of the pool; choose a free one"
            )),
            _ => None,
        }
    })
}

/// Closes the ports whose address has left the pool.
pub(super) fn withdraw_strays(allocation: &mut Allocation<'_>, cluster: &Cluster) {
    let pool = ingress::settings(cluster).0.pool();
    allocation.ports.retain(|(mapping, app)| {
        let Some(ip) = mapping.address.filter(|ip| !pool.contains(ip)) else { return true };
        let mut all = cluster.sched.spec_of(&app.0, &app.1).into_iter().flat_map(|it| &it.publish);
        let is_stray = all.any(|publish| publish.pool && publish.address == Some(ip));
        if is_stray {
            allocation.conflicts.entry(app.clone()).or_default().push(not_in_pool(ip));
        }
        !is_stray
    });
}

fn not_in_pool(ip: Ipv4Addr) -> String {
    format!("the address {ip} is not in the pool; add it with `quelea ingress set --pool`")
}
