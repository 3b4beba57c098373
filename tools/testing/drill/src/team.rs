//! Plays a team that deploys one project by the command line, by HTTP and by Git, and checks after
//! each step that all front ends agree with [`model`], and that printed advice helps.

mod files;
mod front_ends;
pub mod model;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde::Serialize;

use self::front_ends::{Answer, Team};
use self::model::{Fault, Model, Part, Step, Versions, Way};
use crate::operator::{CANCELLED, Setup};

/// How long pods and front ends get to show what the model expects.
const SETTLING_TIME: Duration = Duration::from_secs(30);

#[derive(Default, Serialize)]
pub struct Report {
    pub games: usize,
    pub steps: usize,
    pub violations: usize,
    /// The seeds of each kind of violation. A game ends at its first.
    pub kinds: BTreeMap<String, Vec<u64>>,
}

/// Plays some seeds, each on a flock of its own, and leaves the scripts of violations in `out`.
pub fn run(
    setup: &Setup,
    seeds: std::ops::Range<u64>,
    (steps, flocks): (usize, usize),
    out: &Path,
) -> Report {
    let (next, report) = (AtomicU64::new(seeds.start), Mutex::new(Report::default()));
    let work = || {
        while let Some(seed) =
            Some(next.fetch_add(1, Ordering::Relaxed)).filter(|it| seeds.contains(it))
        {
            let mut played = 0;
            let result = Team::start(setup).and_then(|mut team| {
                let result = play(&mut team, seed, steps, &mut played);
                if result.is_err() {
                    std::fs::write(
                        out.join(format!("team-{seed}.log")),
                        team.flock.script.join("\n"),
                    )?;
                }
                result
            });
            let Ok(mut report) = report.lock() else { return };
            (report.games, report.steps) = (report.games + 1, report.steps + played);
            // An interruption also ends the commands of a step.
            if let (Err(error), false) = (result, CANCELLED.load(Ordering::Relaxed)) {
                eprintln!("seed {seed}, step {played}: {error:#}");
                let kind = error.to_string().split(':').next().unwrap_or_default().to_owned();
                report.kinds.entry(kind).or_default().push(seed);
                report.violations += 1;
            }
        }
    };
    std::thread::scope(|scope| (0..flocks).for_each(|_| drop(scope.spawn(work))));
    report.into_inner().unwrap_or_default()
}

fn play(team: &mut Team, seed: u64, steps: usize, played: &mut usize) -> Result<()> {
    let mut model = Model::default();
    team.deploy_all(&model.running)?;
    for step in model::steps(seed).take(steps) {
        if CANCELLED.load(Ordering::Relaxed) {
            bail!("cancelled");
        }
        team.flock.script.push(format!("# {step:?}"));
        take(team, &mut model, step)?;
        eventually(|| team.check(&model))?;
        *played += 1;
    }
    Ok(())
}

fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    while check().is_err() && began.elapsed() < SETTLING_TIME {
        std::thread::sleep(Duration::from_millis(500));
    }
    if began.elapsed() < SETTLING_TIME { Ok(()) } else { check() }
}

fn take(team: &mut Team, model: &mut Model, step: Step) -> Result<()> {
    match step {
        Step::Deploy(part, way, fault) => deploy(team, model, (part, way, fault)),
        Step::Rollback(way) => {
            let Some(target) = model.rollback_target() else { return Ok(()) };
            let answer = team.rollback(way)?;
            // A refusal that changes nothing is right once the old content is gone.
            if answer.text.contains("have deleted the files") && model.may_lack_content(target) {
                return Ok(());
            }
            model.roll_back(target);
            expect(&answer, "succeeded", "a rollback")
        }
        Step::ExpireContent => team.expire_content(),
        Step::ForeignRoute => team.store_foreign_route(model.next_number()),
    }
}

fn deploy(
    team: &mut Team,
    model: &mut Model,
    (part, way, fault): (Part, Way, Fault),
) -> Result<()> {
    let wanted = model.edit(part, fault);
    let answer = team.deploy(&wanted, part, way, fault)?;
    let state = model.deploy(wanted, part, fault);
    expect(&answer, state, &format!("{fault:?} by {way:?}"))?;
    if fault != Fault::Poison {
        return Ok(());
    }
    eventually(|| team.check_front_ends(model))?;
    if !answer.text.contains("corrected files") && !answer.text.contains("push a fix") {
        bail!("no advice: {}", answer.text);
    }
    let corrected: Versions = model.edit(part, Fault::None);
    let answer = team.deploy(&corrected, part, Way::Administrator, Fault::None)?;
    expect(&answer, model.deploy(corrected, part, Fault::None), "advice")
}

fn expect(answer: &Answer, state: &str, what: &str) -> Result<()> {
    // An edit of copied files is undone by a rollback, which `failed` then names.
    let is_restored = state == "restored"
        && (answer.state == "undone"
            || answer.text.contains("has restored")
            || answer.text.contains("files are restored"));
    if answer.state != state && !is_restored {
        bail!("{} instead of {state}: {what}: {}", answer.state, answer.text);
    }
    Ok(())
}
