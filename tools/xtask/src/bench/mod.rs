//! `cargo xtask bench NAME`: measures figures against their goals and against peers in the same
//! run.
//!
//! Each figure is one JSON line: `bench`, `metric`, `value` (null if the run never finished),
//! `unit`, `goal` (null if none), `better` (`lower` or `higher`), `peer` (name to value) and `pass`
//! (null without a goal). A median also has `spread`, which maps each contender to `low` and `high`
//! (the 10th and 90th percentiles) and the number of `samples`. A terminal gets a table.

mod backup;
mod container;
pub(crate) mod dashboard;
mod exec;
mod flock;
mod gossip;
mod idle;
mod image;
mod ingress;
mod map;
mod net;
pub(crate) mod peers;
mod racks;
mod release;
mod sched;
mod sites;
mod soak;
mod volume;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};

/// The options of a benchmark.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Use small sizes, as CI does
    #[arg(long)]
    quick: bool,
    /// Print JSON lines even on a terminal
    #[arg(long)]
    json: bool,
    /// Run only metrics whose name starts with this
    #[arg(long, value_name = "NAME", long_help = only_help())]
    only: Option<String>,
    /// Number of agents of `bench flock` and `bench release` [default: 128]
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=250))]
    nodes: Option<u8>,
    /// The commit that `bench release` compares with [default: the latest release]
    #[arg(long, value_name = "COMMIT")]
    against: Option<String>,
}

struct Bench {
    name: &'static str,
    /// The prefixes of its metrics; none if it always runs as a whole.
    parts: fn() -> Vec<&'static str>,
    run: fn(&Options, &mut Report) -> Result<()>,
}

const BENCHES: &[Bench] = &[
    Bench { name: "backup", parts: || backup::NAMES.to_vec(), run: backup::run },
    Bench { name: "container", parts: || container::NAMES.to_vec(), run: container::run },
    Bench { name: "dashboard", parts: Vec::new, run: |_, report| dashboard::run(report) },
    Bench { name: "exec", parts: || exec::NAMES.to_vec(), run: exec::run },
    Bench { name: "flock", parts: || flock::NAMES.to_vec(), run: flock::run },
    Bench { name: "gossip", parts: || gossip::NAMES.to_vec(), run: gossip::run },
    Bench { name: "image", parts: || image::NAMES.to_vec(), run: image::run },
    Bench { name: "ingress", parts: || ingress::NAMES.to_vec(), run: ingress::run },
    Bench { name: "map", parts: map::names, run: map::run },
    Bench { name: "net", parts: || net::NAMES.to_vec(), run: net::run },
    Bench { name: "peers", parts: Vec::new, run: peers::run },
    Bench { name: "racks", parts: || racks::NAMES.to_vec(), run: racks::run },
    Bench { name: "release", parts: || release::NAMES.to_vec(), run: release::run },
    Bench { name: "sched", parts: || sched::NAMES.to_vec(), run: sched::run },
    Bench { name: "sites", parts: || sites::NAMES.to_vec(), run: sites::run },
    Bench { name: "soak", parts: Vec::new, run: soak::run },
    Bench { name: "volume", parts: || volume::NAMES.to_vec(), run: volume::run },
];

pub(crate) fn names() -> Vec<&'static str> {
    BENCHES.iter().map(|bench| bench.name).collect()
}

fn find(name: &str) -> Result<&'static Bench> {
    let found = BENCHES.iter().find(|bench| bench.name == name);
    found.with_context(|| format!("no bench {name:?}; there are: {}", names().join(", ")))
}

fn only_help() -> String {
    let parts = BENCHES.iter().map(|bench| (bench.name, (bench.parts)().join(", ")));
    let parts = parts.filter(|(_, parts)| !parts.is_empty());
    let parts: Vec<String> = parts.map(|(name, parts)| format!("{name}: {parts}")).collect();
    format!("Run only metrics whose name starts with this. Prefixes of {}", parts.join("; "))
}

/// Runs one benchmark and fails if a goal is missed.
pub(crate) fn bench(name: &str, options: &Options) -> Result<()> {
    let mut report = Report::new(options);
    (find(name)?.run)(options, &mut report)?;
    report.finish()
}

/// Fails unless there is such a benchmark and `--only` selects a part of it.
pub(crate) fn check(name: &str, options: &Options) -> Result<()> {
    let (parts, only) = ((find(name)?.parts)(), options.only.as_deref().unwrap_or_default());
    if parts.is_empty() { Ok(()) } else { known(only, &parts) }
}

/// Fails unless `only` can select one of the prefixes: one must start with the other.
fn known(only: &str, names: &[&str]) -> Result<()> {
    if names.iter().any(|name| meant(only, name)) {
        return Ok(());
    }
    bail!("no figure's name begins with {only:?}; they begin with: {}", names.join(", "))
}

fn meant(only: &str, name: &str) -> bool {
    only.starts_with(name) || name.starts_with(only)
}

/// Which way a figure improves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    Lower,
    Higher,
}

/// The 10th and 90th percentiles of the samples.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Spread {
    pub(crate) low: f64,
    pub(crate) high: f64,
    pub(crate) samples: usize,
}

/// One figure.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figure {
    pub(crate) bench: &'static str,
    pub(crate) metric: String,
    /// `None` if the awaited event never happened.
    pub(crate) value: Option<f64>,
    pub(crate) unit: String,
    pub(crate) goal: Option<f64>,
    pub(crate) better: Better,
    pub(crate) peer: BTreeMap<String, Option<f64>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) spread: BTreeMap<String, Spread>,
    pub(crate) pass: Option<bool>,
}

impl Figure {
    /// Creates a figure without a goal or peers.
    pub(crate) fn new(
        bench: &'static str,
        metric: impl Into<String>,
        value: Option<f64>,
        unit: impl Into<String>,
        better: Better,
    ) -> Figure {
        let (metric, unit) = (metric.into(), unit.into());
        let value = value.filter(|v| v.is_finite());
        let (goal, peer, pass) = (None, BTreeMap::new(), None);
        Figure { bench, metric, value, unit, goal, better, peer, spread: BTreeMap::new(), pass }
    }

    /// Sets the goal. A missing value fails it.
    pub(crate) fn goal(mut self, goal: f64) -> Figure {
        let met = |value: f64| match self.better {
            Better::Lower => value <= goal,
            Better::Higher => value >= goal,
        };
        self.pass = Some(self.value.is_some_and(met));
        self.goal = Some(goal);
        self
    }

    /// Adds a peer's value for the same metric.
    pub(crate) fn peer(mut self, name: &str, value: Option<f64>) -> Figure {
        self.peer.insert(name.to_owned(), value.filter(|v| v.is_finite()));
        self
    }
}

impl Figure {
    /// Adds the spread of one contender's samples.
    pub(crate) fn spread(mut self, who: &str, spread: Option<Spread>) -> Figure {
        self.spread.extend(spread.map(|spread| (who.to_owned(), spread)));
        self
    }
}

/// Collects the figures of a run.
pub(crate) struct Report {
    figures: Vec<Figure>,
    json: bool,
    only: Option<String>,
    /// The metrics that were measured but not selected.
    others: Vec<String>,
}

impl Report {
    fn new(options: &Options) -> Report {
        let json = options.json || !std::io::stdout().is_terminal();
        Report { figures: Vec::new(), json, only: options.only.clone(), others: Vec::new() }
    }

    /// Whether a figure with this prefix can be selected.
    pub(crate) fn wants(&self, prefix: &str) -> bool {
        self.only.as_deref().is_none_or(|only| meant(only, prefix))
    }

    /// Adds a figure; in JSON mode it is printed at once.
    pub(crate) fn add(&mut self, figure: Figure) -> Result<()> {
        if self.only.as_ref().is_some_and(|only| !figure.metric.starts_with(only.as_str())) {
            self.others.push(figure.metric);
            return Ok(());
        }
        if self.json {
            println!("{}", serde_json::to_string(&figure)?);
        }
        self.figures.push(figure);
        Ok(())
    }

    fn finish(self) -> Result<()> {
        if !self.json {
            print!("{}", table(&self.figures));
        }
        if let Some(only) = self.only.as_ref().filter(|_| self.figures.is_empty()) {
            bail!(
                "no figure's name begins with {only:?}; measured were: {}",
                self.others.join(", ")
            );
        }
        let missed = self.figures.iter().filter(|f| f.pass == Some(false));
        let missed: Vec<&str> = missed.map(|f| f.metric.as_str()).collect();
        if !missed.is_empty() {
            bail!("{} of {} goals missed: {}", missed.len(), self.judged(), missed.join(", "));
        }
        Ok(())
    }

    fn judged(&self) -> usize {
        self.figures.iter().filter(|f| f.pass.is_some()).count()
    }
}

fn number(value: Option<f64>) -> String {
    match value {
        None => "never".to_owned(),
        Some(v) if v.fract() == 0.0 => format!("{v:.0}"),
        Some(v) if v.abs() >= 100.0 => format!("{v:.0}"),
        Some(v) => format!("{v:.2}"),
    }
}

fn table(figures: &[Figure]) -> String {
    let mut rows = vec![["figure", "value", "goal", "peers", ""].map(String::from)];
    for f in figures {
        let sign = if f.better == Better::Lower { "≤" } else { "≥" };
        let goal = f.goal.map_or_else(|| "–".to_owned(), |g| format!("{sign} {}", number(Some(g))));
        let peers: Vec<String> =
            f.peer.iter().map(|(name, value)| format!("{name} {}", number(*value))).collect();
        let value = format!("{} {}", number(f.value), f.unit);
        let verdict = f.pass.map_or("", |pass| if pass { "met" } else { "MISSED" });
        let peers = peers.join(", ");
        rows.push([f.metric.clone(), value.trim().to_owned(), goal, peers, verdict.to_owned()]);
    }
    let width = |column: usize| rows.iter().map(|r| r[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..5).map(width).collect();
    let mut text = String::new();
    for row in &rows {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(only: Option<&str>) -> Report {
        let only = only.map(str::to_owned);
        Report::new(&Options { quick: false, json: true, only, nodes: None, against: None })
    }

    #[test]
    fn unknown_metric_lists_the_known_ones() {
        let mut wrong = report(Some("crash_unknown"));
        wrong.add(figure(Some(1.0), Better::Lower)).unwrap();
        let error = wrong.finish().unwrap_err().to_string();
        assert!(error.contains("\"crash_unknown\"") && error.ends_with(": x"), "{error}");
        let mut right = report(Some("x"));
        right.add(figure(Some(1.0), Better::Lower)).unwrap();
        right.finish().unwrap();
        report(None).finish().unwrap();
    }

    #[test]
    fn only_is_known_by_its_beginning_or_its_end() {
        let names = ["crash", "idle_"];
        for only in ["crash", "cr", "crash_known_by_all_50", "", "idle_rss"] {
            assert!(known(only, &names).is_ok(), "{only}");
        }
        for only in ["crush", "idle", "Crash", " crash"] {
            let result = known(only, &names);
            // A prefix of a name is enough.
            assert_eq!(result.is_ok(), only == "idle", "{only}");
            if let Err(error) = result {
                assert!(error.to_string().ends_with("crash, idle_"), "{error}");
            }
        }
    }

    fn figure(value: Option<f64>, better: Better) -> Figure {
        Figure::new("gossip", "x", value, "s", better)
    }

    #[test]
    fn goal_is_inclusive_and_a_missing_value_fails() {
        assert_eq!(figure(Some(3.0), Better::Lower).goal(3.0).pass, Some(true));
        assert_eq!(figure(Some(3.1), Better::Lower).goal(3.0).pass, Some(false));
        assert_eq!(figure(Some(3.1), Better::Higher).goal(3.0).pass, Some(true));
        assert_eq!(figure(None, Better::Lower).goal(3.0).pass, Some(false));
        assert_eq!(figure(Some(f64::NAN), Better::Higher).goal(3.0).pass, Some(false));
        assert_eq!(figure(Some(1.0), Better::Lower).pass, None);
    }

    #[test]
    fn a_line_has_all_fields() {
        let line = figure(Some(1.5), Better::Lower).goal(2.0).peer("foca", None);
        let json = serde_json::to_string(&line).unwrap();
        assert_eq!(
            json,
            r#"{"bench":"gossip","metric":"x","value":1.5,"unit":"s","goal":2.0,"better":"lower","peer":{"foca":null},"pass":true}"#
        );
        let table = table(&[line]);
        assert!(table.contains("x       1.50 s  ≤ 2   foca never  met"), "{table}");
    }
}
