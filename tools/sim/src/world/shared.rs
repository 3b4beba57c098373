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

mod agents;
mod apps;
mod commands;
mod ledger;
mod operators;
mod repair;

use std::collections::BTreeMap;

use rand::RngExt;
use sched::{Owner, PodObservation};
use storage::volumes::slots::MovePlan;

use super::{Ev, S, World};
use crate::report::Report;
use crate::volumes::mover::Step;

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
    Command(commands::Command),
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
    Mover(Step),
    Publish,
    /// Complete a sync of the log.
    SyncLog(u64),
    /// Tell the scheduler about a pod.
    Report {
        claim: String,
        observed: PodObservation,
    },
    Create(agents::Request),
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
    /// The answers to creation requests, by ticket.
    answers: BTreeMap<u64, agents::Answer>,
    /// Commands that have not ended.
    commands: usize,
}

impl World {
    /// Runs this scenario instead of the general one.
    pub(super) fn run_volumes(mut self) -> Report {
        let (mut faults_us, mut rest_us) = (self.options.safety_s * S, self.options.rest_s * S);
        self.drawn.operator_every_ms /= 4;
        if self.options.seed.is_multiple_of(LONG_ONE_OF) {
            faults_us *= LONG_FACTOR;
            rest_us = LONG_REST_US;
            self.drawn.fault_every_ms *= LONG_FACTOR / 3;
            self.drawn.operator_every_ms *= LONG_FACTOR;
        }
        self.boot_all();
        self.later(0, Event::Tick);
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
            Event::Command(command) => self.continue_command(command),
            Event::Agent { node, life, work } => self.work(node, life, work),
            Event::JobEnds { node, boot, claim, start } => {
                if self.pod_is(node, boot, &claim, start) {
                    self.end_job(node, claim);
                }
            }
        }
    }
}
