//! The firewall's rules for the machine's further addresses and uplinks, the pods' IPv6, and what
//! pods may reach on the host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::message::Batch;
use super::rule::Step::{
    Accept, Destination, Drop, Family, FromGateway, Hairpin, InterfaceIn, InterfaceOut, Masquerade,
    OriginalDestination, Port, Ports, Protocol, Refuse, Reply, Reset, RestoreSource, Source, State,
    Syn, ToOtherMachine, Translated,
};
use super::rule::{ESTABLISHED, NFPROTO_IPV4, NFPROTO_IPV6, RELATED, TCP, UDP};
use super::{Chain, GuardedLinks, INPUT, POSTROUTING, PortMapping, TABLE, add_chain, add_rule};

/// It comes before connection tracking, and exists only while it has rules.
pub(super) const HANDOVER: Chain =
    Chain { name: "handover", kind: "filter", hook: 0, priority: -300 };
/// It comes between connection tracking and NAT, and exists only with [`Edge::routes_by_source`].
pub(super) const REPLIES: Chain =
    Chain { name: "replies", kind: "filter", hook: 0, priority: -150 };
/// It exists only with [`Edge::ingress_ports`].
pub(super) const HAIRPIN: Chain = Chain { name: "hairpin", kind: "nat", hook: 1, priority: 100 };
const INGRESS_PORTS: [u16; 2] = [80, 443];

/// The default adds no rule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Edge {
    /// Each with whether it is being handed over. They lead only to the ingress and to published
    /// ports, never to the machine's other services.
    pub floating: Vec<(IpAddr, bool)>,
    /// Pods reach the outside by IPv6.
    pub ipv6: bool,
    /// The pods that reach the machine's servers at their gateway.
    pub host_clients: Vec<Ipv4Addr>,
    /// The pods that reach the node's API, each with the address of that.
    pub api_clients: Vec<(IpAddr, SocketAddr)>,
    /// Where other nodes reach this one's API through the overlay.
    pub overlay_api: Option<SocketAddr>,
    /// The ports on which the ingress listens, for all pods.
    pub ingress_ports: Vec<u16>,
    /// The pods' gateway.
    pub gateway: Option<Ipv4Addr>,
    /// The host chooses an uplink by a packet's source address.
    pub routes_by_source: bool,
    pub forwarding: GuardedLinks,
}

impl Edge {
    /// They must come before the other rules of their chains.
    pub(super) fn add_rules(&self, batch: &mut Batch, published: &[PortMapping]) {
        if self.floating.iter().any(|(_, is_closed)| *is_closed) {
            add_chain(batch, TABLE, &HANDOVER);
        }
        if self.routes_by_source {
            add_chain(batch, TABLE, &REPLIES);
        }
        if !self.ingress_ports.is_empty() {
            add_chain(batch, TABLE, &HAIRPIN);
        }
        self.forwarding.add_rules(batch);
        let mut add = |chain: &Chain, rule: &[_]| add_rule(batch, TABLE, chain, rule);
        // A pod's packet to a published port returns to the overlay, which takes no pod's address
        // as a source from the host.
        let (from_pods, to_pods, v4) =
            (InterfaceIn(true), InterfaceOut(true), Family(NFPROTO_IPV4));
        for pod in &self.host_clients {
            let (from, gateway) =
                (Source((*pod).into()), Ipv4Addr::from(pod.to_bits() & !0xff | 1));
            add(&INPUT, &[from_pods, from, Destination(gateway.into()), Accept]);
            add(&POSTROUTING, &[from, to_pods, OriginalDestination(gateway), Masquerade]);
        }
        for (pod, api) in &self.api_clients {
            let (to, port) = (Destination(api.ip()), Port(api.port()));
            add(&INPUT, &[from_pods, Source(*pod), to, Protocol(TCP), port, Accept]);
        }
        if let Some(api) = self.overlay_api {
            let (to, port) = (Destination(api.ip()), Port(api.port()));
            add(&INPUT, &[from_pods, v4, FromGateway, to, Protocol(TCP), port, Accept]);
        }
        if let Some(gateway) = self.gateway {
            // As a source, the gateway would pass every policy.
            add(&POSTROUTING, &[v4, from_pods, to_pods, OriginalDestination(gateway), Accept]);
            // Policies see an outside client, as they do for the pods of other nodes.
            add(&POSTROUTING, &[v4, from_pods, to_pods, Translated(true), Hairpin]);
        }
        for port in &self.ingress_ports {
            add(&INPUT, &[from_pods, Protocol(TCP), Port(*port), Accept]);
            // The ingress sees the node's address, as that of another node does.
            add(&HAIRPIN, &[v4, from_pods, Protocol(TCP), Port(*port), Hairpin]);
        }
        if self.routes_by_source {
            let replies = [v4, from_pods, State(ESTABLISHED), Reply, Translated(true)];
            add(&REPLIES, &[&replies[..], &[ToOtherMachine, RestoreSource]].concat());
        }
        for (ip, is_closed) in &self.floating {
            let (to, tcp) = (Destination(*ip), Protocol(TCP));
            if *is_closed {
                add(&HANDOVER, &[to, tcp, Syn, Drop]);
            }
            add(&INPUT, &[to, State(ESTABLISHED | RELATED), Reply, Accept]);
            INGRESS_PORTS.iter().for_each(|port| add(&INPUT, &[to, tcp, Port(*port), Accept]));
            // IPv4 packets for these were translated, and do not get here.
            for mapping in published.iter().filter(|it| ip.is_ipv6() && it.address.is_none()) {
                let protocol = Protocol(if mapping.tcp { TCP } else { UDP });
                let ports = Ports(mapping.port, mapping.end_port);
                add(&INPUT, &[to, InterfaceIn(false), protocol, ports, Accept]);
            }
            add(&INPUT, &[to, tcp, Reset]);
            add(&INPUT, &[to, Protocol(UDP), Refuse]);
        }
        if self.ipv6 {
            let v6 = Family(NFPROTO_IPV6);
            add(&POSTROUTING, &[v6, InterfaceIn(true), InterfaceOut(false), Masquerade]);
        }
    }
}
