//! `qemu-tests [NAME… | --list | --smoke]`: runs scenarios and prints figures as JSON lines.

use anyhow::{Result, bail, ensure};
use lexopt::prelude::{Long, Short, Value, ValueExt as _};
use qemu_tests::{
    Env, Options, accel,
    figures::Figure,
    pace,
    scenario::{ALL, Kind, Outcome, Scenario},
    vm,
};
use std::{process::ExitCode, time::Instant};

const USAGE: &str = "\
usage: qemu-tests [NAME...] [--smoke] [--list] [options]

  NAME            run these (a prefix is enough); those of the full tier when none is given
  --smoke         run the short set, with --no-skip
  --no-skip       a scenario that cannot be tried fails
  --list          list the scenarios
  --only STEP     run only this step of debian_servers, shared_volumes_*,
                  replicated_volume_life_cycle or install_rack_runs_alone (`upgrade`), or this
                  fault of debian_chaos or replicated_database_outlives_faults; may be repeated
  --minutes N     how long debian_chaos injects faults (default 5)
  --built DIR     quelead, quelea, hello and quelea-guest, which `cargo xtask qemu` builds
  --arm64 DIR     the programs for arm64_*, likewise
  --minimal FILE  the quelead for minimal_node, likewise
  --oldest        on the oldest kernel that nodes run on, Debian 12's own
  --stand-in      the test helper is PID 1 and keeps quelead's agent running
  --profile NAME  cargo profile of the programs (default release)
  --cache DIR     where kernel packages are kept (default: beside cargo's output)
  --seed N        seed of the fabric's losses and of debian_chaos
  --json          figures alone on stdout; the rest on stderr
  --keep          keep the directory of tests that pass, too
";

/// The least factor for deadlines with unoptimised programs.
const UNOPTIMISED_STRETCH: f64 = 4.0;

struct Args {
    names: Vec<String>,
    smoke: bool,
    no_skip: bool,
    list: bool,
    json: bool,
    options: Options,
}

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("qemu-tests: {why:#}");
            ExitCode::FAILURE
        }
    }
}

fn parse() -> Result<Option<Args>> {
    let mut args = Args {
        names: Vec::new(),
        smoke: false,
        no_skip: false,
        list: false,
        json: false,
        options: Options { seed: 1, minutes: 5, ..Options::default() },
    };
    let mut parser = lexopt::Parser::from_env();
    while let Some(arg) = parser.next()? {
        match arg {
            Value(name) => args.names.push(name.string()?),
            Long("only") => args.options.only.push(parser.value()?.string()?),
            Long("minutes") => args.options.minutes = parser.value()?.parse()?,
            Long("smoke") => (args.smoke, args.no_skip) = (true, true),
            Long("no-skip") => args.no_skip = true,
            Long("built") => args.options.built = Some(parser.value()?.into()),
            Long("list") => args.list = true,
            Long("json") => args.json = true,
            Long("keep") => args.options.keep = true,
            Long("arm64") => args.options.arm64 = Some(parser.value()?.into()),
            Long("minimal") => args.options.minimal = Some(parser.value()?.into()),
            Long("oldest") => args.options.oldest = true,
            Long("stand-in") => args.options.stand_in = true,
            Long("profile") => args.options.profile = Some(parser.value()?.string()?),
            Long("cache") => args.options.cache = Some(parser.value()?.into()),
            Long("seed") => args.options.seed = parser.value()?.parse()?,
            Long("help") | Short('h') => return Ok(None),
            other => return Err(other.unexpected().into()),
        }
    }
    Ok(Some(args))
}

fn chosen(args: &Args) -> Result<Vec<&'static Scenario>> {
    for name in &args.names {
        if !ALL.iter().any(|s| s.name.starts_with(name.as_str())) {
            bail!("no scenario {name}; --list names them");
        }
    }
    let wanted = |s: &&Scenario| {
        let is_default = match s.kind {
            Kind::Smoke => true,
            Kind::Full => !args.smoke,
            Kind::Endurance | Kind::Benchmark => !args.smoke && args.list,
        };
        let named = args.names.iter().any(|name| s.name.starts_with(name.as_str()));
        named || (args.names.is_empty() && is_default)
    };
    Ok(ALL.iter().filter(wanted).collect())
}

fn within_budgets(outcome: Outcome, options: &Options) -> Result<Outcome> {
    if let Outcome::Passed(figures) = &outcome {
        let exceeded = figures.iter().filter(|it| it.exceeds_budget(options.is_release()));
        let lines = Vec::from_iter(exceeded.map(Figure::line));
        ensure!(lines.is_empty(), "a budget is exceeded:\n{}", lines.join("\n"));
    }
    Ok(outcome)
}

fn run() -> Result<bool> {
    let Some(args) = parse()? else {
        print!("{USAGE}");
        return Ok(true);
    };
    let chosen = chosen(&args)?;
    if args.list {
        for s in chosen {
            let mark = match s.kind {
                Kind::Smoke => " [smoke]",
                Kind::Full => "",
                Kind::Endurance => " [endurance]",
                Kind::Benchmark => " [benchmark]",
            };
            println!("{:<36} {}{mark}", s.name, s.about);
        }
        return Ok(true);
    }
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    if vm::qemu_version().is_none_or(|version| version < (7, 2)) {
        for s in &chosen {
            println!("SKIP {}: qemu-system-x86_64 7.2 or later is not installed", s.name);
        }
        println!("0 passed, 0 failed, {} skipped", chosen.len());
        return Ok(!args.no_skip);
    }
    pace::probe();
    if args.options.is_unoptimised() {
        pace::raise(UNOPTIMISED_STRETCH);
    }
    let env = Env::prepare(&args.options)?;
    let print = |line: &str| if args.json { eprintln!("{line}") } else { println!("{line}") };
    let begun = Instant::now();
    let mut table = Vec::new();
    for s in chosen {
        let start = Instant::now();
        let outcome = (s.run)(&env, s.name).and_then(|it| within_budgets(it, &args.options));
        let (took, baseline) = (start.elapsed().as_secs_f64(), pace::take_baseline());
        let word = match outcome {
            Ok(Outcome::Passed(mut figures)) => {
                print(&format!("ok   {} ({took:.1} s)", s.name));
                let baseline = baseline.filter(|_| figures.iter().any(|it| it.unit == "s"));
                figures.extend(baseline.map(|it| {
                    Figure::lower("qemu_baseline", "kernel_boot_s", it.as_secs_f64(), "s", None)
                }));
                figures.iter().for_each(|figure| println!("{}", figure.line()));
                passed += 1;
                "passed"
            }
            Ok(Outcome::Skipped(why)) => {
                print(&format!("SKIP {}: {why}", s.name));
                skipped += 1;
                "skipped"
            }
            Err(why) => {
                print(&format!("FAIL {} ({took:.1} s): {why:#}", s.name));
                let (seed, pace, dir) = (env.seed, pace::stretch(), vm::test_path(s.name));
                print(&format!(
                    "     seed {seed}, pace {pace:.1}; serial logs and capture in {}",
                    dir.display()
                ));
                qemu_tests::qemu::errors(&dir).iter().for_each(|it| print(&format!("     {it}")));
                failed += 1;
                "FAILED"
            }
        };
        table.push(format!("  {:<36} {word:<8} {took:7.1} s", s.name));
    }
    if table.len() > 1 {
        print(&format!("\n{}", table.join("\n")));
    }
    let took = begun.elapsed().as_secs_f64();
    print(&format!(
        "{passed} passed, {failed} failed, {skipped} skipped in {took:.0} s ({}, pace {:.1})",
        if accel::uses_kvm(abi::Arch::Amd64) { "KVM" } else { "emulated" },
        pace::stretch()
    ));
    Ok(failed == 0 && !(args.no_skip && skipped > 0))
}
