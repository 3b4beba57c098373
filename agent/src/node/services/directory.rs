//! The entries of the DNS directory, app by app.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;

use compact::{BTreeMap, BTreeSet};
use netshim::names::Directory;
use netshim::names::directory::App;
use netshim::service::{Backend, Condition};

use super::patches::{Patch, Patches};
use super::policy::Policy;
use crate::node::cluster::AppKey;
use crate::node::network::AddressOwner;
use crate::node::tenancy::backends;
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
    mut patches: Patches<'_>,
    directory: &Directory,
    policy: &Policy,
    cluster: &Cluster,
    network: &Network,
) -> Entries {
    let mut entry = |key: &AppKey| {
        cluster.apps.get(key)?;
        let spec = cluster.sched.spec_of(&key.0, &key.1);
        let backends = match policy.selected.get(key).zip(spec) {
            Some((served, spec)) => selected_backends(served, spec, cluster, network),
            None => {
                let options = BackendOptions::own(key, cluster);
                match directory.apps.get(key).zip(patches.remove(key)) {
                    Some((old, patch)) => patched(old, patch, options, cluster, network),
                    None => replicas(key, options, cluster, network),
                }
            }
        };
        // A service for other apps has their named ports.
        let served = policy.selected.get(key).into_iter().flatten();
        let served = served.filter_map(|other| cluster.sched.spec_of(&other.0, &other.1));
        Some(App {
            aliases: spec.map(|spec| spec.serve.aliases.clone()).unwrap_or_default(),
            is_headless: spec.is_some_and(|spec| spec.serve.headless),
            is_strict: spec.is_some_and(|spec| spec.serve.headless && spec.strict_names),
            address: cluster.apps.address_of(key),
            ports: spec.into_iter().chain(served).flat_map(sched::Spec::ports).collect(),
            labels: spec.map(|spec| spec.labels.clone()).unwrap_or_default(),
            ..backends
        })
    };
    let entries = apps.iter().map(|key| (key, entry(key)));
    let changed = entries.filter(|(key, entry)| directory.apps.get(*key) != entry.as_ref());
    changed.map(|(key, entry)| (key.clone(), entry)).collect()
}

/// What a backend depends on in the specs of its app and of its service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct BackendOptions {
    near: bool,
    unready: bool,
    drains: bool,
    replica: Option<u32>,
}

impl BackendOptions {
    fn new(key: &AppKey, service: Option<&sched::Spec>, cluster: &Cluster) -> Self {
        let (near, unready) =
            service.map(|it| (it.serve.near, it.serve.unready)).unwrap_or_default();
        let replica = service.and_then(|it| it.serve.replica);
        Self { near, unready, drains: cluster.drained_spec(&key.0, &key.1).is_some(), replica }
    }

    /// For an app's own service.
    pub(super) fn own(key: &AppKey, cluster: &Cluster) -> Self {
        Self::new(key, cluster.sched.spec_of(&key.0, &key.1), cluster)
    }

    /// Its distance is 0 unless the service prefers `near` ones.
    fn backend(
        self,
        ip: Ipv4Addr,
        owner: &AddressOwner<'_>,
        cluster: &Cluster,
        network: &Network,
    ) -> Backend {
        let Self { near, unready, drains, replica } = self;
        let AddressOwner { ref record, suspect, is_unreachable } = *owner;
        if replica.is_some_and(|only| only != record.slot) {
            let conditions = Default::default();
            return Backend { slot: record.slot, conditions, ..Backend::new(ip, false) };
        }
        let rack = |node: &str| cluster.nodes.get(node)?.labels.get("rack");
        let distance = match record.node.as_str() {
            node if !near || node == cluster.name() => 0,
            // Racks in different places may have the same name.
            node if network.farness(node) > 0 => 2 + network.farness(node),
            node if rack(node).is_some_and(|it| Some(it) == rack(cluster.name())) => 1,
            _ => 2,
        };
        let is_ready = cluster.sched.is_ready(record) || (unready && !record.state.is_over());
        let is_terminating = !is_unreachable && drains && cluster.sched.is_terminating(record);
        Backend { slot: record.slot, distance, ..Backend::new(ip, is_ready && !is_unreachable) }
            .with(Condition::Unattended, is_ready && is_unreachable)
            .with(Condition::Terminating, is_terminating)
            .with(Condition::Running, cluster.sched.is_running(record))
            .with(Condition::Primary, record.primary)
            .with(Condition::Suspect, suspect)
    }
}

/// The result of [`replicas`], from an earlier one and what has changed since.
fn patched(
    old: &App,
    Patch { nodes, claims }: Patch<'_>,
    options: BackendOptions,
    cluster: &Cluster,
    network: &Network,
) -> App {
    let mut pods = old.pods.to_vec();
    for prefix in nodes.iter().filter_map(|node| network.ipam().prefix4_of(node)) {
        // They are in the order of their addresses.
        let start =
            pods.partition_point(|pod| pod.ip < prefix.gateway() && !prefix.contains(pod.ip));
        let count = pods[start..].partition_point(|pod| prefix.contains(pod.ip));
        pods.drain(start..start + count);
    }
    for (ip, owner) in network.owners_among(&mut claims.into_iter(), cluster) {
        pods.insert(
            pods.partition_point(|pod| pod.ip < ip),
            options.backend(ip, &owner, cluster, network),
        );
    }
    App { pods: pods.into(), ..App::default() }
}

/// An entry with nothing but the replicas of an app that own an address.
fn replicas(key: &AppKey, options: BackendOptions, cluster: &Cluster, network: &Network) -> App {
    let pod = |ip, owner: &AddressOwner<'_>| options.backend(ip, owner, cluster, network);
    let owners = network.address_owners(key, cluster);
    // An app has both kinds of pods while it changes from one to the other.
    if owners.values().any(|owner| owner.record.daemon) {
        let label = |AddressOwner { record, .. }: &AddressOwner<'_>| match record.daemon {
            true => record.node.clone(),
            false => record.slot.to_string(),
        };
        return App::labelled(owners.iter().map(|(ip, owner)| (label(owner), pod(*ip, owner))));
    }
    App { pods: owners.iter().map(|(ip, owner)| pod(*ip, owner)).collect(), ..App::default() }
}

/// The same for a service that fronts other apps or external addresses.
fn selected_backends(
    served: &[AppKey],
    spec: &sched::Spec,
    cluster: &Cluster,
    network: &Network,
) -> App {
    let mut pods = Vec::new();
    for key in served {
        let other = replicas(key, BackendOptions::new(key, Some(spec), cluster), cluster, network);
        // A single DNS label that is unique within the service.
        let label = |pod| format!("{}-{}", key.1, other.label_of(pod));
        pods.extend(other.pods.iter().map(|pod| (label(pod), *pod)));
    }
    for (at, (ip, port)) in spec.serve.external.iter().enumerate() {
        if backends::is_internal(*ip, cluster) {
            continue;
        }
        let pod = Backend {
            port: port.and_then(NonZeroU16::new),
            distance: if spec.serve.near { 2 } else { 0 },
            ..Backend::new(*ip, true)
        };
        pods.push((format!("external-{at}"), pod.with(Condition::Primary, true)));
    }
    App { borrowed: true, ..App::labelled(pods.into_iter()) }
}
