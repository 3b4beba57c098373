//! `cargo xtask compare`: runs the same files on a dev flock and under Docker Compose, Swarm or
//! Kubernetes, and compares what a probe in each container observes.

mod cases;
mod docker;
#[cfg(test)]
mod manual;
mod probes;
mod project;
mod systems;
mod timeline;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use self::cases::Catalog;
use self::project::Project;
use self::systems::System;
use self::trial::Observation;
use crate::run;
use crate::test::Run;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    Compose,
    Swarm,
    Kubernetes,
}

#[derive(Args)]
pub(crate) struct Options {
    #[arg(value_enum)]
    peer: Peer,
    /// Run these cases alone, by the beginning of their names [default: all, without --seeds]
    cases: Vec<String>,
    /// Run this many projects that combine cases
    #[arg(long, default_value_t = 0)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    start: u64,
    /// Projects that run at a time
    #[arg(long, default_value_t = 6)]
    jobs: usize,
    /// A directory with quelea, quelead and hello [default: build them]
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

#[derive(Default, Serialize)]
struct Report {
    projects: usize,
    facts: usize,
    /// The kinds of difference for which `quelea run` has printed a note.
    with_note: BTreeSet<String>,
    /// By project, all other differences and errors.
    unexplained: BTreeMap<String, Vec<String>>,
}

pub(crate) fn stage(run: &mut Run) -> Result<()> {
    let checks = [
        ("compose", Peer::Compose, 200),
        ("swarm", Peer::Swarm, 0),
        ("kubernetes", Peer::Kubernetes, 30),
    ];
    checks.into_iter().try_for_each(|(name, peer, seeds)| {
        let cases = vec![String::new()];
        run.check(name, || {
            compare(&Options { peer, cases, seeds, start: 0, jobs: 6, binaries: None })
        })
    })
}

pub(crate) fn compare(options: &Options) -> Result<()> {
    let built = match &options.binaries {
        Some(dir) => fs::canonicalize(dir)?,
        None => run::build_quick()?.dir,
    };
    let mut build = run::cargo(&["build", "--quiet", "--profile", "test", "-p", "xtask"]);
    let probe = run::executables(build.args(["--example", "probe"]))?.pop();
    let catalog = Catalog::of(options.peer)?;
    let is_all = options.cases.is_empty() && options.seeds == 0;
    let alone = catalog
        .cases
        .iter()
        .filter(|case| is_all || options.cases.iter().any(|it| case.name.starts_with(it)));
    let sets = alone.map(|case| (case.name.clone(), vec![case]));
    let seeds = options.start..options.start + options.seeds;
    let sets = sets.chain(seeds.map(|seed| (format!("seed {seed}"), catalog.combine(seed))));
    let queue = Mutex::new(sets.enumerate());
    let (peer, flock) =
        systems::start(options.peer, &built, &probe.context("no probe was built")?)?;
    let report = Mutex::new(Report::default());
    let work = || {
        while let Some((index, (title, cases))) = queue.lock().ok().and_then(|mut it| it.next()) {
            let project = Project::new(options.peer, index, cases);
            let observed = trial::run(&project, [&*peer, &flock as &dyn System]);
            if let Ok(mut report) = report.lock() {
                report.add(title, &catalog, &project, observed);
            }
        }
    };
    thread::scope(|scope| (0..options.jobs).for_each(|_| drop(scope.spawn(work))));
    let report = report.into_inner()?;
    println!("{}", serde_json::to_string_pretty(&report)?);
    ensure!(report.projects > 0, "no case has such a name");
    ensure!(report.unexplained.is_empty(), "{} projects differ", report.unexplained.len());
    Ok(())
}

impl Report {
    fn add(
        &mut self,
        title: String,
        catalog: &Catalog,
        project: &Project,
        observed: Result<[Observation; 2]>,
    ) {
        let faults = match observed {
            Ok(both) => self.judge(catalog, project, &both),
            Err(error) => vec![format!("{error:#}")],
        };
        let names = Vec::from_iter(project.cases.iter().map(|case| &*case.name)).join(" ");
        eprintln!(
            "{title} ({names}): {}",
            if faults.is_empty() { "ok".into() } else { faults.join("\n  ") }
        );
        self.projects += 1;
        self.unexplained.extend((!faults.is_empty()).then_some((title, faults)));
    }

    /// Returns the differences that no rule explains, and the rules that no longer apply.
    fn judge(
        &mut self,
        catalog: &Catalog,
        project: &Project,
        [peer, own]: &[Observation; 2],
    ) -> Vec<String> {
        let facts = BTreeSet::from_iter(peer.facts.keys().chain(own.facts.keys()));
        self.facts += facts.len();
        let rules = Vec::from_iter(catalog.rules_for(&project.cases));
        let (mut faults, mut used) = (Vec::new(), BTreeSet::new());
        for fact in facts.into_iter().filter(|fact| peer.facts.get(*fact) != own.facts.get(*fact)) {
            let [theirs, ours] =
                [peer, own].map(|it| it.facts.get(fact).map_or("none", String::as_str));
            let line = format!("{fact}: {theirs} there, {ours} here");
            match rules.iter().find(|it| it.covers(&line) && own.output.contains(&it.note)) {
                Some(rule) => {
                    self.with_note.insert(rule.text.clone());
                    used.insert(&rule.text);
                }
                None => faults.push(line),
            }
        }
        if project.cases.len() == 1 {
            let stale = rules.iter().filter(|it| !it.cases.is_empty() && !used.contains(&it.text));
            faults.extend(stale.map(|rule| format!("not observed: {}", rule.text)));
        }
        faults
    }
}

/// Runs a program, and returns its messages.
fn messages(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{}: {text}", output.status);
    Ok(text)
}
