//! The overlay's table of service backends and published ports.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use netshim::names::Directory;
use netshim::names::directory::App;
use netshim::service::{Backend, Condition, Machines, PublishedPorts, Service};
use sched::NodeRecord;
use sched::spec::{Publish, Serve};

use crate::node::cluster::AppKey;
use crate::node::{Cluster, Network};

/// The services of these apps, by address.
pub(super) fn services<'a>(
    apps: &'a BTreeSet<AppKey>,
    directory: &'a Directory,
    cluster: &'a Cluster,
) -> impl Iterator<Item = (Ipv4Addr, Service)> + 'a {
    apps.iter().filter_map(|key| {
        let (app, spec) = (directory.apps.get(key)?, cluster.sched.spec_of(&key.0, &key.1)?);
        Some((app.address?, service(app, &spec.serve)))
    })
}

fn service(app: &App, serve: &Serve) -> Service {
    let only_primary = |pod: &Backend| match pod.is(Condition::Primary) {
        true => *pod,
        false => Backend { conditions: Default::default(), ..*pod },
    };
    let backends = match serve.primary {
        true => app.pods.iter().map(only_primary).collect(),
        false => app.pods.clone(),
    };
    Service { backends, sticky: serve.sticky, ports: serve.ports.clone() }
}

/// The ports of these apps, without those that the ingress serves.
pub(super) fn published_ports(
    apps: &BTreeMap<AppKey, Ipv4Addr>,
    cluster: &Cluster,
    network: &Network,
) -> PublishedPorts {
    let mut ports = PublishedPorts::new();
    for ((namespace, name), address) in apps {
        let Some(spec) = cluster.sched.spec_of(namespace, name) else { continue };
        for publish in spec.publish.iter().filter(|publish| publish.web.is_none()) {
            let machines = publishers(publish, cluster, network);
            for (port, to) in publish.ports() {
                let published = ports.entry((publish.tcp, port)).or_default();
                published.push((machines.clone(), (*address, to)));
            }
        }
    }
    ports
}

/// The addresses at which pods reach a published port: those of the machines that publish it, and
/// this node's gateway if it is one of them.
fn publishers(publish: &Publish, cluster: &Cluster, network: &Network) -> Machines {
    if publish.nodes.is_empty() && publish.address.is_none() {
        return None;
    }
    let publishes =
        |record: &&Arc<NodeRecord>| publish.nodes.iter().all(|e| e.holds(&record.labels));
    let of_machine = |record: &Arc<NodeRecord>| {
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
