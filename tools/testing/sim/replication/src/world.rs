//! One volume on four machines, with the shipped [`Replica`] on each, on virtual time.

use std::collections::VecDeque;

use rand::RngExt as _;
use replication::register::{Body, Message, Votes};
use replication::{Disk, Durable, Input, Layout, Link, Member, Output, Peer, Replica};

use crate::drbd::Files;
use crate::machine::Gossip;
use crate::racks::Racks;
use crate::volume::Volume;

pub(crate) const NODES: usize = 4;
/// One second.
pub(crate) const S: u64 = 1_000_000;
const TICK_US: u64 = S / 10;
const FAULTS_US: u64 = 240 * S;
/// The time for a repair: longer than a primary waits for a machine that is down.
const REPAIR_US: u64 = 600 * S;

/// A rule that a run can leave out, by breaking what it relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// 1: the primary does not freeze.
    PrimarySwaps,
    /// 2: a secondary is promoted without a swap.
    SecondarySwaps,
    /// 3: a copy that is still catching up counts as in sync.
    InSync,
    /// 4: a reboot or a detach goes unnoticed.
    AttachIds,
    /// 5: a deposed primary's pod outlives its device.
    KillFirst,
    /// 6: a restarted primary connects to a current secondary.
    Yield,
    /// 7: a primary without a disk goes on with an inconsistent peer.
    FreezeWithoutData,
}

impl Rule {
    /// In the order of their numbers.
    pub const ALL: [Self; 7] = [
        Self::PrimarySwaps,
        Self::SecondarySwaps,
        Self::InSync,
        Self::AttachIds,
        Self::KillFirst,
        Self::Yield,
        Self::FreezeWithoutData,
    ];
}

/// What has happened in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    pub faults: u64,
    /// Machines or disks that were lost for good.
    pub losses: u64,
    pub writes: u64,
    /// Acknowledged writes that two faults at once may have taken.
    pub writes_at_risk: u64,
    pub failovers: u64,
    pub resyncs: u64,
    /// Working members that were moved to another rack.
    pub witness_moves: u64,
    pub copy_moves: u64,
    pub planned_absences: u64,
}

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A write was acknowledged on a copy that lacks an earlier one, which another copy took.
    TwoWriters,
    /// A pod started on a copy that lacks an acknowledged write.
    LostWrite,
    /// After the faults no pod writes.
    Unavailable,
    /// After the faults there are not two current copies of the full size, and a witness.
    Degraded,
    /// A member was replaced during its planned absence.
    ReplacedWhileAway,
    /// After the faults two voters share a rack, or the layout keeps changing.
    Spread,
}

pub(crate) struct World {
    pub(crate) volume: Volume,
    /// The longest delay of a message.
    pub(crate) delay_us: u64,
    /// A machine that never returns.
    pub(crate) lost: Option<usize>,
    pub(crate) size_bytes: u64,
    /// `None` if the machines have no labels.
    pub(crate) racks: Option<Racks>,
    /// Arrival, sender, receiver.
    network: Vec<(u64, usize, usize, Message)>,
    gossip: [VecDeque<Gossip>; NODES],
    has_trace: bool,
}

pub(crate) fn name(at: usize) -> String {
    format!("n{at}")
}

pub(crate) fn index(name: &str) -> usize {
    name[1..].parse().unwrap_or_default()
}

/// Runs one seed. With `has_trace`, it prints each action and layout.
#[must_use]
pub fn run(seed: u64, without: Option<Rule>, has_trace: bool) -> (Marks, Option<Violation>) {
    let mut world = World::new(seed, without, has_trace);
    // Half of the flocks have three machines.
    world.lost = world.volume.rng.random_bool(0.5).then_some(NODES - 1);
    world.volume.machines[NODES - 1].is_off = world.lost.is_some();
    play(&mut world)
}

/// Runs one seed on machines in three racks, and then takes racks away.
#[must_use]
pub fn run_in_racks(seed: u64, has_trace: bool) -> (Marks, Option<Violation>) {
    let mut world = World::new(seed, None, has_trace);
    world.racks = Some(Racks::new(&mut world.volume.rng));
    if let (_, Some(violation)) = play(&mut world) {
        return (world.volume.marks, Some(violation));
    }
    // A volume that has lost too much waits for an operator.
    if world.volume.violation.take().is_none() && world.lost.is_none() {
        world.play_racks();
    }
    (world.volume.marks, world.volume.violation)
}

/// Injects random faults, and then lets the volume recover.
fn play(world: &mut World) -> (Marks, Option<Violation>) {
    let rate = [0.003, 0.01, 0.04][world.volume.rng.random_range(0..3)];
    world.volume.has_caches = world.volume.rng.random_bool(0.25);
    world.volume.resync_us_max = [8, 8, 90][world.volume.rng.random_range(0..3)] * S;
    let mut end_us = FAULTS_US;
    while world.volume.now_us < end_us && world.volume.violation.is_none() {
        if world.volume.rng.random_bool(0.001)
            && let Some(must_recover) = world.lose_machine()
        {
            let start_us = world.volume.now_us;
            world.settle();
            let waits = matches!(
                world.volume.violation,
                Some(Violation::Unavailable | Violation::Degraded)
            );
            if waits && !must_recover {
                return (world.volume.marks, None);
            }
            end_us += world.volume.now_us - start_us;
        } else if world.volume.rng.random_bool(rate) {
            world.inject_fault();
        }
        world.repair(false);
        world.tick();
    }
    world.settle();
    (world.volume.marks, world.volume.violation)
}

impl World {
    fn new(seed: u64, without: Option<Rule>, has_trace: bool) -> Self {
        let mut volume = Volume { without, ..Volume::new(seed, NODES) };
        let me = Member { node: name(0), token: 1, port: 0 };
        let votes = Votes::new(me.clone(), Layout::first(me, 1, 1));
        volume.machines[0].votes = Some(Durable { votes, isolated_until: 0 });
        volume.machines[0].files = Some(Files { number: 1, bytes: 1, ..Files::default() });
        Self {
            volume,
            delay_us: S / 20,
            lost: None,
            size_bytes: 1,
            racks: None,
            network: Vec::new(),
            gossip: Default::default(),
            has_trace,
        }
    }

    /// Ends all faults, and waits until the volume is written and redundant.
    pub(crate) fn settle(&mut self) {
        self.repair(true);
        let start_us = self.volume.now_us;
        let is_written = |world: &Self| world.volume.last_write.1 + 2 * S > world.volume.now_us;
        while self.volume.violation.is_none() && self.volume.now_us < start_us + REPAIR_US {
            self.tick();
            if self.volume.now_us > start_us + 30 * S && is_written(self) && self.is_redundant() {
                return;
            }
        }
        let violation = if self.volume.last_write.1 + 10 * S > self.volume.now_us {
            Violation::Degraded
        } else {
            Violation::Unavailable
        };
        self.volume.violation.get_or_insert(violation);
    }

    fn is_redundant(&self) -> bool {
        let machine = &self.volume.machines[self.volume.last_write.0];
        let Some(layout) = machine.replica.as_ref().map(Replica::layout) else { return false };
        let is_complete = |copy: &replication::DataCopy| {
            let machine = &self.volume.machines[index(&copy.member.node)];
            machine.report.as_ref().is_some_and(|report| report.can_serve)
                && machine
                    .files
                    .as_ref()
                    .is_some_and(|own| own.writes.is_superset(&self.volume.acknowledged))
        };
        let votes = |voter: &&Member| {
            self.volume.machines[index(&voter.node)]
                .replica
                .as_ref()
                .is_some_and(|own| own.me() == *voter)
        };
        let machines = NODES - usize::from(self.lost.is_some());
        layout.is_redundant()
            && layout.copies().all(is_complete)
            && layout.voters().filter(votes).count() == machines.min(3)
            && machine.device().resource.is_some_and(|own| own.open_bytes == self.size_bytes)
    }

    /// Whether gossip, which can go through a third machine, sees a machine as alive.
    fn is_live(&self, from: usize, to: usize) -> bool {
        let both = |one, other| {
            one == other || (self.volume.reaches(one, other) && self.volume.reaches(other, one))
        };
        (0..NODES).any(|third| both(from, third) && both(third, to))
    }

    pub(crate) fn tick(&mut self) {
        self.volume.now_us += TICK_US;
        let (now_us, first) = (self.volume.now_us, self.volume.rng.random_range(0..NODES));
        for at in (0..NODES).map(|step| (first + step) % NODES) {
            if self.volume.machines[at].runs(now_us) {
                self.volume.run(at);
                if now_us >= self.volume.machines[at].agent_us {
                    self.run_agent(at);
                }
            }
            while self.gossip[at].get(1).is_some_and(|(at_us, _)| *at_us <= now_us) {
                self.gossip[at].pop_front();
            }
        }
        self.count_moves();
        if self.volume.without == Some(Rule::SecondarySwaps) {
            self.volume.promote_unasked();
        }
        if now_us.is_multiple_of(S) {
            self.schedule();
        }
    }

    /// A scheduler that keeps one pod where the volume can be served. It cannot stop pods on
    /// machines that it does not reach.
    fn schedule(&mut self) {
        let from = self.volume.rng.random_range(0..NODES);
        let live: Vec<usize> = (0..NODES)
            .filter(|at| {
                self.volume.machines[*at].runs(self.volume.now_us) && self.is_live(from, *at)
            })
            .collect();
        let serves =
            |at: &usize| self.volume.machines[*at].report.as_ref().is_some_and(|own| own.can_serve);
        let best = live.iter().copied().filter(serves).max_by_key(|at| {
            (self.volume.machines[*at].pod_runs, self.volume.machines[*at].has_pod, *at ^ from)
        });
        if let Some(best) = best {
            live.into_iter().for_each(|at| self.volume.machines[at].has_pod = at == best);
        }
    }

    /// Does what the agent's thread for a volume does in one turn.
    fn run_agent(&mut self, at: usize) {
        if let Some(action) = self.volume.machines[at].late_action.take() {
            self.volume.act(at, action);
        }
        let (now_us, mut out) = (self.volume.now_us, Output::default());
        let arrived = self.network.extract_if(.., |packet| packet.2 == at && packet.0 <= now_us);
        let arrived: Vec<_> = arrived.collect();
        let peers: Vec<Peer> =
            (0..NODES).filter(|peer| *peer != at).map(|peer| self.peer(at, peer)).collect();
        let spread_move = self.offer(at, &peers);
        let (token, machine) = (self.volume.rng.random(), &mut self.volume.machines[at]);
        let mut replica =
            machine.replica.take().or_else(|| machine.votes.clone().map(Replica::new));
        for (_, from, _, message) in arrived {
            if replica.is_none() && message.body == Body::Invite {
                let votes =
                    Votes::new(Member { node: name(at), token, port: 0 }, message.layout.clone());
                replica = Some(Replica::new(Durable { votes, isolated_until: 0 }));
            }
            replica
                .iter_mut()
                .for_each(|own| own.receive(now_us, &name(from), message.clone(), &mut out));
        }
        let mut device = machine.device();
        if let Some(own) =
            device.resource.as_mut().filter(|_| self.volume.without == Some(Rule::InSync))
        {
            // A copy that has met its peer once passes for up to date.
            if own.link == Link::Resyncing {
                (own.link, own.peer_disk) = (Link::Connected, Disk::UpToDate);
            }
            own.disk = if own.disk == Disk::Inconsistent { Disk::UpToDate } else { own.disk };
        }
        if let Some(replica) = &mut replica {
            let nodes: Vec<String> =
                peers.iter().filter(|peer| peer.is_live).map(|peer| peer.node.clone()).collect();
            let input = Input {
                now_us,
                device,
                is_wanted: machine.has_pod,
                size_bytes: self.size_bytes,
                peers: &peers,
                copy_nodes: &nodes,
                witness_nodes: &nodes,
                is_misplaced: false,
                spread_move: spread_move.as_ref(),
            };
            replica.step(&input, &mut out);
        }
        let durable = replica.as_ref().map(Replica::durable);
        if durable != machine.votes && machine.has_failed_disk {
            replica = machine.votes.clone().map(Replica::new);
            out = Output {
                action: out.action.filter(|own| *own == replication::Action::Down),
                ..Output::default()
            };
        } else {
            let epoch = |votes: &Option<Durable>| votes.as_ref().map(|own| own.votes.layout.epoch);
            if self.has_trace && epoch(&durable) != epoch(&machine.votes) {
                println!("{now_us} n{at} {:?}", replica.as_ref().map(Replica::layout));
            }
            machine.votes = durable;
        }
        let report = replica.as_ref().and_then(|own| own.report(now_us, &device));
        if report != machine.report {
            machine.report.clone_from(&report);
            self.gossip[at]
                .push_back((now_us + self.volume.rng.random_range(0..=self.delay_us + S), report));
        }
        machine.replica = replica;
        self.finish_turn(at, out);
    }

    fn peer(&self, at: usize, peer: usize) -> Peer {
        let known = self.gossip[peer].front().filter(|(at_us, _)| *at_us <= self.volume.now_us);
        let mut report = known.and_then(|(_, report)| report.clone());
        report.iter_mut().for_each(|it| it.is_current &= self.volume.without != Some(Rule::Yield));
        let is_away = self.racks.as_ref().is_some_and(|racks| racks.is_away(peer));
        let is_live = self.is_live(at, peer);
        Peer { node: name(peer), is_live, replace_after_ms: None, is_away, report }
    }

    fn finish_turn(&mut self, at: usize, out: Output) {
        for (to, message) in out.messages {
            let copies = if self.volume.reaches(at, index(&to)) {
                [1, 1, 1, 1, 0, 2][self.volume.rng.random_range(0..6)]
            } else {
                0
            };
            for _ in 0..copies {
                let arrival_us =
                    self.volume.now_us + self.volume.rng.random_range(0..=self.delay_us);
                self.network.push((arrival_us, at, index(&to), message.clone()));
            }
        }
        let Some(action) = out.action else { return };
        if self.has_trace {
            println!(
                "{} n{at} {action:?} {:?}",
                self.volume.now_us,
                self.volume.machines[at].device()
            );
        }
        // A slow agent acts on what it saw seconds ago.
        if self.volume.now_us < FAULTS_US && self.volume.rng.random_bool(0.1) {
            self.volume.machines[at].late_action = Some(action);
            self.volume.machines[at].agent_us =
                self.volume.now_us + self.volume.rng.random_range(0..15 * S);
        } else {
            self.volume.act(at, action);
        }
    }
}
