//! A slot's volume on virtual time: dumps, accidents, restores, moves and drains, with power cuts
//! at any disk operation.
//!
//! Each node runs the shipped scheduler, volume state machine ([`storage::volumes::slots`]) and
//! on-disk handover ([`storage::volumes::mark`]). Gossip has its own simulation; here every record
//! reaches all nodes quickly.
//!
//! ```text
//!  writes and dumps ─▶ accident ─▶ restore ─▶ six moves and drains ─▶ more dumps ─▶ next accident
//! ```
//!
//! Invariants: moves lose no copy from before an accident, and one good copy stays however many
//! follow. Only the app's program changes restored files. Old copies of moved files are deleted
//! eventually.

mod flock;
mod mover;

use rand::RngExt;
use sim::volumes::mover::{Flock as _, order_move};
use sim::volumes::{name, text};
use storage::volumes::mark::{self, State};

use flock::{Flock, HOUR_US, MINUTE_US, S};

/// The default seeds; they take a few CPU seconds.
const SEEDS: std::ops::Range<u64> = 0..40;
/// Accidents in a run.
const ACCIDENTS: u64 = 2;
/// Moves and drains after each.
const MOVES: u64 = 6;
/// Scheduled copies that are kept.
const KEEP: usize = 2;
/// File operations of a move, at most: the power goes before any of them.
const OPERATIONS: usize = 24;

/// A deliberate bug, to show that the checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InjectedBug {
    /// The time of the last copy stays with the node that made it.
    Schedule,
    /// Copies of all histories count alike.
    Retention,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
struct Report {
    /// Moves that came to their end.
    moves: u64,
    power_cuts: u64,
    /// Scheduled copies.
    copies: u64,
    /// Copies from before an accident that are gone.
    lost: u64,
    /// Restored files that anything but their program changed.
    changed: u64,
    violations: Vec<String>,
}

/// A copy from before an accident.
#[derive(Clone, Debug)]
struct OldCopy {
    node: usize,
    since_ms: u64,
    dump: String,
}

/// Runs one seed.
fn run(seed: u64, broken: Option<InjectedBug>, verbose: bool) -> Report {
    let mut flock = Flock::new(seed, broken, verbose);
    flock.run(10 * S);
    flock.submit(false, None);
    if flock.home(MINUTE_US).is_none() {
        flock.violate("it never starts".into());
    }
    for accident in 0..ACCIDENTS {
        if !flock.report.violations.is_empty() {
            break;
        }
        flock.accident(accident);
    }
    flock.report
}

impl Flock {
    fn accident(&mut self, number: u64) {
        // A database lives, and is dumped each hour.
        for hour in 0..KEEP as u64 + 1 {
            let rows = format!("{} rows of life {number}, hour {hour}", 1000 + hour);
            self.write_database(&rows);
            self.idle(HOUR_US);
        }
        let Some(home) = self.home(MINUTE_US) else {
            return self.violate("it does not run before the accident".into());
        };
        // The accident loses either the machine or its data.
        let machine = number == 0 && self.rng.random();
        if machine {
            self.machines[home].gone = true;
            self.power_cut(home);
        } else {
            self.write_database("EMPTY");
            self.submit(true, None);
        }
        self.run(20 * S);
        let before = self.copies();
        let good = before.iter().filter(|copy| copy.dump.contains(&format!("life {number}")));
        let Some(newest) = good.max_by_key(|copy| copy.since_ms).cloned() else {
            return self.violate(format!("nothing was copied before accident {number}"));
        };
        self.restore(&newest);
        if self.home(MINUTE_US).is_none() {
            return self.violate("it does not run after its restore".into());
        }
        let restored_us = self.now;
        for _ in 0..MOVES {
            self.move_once();
            self.check(&before, restored_us, &newest);
        }
        // What is dumped from now on is what its program has made of the restore.
        for _ in 0..2 * KEEP + 1 {
            self.idle(HOUR_US);
        }
        let now = self.copies();
        let stays = |copy: &OldCopy| now.iter().any(|kept| kept.dump == copy.dump);
        if !stays(&newest) {
            self.report.lost += 1;
            self.violate(format!("no good copy from before accident {number} is left: {now:?}"));
        }
        let old = self.old_copies();
        if !old.is_empty() {
            self.violate(format!("files that moved on hours ago still lie on {old:?}"));
        }
    }

    /// A move or a drain; the power of a node may go at any file operation.
    fn move_once(&mut self) {
        let Some(from) = self.home(5 * MINUTE_US) else {
            return self.violate("it does not run any more".into());
        };
        if self.rng.random_ratio(3, 4) {
            let victim = self.rng.random_range(0..self.machines.len());
            let victim = if self.rng.random() { from } else { victim };
            let operation = self.rng.random_range(0..OPERATIONS);
            self.store(victim).disk.cut_at(operation);
        }
        if self.rng.random() {
            // The node refuses while it makes a copy.
            let owner = self.owner.clone();
            let _ = order_move(self, from, &owner, None);
            self.run(20 * S);
        } else {
            self.drain(from, true);
            self.run(20 * S);
            self.drain(from, false);
        }
        self.run(20 * S);
        for machine in &self.machines {
            machine.store.disk.cut_at(usize::MAX);
        }
    }

    fn check(&mut self, before: &[OldCopy], restored_us: u64, restored: &OldCopy) {
        let Some(home) = self.home(5 * MINUTE_US) else {
            return self.violate("it does not run any more after a move".into());
        };
        // All machines but a lost one are back.
        self.run(30 * S);
        let now = self.copies();
        for copy in before {
            let same = |kept: &&OldCopy| kept.node == copy.node && kept.since_ms == copy.since_ms;
            if now.iter().find(same).is_none_or(|kept| kept.dump != copy.dump) {
                self.report.lost += 1;
                self.violate(format!("{} has lost a copy: {copy:?}", name(copy.node)));
            }
        }
        let dump = self.read(home, "dump/all");
        if self.now < restored_us + HOUR_US && dump.as_ref() != Some(&restored.dump) {
            self.report.changed += 1;
            self.violate(format!("{} was restored and is {dump:?}", restored.dump));
        }
    }

    /// All copies that nodes have, in order.
    fn copies(&self) -> Vec<OldCopy> {
        let mut copies = Vec::new();
        for (node, machine) in self.machines.iter().enumerate().filter(|(_, m)| m.up) {
            for (path, mark) in self.places.all_retained(&machine.store.disk) {
                let dump = text(&machine.store.disk, &path.join("dump/all"));
                if let (State::Copy { .. }, Some(dump)) = (&mark.state, dump) {
                    copies.push(OldCopy { node, since_ms: mark.since_ms, dump });
                }
            }
        }
        copies
    }

    /// Nodes that have files which were moved on.
    fn old_copies(&self) -> Vec<String> {
        let mut on = Vec::new();
        for (node, machine) in self.machines.iter().enumerate().filter(|(_, m)| m.up) {
            let home = mark::read(&machine.store.disk, &self.places.home()).ok().flatten();
            let mut marks: Vec<_> = home.into_iter().collect();
            marks.extend(
                self.places.all_retained(&machine.store.disk).into_iter().map(|(_, mark)| mark),
            );
            if marks.iter().any(|mark| matches!(mark.state, State::MovedOn { .. })) {
                on.push(name(node));
            }
        }
        on
    }

    /// What `quelea volume restore` does.
    fn restore(&mut self, copy: &OldCopy) {
        let (node, now_ms) = (copy.node, self.now_ms());
        let owner = self.owner.clone();
        let epoch = match self.decide(node, |slots, seen| slots.lock(&owner, "", seen)).unwrap() {
            Ok(epoch) => epoch,
            Err(reason) => return self.violate(format!("no restore: {reason}")),
        };
        let disk = &self.store(node).disk;
        let kept = self.places.all_retained(disk).into_iter();
        let path =
            kept.filter(|(_, mark)| mark.since_ms == copy.since_ms).map(|(path, _)| path).next();
        let kept = path.as_ref().and_then(|path| path.file_name()?.to_str());
        match mark::restore(disk, &self.places, kept, epoch, now_ms) {
            Ok(mark) => self.received(node, &owner, mark),
            Err(error) => return self.violate(format!("no restore: {error}")),
        }
        self.decide(node, |slots, _| slots.cancel(&owner)).unwrap();
        self.publish(node);
        self.submit(false, Some((epoch, name(node))));
    }
}

/// `VOLUMES_SEEDS=7..8` runs only these seeds, verbosely; `VOLUMES_SEEDS=1000..1200` runs more.
#[test]
fn copies_from_before_an_accident_outlive_moves_and_power_cuts() {
    let wanted = std::env::var("VOLUMES_SEEDS").unwrap_or_default();
    let wanted = wanted.split_once("..").map(|(a, b)| (a.parse::<u64>(), b.parse::<u64>()));
    let seeds = if let Some((Ok(first), Ok(end))) = wanted { first..end } else { SEEDS };
    let count = seeds.end - seeds.start;
    let reports: Vec<(u64, Report)> =
        seeds.map(|seed| (seed, run(seed, None, count == 1))).collect();
    let sum = |of: fn(&Report) -> u64| reports.iter().map(|(_, report)| of(report)).sum::<u64>();
    println!(
        "{count} seeds: {} moves, {} power cuts, {} copies; {} copies gone, {} restored files changed",
        sum(|r| r.moves),
        sum(|r| r.power_cuts),
        sum(|r| r.copies),
        sum(|r| r.lost),
        sum(|r| r.changed)
    );
    let failed = reports.iter().filter(|(_, report)| !report.violations.is_empty());
    let failed: Vec<_> = failed.take(5).collect();
    assert!(failed.is_empty(), "replay one by VOLUMES_SEEDS=SEED..SEED+1: {failed:#?}");
    assert!(sum(|r| r.moves) >= count * ACCIDENTS * MOVES / 2, "they move");
    assert!(count < 10 || sum(|r| r.power_cuts) >= count, "the power goes");
}

/// Each injected bug fails a check.
#[test]
fn broken_schedules_and_retention_are_found() {
    for (broken, expected) in [
        (InjectedBug::Schedule, "was restored and is"),
        (InjectedBug::Retention, "no good copy from before"),
    ] {
        let found = |seed| run(seed, Some(broken), false).violations.into_iter().next();
        let found = (0..20).find_map(found).unwrap_or_default();
        assert!(found.contains(expected), "{broken:?}: {found:?}");
    }
}
