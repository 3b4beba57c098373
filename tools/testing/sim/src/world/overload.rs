//! The phases of `cargo xtask bench flock` on simulated processors.

use compact::BTreeSet;
use serde::Serialize;

use super::{Ev, S, World};

const BUSY_US: u64 = 20 * S;
const REST_US: u64 = 5 * S;
const PHASE_TIMEOUT_US: u64 = 90 * S;
const STEP_US: u64 = S / 10;
/// The time between the starts of two machines.
const BOOT_GAP_US: u64 = 20_000;

/// The flock and its host.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Load {
    pub seed: u64,
    pub nodes: usize,
    pub cores: usize,
    pub busy_loops: usize,
    /// Gossip does not adapt to delays, which shows what that prevents.
    pub fixed_timeouts: bool,
}

/// The figures of a run. A time is absent if its phase did not end, and all later ones are then.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Overload {
    pub join_s: Option<f64>,
    pub deploy_s: Option<f64>,
    pub deploy_cpu_ms_per_pod_and_node: f64,
    /// How often a node saw a healthy one as dead, until the end of the deployment.
    pub false_deaths: u64,
    /// The same from then until the rack fails.
    pub busy_false_deaths: u64,
    pub busy_recovery_s: Option<f64>,
    pub busy_pods_replaced: usize,
    pub rack_failover_s: Option<f64>,
    pub violations: Vec<String>,
}

/// Forms a flock, deploys two pods a node, runs busy loops, and cuts the power of a tenth.
#[must_use]
pub fn overload(load: Load) -> Overload {
    let (mut world, mut report) = (World::faultless(load.seed, load.nodes), Overload::default());
    (world.net.latency_us, world.net.jitter_us) = (200, 50);
    world.options.has_fixed_timeouts = load.fixed_timeouts;
    world.share_processors(load.cores);
    world.run_phases(load, &mut report);
    Overload { violations: world.violations, ..report }
}

impl World {
    fn run_phases(&mut self, load: Load, report: &mut Overload) -> Option<()> {
        let (nodes, replicas) = (load.nodes, 2 * load.nodes);
        for node in 0..nodes {
            self.queue.push(self.now + BOOT_GAP_US * node as u64, Ev::Boot { node });
        }
        report.join_s = self.time_until(Self::has_one_view);
        report.false_deaths = self.deaths;
        report.join_s?;
        self.advance(self.now + 3 * REST_US);
        let used_us = |world: &Self| world.host.as_ref().map_or(0, |host| host.agents_us);
        let before_us = used_us(self);
        self.submit(replicas, "img:1", None);
        report.deploy_s = self.time_until(|world| world.ready_pods().len() >= replicas);
        let cpu_ms = (used_us(self) - before_us) as f64 / 1e3;
        report.deploy_cpu_ms_per_pod_and_node = cpu_ms / (nodes * replicas) as f64;
        self.advance(self.now + REST_US);
        report.false_deaths = self.deaths;
        report.deploy_s?;

        let pods = self.ready_pods();
        self.set_busy_loops(load.busy_loops);
        self.advance(self.now + BUSY_US);
        self.set_busy_loops(0);
        report.busy_recovery_s =
            self.time_until(|world| world.has_one_view() && world.ready_pods().len() >= replicas);
        self.advance(self.now + REST_US);
        report.busy_false_deaths = self.deaths - report.false_deaths;
        report.busy_pods_replaced = pods.difference(&self.ready_pods()).count();
        report.busy_recovery_s?;

        (9.min(nodes - 1)..nodes).step_by(10).for_each(|node| self.power_cut(node, false));
        report.rack_failover_s = self.time_until(|world| world.ready_pods().len() >= replicas);
        Some(())
    }

    fn time_until(&mut self, holds: impl Fn(&Self) -> bool) -> Option<f64> {
        let start = self.now;
        while !holds(self) {
            if self.now > start + PHASE_TIMEOUT_US || !self.violations.is_empty() {
                return None;
            }
            self.advance(self.now + STEP_US);
        }
        Some((self.now - start) as f64 / 1e6)
    }

    fn has_one_view(&self) -> bool {
        let is_alive = |member: &&gossip::Member| member.state == gossip::State::Alive;
        self.machines.iter().all(|m| {
            let others = m.node.as_ref().map(|node| node.gossip.members().filter(is_alive).count());
            others == Some(self.machines.len() - 1)
        })
    }

    /// The pods that run, and that the first node knows to be ready.
    fn ready_pods(&self) -> BTreeSet<String> {
        let Some(first) = &self.machines[0].node else { return BTreeSet::new() };
        let pods = self.machines.iter().flat_map(|m| m.kernel.pods.keys());
        pods.filter(|id| first.sched.claim(id).is_some_and(|claim| claim.ready)).cloned().collect()
    }
}
