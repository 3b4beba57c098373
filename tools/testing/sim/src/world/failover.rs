//! Measures failover time, and availability during rolling reboots, in a flock without other
//! faults.

use wiring::shutdown::Input;

use super::{Ev, S, World};
use crate::node::AppVersion;
use crate::options::Options;

/// Looks at the pods this often, microseconds.
const STEP_US: u64 = 10_000;
/// The timeout of each step.
const LONG_US: u64 = 60 * S;

/// Milliseconds from a power cut until all replicas of an app run elsewhere, for each machine that
/// ran some.
///
/// # Errors
/// The step that timed out.
pub fn failover(seed: u64, nodes: usize, replicas: usize) -> Result<Vec<u64>, String> {
    (0..nodes).map(|victim| one(seed, nodes, replicas, victim)).collect()
}

/// The fewest ready replicas of an app while each machine in turn is told to end and comes back.
///
/// # Errors
/// The step that timed out.
pub fn reboots(seed: u64, nodes: usize, replicas: usize) -> Result<usize, String> {
    let mut world = calm(seed, nodes, replicas)?;
    let mut fewest = replicas;
    for node in 0..nodes {
        world.end(node, Input::Drain { within_ms: 30_000, grace_ms: 1_000 }, "fault reboot");
        let boots = world.machines[node].boots;
        let from = world.now;
        let back = |world: &World| {
            let m = &world.machines[node];
            m.boots > boots && m.node.as_ref().is_some_and(|n| !n.ends())
        };
        while !back(&world) {
            world.advance(world.now + STEP_US);
            fewest = fewest.min(world.ready());
            if world.now > from + LONG_US || !world.violations.is_empty() {
                return Err(format!("{node} does not come back: {:?}", world.violations));
            }
        }
        world.until_ready(replicas, "after a reboot")?;
        world.advance(world.now + 10 * S);
    }
    Ok(fewest)
}

fn one(seed: u64, nodes: usize, replicas: usize, victim: usize) -> Result<u64, String> {
    let mut world = calm(seed, nodes, replicas)?;
    let cut = world.now;
    world.power_cut(victim, false);
    world.until_ready(replicas, "after the power cut")?;
    Ok((world.now - cut) / 1000)
}

/// A flock that has run an app for a while.
pub(super) fn calm(seed: u64, nodes: usize, replicas: usize) -> Result<World, String> {
    let mut world = World::faultless(seed, nodes);
    world.boot_all();
    world.submit(replicas, "img:1", None);
    world.until_ready(replicas, "at first")?;
    world.advance(world.now + 10 * S);
    Ok(world)
}

impl World {
    /// Machines on a network without loss, whose pods always start.
    pub(super) fn faultless(seed: u64, nodes: usize) -> Self {
        let options = Options { nodes_min: nodes, nodes_max: nodes, ..Options::new(seed) };
        let verbose = std::env::var_os("SIM_TRACE").is_some();
        let mut world = World::new(Options { verbose, ..options });
        (world.net.loss, world.net.duplicate, world.net.corrupt) = (0, 0, 0);
        world.drawn.fail = 0;
        world
    }

    /// Boots all machines and lets the flock form.
    pub(super) fn boot_all(&mut self) {
        for node in 0..self.machines.len() {
            self.queue.push(self.now + 1_000 * node as u64, Ev::Boot { node });
        }
        self.advance(self.now + 15 * S);
    }

    /// Submits a spec through a node, if that runs. The namespace defaults to `sim`.
    pub(super) fn submit_text(&mut self, node: usize, name: &str, text: String) {
        let (namespace, app) = name.split_once('/').unwrap_or(("sim", name));
        let (namespace, app) = (namespace.into(), app.into());
        self.submit_version(node, &AppVersion { namespace, app, text, ..AppVersion::default() });
    }

    fn submit_version(&mut self, node: usize, version: &AppVersion) {
        let (now, wall, mut effects) = (self.local_us(node), self.wall_ms(node), Vec::new());
        if let Some(n) = &mut self.machines[node].node {
            n.submit(now, wall, version, &mut effects);
            self.apply(node, effects);
        }
    }

    /// Submits the one app with this image, and `before` as its rollback target.
    pub(super) fn submit(&mut self, replicas: usize, image: &str, before: Option<&str>) {
        let text = |image: &str| {
            format!(
                "app = \"sim/a\"\nreplicas = {replicas}\n[[container]]\nname = \"main\"\nimage = \"{image}\"\n[update]\nmax_unavailable = 0\n"
            )
        };
        let (namespace, app) = ("sim".into(), "a".into());
        let (text, before) = (text(image), before.map(text).unwrap_or_default());
        let submitted = AppVersion { namespace, app, text, before, ..AppVersion::default() };
        self.submit_version(0, &submitted);
    }

    pub(super) fn ready(&self) -> usize {
        let pods = self.machines.iter().flat_map(|m| m.kernel.pods.values());
        pods.filter(|p| p.running && !p.stopping).count()
    }

    pub(super) fn until_ready(&mut self, replicas: usize, when: &str) -> Result<(), String> {
        let from = self.now;
        while self.now < from + LONG_US {
            if self.ready() == replicas {
                return Ok(());
            }
            self.advance(self.now + STEP_US);
        }
        Err(format!("{replicas} replicas were not ready {when}: {:?}", self.violations))
    }
}
