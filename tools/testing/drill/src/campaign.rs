//! Plays many games on parallel flocks, and sums them up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;
use serde::Serialize;

use crate::operator::{CANCELLED, Game, Setup, play};
use crate::script;
use crate::shrink::shrink;
use crate::step::Step;

pub struct Campaign {
    pub setup: Setup,
    pub flocks: usize,
    /// How often the first failure of each kind is replayed to shrink it.
    pub replays_max: usize,
    /// The directory for the scripts.
    pub out: PathBuf,
}

#[derive(Default, Serialize)]
pub struct Report {
    pub games: usize,
    pub steps: usize,
    pub seconds: u64,
    pub violations: usize,
    pub different_faults: usize,
    /// By kind of violation.
    pub faults: BTreeMap<String, Finding>,
    /// Games that could not be played, with the reason.
    pub errors: BTreeMap<String, String>,
    pub lacking_commands: BTreeSet<String>,
    /// By command, how often it ran and how often it succeeded.
    pub commands: BTreeMap<String, [usize; 2]>,
}

#[derive(Serialize)]
pub struct Finding {
    pub rule: u8,
    pub detail: String,
    pub games: Vec<String>,
    pub script: PathBuf,
}

fn lock(report: &Mutex<Report>) -> MutexGuard<'_, Report> {
    report.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Campaign {
    /// Plays each named list of steps. Progress and the scripts of failures go to standard error.
    pub fn run(&self, games: &[(String, Vec<Step>)]) -> Report {
        let (start, next, report) = (Instant::now(), AtomicUsize::new(0), Mutex::default());
        let work = || {
            while !CANCELLED.load(Ordering::Relaxed)
                && let Some((name, steps)) = games.get(next.fetch_add(1, Ordering::Relaxed))
            {
                if let Err(error) = self.play(name, steps, &report) {
                    eprintln!("{name}: {error:#}");
                    lock(&report).errors.insert(name.clone(), format!("{error:#}"));
                }
            }
        };
        std::thread::scope(|scope| (0..self.flocks).for_each(|_| drop(scope.spawn(work))));
        let report = std::mem::take(&mut *lock(&report));
        Report {
            seconds: start.elapsed().as_secs(),
            different_faults: report.faults.len(),
            ..report
        }
    }

    fn play(&self, name: &str, steps: &[Step], report: &Mutex<Report>) -> Result<()> {
        let start = Instant::now();
        let mut game = play(&self.setup, steps)?;
        let verdict = game.violation.as_ref().map_or("passed".into(), ToString::to_string);
        eprintln!("{name}: {} steps, {} s: {verdict}", game.steps.len(), start.elapsed().as_secs());
        std::fs::write(self.out.join(format!("{name}.sh")), script::print(&game)?)?;
        let kind = game.violation.as_ref().map(|violation| violation.kind.clone());
        let file = self.out.join(format!("{}.sh", kind.as_deref().unwrap_or_default()));
        if !lock(report).add(name, &game, file.clone()) {
            return Ok(());
        }
        shrink(game.steps.clone(), self.replays_max, |steps| {
            if CANCELLED.load(Ordering::Relaxed) {
                return None;
            }
            let is_same = |it: &Game| it.violation.as_ref().map(|it| &it.kind) == kind.as_ref();
            game = play(&self.setup, steps).ok().filter(is_same)?;
            Some(game.steps.clone())
        });
        let script = script::print(&game)?;
        eprintln!("{name} in {} steps, as {}:\n{script}", game.steps.len(), file.display());
        Ok(std::fs::write(file, script)?)
    }
}

impl Report {
    /// Returns whether the game has found a new kind of violation.
    fn add(&mut self, name: &str, game: &Game, script: PathBuf) -> bool {
        self.games += 1;
        self.steps += game.steps.len();
        self.lacking_commands.extend(game.lacking.iter().cloned());
        for (command, [runs, successes]) in &game.commands {
            let sum = self.commands.entry(command.clone()).or_default();
            *sum = [sum[0] + runs, sum[1] + successes];
        }
        let Some(violation) = game.violation.clone() else { return false };
        self.violations += 1;
        let (rule, detail) = (violation.rule, violation.detail);
        let first = Finding { rule, detail, games: Vec::new(), script };
        let finding = self.faults.entry(violation.kind).or_insert(first);
        finding.games.push(name.into());
        finding.games.len() == 1
    }
}
