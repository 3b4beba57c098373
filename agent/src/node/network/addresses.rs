//! Pod addresses. Policy, DNS, services and traces all use one table of owners, because an address
//! identifies a packet's sender.

use std::net::Ipv4Addr;

use compact::{BTreeMap, BTreeSet, Sort as _};
use gossip::State;
use sched::record::STAYS_MS;
use sched::{ClaimRecord, ClaimRef};

use super::Network;
use crate::node::Cluster;
use crate::node::cluster::AppKey;

/// A pod that has an address.
pub(crate) struct AddressOwner<'a> {
    pub(crate) record: ClaimRef<'a>,
    /// Its node is suspected, or the overlay does not reach it.
    pub(crate) suspect: bool,
    /// Its node's agent restarts, and carries no packets meanwhile. Its connections are kept.
    pub(crate) is_unreachable: bool,
}

/// Claims whose address a later claim has: the end of their pods has not arrived yet.
#[derive(Default)]
pub(super) struct StaleClaims {
    /// By node, the id and app of each.
    by_node: BTreeMap<String, BTreeMap<String, AppKey>>,
    /// Nodes whose claims have changed since they were last checked.
    unchecked: BTreeSet<String>,
}

impl StaleClaims {
    fn on(node: &str, cluster: &Cluster) -> BTreeMap<String, AppKey> {
        if !cluster.sched.repeats_an_address(node) {
            return BTreeMap::new();
        }
        let claims = cluster.sched.claims_on(node).filter(|record| record.holds());
        let mut claims: Vec<_> =
            claims.filter_map(|record| Some((record.ip.parse().ok()?, record))).collect();
        claims.stable_sort_by_key(|(ip, record): &(Ipv4Addr, _)| {
            (*ip, record.created_ms, record.seat)
        });
        let stale = claims.iter().zip(claims.iter().skip(1)).filter(|(one, next)| one.0 == next.0);
        stale
            .map(|((_, old), _)| (old.id.clone(), (old.namespace.clone(), old.app.clone())))
            .collect()
    }

    fn contains(&self, record: &ClaimRecord) -> bool {
        self.by_node.get(&record.node).is_some_and(|stale| stale.contains_key(&record.id))
    }
}

impl Network {
    /// Notes whether a member has left for a restart of its agent. That is not read from the
    /// node's record later, because the next agent's record may arrive before its return does.
    pub(crate) fn member_changed(&mut self, member: &gossip::Member, cluster: &Cluster) {
        let stays = cluster.nodes.get(&*member.name).is_some_and(|record| record.stays);
        if member.state != State::Left {
            self.restarting.remove(&*member.name);
        } else if stays {
            let until_us = cluster.clock.now_us() + STAYS_MS * 1000;
            self.restarting.entry(member.name.to_string()).or_insert(until_us);
        }
    }

    pub(crate) fn claims_changed(&mut self, node: &str) {
        self.stale_claims.unchecked.insert(node.to_owned());
    }

    /// Returns the apps that may have lost an address to a later claim, or got one back.
    pub(crate) fn check_claims(&mut self, cluster: &Cluster) -> Vec<AppKey> {
        let StaleClaims { by_node, unchecked } = &mut self.stale_claims;
        let mut apps = Vec::new();
        for node in std::mem::take(unchecked) {
            let stale = StaleClaims::on(&node, cluster);
            apps.extend(by_node.remove(&node).into_iter().flat_map(BTreeMap::into_values));
            apps.extend(stale.values().cloned());
            if !stale.is_empty() {
                by_node.insert(node, stale);
            }
        }
        apps
    }

    /// The pods of an app by address. Pods that have ended, whose node is dead, or that claim an
    /// address outside their node's prefix own none. Of two claims the later wins.
    pub(crate) fn address_owners<'a>(
        &self,
        (namespace, app): &AppKey,
        cluster: &'a Cluster,
    ) -> BTreeMap<Ipv4Addr, AddressOwner<'a>> {
        self.owners_among(&mut cluster.sched.claims_of(namespace, app, None), cluster)
    }

    /// The same for some of an app's pods.
    pub(crate) fn owners_among<'a>(
        &self,
        claims: &mut dyn Iterator<Item = ClaimRef<'a>>,
        cluster: &'a Cluster,
    ) -> BTreeMap<Ipv4Addr, AddressOwner<'a>> {
        let gossip = cluster.gossip();
        let owner = |record: ClaimRef<'a>| {
            // This node carries its pods' packets until it exits, also after it has left.
            let is_own = record.node == cluster.name();
            let state = if is_own { State::Alive } else { gossip.member(&record.node)?.state };
            let (ip, prefix) = (record.ip.parse().ok()?, self.ipam.prefix4_of(&record.node)?);
            let is_unreachable = !is_own && self.restarting.contains_key(&record.node);
            let owns = record.holds() && (state.is_live() || is_unreachable) && prefix.contains(ip);
            let suspect = state != State::Alive || self.paths.unreachable.contains(&record.node);
            (owns && !self.stale_claims.contains(&record))
                .then_some((ip, AddressOwner { record, suspect, is_unreachable }))
        };
        claims.filter_map(owner).collect()
    }
}
