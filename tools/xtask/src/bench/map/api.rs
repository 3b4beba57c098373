//! 10,000 calls over 50 connections, next to 1,000 idle ones, on one node of a dev flock of three.

use anyhow::{Context as _, Result};
use serde::Deserialize;
use testkit::Flock;

use crate::bench::{Better, Figure, Options, Report};
use crate::run;

/// The goal of each metric.
const GOALS: &[(&str, f64)] =
    &[("longest_turn", 20.0), ("operator_p99", 1000.0), ("nodes_suspected", 0.0)];
const CALLS: &str = "10000";
const CALLS_QUICK: &str = "2000";

/// An output line of the example `api_load`.
#[derive(Deserialize)]
struct Line {
    metric: String,
    value: Option<f64>,
    unit: String,
}

pub(super) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let args = ["--profile", "fast", "--quiet", "--locked", "-p", "quelead", "-p", "quelea"];
    let binaries = [&args[..], &["-p", "hello", "--bins", "--example", "api_load"]].concat();
    run::check(run::cargo(&["build"]).args(&binaries))?;
    let built = run::built(run::cargo(&["build"]).args(&binaries))?;
    let flock = Flock::start(&built.dir, 3)?;
    let mut load = std::process::Command::new(built.dir.join("examples/api_load"));
    load.arg(flock.run_dir());
    let text = run::output(load.arg(if options.quick { CALLS_QUICK } else { CALLS }))?;
    for line in text.lines() {
        let line: Line = serde_json::from_str(line).with_context(|| line.to_owned())?;
        let better = if line.unit == "/s" { Better::Higher } else { Better::Lower };
        let name = format!("api_{}", line.metric);
        let figure = Figure::new("map", name, line.value, line.unit, better);
        let goal = GOALS.iter().find(|(metric, _)| *metric == line.metric);
        report.add(match goal {
            Some((_, goal)) => figure.goal(*goal),
            None => figure,
        })?;
    }
    Ok(())
}
