//! Elections on a simulated link, with a router, and gossip that is late.

use std::collections::VecDeque;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const STEP_US: u64 = 50_000;
const S: u64 = 1_000_000;
const NODES: usize = 4;
const STRANGER: [u8; 6] = [9; 6];

struct Node {
    election: Election,
    is_on: bool,
    penalty: u8,
    /// Nodes of one segment share the link. Segment 0 has the router.
    segment: u8,
    /// The same for gossip.
    group: u8,
    /// Its latest reports, the oldest first.
    reports: VecDeque<FloatingReport>,
    /// What it knows of the others, and when it last heard of them.
    known: [Option<(FloatingReport, u64)>; NODES],
}

struct World {
    now_us: u64,
    nodes: Vec<Node>,
    is_routed: bool,
    has_gateway: bool,
    has_stranger: bool,
    /// The node to which the router sends.
    entry: Option<usize>,
}

fn mac(node: usize) -> [u8; 6] {
    [node as u8 + 1; 6]
}

fn rank_of(node: usize) -> u64 {
    rank([10, 0, 0, 50].into(), &format!("n{node}"))
}

impl World {
    fn new() -> Self {
        let node = |at| Node {
            election: Election::new(0, rank_of(at), false),
            is_on: true,
            penalty: 0,
            segment: 0,
            group: 0,
            reports: VecDeque::new(),
            known: [None; NODES],
        };
        let nodes = (0..NODES).map(node).collect();
        Self {
            now_us: 0,
            nodes,
            is_routed: false,
            has_gateway: true,
            has_stranger: false,
            entry: None,
        }
    }

    fn settled() -> (Self, usize) {
        let mut world = Self::new();
        world.run(8 * S);
        let holder = world.holder();
        (world, holder)
    }

    fn peers(&self, at: usize) -> Vec<Peer> {
        let known = self.nodes[at].known.iter().enumerate();
        let peers = known.filter_map(|(other, known)| {
            let (report, heard_us) = (*known)?;
            let liveness = match self.now_us - heard_us {
                ..600_000 => Liveness::Alive,
                600_000..1_500_000 => Liveness::Suspect,
                _ => Liveness::Dead,
            };
            Some(Peer { rank: rank_of(other), report, liveness })
        });
        peers.collect()
    }

    fn step(&mut self, at: usize) {
        let (now_us, peers, mut actions) = (self.now_us, self.peers(at), Vec::new());
        let ethernet = Link::Ethernet { mac: mac(at), has_gateway: self.has_gateway };
        let (link, node) =
            (if self.is_routed { Link::Routed } else { ethernet }, &mut self.nodes[at]);
        let view = View { link, peers: &peers, penalty: node.penalty };
        node.election.tick(now_us, &view, &mut actions);
        node.reports.push_back(node.election.report(&view));
        let report = node.reports.len().gt(&6).then(|| node.reports.pop_front()).flatten();
        let (segment, group) = (node.segment, node.group);
        for other in (0..NODES).filter(|other| *other != at) {
            let peers = self.peers(other);
            let node = &mut self.nodes[other];
            if (node.is_on, node.segment) == (true, segment) {
                if node.group == group {
                    node.known[at] = report.map(|report| (report, now_us)).or(node.known[at]);
                }
                if actions.contains(&Action::Announce) {
                    node.election.heard(now_us, mac(at), true, &peers);
                }
            }
        }
        for action in actions.into_iter().filter(|_| segment == 0) {
            let election = &mut self.nodes[at].election;
            match action {
                Action::Announce | Action::Reroute => self.entry = Some(at),
                Action::AskGateway => election.gateway_answered(now_us),
                Action::Probe if self.has_stranger => {
                    election.heard(now_us, STRANGER, false, &peers);
                }
                Action::Probe => {}
            }
        }
    }

    fn run(&mut self, duration_us: u64) {
        for _ in 0..duration_us / STEP_US {
            self.now_us += STEP_US;
            (0..NODES).for_each(|at| {
                if self.nodes[at].is_on {
                    self.step(at)
                }
            });
        }
    }

    fn holders(&self) -> Vec<usize> {
        (0..NODES).filter(|at| self.nodes[*at].is_on && self.nodes[*at].election.holds()).collect()
    }

    #[track_caller]
    fn holder(&self) -> usize {
        assert_eq!(self.holders(), Vec::from_iter(self.entry), "holders and the router's entry");
        self.entry.unwrap()
    }

    fn boot(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        (node.election, node.is_on) = (Election::new(self.now_us, rank_of(at), false), true);
        node.reports.clear();
    }
}

#[test]
fn a_dead_holder_is_replaced_and_does_not_take_the_address_back() {
    let (mut world, first) = World::settled();
    world.nodes[first].is_on = false;
    world.run(1_300_000);
    let second = world.holder();
    world.boot(first);
    world.run(20 * S);
    assert_eq!(world.holder(), second);
}

#[test]
fn a_draining_holder_keeps_the_address_until_its_successor_has_it() {
    let (mut world, first) = World::settled();
    world.nodes[first].penalty = DRAINING;
    world.run(STEP_US);
    assert!(world.nodes[first].election.is_handing_over());
    for _ in 0..30 {
        world.run(STEP_US);
        world.holder();
    }
    let second = world.holder();
    assert_ne!(second, first);
    world.nodes.iter_mut().for_each(|node| node.penalty = DRAINING);
    world.run(20 * S);
    world.holder();
}

#[test]
fn a_holder_without_its_gateway_yields_unless_all_have_lost_it() {
    let (mut world, first) = World::settled();
    world.nodes.iter_mut().for_each(|node| node.segment = 1);
    world.run(20 * S);
    assert_eq!(world.holders(), [first]);
    world.nodes.iter_mut().for_each(|node| node.segment = 0);
    world.run(5 * S);
    world.nodes[first].segment = 1;
    world.run(5 * S);
    let second = world.entry.unwrap();
    world.nodes[first].segment = 0;
    world.run(S);
    assert_eq!((world.holder(), second == first), (second, false), "the router's side keeps it");
}

#[test]
fn a_cut_of_gossip_alone_moves_nothing() {
    let (mut world, first) = World::settled();
    world.nodes[first].group = 1;
    for _ in 0..200 {
        world.run(STEP_US);
        assert_eq!(world.holder(), first);
    }
}

#[test]
fn a_strangers_address_is_taken_only_once_it_is_free() {
    let mut world = World { has_stranger: true, ..World::new() };
    world.run(30 * S);
    assert_eq!((world.holders(), world.entry), (vec![], None));
    let roles = world.nodes.iter().map(|node| node.reports[0].role);
    assert_eq!(roles.filter(|role| *role == FloatingRole::InUse(STRANGER)).count(), 1);
    world.has_stranger = false;
    world.run(7 * S);
    world.holder();
}

#[test]
fn after_any_faults_one_node_holds_the_address_and_the_router_knows_it() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (is_routed, has_gateway) = (seed % 4 == 0, seed % 3 != 0);
        let mut world = World { is_routed, has_gateway, ..World::new() };
        world.run(5 * S);
        for _ in 0..12 {
            let at = rng.random_range(0..NODES);
            let node = &mut world.nodes[at];
            match rng.random_range(0..6) {
                0 => node.is_on = false,
                // It has hung, and goes on where it was.
                1 => node.is_on = true,
                2 => node.segment ^= 1,
                3 => node.group ^= 1,
                4 => node.penalty ^= DRAINING,
                _ => world.boot(at),
            }
            world.run(rng.random_range(0..6 * S));
        }
        println!("seed {seed}");
        for node in &mut world.nodes {
            (node.is_on, node.segment, node.group, node.penalty) = (true, 0, 0, 0);
        }
        world.run(8 * S);
        let holder = world.holder();
        world.run(10 * S);
        assert_eq!(world.holder(), holder);
    }
}
