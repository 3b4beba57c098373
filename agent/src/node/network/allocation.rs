//! Gives this node's pods their addresses, and keeps the quarantine of released ones across
//! restarts of the agent.

use std::net::Ipv4Addr;

use events::Event;
use netshim::ipam::{PodAddr, PodAddresses, REUSE_AFTER_US};
use pods::plan::PodCheckpoint;
use sched::{Claim, ClaimRecord};

use super::Network;
use super::address_queue::app_name;
use super::replica_addresses::replica_name;
use crate::events::About;
use crate::node::{Cluster, Error, Outbox};

/// The file in the run directory that lists free addresses in allocation order. Lines of the form
/// `quarantine ADDRESS NAMESPACE/APP UNTIL` follow, with the time in Unix milliseconds.
const FREE_NAME: &str = "addresses";

/// Without a subnet a pod does not wait: that may last, and another node can run it.
fn available_at_us(addresses: Option<&PodAddresses>, app: &str) -> Option<u64> {
    addresses.map_or(Some(0), |addresses| addresses.available_at_us(app))
}

fn parse_quarantine(line: &str) -> Option<(Ipv4Addr, &str, u64)> {
    let mut words = line.strip_prefix("quarantine ")?.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?, words.next()?.parse().ok()?))
}

impl Network {
    /// Returns the claim if it can have an address now, and queues it otherwise.
    pub(crate) fn start_or_queue(&mut self, claim: Claim, now_us: u64) -> Option<Claim> {
        let at_us = available_at_us(self.addresses.as_ref(), &app_name(&claim.record));
        if self.address_queue.is_empty() && at_us.is_some_and(|at_us| at_us <= now_us) {
            return Some(claim);
        }
        self.address_queue.push(claim, now_us);
        None
    }

    /// A queued claim that can have an address now.
    pub(crate) fn next_to_start(&mut self, now_us: u64) -> Option<Claim> {
        self.address_queue.pop(now_us, |app| available_at_us(self.addresses.as_ref(), app))
    }

    pub(crate) fn allocate_address(
        &mut self,
        pod: &ClaimRecord,
        cluster: &Cluster,
    ) -> Result<PodAddr, Error> {
        let addresses = self.addresses.as_mut().ok_or(Error::NoPodSubnet)?;
        if let Some(kept) = replica_name(pod, cluster).and_then(|it| addresses.allocate_kept(&it)) {
            return Ok(kept);
        }
        let addr = addresses.allocate_for(cluster.clock.now_us(), &app_name(pod));
        addr.map_err(|error| Error::PodAddress(error.into()))
    }

    /// Frees the address of a pod. Other apps get it after its quarantine.
    pub(crate) fn release_address(&mut self, addr: PodAddr, pod: &ClaimRecord, cluster: &Cluster) {
        let now_us = cluster.clock.now_us();
        if self.addresses.as_mut().is_some_and(|all| all.release(now_us, addr, &app_name(pod))) {
            self.save_free_addresses(cluster);
            self.address_queue.wake();
        }
    }

    fn save_free_addresses(&self, cluster: &Cluster) {
        let Some(addresses) = &self.addresses else { return };
        let (now_us, wall_ms) = (cluster.clock.now_us(), cluster.clock.wall_ms());
        let quarantined = addresses.quarantined(now_us).map(|(ip, app, until_us)| {
            format!("quarantine {ip} {app} {}\n", wall_ms + (until_us - now_us).div_ceil(1000))
        });
        let lines = addresses.free().map(|ip| format!("{ip}\n")).chain(quarantined);
        // Without this file the next agent may reuse an address too early.
        let _ = std::fs::write(cluster.config.run.join(FREE_NAME), lines.collect::<String>());
    }

    /// Marks the address of a surviving pod as taken.
    pub(crate) fn restore_address(&mut self, claim: &str, pod: &PodCheckpoint, out: &mut Outbox) {
        if self.addresses.as_mut().is_some_and(|addresses| !addresses.restore(pod.addr)) {
            out.event(
                About::within(&pod.record.namespace, format!("pod/{claim}")),
                Event::PodAddressOutsideSubnet { address: pod.addr.ip4.to_string() },
            );
        }
    }

    /// Restores the order and the quarantine of free addresses. Those of pods that have ended
    /// without an agent begin theirs now, because other nodes still take them for running.
    pub(crate) fn restore_free_addresses(&mut self, cluster: &Cluster) {
        let Some(addresses) = &mut self.addresses else { return };
        let (now_us, wall_ms) = (cluster.clock.now_us(), cluster.clock.wall_ms());
        let text = std::fs::read_to_string(cluster.config.run.join(FREE_NAME)).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).for_each(|ip| addresses.give_last(ip));
        for (ip, app, until_ms) in text.lines().filter_map(parse_quarantine) {
            // The wall clock may have been set back.
            let left_us = until_ms.saturating_sub(wall_ms).min(REUSE_AFTER_US / 1000) * 1000;
            addresses.quarantine(ip, app, now_us + left_us);
        }
        for pod in cluster.sched.claims().filter(|pod| pod.node == cluster.config.name) {
            match pod.ip.parse() {
                Ok(ip) if pod.holds() => {
                    addresses.quarantine(ip, &app_name(&pod), now_us + REUSE_AFTER_US);
                }
                Ok(ip) => addresses.give_last(ip),
                Err(_) => {}
            }
        }
        self.save_free_addresses(cluster);
    }
}
