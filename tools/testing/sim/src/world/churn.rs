//! Hours of constant pod replacement with short-lived tombstones: anything that history leaves in
//! the map shows as growth.

use serde::Serialize;

use super::{Ev, S, World};
use crate::node::AppVersion;
use crate::options::Options;

/// How long tombstones live.
const TOMBSTONE_MS: u64 = 600_000;
/// The interval between updates, each of which replaces all replicas.
const UPDATE_US: u64 = 120 * S;
const REPLICAS: usize = 2;

/// What hours of churn left.
#[derive(Clone, Debug, Serialize)]
pub struct Churn {
    pub nodes: usize,
    /// Virtual minutes.
    pub minutes: u64,
    pub starts: u64,
    /// Writes that a map refused.
    pub refused: u64,
    /// The most records that a node held in the first tenth of the time, deletions too.
    pub tenth: usize,
    /// The most that one held afterwards.
    pub most: usize,
    /// Invariants that did not hold.
    pub violations: Vec<String>,
    /// Processor time, seconds.
    pub cpu_s: f64,
}

/// Runs a flock of so many nodes for so long.
#[must_use]
pub fn churn(seed: u64, nodes: usize, minutes: u64) -> Churn {
    let started = crate::report::cpu_s();
    let options = Options {
        nodes_min: nodes,
        nodes_max: nodes,
        tombstone_ms: Some(TOMBSTONE_MS),
        ..Options::new(seed)
    };
    let mut world = World::new(options);
    (world.net.loss, world.net.duplicate, world.net.corrupt) = (0, 0, 0);
    world.drawn.fail = 0;
    for node in 0..nodes {
        world.queue.push(world.now + 1_000 * node as u64, Ev::Boot { node });
    }
    world.advance(world.now + 15 * S);
    let end = world.now + minutes * 60 * S;
    let first_tenth = world.now + minutes * 6 * S;
    let (mut tenth, mut most) = (0, 0);
    for version in 1.. {
        if world.now >= end || !world.violations.is_empty() {
            break;
        }
        world.update(nodes * REPLICAS, version);
        world.advance(world.now + UPDATE_US);
        let held = |m: &super::Machine| m.node.as_ref().map_or(0, |n| n.gossip.stats().records);
        let held = world.machines.iter().map(held).max().unwrap_or(0);
        let largest = if world.now <= first_tenth { &mut tenth } else { &mut most };
        *largest = held.max(*largest);
    }
    Churn {
        nodes,
        minutes,
        starts: world.starts,
        refused: world.marks.0.get("map refused").copied().unwrap_or(0),
        tenth,
        most,
        violations: world.violations,
        cpu_s: crate::report::cpu_s() - started,
    }
}

impl World {
    /// An operator submits another version of the one app, through another node each time.
    fn update(&mut self, replicas: usize, version: u64) {
        let text = format!(
            "app = \"sim/a\"\nreplicas = {replicas}\n[[container]]\nname = \"main\"\nimage = \"img:{version}\"\n\
             [update]\nmax_unavailable = \"20%\"\n"
        );
        let (namespace, app) = ("sim".into(), "a".into());
        let submitted = AppVersion { namespace, app, text, ..AppVersion::default() };
        let node = version as usize % self.machines.len();
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        let mut effects = Vec::new();
        if let Some(node) = &mut self.machines[node].node {
            node.submit(now, wall, &submitted, &mut effects);
        }
        self.apply(node, effects);
    }
}
