//! A node is away for forty days and all old records are replayed: deleted apps stay deleted,
//! recreated ones stay, and all nodes agree.

use compact::BTreeMap;
use gossip::Record;
use rand::RngExt;
use serde::Serialize;

use super::{Ev, S, World};
use crate::node::AppVersion;
use crate::options::Options;

const NODES: usize = 5;
/// The one that is away.
const AWAY: usize = NODES - 1;
/// Longer than tombstones that expire live.
const AWAY_MS: i64 = 40 * 24 * 3600 * 1000;
/// A returning node trusts peers that have been up for this long.
const SETTLED_US: u64 = 3_700 * S;

/// The result of the scenario.
#[derive(Clone, Debug, Serialize)]
pub struct Replay {
    /// Records that were replayed.
    pub replayed: usize,
    /// Whether all nodes hold equal maps, with the newest version of everything.
    pub newest_wins: bool,
    /// The violation, if any.
    pub wrong: String,
}

#[must_use]
pub fn replay(seed: u64) -> Replay {
    let options = Options { nodes_min: NODES, nodes_max: NODES, ..Options::new(seed) };
    let mut world = World::new(options);
    (world.net.loss, world.net.duplicate, world.net.corrupt) = (0, 0, 0);
    world.drawn.fail = 0;
    world.heard = Some(Vec::new());
    for node in 0..NODES {
        world.queue.push(world.now + 1_000 * node as u64, Ev::Boot { node });
    }
    world.advance(world.now + 15 * S);
    for (app, version) in [("a", 1), ("b", 1), ("c", 1), ("a", 2), ("b", 0)] {
        world.change(app, version);
    }
    world.power_cut(AWAY, false);
    for machine in &mut world.machines {
        machine.wall_offset_ms += AWAY_MS;
    }
    for (app, version) in [("a", 0), ("a", 3), ("c", 0), ("d", 1)] {
        world.change(app, version);
    }
    world.advance(world.now + SETTLED_US);
    world.queue.push(world.now + 1, Ev::Boot { node: AWAY });
    world.advance(world.now + 30 * S);
    let heard = world.heard.take().unwrap_or_default();
    let mut newest: BTreeMap<String, u64> = BTreeMap::new();
    for record in heard.iter().filter(|record| record.key.starts_with("s/")) {
        let rev = newest.entry(record.key.to_string()).or_default();
        *rev = record.rev.max(*rev);
    }
    let replayed = heard.len();
    world.say_again(heard);
    world.advance(world.now + 60 * S);
    let wrong = world.whole().err().or_else(|| world.outdated(&newest)).unwrap_or_default();
    Replay { replayed, newest_wins: wrong.is_empty(), wrong }
}

impl World {
    /// An operator submits a version of an app, or deletes it (version 0), and the flock comes to
    /// rest.
    fn change(&mut self, app: &str, version: u64) {
        let text = format!(
            "app = \"sim/{app}\"\nreplicas = 3\n[[container]]\nname = \"main\"\nimage = \"img:{version}\"\n"
        );
        let (namespace, app, deleted) = ("sim".into(), app.to_owned(), version == 0);
        let submitted = AppVersion { namespace, app, text, deleted, ..AppVersion::default() };
        let node = self.rng.random_range(0..AWAY);
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        let mut effects = Vec::new();
        if let Some(node) = &mut self.machines[node].node {
            node.submit(now, wall, &submitted, &mut effects);
        }
        self.apply(node, effects);
        self.advance(self.now + 20 * S);
    }

    /// Replays records in random order at random nodes.
    fn say_again(&mut self, mut records: Vec<Record>) {
        while !records.is_empty() {
            let record = records.swap_remove(self.rng.random_range(0..records.len()));
            let node = self.rng.random_range(0..self.machines.len());
            let (now, wall) = (self.local_us(node), self.wall_ms(node));
            let mut effects = Vec::new();
            if let Some(node) = &mut self.machines[node].node {
                node.hand_in(now, wall, record, &mut effects);
            }
            self.apply(node, effects);
            self.advance(self.now + 10_000);
        }
    }

    /// A key of which some node does not hold the newest version.
    fn outdated(&self, newest: &BTreeMap<String, u64>) -> Option<String> {
        let nodes = self.machines.iter().filter_map(|m| m.node.as_ref());
        let old = |node: &crate::node::Node| {
            let held = |key: &str| node.gossip.version(key).map_or(0, |version| version.rev);
            newest.iter().find(|(key, rev)| held(key) != **rev).map(|(key, _)| key.clone())
        };
        nodes.filter_map(old).next().map(|key| format!("{key} is not the newest version"))
    }
}
