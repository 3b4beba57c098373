//! The options of a run, and the parameters drawn from its seed.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use crate::world::RACKS;

/// All inputs of a run. Printed with every failure.
#[derive(Clone, Debug, Serialize)]
pub struct Options {
    pub seed: u64,
    /// Nodes, the least and the most; the seed picks.
    pub nodes_min: usize,
    /// See `nodes_min`.
    pub nodes_max: usize,
    /// The number of fault kinds to draw from; [`KINDS`] by default. A regression seed keeps its
    /// original number. New kinds are appended, so they do not change its draw.
    pub kinds: usize,
    /// How many times rarer than usual faults and operators are.
    pub pace: u64,
    /// Length of the safety phase, virtual seconds.
    pub safety_s: u64,
    /// The flock must converge within this time after the heal.
    pub liveness_s: u64,
    /// After that, nothing may start for this time.
    pub rest_s: u64,
    /// Run the scenario of named volumes instead of the general one.
    pub volumes: bool,
    /// That scenario also has a replicated volume.
    pub replicated: bool,
    /// Its flock is in three racks, which have outages and maintenance instead of other faults.
    pub racks: bool,
    /// Operators make releases of projects instead of changing single apps.
    pub releases: bool,
    /// One fault of the network outlasts the heal, and nodes probe their paths.
    pub has_lasting_fault: bool,
    /// NAT separates the nodes, and a stolen one lies about addresses.
    pub is_translated: bool,
    /// Half of the faults silence an agent for up to two minutes, and more apps need fencing. It is
    /// no kind of [`Fault`], because one more of those changes the rates that each seed draws.
    pub has_hangs: bool,
    /// How long tombstones live; by default as in a real flock.
    #[serde(skip)]
    pub tombstone_ms: Option<u64>,
    /// Gossip does not adapt to delays.
    #[serde(skip)]
    pub has_fixed_timeouts: bool,
    #[serde(skip)]
    pub verbose: bool,
    /// A deliberate bug in every node, to show that the checks find it.
    #[serde(skip)]
    pub broken: Option<crate::node::InjectedBug>,
}

impl Options {
    /// The defaults for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            nodes_min: 3,
            nodes_max: 24,
            kinds: KINDS,
            pace: 1,
            safety_s: 90,
            liveness_s: 150,
            rest_s: 8,
            volumes: false,
            replicated: false,
            racks: false,
            releases: false,
            has_lasting_fault: false,
            is_translated: false,
            has_hangs: false,
            tombstone_ms: None,
            has_fixed_timeouts: false,
            verbose: false,
            broken: None,
        }
    }

    /// The defaults for a seed with named volumes. Its flocks are small, so that it is cheap.
    #[must_use]
    pub fn volumes(seed: u64) -> Self {
        Self { volumes: true, nodes_min: 2, nodes_max: 7, ..Self::new(seed) }
    }

    /// The same with a replicated volume, which needs three voters.
    #[must_use]
    pub fn replicated(seed: u64) -> Self {
        Self { replicated: true, nodes_min: 3, nodes_max: 5, ..Self::volumes(seed) }
    }

    /// The same in three racks of at least two nodes.
    #[must_use]
    pub fn racks(seed: u64) -> Self {
        Self { racks: true, nodes_min: 2 * RACKS, nodes_max: 4 * RACKS, ..Self::replicated(seed) }
    }

    /// The defaults for a seed with a lasting fault, beside which a majority must remain.
    #[must_use]
    pub fn lasting(seed: u64) -> Self {
        Self { has_lasting_fault: true, nodes_min: 5, nodes_max: 12, ..Self::new(seed) }
    }

    /// The defaults for a seed with NAT.
    #[must_use]
    pub fn translated(seed: u64) -> Self {
        Self { is_translated: true, nodes_min: 4, nodes_max: 12, ..Self::new(seed) }
    }

    /// The defaults for a seed with silent agents.
    #[must_use]
    pub fn hangs(seed: u64) -> Self {
        Self { has_hangs: true, nodes_min: 2, nodes_max: 12, ..Self::new(seed) }
    }

    /// The defaults for a seed with releases.
    #[must_use]
    pub fn releases(seed: u64) -> Self {
        Self { releases: true, nodes_max: 6, ..Self::new(seed) }
    }

    /// The command that replays this run.
    #[must_use]
    pub fn replay(&self) -> String {
        let scenario = match (self.volumes, self.replicated) {
            _ if self.racks => " --racks",
            (_, true) => " --replicated",
            (true, _) => " --volumes",
            _ if self.releases => " --releases",
            _ if self.has_lasting_fault => " --lasting",
            _ if self.is_translated => " --translated",
            _ => "",
        };
        let hangs = if self.has_hangs { " --hangs" } else { "" };
        format!(
            "cargo xtask sim{scenario}{hangs} --start {} --seeds 1 --nodes {}..{} --seconds {} --kinds {} --pace {} --verbose",
            self.seed, self.nodes_min, self.nodes_max, self.safety_s, self.kinds, self.pace
        )
    }
}

/// What the seed drew.
#[derive(Clone, Debug, Serialize)]
pub struct SeedParameters {
    pub nodes: usize,
    pub racks: usize,
    /// Mean time between faults, milliseconds.
    pub fault_every_ms: u64,
    /// Mean time between an operator's actions, milliseconds.
    pub operator_every_ms: u64,
    /// Loss at all times, per mille.
    pub loss: u32,
    /// Of 1000 datagrams, how many come twice.
    pub duplicate: u32,
    /// Of 1000 datagrams, how many are damaged.
    pub corrupt: u32,
    /// Round trips are up to this long, microseconds.
    pub latency_us: u64,
    /// Of 1000 pod starts, how many fail.
    pub fail: u32,
    /// The fault kinds of this seed. This is swarm testing: not every run has all of them.
    pub faults: Vec<Fault>,
}

/// A fault the world can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The flock falls into two sides.
    Partition,
    /// One node is cut off.
    Isolate,
    /// One direction of one link is cut.
    OneWay,
    /// Half of the nodes hear one node and the other half does not.
    Bridge,
    /// A machine loses power; its disk stays (what was synced).
    Crash,
    /// A machine loses power and its disk.
    Amnesia,
    /// Several machines lose power at once.
    MassCrash,
    /// The agent dies and starts again; pods live on.
    AgentRestart,
    /// A node stands still.
    Pause,
    /// A wall clock jumps.
    ClockJump,
    /// Much loss for a while.
    LossBurst,
    /// Long, uneven delays for a while.
    DelayBurst,
    /// A pod exits, or vanishes.
    PodTrouble,
    /// A node dies for good and is forgotten.
    Forget,
    /// Some nodes' links are clogged one after another, and unclogged in another order.
    SwizzleClog,
    /// A disk makes what it is given durable seconds later.
    SlowDisk,
    /// A machine's clocks run up to 5 % fast or slow for a while. In runs with this kind, every
    /// clock is also up to 500 ppm off.
    ClockDrift,
    /// A machine loses power in the middle of its next write.
    TornWrite,
    /// A node is stolen for a while: see [`Node::misbehave`](crate::node::Node::misbehave).
    Thief,
    /// A machine reboots in order, after moving or stopping its pods.
    Reboot,
    /// An agent restarts in order; its pods keep running.
    AgentQuit,
    /// A disk is full, and unneeded images are collected. In runs with this kind, operators import
    /// images.
    DiskFull,
    /// An operator gives the flock a new gossip key.
    KeyRotation,
    /// All machines lose power at once. In runs with this kind, some app versions never become
    /// ready.
    Blackout,
    /// All machines share one processor with busy loops, and are up to a second late.
    Overload,
}

/// Kinds of faults there are.
pub const KINDS: usize = ALL.len();

/// Append only: see [`Options::kinds`].
const ALL: [Fault; 25] = [
    Fault::Partition,
    Fault::Isolate,
    Fault::OneWay,
    Fault::Bridge,
    Fault::Crash,
    Fault::Amnesia,
    Fault::MassCrash,
    Fault::AgentRestart,
    Fault::Pause,
    Fault::ClockJump,
    Fault::LossBurst,
    Fault::DelayBurst,
    Fault::PodTrouble,
    Fault::Forget,
    Fault::SwizzleClog,
    Fault::SlowDisk,
    Fault::ClockDrift,
    Fault::TornWrite,
    Fault::Thief,
    Fault::Reboot,
    Fault::AgentQuit,
    Fault::DiskFull,
    Fault::KeyRotation,
    Fault::Blackout,
    Fault::Overload,
];

impl SeedParameters {
    /// Draws a run's options from its seed.
    #[must_use]
    pub fn draw(options: &Options) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(options.seed ^ 0x5eed_0000_0000_0001);
        let (min, max) = (options.nodes_min.max(1), options.nodes_max.max(options.nodes_min));
        // Small flocks are the rule: half of all runs have at most 8 nodes.
        let small = rng.random_bool(0.5) && min < 8;
        let nodes =
            if small { rng.random_range(min..=max.min(8)) } else { rng.random_range(min..=max) };
        let known = ALL.into_iter().take(options.kinds);
        let mut faults: Vec<Fault> = known.filter(|_| rng.random_bool(0.5)).collect();
        if faults.is_empty() {
            faults.push(Fault::Crash);
        }
        let some = |rng: &mut Xoshiro256PlusPlus, most: u32| {
            if rng.random_bool(0.5) { rng.random_range(0..=most) } else { 0 }
        };
        Self {
            nodes,
            racks: if options.racks { RACKS } else { rng.random_range(1..=nodes.min(8)) },
            fault_every_ms: rng.random_range(2_000..=15_000) * options.pace.max(1),
            operator_every_ms: rng.random_range(3_000..=20_000) * options.pace.max(1),
            loss: some(&mut rng, 100),
            duplicate: some(&mut rng, 200),
            corrupt: some(&mut rng, 50),
            latency_us: rng.random_range(200..=20_000),
            fail: some(&mut rng, 150),
            faults,
        }
    }
}
