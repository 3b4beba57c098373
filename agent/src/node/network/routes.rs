//! Which address leads to a node's overlay and API. Both follow the route that gossip has found
//! (ADR 048).

use std::net::{IpAddr, SocketAddr};

use compact::BTreeMap;
use netshim::ipam::Prefix4;
use netshim::overlay::Nat;
use sched::NodeRecord;
use sched::record::Reach;

use super::Network;
use crate::node::outbox::Effect;
use crate::node::{Cluster, Outbox};

/// Round trips from which a node is in another region, and on another continent.
pub(super) const FAR_US: [u32; 2] = [10_000, 60_000];

/// The address translation between this node and another.
pub(super) fn nat_towards(cluster: &Cluster, name: &str, record: &NodeRecord) -> Nat {
    let route = cluster.gossip().route(name);
    Nat {
        follows_peer: route.is_some_and(|it| it.is_translated)
            || record.is_behind_nat_for(cluster.name()),
        keeps_open: route.is_some_and(|it| it.is_behind_nat) && cluster.is_live(name),
    }
}

/// A port from a node's record, at the address that reaches the node.
pub(super) fn routed(cluster: &Cluster, name: &str, listed: SocketAddr) -> SocketAddr {
    let route = cluster.gossip().route(name);
    route.map_or(listed, |route| SocketAddr::new(route.addr.ip(), listed.port()))
}

/// Where this node connects to another's API. That of a node behind NAT is inside the overlay,
/// which needs no open port.
pub(crate) fn api_route(cluster: &Cluster, name: &str, record: &NodeRecord) -> Option<SocketAddr> {
    let listed: SocketAddr = record.api.parse().ok()?;
    let has_overlay = |name: &str| cluster.nodes.get(name).is_some_and(|it| !it.overlay.is_empty());
    let is_hidden = nat_towards(cluster, name, record).follows_peer;
    // A node that names another's prefix fails the TLS handshake.
    match record.v4_prefix.parse::<Prefix4>() {
        Ok(prefix)
            if is_hidden
                && has_overlay(name)
                && has_overlay(cluster.name())
                && cluster
                    .credentials
                    .info
                    .pods()
                    .is_ok_and(|it| it.index_of(prefix).is_some()) =>
        {
            Some(SocketAddr::new(prefix.gateway().into(), listed.port()))
        }
        _ => Some(routed(cluster, name, listed)),
    }
}

/// Whether each of the two nodes reaches the other at its own address.
pub(crate) fn is_direct(cluster: &Cluster, name: &str) -> bool {
    let own = cluster.gossip().member(name).map(|member| member.addr);
    cluster.gossip().route(name).is_none_or(|it| Some(it.addr) == own && !it.is_behind_nat)
}

impl Network {
    pub(super) fn reach(&self, cluster: &Cluster) -> Reach {
        let is_local = |ip: &IpAddr| match ip {
            IpAddr::V4(ip) => self.host_addresses().contains(ip),
            IpAddr::V6(ip) => self.host_addresses6().contains(ip),
        };
        let further = cluster.config.advertise.iter().copied();
        let (local, translated) = further.partition(is_local);
        Reach { local, translated, neighbours: wiring::routes::neighbours(cluster.gossip()) }
    }

    pub(crate) fn route_changed(&mut self, out: &mut Outbox) {
        self.peers_changed();
        out.republish();
    }

    /// Serves the API inside the overlay while other nodes may need that.
    pub(crate) fn offer_api(&mut self, cluster: &Cluster, out: &mut Outbox) {
        let own = cluster.nodes.get(cluster.name()).map(|record| &record.reach);
        let is_hidden = own.is_some_and(|it| it.neighbours.is_some() || !it.translated.is_empty());
        let prefix = self.ipam.prefix4().filter(|_| is_hidden && self.addresses.is_some());
        let addr = prefix.map(|it| SocketAddr::new(it.gateway().into(), cluster.config.ports.api));
        if self.overlay_api.send_if_modified(|last| std::mem::replace(last, addr) != addr) {
            out.push(Effect::ServicesChanged);
        }
    }

    /// The address of [`Network::offer_api`].
    pub(crate) fn overlay_api(&self) -> tokio::sync::watch::Receiver<Option<SocketAddr>> {
        self.overlay_api.subscribe()
    }

    /// How many of [`FAR_US`] the round trip to a node exceeds.
    pub(crate) fn farness(&self, node: &str) -> u8 {
        self.far_nodes.get(node).copied().unwrap_or(0)
    }

    /// Follows the measured round trips, for the services that prefer near replicas.
    pub(crate) fn review_distances(&mut self, cluster: &Cluster, out: &mut Outbox) {
        let class = |(name, rtt_us): (&str, u32)| {
            let farness = farness(rtt_us, self.farness(name));
            (farness > 0).then(|| (name.to_owned(), farness))
        };
        let far_nodes = BTreeMap::from_iter(cluster.gossip().distances().filter_map(class));
        if far_nodes != self.far_nodes {
            self.far_nodes = far_nodes;
            let mut specs =
                cluster.apps.keys().filter_map(|it| cluster.sched.spec_of(&it.0, &it.1));
            if specs.any(|spec| spec.serve.near) {
                out.push(Effect::ServicesChanged);
            }
        }
    }
}

/// A node leaves a class only well below its bound, so that jitter does not move connections.
fn farness(rtt_us: u32, last: u8) -> u8 {
    let exceeds = |(class, bound_us): &(u8, u32)| {
        rtt_us >= if last >= *class { bound_us * 2 / 3 } else { *bound_us }
    };
    // A restarted node has not been measured yet.
    if rtt_us == 0 { last } else { (1..).zip(FAR_US).filter(exceeds).count() as u8 }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_distance_changes_only_with_a_clear_difference() {
        let mut last = 0;
        let classes = [300, 9_000, 11_000, 9_000, 0, 80_000, 50_000, 30_000, 600].map(|rtt_us| {
            last = super::farness(rtt_us, last);
            last
        });
        assert_eq!(classes, [0, 0, 1, 1, 1, 2, 2, 1, 0]);
    }
}
