//! Builds the DNS directory and the data thread's table of service backends.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use netshim::names::Directory;
use netshim::names::directory::{App, Pod};
use netshim::service::{Backend, Machines, Service, Table};
use sched::NodeRecord;
use sched::spec::Publish;

use super::WARM_UP_US;
use super::policy::Policy;
use crate::node::cluster::AppKey;
use crate::node::network::AddressOwner;
use crate::node::{Cluster, LocalPods, Network};

/// All apps, with those replicas that own an address.
pub(super) fn build(
    addresses: &BTreeMap<AppKey, Ipv4Addr>,
    policy: &Policy,
    cluster: &Cluster,
    network: &Network,
    pods: &LocalPods,
) -> Directory {
    let range = Some(network.ipam().range().prefix());
    let client_namespaces =
        pods.iter().map(|(_, pod)| (pod.checkpoint.addr.ip4, pod.record().namespace.clone()));
    let mut directory =
        Directory { range, client_namespaces: client_namespaces.collect(), apps: BTreeMap::new() };
    for (namespace, app) in cluster.apps.keys() {
        let spec = cluster.sched.spec_of(namespace, app);
        let entry = App {
            address: addresses.get(&(namespace.clone(), app.clone())).copied(),
            ports: spec.map(sched::Spec::ports).unwrap_or_default(),
            labels: spec.map(|spec| spec.labels.clone()).unwrap_or_default(),
            ..App::default()
        };
        directory.apps.insert((namespace.clone(), app.clone()), entry);
    }
    let rack = |node: &str| cluster.nodes.get(node).and_then(|record| record.labels.get("rack"));
    let own = (cluster.config.name.as_str(), rack(&cluster.config.name));
    for (ip, AddressOwner { record, suspect }) in network.address_owners(cluster) {
        let key = (record.namespace.clone(), record.app.clone());
        if let Some(app) = directory.apps.get_mut(&key) {
            let slot = if record.daemon { record.node.clone() } else { record.slot.to_string() };
            let ready = cluster.sched.is_ready(record);
            let terminating = cluster.sched.is_terminating(record)
                && cluster.drained_spec(&key.0, &key.1).is_some();
            let running = cluster.sched.is_running(record);
            let distance = match record.node.as_str() {
                node if node == own.0 => 0,
                node if own.1.is_some() && rack(node) == own.1 => 1,
                _ => 2,
            };
            let primary = record.primary;
            app.pods.push(Pod {
                slot,
                ip,
                port: None,
                ready,
                terminating,
                running,
                primary,
                suspect,
                distance,
            });
        }
    }
    add_selected_backends(&mut directory, policy, cluster);
    directory
}

/// Fills in the backends of services that front other apps or external addresses.
fn add_selected_backends(directory: &mut Directory, policy: &Policy, cluster: &Cluster) {
    for (key, served) in &policy.selected {
        let Some(spec) = cluster.sched.spec_of(&key.0, &key.1) else { continue };
        let backends = |other: &AppKey| {
            let pods = directory.apps.get(other).map_or(&[][..], |app| &app.pods);
            // The slot must be a single DNS label, and unique within the service.
            let named =
                |pod: &Pod| Pod { slot: format!("{}-{}", other.1, pod.slot), ..pod.clone() };
            pods.iter().map(named).collect::<Vec<_>>()
        };
        let mut pods: Vec<Pod> = served.iter().flat_map(backends).collect();
        pods.extend((0..).zip(&spec.serve.external).map(|(at, (ip, port))| Pod {
            slot: format!("external-{at}"),
            ip: *ip,
            port: *port,
            ready: true,
            terminating: false,
            running: true,
            primary: true,
            suspect: false,
            distance: 2,
        }));
        if let Some(app) = directory.apps.get_mut(key) {
            (app.pods, app.borrowed) = (pods, true);
        }
    }
}

/// The backends of each service address and published port.
pub(super) fn service_table(directory: &Directory, cluster: &Cluster, network: &Network) -> Table {
    let complete = cluster.clock.now_us() >= WARM_UP_US;
    let is_fenced = cluster.sched.claims().any(|(_, pod)| pod.fenced && cluster.is_live(&pod.node));
    let recovering = is_fenced || !complete && cluster.gossip().me().generation > 1;
    let mut table = Table { complete, recovering, ..Table::default() };
    for ((namespace, name), app) in &directory.apps {
        let Some(address) = app.address else { continue };
        let Some(spec) = cluster.sched.spec_of(namespace, name) else { continue };
        let serve = &spec.serve;
        let backend = |pod: &Pod| Backend {
            ip: pod.ip,
            takes: pod.ready && (pod.primary || !serve.primary),
            terminating: pod.terminating && (pod.primary || !serve.primary),
            running: pod.running && (pod.primary || !serve.primary),
            suspect: pod.suspect,
            distance: if serve.near { pod.distance } else { 0 },
            port: pod.port,
        };
        let backends = app.pods.iter().map(backend).collect();
        table.services.insert(address, Service { backends, sticky: serve.sticky });
        for publish in spec.publish.iter().filter(|publish| publish.web.is_none()) {
            let machines = publishers(publish, cluster, network);
            for (port, to) in publish.ports() {
                let published = table.published.entry((publish.tcp, port)).or_default();
                published.push((machines.clone(), (address, to)));
            }
        }
    }
    table
}

/// The addresses at which pods reach a published port: those of the machines that publish it, and
/// this node's gateway if it is one of them.
fn publishers(publish: &Publish, cluster: &Cluster, network: &Network) -> Machines {
    if publish.nodes.is_empty() && publish.address.is_none() {
        return None;
    }
    let publishes = |record: &&NodeRecord| publish.nodes.iter().all(|e| e.holds(&record.labels));
    let of_machine = |record: &NodeRecord| {
        let overlay: SocketAddr = record.overlay.parse().ok()?;
        match overlay.ip() {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        }
    };
    let machines = cluster.nodes.values().filter(publishes).filter_map(of_machine);
    let gateway = network.ipam().prefix4().map(|prefix| prefix.gateway());
    let own = cluster.nodes.get(&cluster.config.name).filter(publishes).and(gateway);
    let here = |ip: &Ipv4Addr| publish.address.is_none_or(|address| address == *ip);
    Some(Arc::new(machines.chain(own).filter(here).collect()))
}
