//! The world of one run: machines, network, virtual time.

mod blackout;
mod churn;
mod contention;
mod failover;
mod healing;
mod host;
mod images;
mod lasting;
mod lease;
mod machine;
mod nat;
mod nodes;
mod operations;
mod overload;
mod pods;
mod releases;
mod replay;
mod rotation;
mod shared;
mod split;
mod translated;

pub use blackout::{blackout, blackout_after_settling};
pub use churn::churn;
pub use contention::{Contention, contention};
pub use failover::{failover, reboots};
pub use overload::{Load, Overload, overload};
pub use replay::{Replay, replay};
pub(crate) use shared::RACKS;
pub use split::{CableCut, Tiebreaker, cable_cut, pair_failover};

use std::net::SocketAddr;

use compact::BTreeMap;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use sched::PodObservation;
use sched::hash::stable;
use sched::paths::{Port, Signal};

use crate::check::{self, NodeSnapshot};
use crate::clock::Clock;
use crate::marks::Marks;
use crate::net::Net;
use crate::node::Effect;
use crate::operator::Operator;
use crate::options::{Fault, Options, SeedParameters};
use crate::queue::Queue;
use crate::report::{Report, VIOLATIONS_MAX};
use machine::{Machine, machine};

/// One second of virtual time.
pub(crate) const S: u64 = 1_000_000;
/// Faults begin after the flock has had this long to form.
const WARM_US: u64 = 6 * S;
/// Wall clock at the start of every run.
const WALL_MS: u64 = 1_800_000_000_000;
/// Separate random streams: see [`World::drawing`].
const FAULTS: u64 = 1;
const OPERATIONS: u64 = 2;
const CLOCKS: u8 = 3;
const LASTING: u64 = 9;
const TRANSLATED: u64 = 10;
/// The largest permanent rate error of a machine's clock.
const RATED_PPM: i64 = 500;
/// Datagrams queued for a paused node; further ones are dropped, as by a socket buffer.
const INBOX_MAX: usize = 2048;
/// A side has detected a partition after this long without a boot or resume on it.
const KNOWN_US: u64 = 15 * S;

/// A scheduled event.
pub(crate) enum Ev {
    Datagram { to: usize, from: SocketAddr, bytes: Vec<u8> },
    Wake { node: usize },
    GatewayReply { node: usize },
    Path { node: usize, peer: usize, port: Port, signal: Signal },
    Sync { node: usize },
    PodUp { node: usize, boot: u64, claim: String, start: u64, fail: Option<bool> },
    PodDown { node: usize, boot: u64, claim: String, start: u64 },
    PodBroken { node: usize, boot: u64, claim: String, start: u64 },
    PodExit { node: usize, boot: u64, claim: String, start: u64 },
    Fault,
    Operator,
    Heal(Heal),
    Boot { node: usize },
    Resume { node: usize },
    Clog { node: usize },
    Unclog { node: usize },
    DiskWell { node: usize },
    ClockSteady { node: usize },
    Forget { node: usize },
    Second,
    Steal { node: usize, ends: u64 },
    Fetched { node: usize, boot: u64, digest: String },
    Rekey,
    Router,
    Volumes(Box<shared::Event>),
    Releases(Box<releases::Event>),
    Slice { host: u64, task: host::Task },
    Runnable { host: u64, task: host::Task, has_core: bool },
}

/// A fault that ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Heal {
    Sides(u64),
    Cut(usize, usize),
    Loss(u64),
    Delay(u64),
    Clock(usize),
    Overload,
}

pub struct World {
    pub(crate) options: Options,
    pub(crate) drawn: SeedParameters,
    pub(crate) now: u64,
    pub(crate) rng: Xoshiro256PlusPlus,
    pub(crate) queue: Queue<Ev>,
    pub(crate) machines: Vec<Machine>,
    pub(crate) net: Net,
    pub(crate) sides_since: Option<u64>,
    pub(crate) token: u64,
    pub(crate) marks: Marks,
    pub(crate) operator: Operator,
    /// Submitted and not yet on most disks.
    pending: Vec<(String, u64)>,
    /// On most disks: must never be lost.
    acked: BTreeMap<String, u64>,
    violations: Vec<String>,
    trace: u64,
    events: u64,
    pub(crate) faults: u64,
    operations: u64,
    starts: u64,
    preemptions: u64,
    /// Pods that have been moved to repair a spread.
    rebalanced: u64,
    calm: bool,
    keys: rotation::Keys,
    /// The digest behind each image name.
    named: BTreeMap<String, String>,
    /// When a stolen node last acted.
    stolen_us: u64,
    /// Every record that any node received, in runs that replay them.
    heard: Option<Vec<gossip::Record>>,
    shared: shared::Scenario,
    releases: releases::Scenario,
    /// Without one, computing takes no time.
    pub(crate) host: Option<host::Host>,
    /// How often a node has seen another one as dead.
    deaths: u64,
    lasting: Option<lasting::LastingFault>,
    translation: Option<translated::Translation>,
    /// A reused buffer.
    spare: Vec<Effect>,
}

impl World {
    /// A world of machines that are not booted yet.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let drawn = SeedParameters::draw(&options);
        let rng = Xoshiro256PlusPlus::seed_from_u64(options.seed);
        let n = drawn.nodes;
        let net = Net {
            side: vec![0; n],
            clogged: vec![false; n],
            loss: drawn.loss,
            duplicate: drawn.duplicate,
            corrupt: drawn.corrupt,
            latency_us: drawn.latency_us,
            jitter_us: drawn.latency_us / 4,
            ..Net::default()
        };
        let clocks = clocks(&options, &drawn);
        let errs = drawn.faults.contains(&Fault::Blackout);
        let operator = Operator::new(errs, options.has_hangs);
        let machines: Vec<Machine> =
            clocks.into_iter().enumerate().map(|(i, c)| machine(i, drawn.racks, c)).collect();
        Self {
            options,
            drawn,
            now: S,
            rng,
            queue: Queue::new(),
            machines,
            net,
            sides_since: None,
            token: 0,
            marks: Marks::default(),
            operator,
            pending: Vec::new(),
            acked: BTreeMap::new(),
            violations: Vec::new(),
            trace: 0,
            events: 0,
            faults: 0,
            operations: 0,
            starts: 0,
            preemptions: 0,
            rebalanced: 0,
            calm: false,
            keys: rotation::Keys::default(),
            named: BTreeMap::new(),
            stolen_us: 0,
            heard: None,
            shared: shared::Scenario::default(),
            releases: releases::Scenario::default(),
            host: None,
            deaths: 0,
            lasting: None,
            translation: None,
            spare: Vec::new(),
        }
    }

    #[must_use]
    pub fn run(mut self) -> Report {
        if self.options.racks {
            return self.run_racks();
        }
        if self.options.volumes {
            return self.run_volumes();
        }
        if self.options.releases {
            self.prepare_projects();
        }
        if self.options.is_translated {
            self.prepare_translation();
        }
        for node in 0..self.machines.len() {
            let at = self.now + self.rng.next_u64() % S;
            self.queue.push(at, Ev::Boot { node });
        }
        self.queue.push(self.now + WARM_US, Ev::Fault);
        self.queue.push(self.now + WARM_US / 2, Ev::Operator);
        self.queue.push(self.now + S, Ev::Second);
        let end = self.now + WARM_US + self.options.safety_s * S;
        self.advance(end);
        self.heal_all();
        if self.options.has_lasting_fault {
            self.run_lasting_fault();
        }
        if self.options.releases {
            // Its projects may look whole at once, while suspicions from the faults still run.
            self.advance(self.now + WARM_US);
        }
        let healed = self.now;
        let mut healed_ms = self.options.liveness_s * 1000;
        let mut wrong = Err(String::new());
        while self.now < healed + self.options.liveness_s * S && self.violations.is_empty() {
            self.advance(self.now + S / 4);
            let before = std::mem::replace(&mut wrong, self.whole());
            if let Err(wrong) = &wrong
                && self.options.verbose
                && before.as_ref().err() != Some(wrong)
            {
                println!("{:>8} not whole: {wrong}", self.now / 1000);
            }
            if wrong.is_ok() {
                healed_ms = (self.now - healed) / 1000;
                break;
            }
        }
        if !self.violations.is_empty() {
            // Already reported.
        } else if let Err(wrong) = wrong {
            self.violate(format!(
                "not whole {} s after the heal: {wrong}",
                self.options.liveness_s
            ));
        } else {
            // Stops in progress are allowed; starts are not, except for the repair of a spread.
            let (starts, rebalanced) = (self.starts, self.rebalanced);
            self.advance(self.now + self.options.rest_s * S);
            if self.starts - starts > self.rebalanced - rebalanced {
                self.violate(format!("{} pods started at rest", self.starts - starts));
            }
            // A lost probe may have made someone suspect for a moment. And each node looks for
            // expired tombstones once a minute; a clock that is years behind writes such ones.
            let mut wrong = self.whole();
            let expires = |world: &Self| {
                world.snapshots().is_ok_and(|flock| check::differ_in_tombstones_only(&flock))
            };
            // A record that is on its way at one attempt does not end the wait for the expiry.
            let mut attempts_max = 20;
            for attempt in 0..140 {
                if wrong.is_err() && expires(&self) {
                    attempts_max = attempt + 20;
                }
                if wrong.is_err() && attempt < attempts_max {
                    self.advance(self.now + S / 2);
                    wrong = self.whole();
                }
            }
            if let Err(wrong) = wrong {
                self.violate(format!("whole, and then not any more: {wrong}"));
            } else if self.options.is_translated
                && let Err(wrong) = self.check_translation()
            {
                self.violate(wrong);
            }
        }
        self.into_report(healed_ms)
    }

    fn into_report(mut self, healed_ms: u64) -> Report {
        if self.options.releases {
            self.projects_are_whole().into_iter().flatten().for_each(|end| self.marks.hit(end));
        }
        self.marks.merge(&self.net.marks());
        Report {
            options: self.options,
            drawn: self.drawn,
            violations: self.violations,
            trace: self.trace,
            marks: self.marks,
            events: self.events,
            faults: self.faults,
            virtual_ms: self.now / 1000,
            healed_ms,
            starts: self.starts,
        }
    }

    /// All machines that are not lost for good, if their agents run.
    fn snapshots(&self) -> Result<Vec<NodeSnapshot<'_>>, String> {
        let mut flock = Vec::new();
        for m in self.machines.iter().filter(|m| !m.gone) {
            let node = m.node.as_ref().filter(|n| !m.paused && !n.ends());
            let node = node.ok_or_else(|| format!("{} is down", m.name))?;
            flock.push(NodeSnapshot { name: &m.name, node, kernel: &m.kernel });
        }
        Ok(flock)
    }

    fn whole(&self) -> Result<(), String> {
        if self.options.releases {
            return self.projects_are_whole().map(drop);
        }
        let flock = self.snapshots()?;
        self.keys_are_whole()?;
        self.images_are_whole()?;
        check::whole(&flock, &self.acked)
    }

    fn advance(&mut self, end: u64) {
        while self.violations.is_empty() {
            let Some((at, ev)) = self.queue.pop(end) else { break };
            self.now = self.now.max(at);
            self.events += 1;
            self.handle(ev);
        }
        self.now = end;
    }

    fn handle(&mut self, ev: Ev) {
        match ev {
            Ev::Datagram { to, from, bytes } => self.datagram(to, from, bytes),
            Ev::Wake { node } => self.wake(node),
            Ev::GatewayReply { node } => self.gateway_reply(node),
            Ev::Path { node, peer, port, signal } => self.path_signal(node, peer, port, signal),
            Ev::Sync { node } => {
                let wall = self.wall_ms(node);
                self.machines[node].disk.sync(wall);
            }
            Ev::PodUp { node, boot, claim, start, fail } => {
                if self.pod_is(node, boot, &claim, start) {
                    self.pod_up(node, &claim, fail);
                }
            }
            Ev::PodDown { node, boot, claim, start } => {
                if self.pod_is(node, boot, &claim, start) {
                    self.machines[node].kernel.pods.remove(&claim);
                    self.tell(node, claim, PodObservation::Gone);
                }
            }
            Ev::PodBroken { node, boot, claim, start } => {
                if self.pod_is(node, boot, &claim, start) {
                    self.machines[node].kernel.pods.remove(&claim);
                    let reason = "its address is another node's".to_owned();
                    self.tell(node, claim, PodObservation::Failed { reason, retryable: true });
                }
            }
            Ev::PodExit { node, boot, claim, start } => {
                if self.pod_is(node, boot, &claim, start) {
                    self.pod_up(node, &claim, None);
                }
            }
            Ev::Fault => {
                if !self.calm {
                    self.drawing(FAULTS, self.faults, |world| {
                        let after = world.rng.next_u64() % (2_000 * world.drawn.fault_every_ms) + 1;
                        world.queue.push(world.now + after, Ev::Fault);
                        if world.options.racks { world.rack_outage() } else { world.fault() }
                    });
                }
            }
            Ev::Operator => {
                if !self.calm {
                    self.operations += 1;
                    self.drawing(OPERATIONS, self.operations, |world| {
                        let every_us = 2_000 * world.drawn.operator_every_ms;
                        let after = world.rng.next_u64() % every_us + 1;
                        world.queue.push(world.now + after, Ev::Operator);
                        if world.options.releases {
                            world.release_project()
                        } else if world.options.racks {
                            world.operate_racks()
                        } else {
                            world.operate()
                        }
                    });
                }
            }
            Ev::Heal(heal) => self.heal(heal),
            Ev::Boot { node } => self.boot(node),
            Ev::Resume { node } => self.resume(node),
            Ev::Clog { node } => self.net.clogged[node] |= !self.calm,
            Ev::Unclog { node } => self.unclog(node),
            Ev::DiskWell { node } => self.machines[node].disk_slow = false,
            Ev::ClockSteady { node } => self.steady(node),
            Ev::Forget { node } => self.forget(node),
            Ev::Steal { node, ends } => self.steal(node, ends),
            Ev::Fetched { node, boot, digest } => self.fetched(node, boot, &digest),
            Ev::Router => self.router_fault(),
            Ev::Rekey => self.rekey_step(),
            Ev::Volumes(event) => self.volume_event(*event),
            Ev::Releases(event) => self.release_event(*event),
            Ev::Slice { host, task } => self.run_slice(host, task),
            Ev::Runnable { host, task, has_core } => self.requeue(host, task, has_core),
            Ev::Second => {
                self.acknowledge();
                self.queue.push(self.now + S, Ev::Second);
            }
        }
    }

    /// Runs `act` with its own random stream, so that a seed's n-th fault and n-th operation do not
    /// depend on earlier datagrams. A fix is then tested against the faults that it was made for.
    fn drawing(&mut self, stream: u64, n: u64, act: impl FnOnce(&mut Self)) {
        let seed = stable(&[&self.options.seed.to_be_bytes(), &[stream as u8], &n.to_be_bytes()]);
        let own = Xoshiro256PlusPlus::seed_from_u64(seed);
        let outer = std::mem::replace(&mut self.rng, own);
        act(self);
        self.rng = outer;
    }

    pub(crate) fn violate(&mut self, text: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(format!("at {} ms: {text}", self.now / 1000));
        }
    }

    pub(super) fn note_datagram(&mut self, to: usize, bytes: &[u8]) {
        // The authentication tag at a frame's end stands in for the whole frame.
        let tag = bytes.last_chunk().map_or(bytes.len() as u64, |tag| u64::from_le_bytes(*tag));
        let hash = (tag ^ to as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ self.now;
        self.trace = self.trace.rotate_left(7).wrapping_mul(0x0000_0100_0000_01b3) ^ hash;
    }

    fn note(&mut self, parts: &[&[u8]]) {
        let hash = stable(parts) ^ self.now.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.trace = self.trace.rotate_left(7).wrapping_mul(0x0000_0100_0000_01b3) ^ hash;
    }
}

/// The machines' clocks: exact, or with realistic rate errors in runs with drift.
fn clocks(options: &Options, drawn: &SeedParameters) -> Vec<Clock> {
    let seed = stable(&[&options.seed.to_be_bytes(), &[CLOCKS]]);
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let drifts = drawn.faults.contains(&Fault::ClockDrift);
    let clock = |_| {
        let ppm = if drifts { rng.random_range(-RATED_PPM..=RATED_PPM) } else { 0 };
        Clock::new(ppm)
    };
    (0..drawn.nodes).map(clock).collect()
}
