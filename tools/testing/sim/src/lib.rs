//! The seeded simulator: whole flocks on virtual time in one process.
//!
//! A [`world::World`] holds N nodes, each the real cores in the agent's own wiring ([`node`],
//! [`wiring`]), over a simulated kernel that runs pods, a disk, and a network ([`net`]). One seed
//! draws everything: size, faults, what operators submit, every delay. Equal seeds give equal
//! traces.
//!
//! ```text
//!  safety phase: faults and operators act    liveness phase: all healed    rest
//!  invariants hold at every step             the flock must converge       nothing may start
//! ```
//!
//! Invariants ([`check`]):
//! - what runs on a node never exceeds what it has; `unique = "host"` holds;
//! - `n/<node>` and `a/<node>/…` are written and deleted by that node alone; nothing of them is
//!   left once it is forgotten;
//! - a side with at most half of the roster starts no service pod;
//! - no two pods have one address; a machine that ends in order leaves no pod behind;
//! - of an image with a name two copies stay, however full disks are;
//! - an update that was undone is not begun again, and one that has settled is not undone, also
//!   after a power cut of all nodes;
//! - no step of a key rotation leaves a node that does not hear another;
//! - a member's (generation, incarnation) never goes back at an observer;
//! - a pod of a silent agent that needs fencing has no network when it is replaced;
//! - a spec that most nodes held is never lost;
//! - what a disk said is durable is read back after a torn write, and nothing that was not whole on
//!   it;
//! - after the heal: one member view, one map, every slot exactly one ready pod of the newest
//!   template and one claim, every daemon on every node that it wants, nothing else; and then no
//!   start but to repair a spread.
//!
//! Named volumes have a scenario of their own in the same world ([`Options::volumes`]), in which
//! agents and operators run the shipped [`volume_steps`]. So do replicated ones, and racks with
//! their outages and maintenance ([`Options::racks`]).
//!
//! A set of runs fails if a fault or reaction in [`marks::REQUIRED`] never occurred, because it
//! then tested less than it claims.

pub mod check;
pub mod clock;
pub mod disk;
mod faults;
pub mod flock;
pub mod kernel;
pub mod keys;
pub mod marks;
pub mod net;
pub mod node;
pub mod operator;
pub mod options;
mod queue;
pub mod report;
pub mod volumes;
pub mod world;
pub mod year;

pub use options::Options;
pub use report::{Report, Summary};

/// A seed that once found a bug, and the options of its draw.
#[derive(Clone, Copy, Debug)]
pub struct Regression {
    pub seed: u64,
    /// See [`Options::kinds`].
    pub kinds: usize,
    /// Such as [`Options::new`] or [`Options::volumes`].
    pub scenario: fn(u64) -> Options,
}

impl Regression {
    #[must_use]
    pub fn options(self) -> Options {
        Options { kinds: self.kinds, ..(self.scenario)(self.seed) }
    }
}

const fn drawn(seed: u64, kinds: usize) -> Regression {
    Regression { seed, kinds, scenario: Options::new }
}

const fn with_volumes(seed: u64) -> Regression {
    Regression { seed, kinds: 24, scenario: Options::volumes }
}

const fn lasting(seed: u64) -> Regression {
    Regression { seed, kinds: 25, scenario: Options::lasting }
}

const fn replicated(seed: u64) -> Regression {
    Regression { seed, kinds: 25, scenario: Options::replicated }
}

const fn racks(seed: u64) -> Regression {
    Regression { seed, kinds: 25, scenario: Options::racks }
}

/// These always run, with `--nodes 3..24 --seconds 90`. A seed's n-th fault depends only on the
/// seed and n ([`world`]), so neither a new fault kind nor another datagram changes it. Seeds with
/// 14 kinds predate that rule: their flocks, kinds and rates are the original ones, their schedules
/// are not.
pub const REGRESSIONS: [Regression; 68] = [
    drawn(8, 14),
    drawn(22, 14),
    drawn(50, 14),
    drawn(60, 14),
    drawn(82, 14),
    drawn(88, 14),
    drawn(97, 14),
    drawn(185, 14),
    drawn(310, 14),
    drawn(1212, 14),
    drawn(1245, 14),
    drawn(1276, 14),
    // Records of a forgotten node stayed for 30 s after the heal.
    drawn(5113, 16),
    drawn(99, 16),
    // A lost Stop was repeated after its drain had ended.
    drawn(5133, 16),
    // Peers did not tell a wiped node of absent members, and it deleted their records.
    drawn(20038, 16),
    drawn(20294, 16),
    drawn(20327, 16),
    // A node that had forgotten a member revived it on news of a later incarnation.
    drawn(20274, 16),
    // Records of a forgotten node stayed.
    drawn(5196, 16),
    // A coordinator that missed a rollback restarted the update, and the nodes diverged.
    drawn(5169, 23),
    // A new coordinator missed that an update had settled, and rolled it back.
    drawn(9000366, 23),
    // A machine reinstalled during a key rotation used, or kept, a key that others had dropped.
    drawn(9000357, 23),
    drawn(20000587, 23),
    drawn(20001132, 23),
    // Two machines that had lost their disks and knew of nobody else.
    drawn(20000566, 23),
    // A wiped node learned of records but not of their writers, and deleted them.
    drawn(61000692, 24),
    // A claim rewritten after losing to an old tombstone was treated as gone, and its node got no
    // answer.
    drawn(72000933, 24),
    drawn(72001145, 24),
    // Only one node knew that an update had settled, and did not tell the coordinator that rolled
    // it back.
    drawn(98000153, 24),
    // After a power cut both halves of a partition had forgotten a recent leave, and each was a
    // majority.
    drawn(412254020, 24),
    with_volumes(875),
    with_volumes(1062),
    with_volumes(100215),
    // An unanswered Stop of a completed part kept its job from completing.
    with_volumes(100011),
    // A machine that was paused during its shutdown gave its pods no time to stop.
    with_volumes(200429),
    // The only other voter for a new volume lost its disk, and voted for a second one.
    with_volumes(201775),
    // A stolen node gave the id of a claim to another app, and the first claim kept its slot.
    with_volumes(300267),
    // An app was deleted while its volume had yet to follow an interrupted move.
    with_volumes(301586),
    // A deletion at a cut-off node won over a restore with a higher epoch, whose copies stayed up.
    replicated(5016),
    // A restore chose a copy that a resynchronisation had just begun to overwrite.
    replicated(5250),
    // A pod started on the directory of a conversion that nobody had signed.
    replicated(5970),
    // Such a directory and the signed one had the same epoch.
    replicated(6090),
    // A cut-off node deleted and undeleted copies that the others had replaced.
    replicated(6000),
    replicated(6214),
    // A conversion copied a volume while the pod of a deleted app was still stopping.
    replicated(6473),
    // A node refused the chunk of a spec that repeated an earlier one, and kept the old version.
    replicated(5890),
    // A refused attachment was tried again at the echo of its own record, without end.
    replicated(6495),
    // Counters of a generation that was never announced silenced a node that had lost its disk.
    with_volumes(41000301),
    // The holder of a new volume left, and its only voter had lost its disk.
    replicated(41000711),
    // A coordinator did not count a finished pod that the map listed.
    replicated(6990),
    replicated(41000282),
    // A node behind NAT refuted most suspicions in time, and stayed an app's coordinator.
    lasting(1231),
    // An update kept placing a new pod on a node whose promises could not release the old one.
    lasting(1276),
    // Two nodes had missed the death of one behind NAT, and kept it as their coordinator.
    lasting(90142),
    // One node probed a flapping one more slowly than the others, and kept it as its coordinator.
    lasting(600157),
    // A death report about a node that was reached only through others was never withdrawn.
    Regression { seed: 11295403463, kinds: 25, scenario: Options::translated },
    // The check of an image's copies believed a node that had not heard of the name's move.
    Regression { seed: 14573431099, kinds: 25, scenario: Options::releases },
    // Two drains moved volumes of one app to the same node, where only one replica could start.
    racks(21),
    racks(29),
    racks(43),
    // A pod moved to a node whose capped promises could not release the old one.
    racks(100288),
    racks(100505),
    // Three voters that all wanted to reboot kept renewing their promises to each other.
    racks(200324),
    // An agent that had just started was cleared before it knew that it votes.
    racks(200415),
    // An update stopped a ready pod without promises, because its node had just been fenced.
    racks(401493),
    // A coordinator that got a farewell late replaced the pods of the stopped agent at once.
    racks(400030),
    racks(400084),
];

#[must_use]
pub fn run(options: &Options) -> Report {
    world::World::new(options.clone()).run()
}
