//! Removes the connections of pods that are gone. A pass over the table goes in slices, between
//! which packets are served.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use super::{Reset, Services};
use crate::connections::{ENDED, Flow, Kind};
use crate::wire::PROTOCOL_TCP;

/// The entries that a slice looks at, and how many of those a removal counts for.
const SLICE: u32 = 8_192;
const REMOVAL_COST: u32 = 64;
/// A younger connection is taken for a single request, which its client can repeat elsewhere.
const REQUEST_US: u64 = 6_000_000;

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// The backends that connections may have. A change that keeps them all needs no pass.
    pub(super) backends: HashSet<Ipv4Addr>,
    /// The entries below this position are still to be looked at. A removal moves only an entry
    /// from above it.
    left: u32,
    /// Backends that are in no service any more.
    orphans: HashSet<Ipv4Addr>,
    /// Pods that have ended on this node, and those that the policy no longer knows, each with the
    /// time. Later connections are those of the next pod with the address.
    local_pods: HashMap<Ipv4Addr, u64>,
    parties: HashMap<Ipv4Addr, u64>,
}

impl Services {
    /// Starts a pass if a backend of some connection has gone.
    pub(super) fn find_orphans(&mut self) {
        let Cleanup { backends, orphans, left, .. } = &mut self.cleanup;
        backends.extend(orphans.drain());
        if !self.table.complete || backends.is_empty() {
            return;
        }
        std::mem::swap(backends, orphans);
        let remote = self.remote.iter().flat_map(|sites| sites.services.values());
        let services = self.table.services.values().chain(remote);
        let listed = services.flat_map(|service| service.backends.iter());
        backends.extend(listed.filter_map(|backend| orphans.take(&backend.ip)));
        if !orphans.is_empty() {
            *left = self.connections.len();
        }
    }

    /// Forgets a local pod's connections, so that the next pod with its address has a whole share.
    pub(crate) fn forget_pod(&mut self, now_us: u64, pod: Ipv4Addr) {
        self.cleanup.local_pods.insert(pod, now_us);
        self.cleanup.left = self.connections.len();
    }

    /// Stops admitting replies from and to these pods, so that the next ones with their addresses
    /// inherit no rights.
    pub(crate) fn forget_parties(&mut self, now_us: u64, pods: &[Ipv4Addr]) {
        if self.connections.has_direct() && !pods.is_empty() {
            self.cleanup.parties.extend(pods.iter().map(|pod| (*pod, now_us)));
            self.cleanup.left = self.connections.len();
        }
    }

    pub(crate) fn needs_cleanup(&self) -> bool {
        self.cleanup.left > 0
    }

    /// Does one slice, and returns the resets for the clients of removed replicas.
    pub(crate) fn clean_up(&mut self, now_us: u64) -> Vec<Reset> {
        let (mut resets, mut cost) = (Vec::new(), 0);
        self.cleanup.left = self.cleanup.left.min(self.connections.len());
        while self.cleanup.left > 0 && cost < SLICE {
            self.cleanup.left -= 1;
            cost += 1;
            let Some(flow) = self.connections.get(self.cleanup.left).copied() else { continue };
            if self.is_gone(now_us, &flow, &mut resets) {
                self.connections.remove(self.cleanup.left);
                cost += REMOVAL_COST;
            }
        }
        if self.cleanup.left == 0 {
            let backends = std::mem::take(&mut self.cleanup.backends);
            self.cleanup = Cleanup { backends, ..Cleanup::default() };
        }
        resets
    }

    fn is_gone(&mut self, now_us: u64, flow: &Flow, resets: &mut Vec<Reset>) -> bool {
        let Cleanup { backends, orphans, local_pods, parties, .. } = &mut self.cleanup;
        let (client, backend) = (flow.client.0, flow.backend.0);
        let has_ended = |pods: &HashMap<Ipv4Addr, u64>, pod| {
            let since_us =
                |ended_us: &u64| (now_us / 1_000).saturating_sub(ended_us / 1_000) * 1_000;
            pods.get(pod).is_some_and(|ended_us| flow.age_us(now_us) >= since_us(ended_us))
        };
        let has_end = |pods| has_ended(pods, &client) || has_ended(pods, &backend);
        let (end, front) = match flow.kind {
            Kind::Direct { .. } => return has_end(local_pods) || has_end(parties),
            Kind::Replica { .. } => return has_end(local_pods),
            Kind::Client { .. } if has_ended(local_pods, &client) => return true,
            Kind::Client { .. } if !orphans.contains(&backend) => return false,
            Kind::Client { end, front } => (end, front),
        };
        let is_open = flow.protocol == PROTOCOL_TCP && flow.ended != ENDED;
        let is_request = flow.awaits_data && flow.age_us(now_us) < REQUEST_US;
        let lost = self.table.lost.get(&backend);
        let may_return = lost.is_some_and(|has_replacement| !(*has_replacement && is_request));
        // An unanswered connection moves to another replica at its next retransmission.
        if !flow.answered || is_open && may_return {
            backends.insert(backend);
            return false;
        }
        if is_open {
            resets.push(Reset {
                client: end,
                from: front,
                to: flow.client,
                sequence: flow.sequence,
            });
        }
        true
    }
}
