//! Holds new pods back until names, service addresses and network policy are in place for them. A
//! program's first action is often a DNS lookup. They also wait for their dependencies (`before`).

use compact::BTreeMap;
use events::Event;
use netshim::policy::{AllowList, Rules};

use crate::events::About;
use crate::node::pods::LocalPod;
use crate::node::{Cluster, LocalPods, Outbox};

/// How long a pod waits for this node to see its dependencies ready. They may really be down.
const DEPENDENCIES_US: u64 = 1_000_000;
/// How long it waits for a dependency that is starting.
const STARTING_US: u64 = 180_000_000;
/// A new agent expects all dependencies until then: after a reboot they may not be placed yet.
const BOOT_US: u64 = 90_000_000;
/// A waiting pod is looked at this often, besides after each update.
const POLL_US: u64 = 1_000_000;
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
    is_reported: bool,
}

impl StartGate {
    pub(super) fn hold(&mut self, claim: String, now_us: u64) {
        self.waiting
            .insert(claim, Waiter { since_us: now_us, check_at_us: now_us, is_reported: false });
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
        out: &mut Outbox,
    ) -> Vec<String> {
        let now_us = cluster.clock.now_us();
        let released = self.waiting.extract_if(.., |claim, waiter| {
            let pod = pods.get(claim).filter(|pod| !pod.is_stopping);
            // The rules of other sites are not known here.
            if pod.is_some() && !(rules.apps.is_empty() && cluster.site_settings().name.is_empty())
            {
                out.observe(claim, sched::PodObservation::AddressNeeded);
            }
            let dependency = pod.and_then(|pod| {
                let record = pod.record();
                Some((record, cluster.sched.starting_dependency(&record.namespace, &record.app)?))
            });
            let until_us = match (pod, dependency) {
                (_, Some(_)) => waiter.since_us + STARTING_US,
                (Some(pod), None) => until_us(pod, waiter.since_us, rules, cluster),
                (None, None) => waiter.since_us,
            };
            if let Some((record, name)) = dependency
                && now_us >= waiter.since_us + DEPENDENCIES_US
                && !std::mem::replace(&mut waiter.is_reported, true)
            {
                let about = About::within(&record.namespace, format!("pod/{}", record.pod_name()));
                out.event(about, Event::PodAwaitsDependency { app: name.to_owned() });
            }
            waiter.check_at_us = until_us.min(now_us + POLL_US);
            waiter.check_at_us <= now_us && waiter.since_us <= updated_us
        });
        released.map(|(claim, _)| claim).collect()
    }
}

/// Until when a pod has to wait, by what is known now, if no dependency is starting.
fn until_us(pod: &LocalPod, since_us: u64, rules: &Rules, cluster: &Cluster) -> u64 {
    if !cluster.sched.sees_dependencies(&pod.record().namespace, &pod.record().app) {
        return BOOT_US.max(since_us + DEPENDENCIES_US);
    }
    let app = rules.pods.get(&pod.checkpoint.addr.ip4).filter(|_| cluster.nodes.len() > 1);
    match app.is_some_and(|app| is_allowed_by_address(*app, rules)) {
        true => since_us + POLICY_PROPAGATION_US,
        false => since_us,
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
