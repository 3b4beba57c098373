//! Three racks under outages and maintenance at the same time (ADR 051).
//!
//! ```text
//!  deploy ─▶ outages and operators ─▶ heal ─▶ maintenance that must end ─▶ repairs ─▶ rest
//! ```
//!
//! The rules are in [`gate`], [`spread`] and [`voters`]. They read the machines, and take their
//! budgets and skews from the seed, not from the scheduler. The checks of the
//! [`ledger`](super::ledger) apply too.

mod gate;
mod maintenance;
mod operators;
mod outages;
mod spread;
mod voters;
mod workload;

use std::sync::Arc;

use rand::RngExt;
use sched::Owner;
use sched::spec::Demand;
use sched::volume::replicated::REPLACE_AFTER_LABEL;

use super::Event;
use super::commands::Action;
use crate::check;
use crate::marks::{NOT_WHOLE, SPREAD, VOTERS};
use crate::report::Report;
use crate::world::{Ev, OPERATIONS, S, World};

/// Machine `i` is in rack `i % RACKS`.
pub(crate) const RACKS: usize = 3;
/// Commands poll their nodes at this interval.
const TICK_US: u64 = S / 4;
/// The time to get whole. After a restart of all machines, apps wait for up to two minutes.
const WHOLE_US: u64 = 300 * S;
/// The time for all repairs, which go one replica at a time after 30 s of calm.
const REPAIR_US: u64 = 400 * S;
/// Longer than the calm that a repair waits for, so that one too many would show.
const REST_US: u64 = 45 * S;

/// The state of the scenario; empty in others.
#[derive(Default)]
pub(super) struct Scenario {
    apps: Vec<workload::App>,
    /// All nodes have that setting.
    auto_rebalance: bool,
    outages: outages::Outages,
    operators: operators::Operators,
    jobs: Vec<maintenance::Job>,
    gate: gate::Gate,
    voters: voters::Voters,
}

impl Scenario {
    pub(super) fn owners(&self) -> impl Iterator<Item = Owner> {
        self.apps.iter().flat_map(workload::App::owners)
    }
}

fn rack_of(node: usize) -> usize {
    node % RACKS
}

impl World {
    /// Runs this scenario instead of the general one.
    pub(in crate::world) fn run_racks(mut self) -> Report {
        self.drawing(OPERATIONS, 0, Self::draw_racks);
        self.deploy_on_racks();
        self.require(NOT_WHOLE, WHOLE_US, Self::racks_are_whole);
        self.calm = false;
        self.drawing(OPERATIONS, u64::MAX, |world| {
            for event in [Ev::Fault, Ev::Operator] {
                let after_us = world.rng.random_range(0..15 * S);
                world.queue.push(world.now + after_us, event);
            }
        });
        self.advance(self.now + self.options.safety_s * S);
        // The operators are interrupted, so their leases have to run out.
        self.shared.racks.jobs.clear();
        self.heal_all();
        self.machines.iter().for_each(|m| m.store.disk.cut_at(usize::MAX));
        let healed_us = self.now;
        self.require(NOT_WHOLE, WHOLE_US, Self::racks_are_whole);
        let healed_ms = (self.now - healed_us) / 1000;
        self.drawing(OPERATIONS, u64::MAX - 1, Self::begin_healthy_maintenance);
        self.require(NOT_WHOLE, WHOLE_US + maintenance::HEALTHY_US, Self::racks_are_whole);
        self.require(SPREAD, REPAIR_US, Self::spreads_hold);
        self.require(VOTERS, REPAIR_US, Self::voters_are_apart);
        self.require(NOT_WHOLE, WHOLE_US, Self::racks_are_whole);
        self.rest();
        self.require(SPREAD, 0, Self::spreads_hold);
        self.require(VOTERS, 0, Self::voters_are_apart);
        self.into_report(healed_ms)
    }

    fn draw_racks(&mut self) {
        // A start that fails backs off for minutes, which would only make each seed longer.
        self.drawn.fail = 0;
        self.shared.racks = Scenario {
            apps: workload::draw(&mut self.rng),
            outages: outages::Outages::draw(&mut self.rng),
            operators: operators::Operators::draw(&mut self.rng),
            auto_rebalance: self.rng.random_ratio(1, 4),
            gate: gate::Gate::new(self.machines.len()),
            ..Scenario::default()
        };
        for machine in &mut self.machines {
            machine.record.auto_rebalance = self.shared.racks.auto_rebalance;
            Arc::make_mut(&mut machine.record.features).insert(Demand::Drbd.feature(), 1);
            let label = (REPLACE_AFTER_LABEL.to_owned(), format!("{}s", voters::REPLACE_AFTER_S));
            let labels = machine.record.labels.iter().map(|(k, v)| (k.to_owned(), v.to_owned()));
            machine.record.labels = labels.chain([label]).collect();
        }
    }

    fn deploy_on_racks(&mut self) {
        self.calm = true;
        self.boot_all();
        for event in [Event::Tick, Event::ReplicaTick, Event::RackTick] {
            self.later(0, event);
        }
        let apps = self.shared.racks.apps.iter().map(|app| Action::Submit(app.version()));
        self.begin_command(0, 0, apps.chain([Action::Convert(2)]).collect());
    }

    pub(super) fn tick_racks(&mut self) {
        self.note_failures();
        self.note_absences();
        self.poll_jobs();
        self.later(TICK_US, Event::RackTick);
    }

    /// Runs until `check` passes, and reports a violation of this kind if that takes too long.
    fn require(
        &mut self,
        kind: &'static str,
        within_us: u64,
        check: fn(&Self) -> Result<(), String>,
    ) {
        let (deadline_us, mut last) = (self.now + within_us, String::new());
        while self.violations.is_empty() {
            let Err(deviation) = check(self) else { return };
            if self.now >= deadline_us {
                return self.breach(kind, &format!("after {} s, {deviation}", within_us / S));
            }
            if self.options.verbose && deviation != last {
                println!("{:>8} {kind}: {deviation}", self.now / 1000);
            }
            last = deviation;
            self.advance(self.now + S);
        }
    }

    /// Whether no command runs, all nodes agree, and all apps and the replicated volume are well.
    fn racks_are_whole(&self) -> Result<(), String> {
        if !self.shared.commands.is_empty() || !self.shared.racks.jobs.is_empty() {
            return Err("a command is running".into());
        }
        let flock = self.snapshots()?;
        check::agreement(&flock)?;
        let (agent, sched) = (flock[0].node, &flock[0].node.sched);
        let is_cordoned = |name: &&str| sched.record_of(name).is_none_or(|it| it.cordoned());
        if let Some(name) = flock.iter().map(|it| it.name).find(is_cordoned) {
            return Err(format!("{name} is cordoned"));
        }
        let specs = Vec::from_iter(sched.apps().filter_map(|status| status.spec));
        if specs.len() <= self.shared.racks.apps.len() {
            return Err("an app is missing".into());
        }
        let pods = specs.iter().try_for_each(|spec| self.inspect_pods(sched, spec));
        pods.and_then(|()| self.inspect_replicated(agent)).map_err(|it| it.to_string())
    }

    /// Checks that nothing keeps moving. Repairs that the rules do not demand may still be due: of
    /// copies over rows, and of soft spreads with `auto_rebalance`.
    fn rest(&mut self) {
        let deadline_us = self.now + REPAIR_US;
        while self.violations.is_empty() {
            let (starts, replacements) = (self.starts, self.shared.racks.voters.replacements);
            self.advance(self.now + REST_US);
            let (starts, is_late) = (self.starts - starts, self.now >= deadline_us);
            let has_new_member = self.shared.racks.voters.replacements != replacements;
            if starts > 0 && (is_late || !self.shared.racks.auto_rebalance) {
                self.breach(SPREAD, &format!("{starts} pods started at rest"));
            } else if has_new_member && is_late {
                self.breach(VOTERS, "members keep being replaced");
            } else if starts == 0 && !has_new_member {
                return;
            }
        }
    }

    fn nodes_of(&self, rack: usize) -> Vec<usize> {
        (rack..self.machines.len()).step_by(RACKS).collect()
    }
}
