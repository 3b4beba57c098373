//! Pods that use the node's network, or reach its servers.
//!
//! A pod on the node's network keeps an address in the overlay, so that names, policies and the
//! ingress treat it like any other. A relay leads from there to the ports that its spec names.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;

use events::Event;
use limits::{Holder, Reading};
use listeners::relay::{Plan, Relay};
use sched::spec::host_access::{API, GATEWAY};

use super::{LocalPods, about_claim};
use crate::node::outbox::Effect;
use crate::node::{Cluster, Outbox};

/// `netns` has the pod's overlay address.
pub(super) fn start_relay(pods: &mut LocalPods, claim: &str, netns: OwnedFd, out: &mut Outbox) {
    let Some(pod) = pods.pods.get_mut(claim) else { return };
    match Relay::start(Plan::default(), Some(netns)) {
        Ok(relay) => pod.relay = Some(relay),
        Err(error) => {
            let event = Event::PodNetworkRestoreFailed { error: error.to_string() };
            out.event(about_claim(claim, Some(pod)), event);
        }
    }
    out.push(Effect::ServicesChanged);
}

pub(in crate::node) fn update_relays(pods: &LocalPods, cluster: &Cluster) {
    for (pod, relay) in pods.pods.values().filter_map(|pod| Some((pod, pod.relay.as_ref()?))) {
        let record = pod.record();
        let Some(spec) = cluster.sched.spec_of(&record.namespace, &record.app) else {
            continue;
        };
        // Never loopback, whose clients many programs trust.
        let node = match (cluster.config.address, pod.checkpoint.addr.ip4.octets()) {
            (IpAddr::V4(address), _) => address,
            (IpAddr::V6(_), [a, b, c, _]) => Ipv4Addr::new(a, b, c, 1),
        };
        let published = spec.publish.iter().flat_map(|publish| publish.ports());
        let targets = published.chain(spec.serve.ports.iter().copied()).map(|(_, to)| to);
        let ports = targets.chain(spec.ports().into_values()).flat_map(|port| {
            [true, false].map(|is_tcp| ((is_tcp, port), SocketAddrV4::new(node, port)))
        });
        relay.apply(Plan { ports: ports.collect(), addresses: None });
    }
}

/// The reading of each pod's relay.
pub(in crate::node) fn relay_limits(pods: &LocalPods) -> impl Iterator<Item = Reading> {
    pods.pods.values().filter_map(|pod| {
        let (mut reading, ip) = (pod.relay.as_ref()?.reading(), pod.checkpoint.addr.ip4);
        // The relay knows the port only at the node's address.
        if let Some(Holder::Port { port, .. }) = &mut reading.holder {
            port.set_ip(ip);
        }
        Some(Reading { instance: ip.to_bits(), ..reading })
    })
}

/// The addresses of the pods that may connect to the node's servers.
pub(in crate::node) fn host_clients(pods: &LocalPods) -> Vec<Ipv4Addr> {
    let all = pods.pods.values().map(|pod| &pod.checkpoint);
    all.filter(|pod| pod.has_host_access(GATEWAY)).map(|pod| pod.addr.ip4).collect()
}

/// The addresses of the pods that may connect to the node's API, each with the address of that.
pub(in crate::node) fn api_clients(
    pods: &LocalPods,
    cluster: &Cluster,
) -> Vec<(IpAddr, SocketAddr)> {
    let api = cluster.config.api_addr();
    let all = pods.pods.values().map(|pod| &pod.checkpoint);
    let granted = all.filter(|pod| pod.has_host_access(API)).map(|pod| pod.addr);
    granted.map(|it| (if api.is_ipv4() { it.ip4.into() } else { it.ip6.into() }, api)).collect()
}
