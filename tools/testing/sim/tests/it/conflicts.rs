//! Conflicts over service addresses, published ports and host names, on virtual time.
//!
//! Each node runs the code that ships: [`wiring::addresses`] and [`wiring::ports`]. Operators
//! submit, stop and delete apps that draw from a few addresses and ports, so that they collide as
//! they do after a partition. Meanwhile records arrive late and out of order, the network splits,
//! agents restart, labels change, the kernel refuses updates, and host programs occupy ports.
//! Gossip has its own simulation: here it is a last-writer-wins map that eventually converges.
//!
//! At all times, no port of a node leads to two apps. After the faults end, every node agrees with
//! a naive model: the older app has the address, the port or the host name, the kernel has exactly
//! those rules, and every app that lost has a reason.

use std::net::Ipv4Addr;

use compact::{BTreeMap, BTreeSet};
use netshim::listening::InUse;
use netshim::nft::PortMapping;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use records::{Envelope, Submission};
use sched::Spec;
use sched::spec::Publish;
use wiring::addresses::{AppKey, ServiceAddresses};
use wiring::ports::{Firewall, allocate};

const SEEDS: std::ops::Range<u64> = 0..200;
const NODES: usize = 4;
const APPS: usize = 8;
const STEP_US: u64 = 500_000;
const FAULTY_STEPS: u64 = 240;
/// Longer than the firewall's longest backoff.
const CALM_STEPS: u64 = 700;
const PORTS: [u16; 6] = [80, 443, 8000, 8001, 8003, 8005];

/// A mistake that a node makes on purpose, to show that the checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// An address belongs to the app that the node learned of first.
    AddressByArrival,
    /// So does a port.
    PortByArrival,
    /// Each app's ports are allocated without regard to other apps.
    NoArbitration,
    /// The firewall is updated only after a change.
    NoRetry,
}

/// A version of an app's record. Without a spec it is a tombstone.
#[derive(Clone)]
struct Version {
    rev: u64,
    app: Option<(Submission, Spec)>,
}

type Map = BTreeMap<AppKey, Version>;
type Hosts = BTreeSet<(String, AppKey)>;

fn live(map: &Map) -> impl Iterator<Item = (&AppKey, Envelope, &Spec)> {
    map.iter().filter_map(|(key, version)| {
        let (submission, spec) = version.app.as_ref()?;
        Some((key, submission.envelope(), spec))
    })
}

#[derive(Default)]
struct Node {
    side: bool,
    labels: BTreeMap<String, String>,
    map: Map,
    /// When this node first learned of each app.
    arrival: BTreeMap<AppKey, u64>,
    stale: bool,
    firewall: Firewall,
    /// The rules that the worker is applying.
    job: Option<Vec<PortMapping>>,
    addresses: BTreeMap<AppKey, Ipv4Addr>,
    hosts: Hosts,
    losers: BTreeSet<AppKey>,
    /// The kernel's rules and the host's programs survive the agent.
    kernel: Vec<PortMapping>,
    host_port: Option<u16>,
}

impl Node {
    fn merge(&mut self, key: &AppKey, version: &Version, now_us: u64) {
        if self.map.get(key).is_none_or(|known| known.rev < version.rev) {
            self.map.insert(key.clone(), version.clone());
            self.arrival.entry(key.clone()).or_insert(now_us);
            self.stale = true;
        }
    }

    /// The agent's update of services.
    fn update(&mut self, now_us: u64, bug: Option<Bug>) {
        let retry = self.firewall.next_deadline().is_some_and(|at| at <= now_us);
        if !std::mem::take(&mut self.stale) && (!retry || bug == Some(Bug::NoRetry)) {
            return;
        }
        let view = |by_arrival: Bug| {
            let mut map = self.map.clone();
            for (key, version) in map.iter_mut().filter(|_| bug == Some(by_arrival)) {
                version.app.iter_mut().for_each(|(app, _)| app.since_ms = self.arrival[key]);
            }
            map
        };
        let (for_addresses, for_ports) = (view(Bug::AddressByArrival), view(Bug::PortByArrival));
        let mut index = ServiceAddresses::default();
        live(&for_addresses).for_each(|(key, submission, _)| index.insert(key, submission));
        let owned = |(key, submission, _): (&AppKey, _, _)| {
            Some((key.clone(), index.owned(key, submission)?))
        };
        self.addresses = live(&for_addresses).filter_map(owned).collect();
        if self.firewall.is_busy() {
            return;
        }
        let undeclared = BTreeMap::new();
        let apps = live(&for_ports).map(|(key, it, spec)| (key, it.since_ms, spec, &undeclared));
        let names = wiring::hosts::Hosts::new(apps, |_| Default::default());
        let mut allocation = allocate(live(&for_ports), &self.addresses, &self.labels, &names);
        if bug == Some(Bug::NoArbitration) {
            let alone = |app| allocate([app], &self.addresses, &self.labels, &names).ports;
            allocation.ports = live(&for_ports).flat_map(alone).collect();
        }
        self.hosts =
            allocation.hosts.iter().map(|it| (it.publish.name(), it.app.clone())).collect();
        self.losers = allocation.conflicts.into_keys().collect();
        self.job = self.firewall.request(now_us, allocation.ports);
    }

    /// The worker applies the rules, or the kernel refuses them.
    fn finish_job(&mut self, now_us: u64, refuse: bool) {
        let Some(rules) = self.job.take() else { return };
        let program = |port| InUse { tcp: true, port, address: None, by: "nginx".into() };
        let programs = self.host_port.map(program).into_iter();
        let in_use: Vec<InUse> = programs.filter(|one| rules.iter().any(|r| r.has(one))).collect();
        if !refuse {
            self.kernel = rules.iter().flat_map(|rule| rule.without(&in_use)).collect();
        }
        self.firewall.complete(now_us, if refuse { Err("refused") } else { Ok(in_use) });
        self.stale = true;
    }

    fn check_no_overlap(&self) -> Result<(), String> {
        for (index, a) in self.kernel.iter().enumerate() {
            let overlaps = |b: &&PortMapping| {
                let apart = a.address.zip(b.address).is_some_and(|(a, b)| a != b);
                a.tcp == b.tcp && a.port <= b.end_port && b.port <= a.end_port && !apart
            };
            if let Some(b) = self.kernel[..index].iter().find(overlaps) {
                return Err(format!("one port leads to two apps: {a:?} and {b:?}"));
            }
        }
        Ok(())
    }
}

/// How often each situation arose, so that a run which tests nothing is noticed.
#[derive(Debug, Default)]
struct Coverage {
    address_conflicts: usize,
    port_conflicts: usize,
    refusals: usize,
    restarts: usize,
    partitions: usize,
}

struct World<'a> {
    rng: StdRng,
    now_us: u64,
    nodes: Vec<Node>,
    /// The newest version of each app anywhere.
    newest: Map,
    coverage: &'a mut Coverage,
}

impl World<'_> {
    fn draw_publish(&mut self) -> String {
        let port = *PORTS.choose(&mut self.rng).unwrap();
        let what = match self.rng.random_range(0..6) {
            0 => format!("host = \"{}.example.com\"\nto = 8080", self.rng.random_range(0..2)),
            1 => format!("port = {port}\nend_port = {}", port + self.rng.random_range(1..6)),
            2 => format!("port = {port}\nprotocol = \"udp\""),
            3 => format!("port = {port}\naddress = \"192.0.2.{}\"", self.rng.random_range(1..3)),
            _ => format!("port = {port}"),
        };
        let nodes = if self.rng.random_ratio(1, 4) { "nodes = [\"edge\"]" } else { "" };
        format!("[[publish]]\n{what}\n{nodes}\n")
    }

    /// An operator submits, stops or deletes an app at one node.
    fn operate(&mut self, node: usize) {
        let name = format!("app{}", self.rng.random_range(0..APPS));
        let key = ("default".to_owned(), name.clone());
        let spec = loop {
            let publish: String =
                (0..self.rng.random_range(1..3)).map(|_| self.draw_publish()).collect();
            let container = "[[container]]\nname = \"main\"\nimage = \"web:1\"\n";
            // The parser refuses an app whose own entries collide.
            if let Ok(spec) =
                Spec::parse(&format!("app = \"{name}\"\n{publish}{container}"), "spec")
            {
                break spec;
            }
        };
        // Ages are coarse, so that some are equal.
        let new = (format!("10.96.0.{}", self.rng.random_range(1..12)), self.now_us / 10_000_000);
        let known = self.nodes[node].map.get(&key).and_then(|version| version.app.as_ref());
        let (address, since_ms) = known.map_or(new, |(app, _)| (app.address.clone(), app.since_ms));
        let stopped = self.rng.random_ratio(1, 8);
        let submission = Submission { address, since_ms, stopped, ..Submission::default() };
        let app = self.rng.random_ratio(7, 8).then_some((submission, spec));
        let version = Version { rev: self.now_us, app };
        self.nodes[node].merge(&key, &version, self.now_us);
        self.newest.insert(key, version);
    }

    fn inject(&mut self) {
        let index = self.rng.random_range(0..NODES);
        let node = &mut self.nodes[index];
        match self.rng.random_range(0..40) {
            0..8 => self.operate(index),
            8 => {
                self.coverage.partitions += 1;
                self.nodes.iter_mut().for_each(|node| node.side = self.rng.random());
            }
            9 => {
                self.coverage.restarts += 1;
                (node.firewall, node.job, node.stale) = (Firewall::default(), None, true);
            }
            10 => {
                if node.labels.remove("edge").is_none() {
                    node.labels.insert("edge".into(), "true".into());
                }
                node.stale = true;
            }
            11 => {
                node.host_port = PORTS.choose(&mut self.rng).copied().filter(|_| self.rng.random())
            }
            _ => {}
        }
    }

    fn step(&mut self, faulty: bool, bug: Option<Bug>) -> Result<(), String> {
        self.now_us += STEP_US;
        if faulty {
            self.inject();
        }
        for to in 0..NODES {
            let from = &self.nodes[self.rng.random_range(0..NODES)];
            let reachable = !faulty || from.side == self.nodes[to].side;
            let known = &self.nodes[to].map;
            let newer = from.map.iter().filter(|(key, version)| {
                reachable && known.get(*key).is_none_or(|known| known.rev < version.rev)
            });
            let delivered = newer.filter(|_| self.rng.random_ratio(1, 3));
            let delivered: Vec<_> = delivered.map(|(key, v)| (key.clone(), v.clone())).collect();
            let node = &mut self.nodes[to];
            delivered.iter().for_each(|(key, version)| node.merge(key, version, self.now_us));
            if node.job.is_some() && self.rng.random() {
                let refuse = faulty && self.rng.random_ratio(1, 4);
                self.coverage.refusals += usize::from(refuse);
                node.finish_job(self.now_us, refuse);
            }
            node.update(self.now_us, bug);
            node.check_no_overlap()?;
        }
        Ok(())
    }

    /// Compares every node with a model that tests each claim against all older ones.
    fn check_converged(&mut self) -> Result<(), String> {
        let mut apps: Vec<_> = live(&self.newest).collect();
        apps.sort_by_key(|(key, submission, _)| (submission.since_ms, *key));
        let mut addresses = BTreeMap::<AppKey, Ipv4Addr>::new();
        for (key, submission, _) in &apps {
            let ip = submission.address.unwrap();
            if !addresses.values().any(|taken| *taken == ip) {
                addresses.insert((*key).clone(), ip);
            }
        }
        self.coverage.address_conflicts += apps.len() - addresses.len();
        apps.retain(|(key, submission, _)| !submission.stopped && addresses.contains_key(*key));
        for (index, node) in self.nodes.iter().enumerate() {
            let mut granted = Vec::<&Publish>::new();
            let (mut kernel, mut hosts, mut losers) = (Vec::new(), Hosts::new(), BTreeSet::new());
            for &(key, _, spec) in &apps {
                let here = |p: &&Publish| p.nodes.iter().all(|expr| expr.holds(&node.labels));
                for publish in spec.publish.iter().filter(here) {
                    if granted.iter().any(|older| older.clashes(publish)) {
                        losers.insert(key.clone());
                        continue;
                    }
                    granted.push(publish);
                    let Publish { tcp, port, end_port, address, .. } = *publish;
                    let to = (addresses[key], publish.to);
                    match publish.web {
                        Some(_) => drop(hosts.insert((publish.name(), key.clone()))),
                        None => kernel.push(PortMapping { tcp, port, end_port, address, to }),
                    }
                }
            }
            self.coverage.port_conflicts += losers.len();
            same(index, "addresses", &node.addresses, &addresses)?;
            same(index, "losers of a conflict", &node.losers, &losers)?;
            same(index, "host names", &node.hosts, &hosts)?;
            same(index, "kernel rules", &node.kernel, &kernel)?;
        }
        Ok(())
    }
}

fn same<T: PartialEq + std::fmt::Debug>(
    node: usize,
    what: &str,
    has: &T,
    model: &T,
) -> Result<(), String> {
    if has == model {
        return Ok(());
    }
    Err(format!("node {node} has the wrong {what}: {has:?} instead of {model:?}"))
}

fn run(seed: u64, bug: Option<Bug>, coverage: &mut Coverage) -> Result<(), String> {
    let nodes = (0..NODES).map(|_| Node::default()).collect();
    let rng = StdRng::seed_from_u64(seed);
    let mut world = World { rng, now_us: 0, nodes, newest: Map::new(), coverage };
    (0..FAULTY_STEPS).try_for_each(|_| world.step(true, bug))?;
    // The host's programs exit, which no event announces.
    world.nodes.iter_mut().for_each(|node| node.host_port = None);
    (0..CALM_STEPS).try_for_each(|_| world.step(false, bug))?;
    world.check_converged()
}

/// `CONFLICTS_SEEDS=7..8` replays one seed; a longer range runs more.
#[test]
fn the_older_app_keeps_its_address_and_ports_on_every_node() {
    let range = std::env::var("CONFLICTS_SEEDS").unwrap_or_default();
    let range =
        range.split_once("..").map(|(first, end)| first.parse().unwrap()..end.parse().unwrap());
    let mut coverage = Coverage::default();
    for seed in range.clone().unwrap_or(SEEDS) {
        if let Err(violation) = run(seed, None, &mut coverage) {
            panic!("CONFLICTS_SEEDS={seed}..{}: {violation}", seed + 1);
        }
    }
    println!("{coverage:?}");
    let Coverage { address_conflicts, port_conflicts, refusals, restarts, partitions } = coverage;
    let counts = [address_conflicts, port_conflicts, refusals, restarts, partitions];
    assert!(range.is_some() || counts.iter().all(|count| *count >= 100), "{counts:?}");
}

#[test]
fn injected_bugs_are_found() {
    for (bug, expected) in [
        (Bug::AddressByArrival, "wrong addresses"),
        (Bug::PortByArrival, "wrong losers"),
        (Bug::NoArbitration, "leads to two apps"),
        (Bug::NoRetry, "wrong kernel rules"),
    ] {
        let violations =
            SEEDS.filter_map(|seed| run(seed, Some(bug), &mut Coverage::default()).err());
        assert!(violations.take(10).any(|text| text.contains(expected)), "{bug:?}");
    }
}
