//! Holds new pods back until names, service addresses and network policy are in place for them. A
//! program's first action is often a DNS lookup.

use std::collections::BTreeMap;

use netshim::policy::{AllowList, Rules};

use crate::node::pods::LocalPod;
use crate::node::{Cluster, LocalPods};

/// How long a pod waits for this node to see its dependencies ready. They may really be down.
const DEPENDENCIES_US: u64 = 1_000_000;
/// The time for a pod's address to reach the rules of other nodes, which drop its packets until
/// then. In a large flock it may take longer, and TCP then sends its SYN again.
const POLICY_PROPAGATION_US: u64 = 200_000;

#[derive(Default)]
pub(super) struct StartGate {
    /// By claim.
    waiting: BTreeMap<String, Waiter>,
}

struct Waiter {
    since_us: u64,
    /// When to check it again, unless an update comes first.
    check_at_us: u64,
}

impl StartGate {
    pub(super) fn hold(&mut self, claim: String, now_us: u64) {
        self.waiting.insert(claim, Waiter { since_us: now_us, check_at_us: now_us });
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.waiting.values().map(|waiter| waiter.check_at_us).min()
    }

    /// Returns the claims that may start. `rules` and the directory are as of `updated_us`.
    pub(super) fn release(
        &mut self,
        rules: &Rules,
        updated_us: u64,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Vec<String> {
        let now_us = cluster.clock.now_us();
        let released = self.waiting.extract_if(.., |claim, waiter| {
            let delay_us = pods.get(claim).map_or(0, |pod| delay_us(pod, rules, cluster));
            waiter.check_at_us = waiter.since_us + delay_us;
            waiter.check_at_us <= now_us && waiter.since_us <= updated_us
        });
        released.map(|(claim, _)| claim).collect()
    }
}

/// How long a pod has to wait in all, by what is known now.
fn delay_us(pod: &LocalPod, rules: &Rules, cluster: &Cluster) -> u64 {
    if !cluster.sched.sees_dependencies(&pod.record().namespace, &pod.record().app) {
        return DEPENDENCIES_US;
    }
    let app = rules.pods.get(&pod.checkpoint.addr.ip4).filter(|_| cluster.nodes.len() > 1);
    match app.is_some_and(|app| is_allowed_by_address(*app, rules)) {
        true => POLICY_PROPAGATION_US,
        false => 0,
    }
}

/// Whether an ingress rule lets this app in: another app's, or its own for its other replicas.
fn is_allowed_by_address(app: u32, rules: &Rules) -> bool {
    fn names(list: &AllowList, app: u32) -> bool {
        list.apps.contains(&app) || list.on_ports.iter().any(|(_, more)| names(more, app))
    }
    let lists = rules.apps.iter().zip(0..);
    let mut lists = lists.filter_map(|(sides, number)| Some((sides.from.as_ref()?, number)));
    lists.any(|(list, number)| number == app || names(list, app))
}
