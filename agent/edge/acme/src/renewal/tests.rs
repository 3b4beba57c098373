//! Ingress nodes, a map that lags one step behind, and a CA, on virtual time.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const START_S: u64 = 1_800_000_000;
const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;

/// By writer and slot: a version, and the entry with its recipients unless deleted.
type Map = BTreeMap<(String, String), (u64, Option<(Entry, Vec<[u8; 32]>)>)>;

#[derive(Default)]
struct Node {
    name: String,
    key: [u8; 32],
    down: bool,
    side: bool,
    ingress: bool,
    skew_s: i64,
    /// It cannot reach the CA.
    is_cut_off: bool,
    /// It gossips, but starts no task.
    hangs: bool,
    renewal: Renewal,
    /// What a slow CA answers in the next step.
    task: Option<Task>,
    map: Map,
}

#[derive(Default)]
struct Ca {
    slow: bool,
    orders: Vec<u64>,
    revoked: Vec<String>,
    /// Orders fail, with this `Retry-After`.
    refusal: Option<Option<u64>>,
    window: Option<(u64, u64)>,
}

impl Ca {
    fn answer(&mut self, now_s: u64, skew_s: i64, task: Task) -> Event {
        match task {
            Task::Order { .. } if skew_s != 0 => Event::Failed(Failure::default()),
            Task::Order { .. } => {
                self.orders.push(now_s);
                if let Some(retry_after_s) = self.refusal {
                    return Event::Failed(Failure { retry_after_s, ..Failure::default() });
                }
                self.window = None;
                let certificate = Certificate {
                    chain: format!("certificate {}", self.orders.len()),
                    not_before_s: now_s,
                    not_after_s: now_s + 90 * DAY_S,
                    directory: "ca".into(),
                    ..Certificate::default()
                };
                Event::Issued(certificate, "key".into())
            }
            Task::Poll(certificate) => Event::Window(certificate.id(), self.window),
            Task::Revoke(certificate, _) => {
                self.revoked.push(certificate.chain.clone());
                Event::Revocation(certificate.id(), Ok(()))
            }
        }
    }
}

#[derive(Default)]
struct World {
    now_s: u64,
    version: u64,
    request_ms: u64,
    nodes: Vec<Node>,
    evicted: BTreeSet<String>,
    ca: Ca,
}

impl World {
    fn new(nodes: u8) -> Self {
        let mut world = Self { now_s: START_S, ..Self::default() };
        (0..nodes).for_each(|number| world.add(number, number));
        world
    }

    fn add(&mut self, number: u8, key: u8) {
        let name = format!("n{number}");
        self.evicted.remove(&name);
        self.nodes.push(Node { name, key: [key; 32], ingress: true, ..Node::default() });
    }

    fn evict(&mut self, index: usize) {
        let name = self.nodes.remove(index).name;
        self.nodes.iter_mut().for_each(|node| node.map.retain(|(writer, _), _| *writer != name));
        self.evicted.insert(name);
    }

    fn restart_all(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.renewal = Renewal::default());
    }

    /// Steps one node; returns how long it may sleep.
    fn step(&mut self, index: usize) -> Option<u64> {
        let side = self.nodes[index].side;
        let peer =
            |n: &Node| Peer { name: n.name.clone(), key: n.key, live: !n.down && n.side == side };
        // A node outside the signed spec considers itself the only ingress.
        let alike = self.nodes.iter().filter(|n| n.ingress == self.nodes[index].ingress);
        let host =
            Host { name: "a.test".into(), peers: alike.map(peer).collect(), submitted_ms: 0 };
        let node = &mut self.nodes[index];
        let cx = Context {
            now_s: self.now_s.saturating_add_signed(node.skew_s),
            me: &node.name,
            host: &host,
            evicted: &self.evicted,
            directory: "ca",
            settings_ms: self.request_ms,
            request_ms: self.request_ms,
            started_s: START_S,
        };
        for ((writer, slot), (_, value)) in &node.map {
            let Some((entry, recipients)) = value else { continue };
            let entry =
                if recipients.contains(&node.key) { entry.clone() } else { without_key(entry) };
            node.renewal.merge(&cx, writer, slot, &entry);
        }
        node.renewal.refresh(&cx);
        let mut task = node.renewal.next_task(&cx, node.task.is_none() && !node.hangs);
        if self.ca.slow {
            std::mem::swap(&mut task, &mut node.task);
        }
        if let Some(task) = task {
            let event = match task {
                Task::Order { .. } if node.is_cut_off => Event::Failed(Failure::default()),
                task => self.ca.answer(self.now_s, node.skew_s, task),
            };
            node.renewal.handle(&cx, event);
            node.renewal.refresh(&cx);
        }
        for change in node.renewal.changes(&cx) {
            self.version += 1;
            let (slot, value) = match change {
                Change::Put { slot, entry, recipients } => (slot, Some((entry, recipients))),
                Change::Delete { slot } => (slot, None),
            };
            node.map.insert((node.name.clone(), slot), (self.version, value));
        }
        node.renewal.next_deadline(&cx).map(|at_s| at_s - cx.now_s)
    }

    /// Returns whether any node has learnt something.
    fn gossip(&mut self) -> bool {
        let mut changed = false;
        for side in [false, true] {
            let connected = |node: &&mut Node| !node.down && node.side == side;
            let mut merged = Map::new();
            for (key, value) in self.nodes.iter_mut().filter(connected).flat_map(|n| &n.map) {
                if merged.get(key).is_none_or(|known| known.0 < value.0) {
                    merged.insert(key.clone(), value.clone());
                }
            }
            for node in self.nodes.iter_mut().filter(connected).filter(|n| n.map != merged) {
                (node.map, changed) = (merged.clone(), true);
            }
        }
        changed
    }

    fn run(&mut self, duration_s: u64) {
        let end_s = self.now_s + duration_s;
        while self.now_s < end_s {
            let up: Vec<_> = (0..self.nodes.len()).filter(|i| !self.nodes[*i].down).collect();
            let sleep_s = up.into_iter().filter_map(|index| self.step(index)).min();
            let sleep_s = if self.gossip() { 1 } else { sleep_s.unwrap_or(DAY_S) };
            self.now_s = end_s.min(self.now_s + sleep_s);
        }
    }

    /// The certificates in use; panics if a running ingress node has no valid one.
    fn served(&self) -> Vec<&str> {
        let chains = self.nodes.iter().filter(|node| !node.down && node.ingress).map(|node| {
            let (certificate, _) = node.renewal.serving().expect("a certificate");
            assert!(certificate.not_after_s > self.now_s, "{} serves an expired one", node.name);
            assert!(!self.ca.revoked.contains(&certificate.chain));
            certificate.chain.as_str()
        });
        chains.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

#[test]
fn a_year_of_crashes_and_partitions_takes_at_most_seven_orders() {
    let mut most = 0;
    for seed in 0..20 {
        let (mut world, mut rng) = (World::new(5), StdRng::seed_from_u64(seed));
        world.run(60);
        for _ in 0..73 {
            let partition = rng.random_bool(0.3);
            for node in &mut world.nodes {
                (node.down, node.side) = (false, false);
            }
            world.run(60);
            for node in &mut world.nodes {
                (node.down, node.side) = (rng.random_bool(0.2), partition && rng.random());
                if node.down {
                    node.renewal = Renewal::default();
                }
            }
            world.run(5 * DAY_S - 60);
            world.served();
        }
        let orders = world.ca.orders.len();
        assert!((5..=7).contains(&orders), "seed {seed}: {orders} orders");
        most = most.max(orders);
        let records = world.nodes[0].map.values().filter(|(_, value)| value.is_some()).count();
        assert!(records <= 10, "seed {seed}: {records} records");
    }
    println!(r#"{{"metric":"orders_per_year","value":{most}}}"#);
}

#[test]
fn a_node_that_slept_through_a_renewal_orders_nothing() {
    for sleeper in 0..3 {
        let mut world = World::new(3);
        world.run(60);
        world.nodes[sleeper].down = true;
        world.run(100 * DAY_S);
        world.nodes[sleeper].down = false;
        world.run(HOUR_S);
        assert_eq!(world.served(), ["certificate 2"]);
    }
}

#[test]
fn new_nodes_get_the_key_without_an_order() {
    let mut world = World::new(1);
    world.run(60);
    (1..60).for_each(|number| world.add(number, number));
    world.run(HOUR_S);
    assert_eq!((world.served(), world.ca.orders.len()), (vec!["certificate 1"], 1));
}

#[test]
fn new_nodes_order_nothing_while_the_certificate_is_in_transit() {
    let mut world = World::new(1);
    (world.ca.slow, world.request_ms) = (true, START_S * 1000);
    world.step(0);
    world.step(0);
    let mut early = world.nodes[0].map.clone();
    early.retain(|_, (_, value)| !matches!(value, Some((Entry::Certificate(..), _))));
    world.ca.slow = false;
    (1..9).for_each(|number| world.add(number, number));
    for index in 1..9 {
        world.nodes[index].map = early.clone();
        world.step(index);
    }
    world.run(2 * DAY_S);
    assert_eq!((world.served(), world.ca.orders.len()), (vec!["certificate 1"], 1));
    let mut records = world.nodes[0].map.values();
    assert!(!records.any(|(_, value)| matches!(value, Some((Entry::Attempt(_), _)))));
}

#[test]
fn a_new_node_orders_when_all_key_holders_are_gone() {
    let mut world = World::new(1);
    world.run(60);
    world.add(1, 1);
    world.nodes[1].map = world.nodes[0].map.clone();
    world.nodes[0].down = true;
    world.run(120);
    assert_eq!(world.served(), ["certificate 2"]);
}

#[test]
fn eviction_replaces_then_revokes_every_certificate_that_the_node_could_read() {
    for victim in 0..3 {
        let mut world = World::new(3);
        world.run(70 * DAY_S);
        world.evict(victim);
        world.restart_all();
        world.ca.refusal = Some(Some(HOUR_S));
        world.run(60);
        assert_eq!(world.served(), ["certificate 2"], "it serves until it is replaced");
        world.add(victim as u8, 99);
        world.ca.refusal = None;
        world.run(2 * HOUR_S);
        assert_eq!(world.served(), ["certificate 4"]);
        assert_eq!(world.ca.revoked, ["certificate 2", "certificate 1"]);
    }
}

#[test]
fn an_eviction_right_after_an_order_does_not_wait_for_that_order() {
    for victim in 0..3 {
        let mut world = World::new(3);
        (world.ca.slow, world.request_ms) = (true, START_S * 1000);
        world.run(5);
        (world.ca.slow, world.request_ms) = (false, 0);
        assert_eq!(world.served(), ["certificate 1"]);
        world.evict(victim);
        world.run(2 * SETTLE_S);
        assert_eq!(world.served(), ["certificate 2"]);
    }
}

#[test]
fn failures_stay_below_five_an_hour_across_nodes_and_restarts() {
    let mut world = World::new(5);
    world.ca.refusal = Some(None);
    for _ in 0..100 {
        world.run(300);
        world.restart_all();
    }
    assert!(world.ca.orders.len() > 10);
    assert!(world.ca.orders.windows(6).all(|six| six[5] - six[0] > HOUR_S));
    (world.ca.refusal, world.request_ms) = (None, world.now_s * 1000);
    world.run(3);
    assert_eq!(world.served().len(), 1, "an operator's request ends the backoff");
}

#[test]
fn a_rate_limit_binds_all_nodes_and_operators() {
    let mut world = World::new(3);
    world.ca.refusal = Some(Some(DAY_S));
    world.run(60);
    world.restart_all();
    (world.ca.refusal, world.request_ms) = (None, world.now_s * 1000);
    world.run(DAY_S - 120);
    assert_eq!(world.ca.orders.len(), 1);
    world.run(300);
    assert_eq!(world.served(), ["certificate 2"]);
}

#[test]
fn renewal_follows_the_window_of_the_ca() {
    let mut world = World::new(3);
    world.run(DAY_S);
    let (start_s, end_s) = (START_S + 10 * DAY_S, START_S + 12 * DAY_S);
    world.ca.window = Some((start_s, end_s));
    world.run(30 * DAY_S);
    assert_eq!(world.ca.orders.len(), 2);
    assert!((start_s..end_s + DAY_S).contains(&world.ca.orders[1]));
}

#[test]
fn a_wrong_clock_on_one_node_neither_blocks_nor_multiplies_renewals() {
    for (node, days) in (0..3).flat_map(|node| [(node, -400), (node, 400)]) {
        let mut world = World::new(3);
        world.run(60);
        world.nodes[node].skew_s = days * DAY_S as i64;
        world.run(100 * DAY_S);
        assert_eq!(world.served(), ["certificate 2"], "n{node}, {days} days");
    }
}

#[test]
fn certificates_of_a_node_outside_the_spec_are_ignored() {
    let mut world = World::new(2);
    world.run(60);
    world.add(2, 2);
    world.nodes[2].ingress = false;
    world.run(HOUR_S);
    assert_eq!(world.nodes[2].renewal.serving().unwrap().0.chain, "certificate 2");
    assert_eq!((world.served(), world.ca.orders.len()), (vec!["certificate 1"], 2));
}

#[test]
fn renewals_go_on_while_any_one_node_is_dead_hangs_or_cannot_reach_the_ca() {
    let faults: [fn(&mut Node); 3] =
        [|node| node.down = true, |node| node.hangs = true, |node| node.is_cut_off = true];
    for (nodes, victim) in (2..5).flat_map(|nodes| (0..nodes).map(move |it| (nodes, it))) {
        for fault in faults {
            let mut world = World::new(nodes);
            fault(&mut world.nodes[usize::from(victim)]);
            world.run(HOUR_S);
            assert_eq!(world.served(), ["certificate 1"], "n{victim} of {nodes}");
            world.run(89 * DAY_S);
            assert_eq!(world.served(), ["certificate 2"], "n{victim} of {nodes}");
        }
    }
}

#[test]
fn an_order_that_a_restart_has_ended_is_repeated_within_a_minute() {
    for nodes in 1..4 {
        let mut world = World::new(nodes);
        world.ca.slow = true;
        while world.nodes.iter().all(|node| node.task.is_none()) {
            world.now_s += 1;
            (0..world.nodes.len()).for_each(|index| _ = world.step(index));
        }
        world.gossip();
        world.restart_all();
        world.nodes.iter_mut().for_each(|node| node.task = None);
        world.ca.slow = false;
        world.run(60);
        assert_eq!(world.served(), ["certificate 1"], "{nodes} nodes");
    }
}
