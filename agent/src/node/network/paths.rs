//! Sends the scheduler's probes of other nodes' ports, and reports the paths that are broken.

use std::net::SocketAddr;

use compact::{BTreeMap, BTreeSet};
use events::{Condition, ConditionReason};
use mio::net::TcpStream;
use netshim::overlay::PathSignal;
use nix::sys::socket::{setsockopt, sockopt};
use sched::paths::{BrokenPath, Port, Signal};

use super::Network;
use crate::node::outbox::Effect;
use crate::node::{Cluster, Outbox};

/// The node's record is bounded.
const CONDITIONS_MAX: usize = 3;
/// A connection that nobody asks for any more is closed after this time.
const CONNECT_US: u64 = 15_000_000;

#[derive(Default)]
pub(super) struct Paths {
    /// By node, the connection to its API that is being opened, and when that is given up.
    connecting: BTreeMap<String, (TcpStream, u64)>,
    /// The nodes to which the overlay does not work.
    pub(super) unreachable: BTreeSet<String>,
    conditions: Vec<Condition>,
}

impl Network {
    pub(crate) fn probe_path(&mut self, name: &str, port: Port, cluster: &Cluster) {
        if port == Port::Overlay {
            self.overlay.ping(name);
        } else if let Ok(Ok(stream)) = cluster.api_of(name).map(TcpStream::connect) {
            // A reset takes fewer packets than a close, and leaves nothing in TIME_WAIT.
            let _ = setsockopt(
                &stream,
                sockopt::Linger,
                &nix::libc::linger { l_onoff: 1, l_linger: 0 },
            );
            let until_us = cluster.clock.now_us() + CONNECT_US;
            self.paths.connecting.insert(name.to_owned(), (stream, until_us));
        }
    }

    /// Gives the scheduler the answers so far. They wake no thread, so this must precede its timer.
    pub(crate) fn collect_probes(&mut self, cluster: &mut Cluster, out: &mut Outbox) {
        let (now_us, mut signals) = (cluster.clock.now_us(), Vec::new());
        self.paths.connecting.retain(|name, (stream, until_us)| {
            let is_open = stream.peer_addr().is_ok();
            signals.extend(is_open.then(|| (name.clone(), Port::Api, Signal::Answered)));
            !is_open && now_us < *until_us
        });
        for (name, signal) in self.overlay.signals() {
            let signal = match signal {
                PathSignal::Answered => Signal::Answered,
                PathSignal::Probed => Signal::Probed,
                PathSignal::Stalled => Signal::Stalled,
            };
            signals.push((name, Port::Overlay, signal));
        }
        for (name, port, signal) in signals {
            cluster.step_sched(sched::Input::Path { name: &name, port, signal }, out);
        }
    }

    /// Updates this node's conditions and backends after a path has broken or healed.
    pub(crate) fn review_paths(&mut self, cluster: &Cluster, out: &mut Outbox) {
        let (me, paths) = (cluster.name(), cluster.sched.broken_paths());
        let overlay = paths.iter().filter(|path| path.port == Port::Overlay);
        let unreachable = overlay.filter_map(|path| Some(path.peer_of(me)?.to_owned())).collect();
        if self.paths.unreachable != unreachable {
            self.paths.unreachable = unreachable;
            out.push(Effect::ServicesChanged);
        }
        let own = paths.iter().filter(|path| path.faulty_node() == me).take(CONDITIONS_MAX);
        let conditions = Vec::from_iter(own.map(|path| path_condition(path, cluster)));
        if self.paths.conditions != conditions {
            self.paths.conditions.clone_from(&conditions);
            out.replace_conditions(&[ConditionReason::PortUnreachable], conditions);
        }
    }
}

/// A node's port as operators know it, such as `UDP 7401`.
pub(crate) fn port_name(node: &str, port: Port, cluster: &Cluster) -> String {
    let (protocol, address): (_, Option<SocketAddr>) = match port {
        Port::Gossip => ("UDP", cluster.gossip().member(node).map(|member| member.addr)),
        Port::Overlay => ("UDP", cluster.nodes.get(node).and_then(|it| it.overlay.parse().ok())),
        Port::Api => ("TCP", cluster.api_of(node).ok()),
    };
    format!("{protocol} {}", address.map_or(0, |address| address.port()))
}

pub(crate) fn path_condition(path: &BrokenPath, cluster: &Cluster) -> Condition {
    let BrokenPath { from, to, port, .. } = path;
    let effect = match port {
        Port::Gossip => "their control messages go through other nodes",
        Port::Overlay => "their pods cannot connect to each other",
        Port::Api => "images, volumes, logs and exec cannot take that path",
    };
    let others = cluster.sched.broken_paths().iter();
    let mut peers = others.filter_map(|other| other.peer_of(path.faulty_node()));
    let is_one_link = peers.all(|peer| peer == from || peer == to);
    let is_broken = |port| cluster.sched.is_path_broken(from, to, port);
    let is_outbound_only = |(node, peer): (&String, &String)| {
        cluster
            .nodes
            .get(node)
            .is_some_and(|it| it.is_outbound_only() && it.is_behind_nat_for(peer))
    };
    let families = |node: &String| {
        let own = cluster.gossip().member(node).map(|member| member.addr.ip());
        let reach = cluster.nodes.get(node).into_iter().map(|record| &record.reach);
        let further = reach.flat_map(|it| it.local.iter().chain(&it.translated)).copied();
        BTreeSet::from_iter(further.chain(own).map(|ip| ip.is_ipv4()))
    };
    let cause = if [(from, to), (to, from)].into_iter().all(is_outbound_only) {
        "both are behind NAT, so forward the ports to one of them and set its `advertise`".into()
    } else if families(from).iter().all(|family| !families(to).contains(family)) {
        "one has only IPv4 and the other only IPv6, so add an address to `advertise`".into()
    } else if [Port::Gossip, Port::Overlay, Port::Api].into_iter().all(is_broken) {
        "no port answers, so check the routes and firewalls between them".to_owned()
    } else if is_one_link {
        "other ports answer, so a firewall on either node or between them probably drops it".into()
    } else {
        let direction = if path.faulty_node() == to { "incoming" } else { "outgoing" };
        let node = path.faulty_node();
        format!("the firewall or security group of {node} probably drops {direction} packets")
    };
    let port = port_name(to, *port, cluster);
    Condition::PortUnreachable {
        from: from.clone(),
        to: to.clone(),
        port,
        effect: effect.into(),
        cause,
    }
}

/// The round-trip time to a node, or the maximum if its API is unreachable. An unmeasured node
/// comes between the near and the far ones.
pub(crate) fn api_distance(node: &gossip::Member, cluster: &Cluster) -> u32 {
    let is_broken = cluster.sched.is_path_broken(cluster.name(), &node.name, Port::Api);
    match node.rtt_us {
        _ if is_broken => u32::MAX,
        0 => super::routes::FAR_US[0],
        rtt_us => rtt_us,
    }
}
