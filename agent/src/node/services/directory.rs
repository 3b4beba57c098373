//! The entries of the DNS directory, app by app.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use netshim::names::Directory;
use netshim::names::directory::{App, Pod};

use super::policy::Policy;
use crate::node::cluster::AppKey;
use crate::node::network::AddressOwner;
use crate::node::{Cluster, Network};

/// New entries by app; `None` for an app that is gone.
pub(super) type Entries = BTreeMap<AppKey, Option<App>>;

/// Adds the apps whose entries depend on those of `apps`: rivals for an address, and services in
/// front of them.
pub(super) fn add_dependents(
    apps: &mut BTreeSet<AppKey>,
    directory: &Directory,
    policy: &Policy,
    cluster: &Cluster,
) {
    let old = apps.iter().filter_map(|key| directory.apps.get(key)?.address);
    let new = apps.iter().filter_map(|key| cluster.apps.address_of(key));
    let rivals = old.chain(new).flat_map(|ip| cluster.apps.addresses().claimants(ip));
    let fronts = policy.selected.iter();
    let fronts = fronts.filter(|(_, served)| served.iter().any(|app| apps.contains(app)));
    let dependents: Vec<AppKey> = rivals.chain(fronts.map(|(key, _)| key)).cloned().collect();
    apps.extend(dependents);
}

/// The entries of `apps` that differ from the directory's.
pub(super) fn changed_entries(
    apps: &BTreeSet<AppKey>,
    directory: &Directory,
    policy: &Policy,
    cluster: &Cluster,
    network: &Network,
) -> Entries {
    let entry = |key: &AppKey| {
        cluster.apps.get(key)?;
        let spec = cluster.sched.spec_of(&key.0, &key.1);
        let backends = match policy.selected.get(key).zip(spec) {
            Some((served, spec)) => selected_backends(served, spec, cluster, network),
            None => replicas(key, cluster, network),
        };
        Some(App {
            address: cluster.apps.address_of(key),
            ports: spec.into_iter().flat_map(sched::Spec::ports).collect(),
            labels: spec.map(|spec| spec.labels.clone()).unwrap_or_default(),
            ..backends
        })
    };
    let entries = apps.iter().map(|key| (key, entry(key)));
    let changed = entries.filter(|(key, entry)| directory.apps.get(*key) != entry.as_ref());
    changed.map(|(key, entry)| (key.clone(), entry)).collect()
}

/// An entry with nothing but the replicas of an app that own an address.
fn replicas(key: &AppKey, cluster: &Cluster, network: &Network) -> App {
    let rack = |node: &str| cluster.nodes.get(node).and_then(|record| record.labels.get("rack"));
    let own_rack = rack(cluster.name());
    let drains = cluster.drained_spec(&key.0, &key.1).is_some();
    let pod = |ip, &AddressOwner { ref record, suspect, is_unreachable }: &AddressOwner<'_>| Pod {
        slot: record.slot,
        ip,
        port: None,
        ready: !is_unreachable && cluster.sched.is_ready(record),
        terminating: !is_unreachable && drains && cluster.sched.is_terminating(record),
        running: cluster.sched.is_running(record),
        primary: record.primary,
        suspect,
        distance: match record.node.as_str() {
            node if node == cluster.name() => 0,
            node if own_rack.is_some() && rack(node) == own_rack => 1,
            _ => 2,
        },
    };
    let owners = network.address_owners(key, cluster);
    let mut app = App { pods: Vec::with_capacity(owners.len()), ..App::default() };
    // An app has both kinds of pods while it changes from one to the other.
    let has_daemons = owners.values().any(|owner| owner.record.daemon);
    for (ip, owner @ AddressOwner { record, .. }) in &owners {
        match has_daemons {
            true if record.daemon => app.push_labelled(record.node.clone(), pod(*ip, owner)),
            true => app.push_labelled(record.slot.to_string(), pod(*ip, owner)),
            false => app.pods.push(pod(*ip, owner)),
        }
    }
    app
}

/// The same for a service that fronts other apps or external addresses.
fn selected_backends(
    served: &[AppKey],
    spec: &sched::Spec,
    cluster: &Cluster,
    network: &Network,
) -> App {
    let mut app = App { borrowed: true, ..App::default() };
    for key in served {
        let other = replicas(key, cluster, network);
        for pod in &other.pods {
            // A single DNS label that is unique within the service.
            app.push_labelled(format!("{}-{}", key.1, other.label_of(pod)), *pod);
        }
    }
    for (at, (ip, port)) in spec.serve.external.iter().enumerate() {
        let pod = Pod {
            slot: 0,
            ip: *ip,
            port: port.and_then(NonZeroU16::new),
            ready: true,
            terminating: false,
            running: true,
            primary: true,
            suspect: false,
            distance: 2,
        };
        app.push_labelled(format!("external-{at}"), pod);
    }
    app
}
