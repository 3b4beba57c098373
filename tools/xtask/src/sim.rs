//! The simulator's CI stage: the seed sets and their minimum coverage.

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use crate::bench::{Better, Figure};
use crate::run;

/// Ninety seconds of dense faults, where most bugs were found.
const DENSE: &[&str] = &["--start", "5000", "--seeds", "200"];
/// An hour per flock, with time to settle between faults.
const LONG: &[&str] = &["--start", "5000", "--seeds", "204", "--seconds", "3600", "--pace", "5"];
/// Checks that equal seeds give equal traces.
const TWICE: &[&str] = &["--start", "700", "--seeds", "10", "--twice"];

/// Gossip alone, in larger flocks and with enough faults that every kind is required to occur.
const ALONE: &[&str] =
    &["--gossip", "--nodes", "50", "--minutes", "8", "--wide", "12", "--seeds", "3", "--twice"];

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

/// Runs all sets. Fails on a violation, an unreached coverage mark or a set that is too small.
/// The output goes to `log`, since other stages may be running.
pub(crate) fn sets(log: &mut String) -> Result<()> {
    run_set(&["--self-test"], log)?;
    run_set(&["--regressions"], log)?;
    run_set(&["--volumes", "--start", "5000", "--seeds", "60"], log)?;
    run_set(DENSE, log)?;
    let line = run_set(LONG, log)?;
    let summary =
        serde_json::from_str(&line).with_context(|| format!("sim printed no summary: {line:?}"))?;
    let small = figures(&summary, log)?;
    run_set(TWICE, log)?;
    run_set(ALONE, log)?;
    if !small.is_empty() {
        bail!("the set of seeds is too small: {}", small.join(", "));
    }
    Ok(())
}

/// Runs a set and returns its last line.
fn run_set(set: &[&str], log: &mut String) -> Result<String> {
    let output = run::at_idle_priority(run::simulator().args(set).arg("--json")).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    log.extend([&*String::from_utf8_lossy(&output.stderr), &*text]);
    if !output.status.success() {
        bail!("sim {} failed: {}", set.join(" "), output.status);
    }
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
