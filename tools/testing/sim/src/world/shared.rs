//! Named volumes under all faults: racing deployments, group moves, restores and deletions.
//!
//! ```text
//!  racing first deployments ─▶ faults and operators ─▶ heal ─▶ repair ─▶ deploy all ─▶ rest
//! ```
//!
//! The checks read the disks, not the nodes' views ([`ledger`]):
//! - no two usable copies of a volume exist, unless an operator gave one up;
//! - no pod starts on a volume that lacks an acknowledged write, with the same exception;
//! - no two pods of a replica write to one volume at once, unless `max_surge` allows it;
//! - after the heal every group is on one node, and every app whose volumes exist is ready
//!   ([`repair`]).
//!
//! With [`Options::replicated`](crate::Options::replicated), one more volume is converted, fails
//! over, and is overridden and deleted ([`replicated`]). The scenario of [`racks`] builds on both.

mod agents;
mod apps;
mod commands;
mod connection;
mod handlers;
mod ledger;
mod operators;
mod racks;
mod repair;
mod replicas;
mod replicated;

use std::rc::Rc;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use rand::RngExt;
use sched::spec::Demand;
use sched::{Owner, PodObservation};
use storage::volumes::slots::MovePlan;

pub(crate) use racks::RACKS;

use super::{Ev, S, World};
use crate::report::Report;
use crate::volumes::tasks::{self, Executor, Task};

/// Pods write, and agents look for due work, at this interval.
const TICK_US: u64 = S / 2;
/// One of this many seeds lasts [`LONG_FACTOR`] times as long, and then rests for
/// [`LONG_REST_US`], so that old copies expire in it.
const LONG_ONE_OF: u64 = 16;
const LONG_FACTOR: u64 = 12;
const LONG_REST_US: u64 = 620 * S;
/// The operator looks at the healed flock at this interval.
const REPAIR_US: u64 = 2 * S;
/// The time to converge. Failed starts back off for up to 90 s, a failed move for 30 s, and a
/// repair may need several of each.
const LIVENESS_US: u64 = 400 * S;

/// A scheduled event of this scenario.
pub(crate) enum Event {
    Tick,
    ReplicaTick,
    RackTick,
    StoreOperator,
    Task(Task),
    /// Work of the agent that had this [`life`](crate::volumes::Store::life).
    Agent {
        node: usize,
        life: u64,
        work: Work,
    },
    JobEnds {
        node: usize,
        boot: u64,
        claim: String,
        start: u64,
    },
}

/// What an agent does later.
pub(crate) enum Work {
    Publish,
    /// Complete a sync of the log.
    SyncLog(u64),
    /// Tell the scheduler about a pod.
    Report {
        claim: String,
        observed: PodObservation,
    },
}

/// The state of the scenario; empty in others.
#[derive(Default)]
pub(crate) struct Scenario {
    apps: Vec<apps::App>,
    /// The operators' choices for the local volumes, which every submission of their app repeats.
    files: BTreeMap<u32, (u64, String)>,
    ledgers: BTreeMap<Owner, ledger::Ledger>,
    /// The moves of groups whose handover has begun, each with its source.
    handovers: Vec<(usize, MovePlan)>,
    executor: Option<Rc<Executor<World>>>,
    /// The numbers of the commands that have not ended.
    commands: BTreeSet<u64>,
    last_command: u64,
    /// The last one on the replicated volume.
    store_command: u64,
    /// The hashes of the volume records that a node has accepted.
    signatures: BTreeSet<u64>,
    sets: BTreeMap<u64, replicas::ReplicaSet>,
    /// The claims whose pods have failed for want of their replicated volume.
    pub(super) without_device: BTreeSet<String>,
    /// When the operator of the healed flock loses patience with the replicated volume.
    override_us: Option<u64>,
    racks: racks::Scenario,
}

impl World {
    /// Runs this scenario instead of the general one.
    pub(super) fn run_volumes(mut self) -> Report {
        let (mut faults_us, mut rest_us) = (self.options.safety_s * S, self.options.rest_s * S);
        self.drawn.operator_every_ms /= if self.options.replicated { 1 } else { 4 };
        if self.options.seed.is_multiple_of(LONG_ONE_OF) && !self.options.replicated {
            faults_us *= LONG_FACTOR;
            rest_us = LONG_REST_US;
            self.drawn.fault_every_ms *= LONG_FACTOR / 3;
            self.drawn.operator_every_ms *= LONG_FACTOR;
        }
        for machine in self.machines.iter_mut().filter(|_| self.options.replicated) {
            Arc::make_mut(&mut machine.record.features).insert(Demand::Drbd.feature(), 1);
        }
        self.boot_all();
        self.later(0, Event::Tick);
        if self.options.replicated {
            self.begin_replicated();
        }
        self.drawing(super::OPERATIONS, 0, |world| {
            world.shared.apps = apps::draw(&mut world.rng);
            world.first_deployments();
            for event in [Ev::Fault, Ev::Operator] {
                let after_us = world.rng.random_range(0..20 * S);
                world.queue.push(world.now + after_us, event);
            }
        });
        self.advance(self.now + faults_us);
        self.heal_all();
        self.machines.iter().for_each(|m| m.store.disk.cut_at(usize::MAX));
        let healed_us = self.now;
        self.converge(true);
        let healed_ms = (self.now - healed_us) / 1000;
        self.deploy_all();
        self.converge(true);
        self.advance(self.now + rest_us);
        self.converge(false);
        self.into_report(healed_ms)
    }

    /// Runs until nothing deviates, with or without an operator's help.
    fn converge(&mut self, repairs: bool) {
        let deadline_us = self.now + LIVENESS_US;
        while self.violations.is_empty() {
            let Err(deviation) = self.inspect() else { return };
            if self.options.verbose {
                println!("{:>8} not whole: {deviation}", self.now / 1000);
            }
            if self.now >= deadline_us {
                return self.violate(format!("not whole after the heal: {deviation}"));
            }
            if repairs {
                self.repair(deviation);
            }
            self.advance(self.now + REPAIR_US);
        }
    }

    fn later(&mut self, after_us: u64, event: Event) {
        self.queue.push(self.now + after_us, Ev::Volumes(Box::new(event)));
    }

    pub(super) fn volume_event(&mut self, event: Event) {
        match event {
            Event::Tick => {
                (0..self.machines.len()).for_each(|node| self.tick(node));
                self.note_signatures();
                self.later(TICK_US, Event::Tick);
            }
            Event::ReplicaTick => {
                self.tick_replicas();
                self.later(replicas::TICK_US, Event::ReplicaTick);
            }
            Event::RackTick => self.tick_racks(),
            Event::StoreOperator if self.calm => {}
            Event::StoreOperator => self.operate_replicated(),
            Event::Task(task) => tasks::poll(self, task),
            Event::Agent { node, life, work } => self.work(node, life, work),
            Event::JobEnds { node, boot, claim, start } => {
                if self.pod_is(node, boot, &claim, start) {
                    self.end_job(node, claim);
                }
            }
        }
    }
}
