//! The pods of dead nodes whose connections the overlay keeps.

use std::net::Ipv4Addr;

use compact::{BTreeMap, BTreeSet};

use crate::node::Cluster;
use crate::node::cluster::AppKey;

/// By app, as in [`sched::LostPod`]: the address, `has_replacement` and `until_us`.
#[derive(Default)]
pub(super) struct LostPods(BTreeMap<AppKey, Vec<(Ipv4Addr, bool, u64)>>);

impl LostPods {
    /// Call it whenever the backends of these apps are rebuilt.
    pub(super) fn update(&mut self, apps: &BTreeSet<AppKey>, cluster: &Cluster) {
        // Backends follow gossip, which the scheduler does only a moment later.
        let dead = cluster.gossip().members().filter(|it| it.state == gossip::State::Dead);
        let dead = BTreeSet::from_iter(dead.map(|it| &*it.name).chain(cluster.sched.dead_nodes()));
        let (dead, now_us) = (Vec::from_iter(dead), cluster.clock.now_us());
        self.0.retain(|key, _| !apps.contains(key));
        for key in apps.iter().filter(|_| !dead.is_empty()) {
            for pod in cluster.sched.lost_pods((&key.0, &key.1), &dead, now_us) {
                let entry = pod.record.ip.parse().map(|ip| (ip, pod.has_replacement, pod.until_us));
                self.0.entry(key.clone()).or_default().extend(entry);
            }
        }
    }

    pub(super) fn for_table(&self) -> BTreeMap<Ipv4Addr, bool> {
        self.0.values().flatten().map(|(ip, has_replacement, _)| (*ip, *has_replacement)).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.0.values().flatten().map(|(.., until_us)| *until_us).min()
    }

    /// The apps that need an update because a time has run out.
    pub(super) fn expired(&self, now_us: u64) -> Vec<AppKey> {
        let due = self.0.iter().filter(|(_, pods)| pods.iter().any(|pod| pod.2 <= now_us));
        due.map(|(key, _)| key.clone()).collect()
    }
}
