//! IPv6 between the flock and the outside: published ports, and the pods' way out.

use std::net::{IpAddr, SocketAddrV4};

use events::{Condition, ConditionReason};
use listeners::relay::{Plan, Relay};
use netshim::podnet::HostNetwork;
use wiring::ports::Firewall;

use super::policy::Policy;
use crate::node::{Cluster, Outbox};

#[derive(Default)]
pub(super) struct Ipv6 {
    /// `quelea ingress set --ipv6`.
    pub(super) is_enabled: bool,
    relay: Option<Relay>,
    /// Holds the setting until the host's network is set up.
    host: Option<HostNetwork>,
}

impl Ipv6 {
    /// A floating IPv6 address has the published ports even while IPv6 is not enabled.
    pub(super) fn update(
        &mut self,
        firewall: &Firewall,
        floating: &[IpAddr],
        policy: &Policy,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        if self.is_enabled || self.host.is_some() {
            self.host.get_or_insert_default().set_ipv6(self.is_enabled);
        }
        let floating = Vec::from_iter(floating.iter().copied().filter(IpAddr::is_ipv6));
        let mut plan =
            Plan { addresses: (!self.is_enabled).then_some(floating), ..Plan::default() };
        let is_used = plan.addresses.as_ref().is_none_or(|all| !all.is_empty());
        for (mapping, app) in firewall.open().filter(|(it, _)| is_used && it.address.is_none()) {
            // The replica does not see the client's address, so only a rule for all can admit it.
            let admits = |port: u16| {
                let clients = policy.clients(app, port, cluster);
                clients.is_none_or(|ranges| ranges.iter().any(|(ip, _)| ip.is_ipv6()))
            };
            for (port, (ip, to)) in mapping.ports().filter(|(_, (_, to))| admits(*to)) {
                plan.ports.insert((mapping.tcp, port), SocketAddrV4::new(ip, to));
            }
        }
        match &self.relay {
            _ if plan.ports.is_empty() => {
                self.relay = None;
                out.clear_condition(ConditionReason::Ipv6PortsFailed);
            }
            Some(relay) => relay.apply(plan),
            None => match Relay::start(plan, None) {
                Ok(relay) => self.relay = Some(relay),
                Err(error) => {
                    out.set_condition(&Condition::Ipv6PortsFailed { error: error.to_string() });
                }
            },
        }
    }

    pub(super) fn limit(&self) -> Option<limits::Reading> {
        self.relay.as_ref().map(Relay::reading)
    }

    pub(super) fn poll(&self, out: &mut Outbox) {
        match self.relay.as_ref().map(Relay::problem) {
            Some(Some(error)) => drop(out.set_condition(&Condition::Ipv6PortsFailed { error })),
            Some(None) => out.clear_condition(ConditionReason::Ipv6PortsFailed),
            None => {}
        }
    }
}
