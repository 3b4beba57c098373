//! More demand than a flock has room for, under faults: priorities, a quota, counted devices and
//! anti-affinity all at once.

use compact::{BTreeMap, BTreeSet};
use rand::RngExt;
use records::Key;
use sched::quota::Quota;
use serde::Serialize;

use super::{Ev, S, World};
use crate::kernel::Pod;
use crate::keys;
use crate::node::InjectedBug;
use crate::options::{Fault, Options};

const APPS: usize = 8;
const GPU: &str = "example.com/gpu";
/// Faults and submissions go on for so long, microseconds.
const FAULTS_US: u64 = 90 * S;
/// Time to come to rest afterwards, microseconds: failed starts back off for up to 90 s.
const SETTLE_US: u64 = 180 * S;
/// At rest nothing may start for so long, microseconds.
const REST_US: u64 = 30 * S;

/// The outcome of one seed.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Contention {
    pub violations: Vec<String>,
    pub preemptions: u64,
    /// Whether the quota ever held an app back.
    pub quota_held: bool,
}

/// Runs one seed. Half of the apps share the namespace `team`, whose quota is a third of the flock.
#[must_use]
pub fn contention(seed: u64, bug: Option<InjectedBug>) -> Contention {
    let options = Options { nodes_max: 7, broken: bug, ..Options::new(seed) };
    let mut world =
        World::new(Options { verbose: std::env::var_os("SIM_TRACE").is_some(), ..options });
    // A stolen node may invent claims; images and key rotations have runs of their own.
    let elsewhere = [Fault::Thief, Fault::DiskFull, Fault::KeyRotation];
    world.drawn.faults.retain(|fault| !elsewhere.contains(fault));
    world.drawn.faults.push(Fault::Partition);
    for machine in &mut world.machines {
        machine.devices = [(GPU.to_owned(), vec!["0".to_owned(), "1".to_owned()])].into();
    }
    world.boot_all();
    let cpu_milli = world.machines.len() as u64 * 4_000 / 3;
    // Signed before every submission, whatever a clock is set to later; or, by a clock that is
    // ahead, after all of them: then the apps count as older than their quota.
    let revision = if seed % 4 == 3 { world.wall_ms(0) + 2 * FAULTS_US / 1000 } else { 1 };
    world.set_quota(revision, &Quota { cpu_milli: Some(cpu_milli), ..Quota::default() });
    world.advance(world.now + 10 * S);
    world.queue.push(world.now, Ev::Fault);
    let (end, mut quota_held) = (world.now + FAULTS_US, false);
    while world.now < end {
        // Often two at once, to different nodes.
        for _ in 0..world.rng.random_range(1..=2) {
            world.submit_random();
        }
        // The drawn faults alone rarely make an agent adopt pods that hold devices.
        if world.rng.random_bool(0.25) {
            world.inject(Fault::AgentRestart);
        }
        let pause = world.rng.random_range(S / 10..8 * S);
        world.advance(world.now + pause);
        let mut nodes = world.machines.iter().filter_map(|m| m.node.as_ref());
        quota_held |= nodes.any(|n| n.sched.namespaces().iter().any(|ns| !ns.waiting.is_empty()));
    }
    world.heal_all();
    world.advance(world.now + SETTLE_US);
    let starts = world.starts;
    world.advance(world.now + REST_US);
    if world.starts != starts {
        world.violate(format!("{} pods started at rest: a cycle", world.starts - starts));
    }
    if let Err(violation) = world.check_contention(cpu_milli) {
        world.violate(violation);
    }
    Contention { violations: world.violations, preemptions: world.preemptions, quota_held }
}

impl World {
    fn set_quota(&mut self, revision: u64, quota: &Quota) {
        let (now, wall) = (self.local_us(0), self.wall_ms(0));
        let (key, body) = (Key::Quota("team").to_string(), Some(quota.encode().into()));
        let record =
            keys::sign(gossip::Record::new(&key, revision, wall, keys::OPERATOR.into(), 0, body));
        let mut effects = Vec::new();
        if let Some(node) = &mut self.machines[0].node {
            node.hand_in(now, wall, record, &mut effects);
        }
        self.apply(0, effects);
    }

    /// Creates or rescales one of the apps, through any node.
    fn submit_random(&mut self) {
        let (number, nodes) = (self.rng.random_range(0..APPS), self.machines.len());
        let namespace = if number % 2 == 0 { "team" } else { "sim" };
        let replicas = self.rng.random_range(0..=nodes);
        let priority = self.rng.random_range(-1..=2);
        let devices =
            if number % 3 == 0 { format!("devices = [\"{GPU}=1\"]") } else { String::new() };
        let apart = if number == 1 { "apart = [\"app3\"]" } else { "" };
        let text = format!(
            "app = \"{namespace}/app{number}\"\nreplicas = {replicas}\n[[container]]\nname = \"c\"\n\
             image = \"img:1\"\ncpu = 1\n{devices}\n[place]\npriority = {priority}\n{apart}\n"
        );
        let node = self.rng.random_range(0..nodes);
        if !self.machines[node].paused {
            self.submit_text(node, &format!("{namespace}/app{number}"), text);
        }
    }

    /// What holds at rest.
    fn check_contention(&self, quota_milli: u64) -> Result<(), String> {
        let machines = || self.machines.iter().filter(|m| !m.gone);
        let pods = || machines().flat_map(|m| m.kernel.pods.values());
        let team = pods().filter(|pod| pod.claim.spec.namespace == "team");
        let used: u64 = team.map(|pod| pod.claim.spec.cpu_milli()).sum();
        if used > quota_milli {
            return Err(format!("namespace team runs {used}m, over its quota of {quota_milli}m"));
        }
        let sched = &machines().find_map(|m| m.node.as_ref()).ok_or("no node runs")?.sched;
        let priority = |pod: &Pod| {
            let spec = sched.spec_of(&pod.claim.spec.namespace, &pod.claim.spec.app);
            spec.map_or(0, |spec| spec.place.priority)
        };
        let waiting: BTreeSet<String> =
            sched.namespaces().into_iter().flat_map(|ns| ns.waiting).collect();
        let mut slots = BTreeMap::<&str, BTreeSet<u32>>::new();
        for pod in pods() {
            if !slots.entry(&pod.claim.spec.app).or_default().insert(pod.claim.record.slot) {
                return Err(format!("{} runs twice", pod.claim.pod_name()));
            }
        }
        for app in sched.apps().filter(|app| app.ready < app.desired) {
            // All pods have one size, so any pod of a lower priority would make room.
            let plain = |spec: &&sched::Spec| {
                spec.devices().is_empty() && !["app1", "app3"].contains(&&*spec.app)
            };
            let spec = app.spec.as_deref().filter(plain).filter(|s| !waiting.contains(&s.app));
            let Some(spec) = spec else { continue };
            if let Some(pod) = pods().find(|pod| priority(pod) < spec.place.priority) {
                return Err(format!("{} is pending while {} runs", app.app, pod.claim.pod_name()));
            }
            if let Some(machine) = machines().find(|m| m.kernel.pods.len() < 4) {
                return Err(format!("{} is pending while {} has room", app.app, machine.name));
            }
        }
        Ok(())
    }
}
