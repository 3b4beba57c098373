//! Volumes on network storage: shared ones fail over freely, the others have one node at a time.

use std::sync::Arc;

use compact::BTreeSet;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};
use sched::spec::{NetworkAccess, Spec};
use sched::volume::{VolumeRecord, volume_key};
use sched::{Input, Owner};

use crate::harness::{Flock, MS, S, spec};

/// A flock with the network volume `data`, whose nodes have complete logs.
fn flock(nodes: usize) -> Flock {
    let mut f = Flock::new(nodes, nodes);
    let record = VolumeRecord { epoch: 1, on_network: true, ..VolumeRecord::default() };
    f.write(&volume_key(&Owner::named("default", "data")), Some(record.encode()), "operator");
    f.run(25 * S);
    f
}

fn user(app: &str, replicas: u32, access: NetworkAccess) -> Arc<Spec> {
    let mut spec = spec(&format!(
        "app = \"{app}\"\nreplicas = {replicas}\n[[volume]]\nname = \"data\"\nkind = \"named\"\n\
         class = \"nas\"\n[[container]]\nname = \"c\"\nimage = \"i:1\"\n\
         mounts = [{{ volume = \"data\", path = \"/data\" }}]\n"
    ));
    Arc::make_mut(&mut spec).volumes[0].network = Some(access);
    spec
}

impl Flock {
    /// The nodes that have pods, paused ones too.
    fn mounting(&self) -> BTreeSet<String> {
        let nodes = self.nodes.iter().filter(|(_, node)| !node.pods.is_empty());
        nodes.map(|(name, _)| name.clone()).collect()
    }

    /// Runs, and checks every 10 ms that at most one node has pods.
    #[track_caller]
    fn run_exclusively(&mut self, us: u64) {
        for _ in 0..us / (10 * MS) {
            self.run(10 * MS);
            assert!(self.mounting().len() <= 1, "{:?} at {} ms", self.mounting(), self.now / MS);
        }
    }

    /// Deploys two apps at once, and returns the node that has all their pods.
    fn share_one_node(&mut self, access: NetworkAccess) -> String {
        self.submit(&user("web", 3, access), false);
        self.submit(&user("db", 1, access), false);
        self.run_exclusively(20 * S);
        self.only_node()
    }

    #[track_caller]
    fn only_node(&self) -> String {
        self.whole("web", 3);
        self.whole("db", 1);
        let live: Vec<String> = self.mounting().into_iter().filter(|n| self.nodes[n].up).collect();
        assert_eq!(live.len(), 1, "{live:?}");
        live[0].clone()
    }
}

#[test]
fn pods_of_a_shared_volume_spread_and_fail_over() {
    let mut f = flock(3);
    f.submit(&user("web", 3, NetworkAccess::Shared), false);
    f.run(2 * S);
    assert_eq!(f.shape("web"), [1, 1, 1]);
    f.kill("n1");
    f.run(6 * S);
    f.whole("web", 3);
}

#[test]
fn a_volume_that_cannot_be_fenced_waits_for_its_node() {
    let mut f = flock(3);
    let home = f.share_one_node(NetworkAccess::SingleNode);
    f.pause(&home);
    f.run_exclusively(120 * S);
    let why = f.why("db").to_string();
    assert!(why.contains(&format!("cannot lock out {home}")), "{why}");
    f.kill(&home);
    f.forget(&home);
    f.run_exclusively(20 * S);
    assert_ne!(f.only_node(), home);
}

#[test]
fn a_rebooted_node_frees_its_volume() {
    let mut f = flock(3);
    let home = f.share_one_node(NetworkAccess::SingleNode);
    f.kill(&home);
    f.run(30 * S);
    f.boot(&home, f.nodes[&home].record.clone(), &[]);
    f.run_exclusively(30 * S);
    f.only_node();
}

#[test]
fn a_fenced_node_is_replaced_and_stops_its_pods_when_it_resumes() {
    let mut f = flock(3);
    let home = f.share_one_node(NetworkAccess::Fenced);
    f.pause(&home);
    f.run(15 * S);
    let heir = f.only_node();
    assert_ne!(heir, home);
    f.resume(&home);
    f.run(5 * S);
    assert_eq!(f.mounting(), BTreeSet::from([heir]));
}

#[test]
fn a_drain_stops_all_pods_of_a_volume_before_any_starts_elsewhere() {
    for access in [NetworkAccess::SingleNode, NetworkAccess::Fenced] {
        let mut f = flock(3);
        let home = f.share_one_node(access);
        f.drain(&home, true);
        f.run_exclusively(20 * S);
        let heir = f.only_node();
        assert_ne!(heir, home);
        // With nowhere to go, the pods keep running.
        for node in f.up().iter().filter(|node| **node != heir) {
            f.drain(node, true);
        }
        f.run(S);
        f.drain(&heir, true);
        f.run_exclusively(20 * S);
        assert_eq!(f.only_node(), heir);
    }
}

#[test]
fn a_restarted_agent_keeps_the_volumes_of_its_pods() {
    let mut f = flock(3);
    let home = f.share_one_node(NetworkAccess::SingleNode);
    let key = format!("n/{home}");
    let (stored, pods) = (f.map[&key].0.clone(), f.nodes[&home].pods.clone());
    let record = f.nodes[&home].record.clone();
    f.nodes.get_mut(&home).unwrap().sched = sched::Sched::new(sched::Config::new(&home), f.now);
    f.step(&home, Input::Replaying(true));
    f.step(&home, Input::Record { key: &key, body: Some(&stored), writer: &home });
    f.step(&home, Input::Replaying(false));
    f.step(&home, Input::SelfRecord(record));
    for claim in pods.values() {
        let observed = sched::PodObservation::Running { ip: "10.0.0.1".into(), ready: true };
        f.step(&home, Input::Adopt { claim: &claim.id, record: claim.record.clone(), observed });
    }
    f.step(&home, Input::Recovered);
    f.run(100 * MS);
    assert_eq!(sched::NodeRecord::decode(&f.map[&key].0).unwrap().attached.len(), 1);
}

#[test]
fn no_two_nodes_mount_a_single_node_volume_under_random_faults() {
    for seed in 0..12 {
        let (mut f, mut rng) = (flock(5), Xoshiro256PlusPlus::seed_from_u64(seed));
        for _ in 0..25 {
            let node = format!("n{}", rng.random_range(0..5));
            let app = ["web", "db", "cache"][rng.random_range(0..3)];
            match rng.random_range(0..6) {
                _ if !f.nodes[&node].up => f.resume(&node),
                0 if f.up().len() > 3 => f.pause(&node),
                1 => f.drain(&node, rng.random()),
                2 => f.submit(&user(app, 1, NetworkAccess::SingleNode), true),
                _ => f.submit(&user(app, rng.random_range(1..4), NetworkAccess::SingleNode), false),
            }
            f.run_exclusively(rng.random_range(0..400) * 10 * MS);
        }
        assert!(!f.starts.is_empty(), "seed {seed} has started nothing");
    }
}
