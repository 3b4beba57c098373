//! Pod addresses. Policy, DNS, services and traces all use one table of owners, because an address
//! identifies a packet's sender.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use gossip::State;
use netshim::ipam::{PodAddr, Prefix4};
use pods::plan::PodCheckpoint;
use sched::ClaimRecord;

use super::Network;
use crate::events::About;
use crate::node::{Cluster, Outbox};

/// The file in the run directory that lists free addresses in allocation order.
const FREE_NAME: &str = "addresses";

/// A pod that has an address.
pub(crate) struct AddressOwner<'a> {
    pub(crate) record: &'a ClaimRecord,
    /// Its node is suspected, but not declared dead.
    pub(crate) suspect: bool,
}

impl Network {
    /// The owner of each address. Pods that have ended, whose node is dead, or that claim an
    /// address outside their node's prefix own none. Of two claims the later wins: the end of the
    /// earlier one has not arrived yet.
    pub(crate) fn address_owners<'a>(
        &self,
        cluster: &'a Cluster,
    ) -> BTreeMap<Ipv4Addr, AddressOwner<'a>> {
        let gossip = cluster.gossip();
        let members = std::iter::once(gossip.me()).chain(gossip.members());
        let nodes: BTreeMap<&str, (Prefix4, bool)> = members
            .filter(|member| member.state.is_live())
            .filter_map(|member| {
                let prefix = self.ipam.prefix4_of(&member.name)?;
                Some((&*member.name, (prefix, member.state == State::Suspect)))
            })
            .collect();
        let mut owners: BTreeMap<Ipv4Addr, AddressOwner<'_>> = BTreeMap::new();
        for (_, record) in cluster.sched.claims().filter(|(_, record)| record.holds()) {
            let (Ok(ip), Some((prefix, suspect))) =
                (record.ip.parse(), nodes.get(record.node.as_str()))
            else {
                continue;
            };
            let age = |record: &ClaimRecord| (record.created_ms, record.seat);
            let later = owners.get(&ip).is_none_or(|other| age(other.record) < age(record));
            if prefix.contains(ip) && later {
                owners.insert(ip, AddressOwner { record, suspect: *suspect });
            }
        }
        owners
    }

    pub(crate) fn allocate_address(&mut self, cluster: &Cluster) -> Result<PodAddr, String> {
        let addresses = self.addresses.as_mut().ok_or("this node has no pod addresses yet")?;
        addresses.allocate(cluster.clock.now_us()).map_err(|error| error.to_string())
    }

    /// Frees an address for reuse after a delay.
    pub(crate) fn release_address(&mut self, addr: PodAddr, cluster: &Cluster) {
        let now_us = cluster.clock.now_us();
        let Some(addresses) = &mut self.addresses else { return };
        if addresses.release(now_us, addr) {
            let text: String = addresses.free().map(|ip| format!("{ip}\n")).collect();
            // Without this file the next agent may reuse an address too early.
            let _ = std::fs::write(cluster.config.run.join(FREE_NAME), text);
        }
    }

    /// Marks the address of a surviving pod as taken.
    pub(crate) fn restore_address(&mut self, claim: &str, pod: &PodCheckpoint, out: &mut Outbox) {
        if self.addresses.as_mut().is_some_and(|addresses| !addresses.restore(pod.addr)) {
            out.event(
                About::within(&pod.record.namespace, format!("pod/{claim}")),
                format!("its address {} is outside of this node's prefix", pod.addr.ip4),
            );
        }
    }

    /// Addresses of pods that ended before this agent started are reused last: other nodes may not
    /// know yet that they ended.
    pub(crate) fn restore_free_addresses(&mut self, cluster: &Cluster) {
        let text = std::fs::read_to_string(cluster.config.run.join(FREE_NAME)).unwrap_or_default();
        let free = text.lines().filter_map(|line| line.parse().ok());
        let own = cluster.sched.claims().filter(|(_, record)| record.node == cluster.config.name);
        let claimed = own.filter_map(|(_, record)| record.ip.parse().ok());
        let before: Vec<Ipv4Addr> = free.chain(claimed).collect();
        if let Some(addresses) = &mut self.addresses {
            before.into_iter().for_each(|ip| addresses.give_last(ip));
        }
    }
}
