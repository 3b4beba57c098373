//! Simulates long periods to check that records do not grow with a flock's history.

use anyhow::{Context as _, Result, bail};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::bench::{Better, Figure, Options, Report};
use crate::run;

/// The allowed difference in record count between two samples, for pods that are being replaced.
const SLACK: f64 = 64.0;

/// One virtual year of keys, maps and schedulers on three nodes.
pub(super) fn year(options: &Options, report: &mut Report) -> Result<()> {
    let days = if options.quick { "10" } else { "365" };
    let year: Value = simulated(&["--year", days])?.remove(0);
    let number = |name: &str| year.pointer(name).and_then(Value::as_f64);
    let grown =
        number("/most/records").zip(number("/tenth/records")).map(|(most, tenth)| most - tenth);
    row(report, "year_ended_pods", number("/ended"), "", None)?;
    row(report, "year_refused_writes", number("/refused"), "", Some(0.0))?;
    row(report, "year_records_grown", grown, "", Some(SLACK))?;
    let cpu_max_s = if options.quick { None } else { Some(300.0) };
    row(report, "year_cpu", number("/cpu_s"), "s", cpu_max_s)
}

/// Fifty whole nodes for three virtual hours.
pub(super) fn churn(options: &Options, report: &mut Report) -> Result<()> {
    let minutes = if options.quick { "30" } else { "180" };
    let churn: Value = simulated(&["--churn", "--minutes", minutes])?.remove(0);
    let number = |name: &str| churn.get(name).and_then(Value::as_f64);
    let grown = number("most").zip(number("tenth")).map(|(most, tenth)| most - tenth);
    row(report, "churn_started_pods", number("starts"), "", None)?;
    row(report, "churn_refused_writes", number("refused"), "", Some(0.0))?;
    row(report, "churn_records_grown", grown, "", Some(SLACK))?;
    row(report, "churn_cpu", number("cpu_s"), "s", None)
}

/// Forty days of absence, then a replay of all old records. Counts the flocks that disagree on the
/// newest.
pub(super) fn replay(options: &Options, report: &mut Report) -> Result<()> {
    let seeds = if options.quick { "5" } else { "50" };
    let flocks: Vec<Value> = simulated(&["--replay", "--seeds", seeds])?;
    let lost = flocks.iter().filter(|flock| flock["newest_wins"] != true).count();
    row(report, "replay_flocks", Some(flocks.len() as f64), "", None)?;
    row(report, "replay_old_version_won", Some(lost as f64), "", Some(0.0))
}

fn row(
    report: &mut Report,
    name: &str,
    value: Option<f64>,
    unit: &str,
    goal: Option<f64>,
) -> Result<()> {
    let figure = Figure::new("map", name, value, unit, Better::Lower);
    report.add(match goal {
        Some(goal) => figure.goal(goal),
        None => figure,
    })
}

/// Returns the simulator's output lines. The row reports a missed goal, so the exit code is
/// ignored.
fn simulated<T: DeserializeOwned>(args: &[&str]) -> Result<Vec<T>> {
    let output = run::simulator().args(args).output().context("cannot run the simulator")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Result<Vec<T>, _> = text.lines().map(serde_json::from_str).collect();
    match lines {
        Ok(lines) if !lines.is_empty() => Ok(lines),
        _ => bail!(
            "sim {} printed no figures ({}): {}",
            args.join(" "),
            output.status,
            String::from_utf8_lossy(&output.stderr)
        ),
    }
}
