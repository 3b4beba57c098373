//! `cargo xtask test`: runs the stages of a tier and prints a summary.
//!
//! The default tier compiles Quelea once, and all its stages use that build.

mod journal;
mod needs;
pub(crate) mod unit;

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;

use self::journal::Journal;
use crate::bench::dashboard;
use crate::{
    budgets, check, compare, cross, demo, deps, docs, drill, lint, qemu, released, run, serve, sim,
    spec, stacks, style,
};

/// A run builds everything once, and what makes the next build quicker slows this one.
const INCREMENTAL: &str = "CARGO_INCREMENTAL";
/// A check that passes sooner is not printed. There are thousands.
const QUICK: Duration = Duration::from_secs(1);
/// The checks that the status of the full tier lists.
const SLOWEST: usize = 15;

/// Options of `cargo xtask test`.
#[derive(Args)]
pub(crate) struct Options {
    /// Run only these stages; see --list
    pub(crate) stages: Vec<String>,
    /// Run everything, which takes hours; skips what has passed at this commit
    #[arg(long)]
    full: bool,
    /// Run only the tests, scripts, scenarios or seed sets with this in their name
    #[arg(long, value_name = "NAME", requires = "stages")]
    pub(crate) only: Vec<String>,
    /// Print what has passed at this commit, and run nothing
    #[arg(long, requires = "full")]
    status: bool,
    /// Forget what has passed at this commit
    #[arg(long, requires = "full", conflicts_with = "status")]
    restart: bool,
    /// Check this machine and fetch the packages, but compile and run nothing
    #[arg(long)]
    prepare: bool,
    /// List the stages
    #[arg(long)]
    list: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    Default,
    Full,
}

struct Stage {
    name: &'static str,
    /// The first tier that has it.
    tier: Tier,
    what: &'static str,
    run: fn(&mut Run) -> Result<()>,
}

const fn always(name: &'static str, what: &'static str, run: fn(&mut Run) -> Result<()>) -> Stage {
    Stage { name, tier: Tier::Default, what, run }
}

const fn full(name: &'static str, what: &'static str, run: fn(&mut Run) -> Result<()>) -> Stage {
    Stage { name, tier: Tier::Full, what, run }
}

const STAGES: &[Stage] = &[
    always("fmt", "the code is formatted", |_| fmt()),
    always("style", "the naming and size rules hold", |_| style::check_quietly()),
    always("lint", "shell scripts and JavaScript pass their linters", lint::stage),
    always("links", "the links of pages and messages lead somewhere", |_| docs::links::check()),
    always("deps", "the folders form layers; licences of shipped crates", |_| deps::check()),
    always("clippy", "the code and its tests build without warnings", |_| clippy()),
    always("unit", "the crates' tests, including those with real nodes", unit::stage),
    always("released", "each release's data opens, and its programs work", released::stage),
    always("spec", "the commands of promises and benchmarks exist", |_| spec::stage()),
    always("demo", "the demo, with its checks", |_| {
        run::build_tests().and_then(|_| demo::demo(false, true))
    }),
    always("sim", "whole clusters on virtual time", sim::stage),
    always("drill", "an operator's commands and faults on dev flocks", drill::stage),
    always("qemu", "machines and clusters in QEMU", qemu::stage),
    full("upgrade", "from the latest release and back, under load", |_| released::upgrade()),
    full("stacks", "an etcd cluster from its manifest", |_| stacks::stage()),
    full("compare", "files behave as under Docker and Kubernetes", compare::stage),
    full("dashboard", "the page in a browser", |_| dashboard::stage()),
    full("serve", "the team's service with a provider, a fuzzer and load", serve::stage),
    full("site", "the manual builds as a site", |_| docs::build()),
    full("cross", "the programs compile for arm64 and macOS", |_| cross::check()),
    full("budgets", "release binaries and boot images have not grown", |_| budgets::stage()),
];

/// The run of a stage that consists of named checks.
pub(crate) struct Run<'a> {
    pub(crate) tier: Tier,
    stage: &'static str,
    only: &'a [String],
    journal: &'a mut Journal,
}

impl Run<'_> {
    fn arguments(&self, name: &str) -> String {
        format!("{} --only {name}", self.stage)
    }

    /// Whether `--only` selects a check, or, without that flag, whether it has yet to pass.
    pub(crate) fn wants(&self, name: &str) -> bool {
        match self.only {
            [] => !self.journal.earlier.contains_key(&self.arguments(name)),
            only => only.iter().any(|part| name.contains(part)),
        }
    }

    /// Whether `--only` has a check's whole name. Endurance runs start only then.
    pub(crate) fn names(&self, name: &str) -> bool {
        self.only.iter().any(|it| it == name)
    }

    /// Notes a check's result. It fails only if the note cannot be written.
    pub(crate) fn record(&mut self, name: &str, result: Result<()>, took: Duration) -> Result<()> {
        match &result {
            Ok(()) if took < QUICK => {}
            Ok(()) => println!("ok   {name} ({:.0} s)", took.as_secs_f64()),
            Err(error) => println!("FAIL {name} ({:.0} s)\n{error:#}\n", took.as_secs_f64()),
        }
        self.journal.record(self.arguments(name), result.is_ok().then_some(took))
    }

    /// Runs a check if it is wanted.
    pub(crate) fn check(&mut self, name: &str, check: impl FnOnce() -> Result<()>) -> Result<()> {
        let start = Instant::now();
        if self.wants(name) { self.record(name, check(), start.elapsed()) } else { Ok(()) }
    }

    /// Returns the stage's word in the summary.
    fn whole(mut self, stage: &Stage) -> Result<&'static str> {
        if self.only.is_empty() && self.journal.earlier.contains_key(stage.name) {
            return Ok("passed earlier");
        }
        println!("\n==== {}: {}", stage.name, stage.what);
        let (failures, start) = (self.journal.failed.len(), Instant::now());
        let result = (stage.run)(&mut self).inspect_err(|error| println!("{error:#}"));
        let is_complete = self.only.is_empty() && self.journal.failed.len() == failures;
        if result.is_err() || is_complete {
            self.journal.record(stage.name.into(), result.is_ok().then(|| start.elapsed()))?;
        }
        Ok(if self.journal.failed.len() == failures { "passed" } else { "FAILED" })
    }
}

pub(crate) fn check_names(wanted: &[String]) -> Result<()> {
    if let Some(unknown) = wanted.iter().find(|name| !STAGES.iter().any(|s| s.name == *name)) {
        bail!("no stage {unknown:?}; see `cargo xtask test --list`");
    }
    Ok(())
}

/// Runs the stages named, or those of the tier.
pub(crate) fn test(options: &Options) -> Result<()> {
    check_names(&options.stages)?;
    if options.list {
        for Stage { name, tier, what, .. } in STAGES {
            println!("{name:9} {what}{}", if *tier == Tier::Full { " [--full]" } else { "" });
        }
        return Ok(());
    }
    if env::var_os(INCREMENTAL).is_none() {
        // Through the environment the setting also reaches the builds that tests start.
        let mut again = Command::new(env::current_exe()?);
        return Err(again.args(env::args_os().skip(1)).env(INCREMENTAL, "0").exec().into());
    }
    let began = Instant::now();
    let (tier, mut journal) = match options.full {
        true => (Tier::Full, resume(options.restart)?),
        false => (Tier::Default, Journal::default()),
    };
    let stages = Vec::from_iter(STAGES.iter().filter(|stage| match &options.stages[..] {
        [] => stage.tier <= tier,
        names => names.iter().any(|name| name == stage.name),
    }));
    if !options.status {
        needs::provide(&Vec::from_iter(stages.iter().map(|stage| stage.name)), tier)?;
    }
    if options.status || options.prepare {
        return Ok(());
    }
    let mut lines = vec![format!("{:9} {:7.1} s", "packages", began.elapsed().as_secs_f64())];
    for stage in stages {
        let start = Instant::now();
        if stage.name == "unit" && tier == Tier::Default && options.stages.is_empty() {
            released::start_early();
        }
        let run = Run { tier, stage: stage.name, only: &options.only, journal: &mut journal };
        let word = run.whole(stage)?;
        lines.push(format!("{:9} {:7.1} s  {word}", stage.name, start.elapsed().as_secs_f64()));
    }
    let minutes = began.elapsed().as_secs_f64() / 60.0;
    println!("\n{}\n{:9} {minutes:7.1} minutes\n", lines.join("\n"), "total");
    for check in &journal.failed {
        println!("FAILED: cargo xtask test {}{check}", if options.full { "--full " } else { "" });
    }
    println!("{} passed, {} failed", journal.passed, journal.failed.len());
    ensure!(journal.failed.is_empty(), "each command above repeats one failure");
    ensure!(options.only.is_empty() || journal.passed > 0, "--only selects nothing in this tier");
    Ok(())
}

/// Opens the journal of this commit, and prints it.
fn resume(forget: bool) -> Result<Journal> {
    let git = |args: &[&str]| run::output(Command::new("git").args(args).current_dir(run::root()));
    if !git(&["status", "--porcelain"])?.is_empty() {
        println!("the clone has uncommitted changes, so results are neither reused nor stored");
        return Ok(Journal::default());
    }
    let commit = git(&["rev-parse", "HEAD"])?;
    let file = run::root().join("target/passed").join(commit.trim());
    if forget && file.exists() {
        std::fs::remove_file(&file)?;
    }
    println!("passed at this commit, as listed in {}:", file.display());
    let journal = Journal::open(file);
    for Stage { name, .. } in STAGES {
        let (count, took) = journal.stage(name);
        let passed = match count {
            _ if journal.earlier.contains_key(*name) => "all".into(),
            0 => "nothing".into(),
            count => format!("{count} of its checks"),
        };
        println!("  {name:9} {:7.1} minutes  {passed}", took.as_secs_f64() / 60.0);
    }
    for (check, took) in journal.slowest().into_iter().take(SLOWEST) {
        println!("  {:17.1} minutes  {check}", took.as_secs_f64() / 60.0);
    }
    Ok(journal)
}

fn fmt() -> Result<()> {
    if run::enforces_lints() {
        return check::fmt();
    }
    println!(
        "not checked: format and lints are those of Rust {} with rustfmt and clippy",
        run::RUST
    );
    Ok(())
}

fn clippy() -> Result<()> {
    let warnings = run::build_tests()?.warnings;
    ensure!(warnings == 0 || !run::enforces_lints(), "clippy has warnings; they are printed above");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resumed_stage_repeats_only_its_failures_and_a_part_does_not_complete_it() {
        let file = env::temp_dir().join(format!("quelea-resume-{}", std::process::id()));
        let attempt = |only: &[String], body| {
            let mut journal = Journal::open(file.clone());
            let run = Run { tier: Tier::Full, stage: "s", only, journal: &mut journal };
            (run.whole(&full("s", "", body)).unwrap(), journal.failed)
        };
        assert_eq!(attempt(&["a".into()], |run| run.check("a", || Ok(()))).0, "passed");
        let both_fail = attempt(&[], |run| {
            ["a", "b"].into_iter().try_for_each(|name| run.check(name, || bail!("broken")))
        });
        assert_eq!(both_fail, ("FAILED", vec!["s --only b".to_owned()]));
        assert_eq!(attempt(&[], |run| run.check("b", || Ok(()))).0, "passed");
        assert_eq!(attempt(&[], |_| bail!("broken")).0, "passed earlier");
        std::fs::remove_file(file).unwrap();
    }
}
