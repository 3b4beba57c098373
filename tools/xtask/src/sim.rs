//! The simulator's CI stage: the seed sets and their minimum coverage.

use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

use crate::bench::{Better, Figure};
use crate::run;
use crate::test::{Run, Tier};

/// The default tier: fixed seeds, few enough for the unoptimised simulator of the tests' build.
const SHORT: [(&str, &str); 8] = [
    ("translated", "--translated --start 5000 --seeds 2 --nodes 6 --seconds 10"),
    ("releases", "--releases --start 5000 --seeds 6 --nodes 3 --seconds 30"),
    ("lasting", "--lasting --start 5000 --seeds 4 --nodes 5 --seconds 10"),
    ("dense", "--start 5000 --seeds 3 --nodes 3..7"),
    ("volumes", "--volumes --start 5001 --seeds 3"),
    ("replicated", "--replicated --start 5001 --seeds 1"),
    ("racks", "--racks --start 5000 --seeds 2 --nodes 6 --seconds 40"),
    ("hangs", "--hangs --start 2000 --seeds 2"),
];

/// The sets of the full tier whose seeds are fixed.
const FIXED: [(&str, &str); 7] = [
    ("self-test", "--self-test"),
    ("regressions", "--regressions"),
    ("replicated", "--replicated --start 5000 --seeds 60"),
    ("racks", "--racks --start 5000 --seeds 60"),
    ("hangs", "--hangs --start 2000 --seeds 150"),
    // Equal seeds give equal traces.
    ("twice", "--start 700 --seeds 10 --twice"),
    // Larger flocks, with enough faults that every kind is required to occur.
    ("gossip", "--gossip --nodes 50 --minutes 8 --wide 12 --seeds 3 --twice"),
];

/// An endurance run: an hour per flock, with time to settle between faults. Seeds also decide the
/// flocks' sizes, so [`NODE_HOURS_MIN`] needs a margin.
const LONG: &str = "--seeds 230 --seconds 3600 --pace 5";

/// The sets whose seeds differ from day to day.
const NEW: [(&str, &str); 6] = [
    ("new-translated", "--translated --seeds 100"),
    ("new-releases", "--releases --seeds 400"),
    ("new-lasting", "--lasting --seeds 200"),
    // Ninety seconds of dense faults, where most bugs were found.
    ("new-dense", "--seeds 200"),
    ("new-volumes", "--volumes --seeds 100"),
    ("new-racks", "--racks --seeds 80"),
];

/// The minimum size of the long set.
const SEEDS_MIN: f64 = 200.0;
const NODE_HOURS_MIN: f64 = 2_000.0;
const FAULTS_MIN: f64 = 20_000.0;
/// The CPU time goal. It depends on the machine, so a miss is reported but does not fail.
const CPU_MAX_S: f64 = 300.0;

/// The simulator's summary of a set.
#[derive(Deserialize)]
struct Summary {
    seeds: f64,
    node_hours: f64,
    faults: f64,
    cpu_s: f64,
}

/// Fails on a violation, an unreached coverage mark or a set that is too small.
pub(crate) fn stage(run: &mut Run) -> Result<()> {
    if run.tier == Tier::Default {
        let program = run::build_tests()?.dir.join("sim");
        return SHORT.iter().try_for_each(|(name, set)| {
            run.check(name, || run_set(Command::new(&program), set).map(drop))
        });
    }
    for (name, set) in FIXED {
        run.check(name, || run_set(run::simulator(), set).map(drop))?;
    }
    let start = first_new_seed()?;
    if run.names("new-long") {
        run.check("new-long", || long_set(start))?;
    }
    NEW.iter().try_for_each(|(name, set)| {
        run.check(name, || run_set(run::simulator(), &format!("--start {start} {set}")).map(drop))
    })
}

/// It changes with the commit and the day, so that repeating a failed run meets the same seeds.
pub(crate) fn first_new_seed() -> Result<u64> {
    let mut git = Command::new("git");
    let commit = run::output(git.args(["rev-parse", "HEAD"]).current_dir(run::root()))?;
    let commit = u64::from_str_radix(commit.get(..6).unwrap_or_default(), 16)?;
    Ok((commit + UNIX_EPOCH.elapsed()?.as_secs() / 86_400) * 1000)
}

fn long_set(start: u64) -> Result<()> {
    let line = run_set(run::simulator(), &format!("--start {start} {LONG}"))?;
    let summary =
        serde_json::from_str(&line).with_context(|| format!("sim printed no summary: {line:?}"))?;
    let mut log = String::new();
    let small = figures(&summary, &mut log)?;
    print!("{log}");
    ensure!(small.is_empty(), "the set of seeds is too small: {}", small.join(", "));
    Ok(())
}

/// Runs a set and returns its last line.
fn run_set(mut simulator: Command, set: &str) -> Result<String> {
    println!("cargo xtask sim {set}");
    let text = run::output(simulator.args(set.split(' ')).arg("--json"))?;
    Ok(text.lines().last().unwrap_or_default().to_owned())
}

/// Logs the figures and returns those that are below their minimum.
fn figures(set: &Summary, log: &mut String) -> Result<Vec<String>> {
    let rate = set.node_hours / set.cpu_s.max(0.01);
    let (more, less) = (Better::Higher, Better::Lower);
    let rows = [
        ("set_seeds", set.seeds, "", more, SEEDS_MIN, true),
        ("set_node_hours", set.node_hours, "h", more, NODE_HOURS_MIN, true),
        ("set_faults", set.faults, "", more, FAULTS_MIN, true),
        ("set_cpu", set.cpu_s, "s", less, CPU_MAX_S, false),
        ("set_node_hours_per_cpu_second", rate, "h/s", more, NODE_HOURS_MIN / CPU_MAX_S, false),
    ];
    let mut small = Vec::new();
    for (metric, value, unit, better, goal, must) in rows {
        let figure = Figure::new("sim", metric, Some(value), unit, better).goal(goal);
        log.extend([&serde_json::to_string(&figure)?, "\n"]);
        if must && figure.pass == Some(false) {
            small.push(format!("{metric} {value:.0} of {goal:.0}"));
        }
    }
    Ok(small)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_set_fails_and_a_slow_machine_does_not() {
        let set = |faults| Summary { seeds: 200.0, node_hours: 2_000.0, faults, cpu_s: 900.0 };
        let small = |faults| figures(&set(faults), &mut String::new()).expect("figures");
        assert!(small(20_000.0).is_empty());
        assert_eq!(small(19_999.0), ["set_faults 19999 of 20000"]);
    }
}
