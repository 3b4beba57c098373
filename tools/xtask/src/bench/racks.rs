//! Dev flocks in three racks, which are maintained, upgraded and lost.

mod failover;
mod quorum;
mod upgrade;

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use testkit::Flock;

use super::{Better, Figure, Options, Report};
use crate::run;

/// The prefixes of the metric names.
pub(crate) const NAMES: &[&str] = &["quorum_", "failover_", "upgrade_"];
const RACKS: u8 = 3;
const PHASE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let built = run::build_release()?.dir;
    if report.wants("quorum_") {
        quorum::run(&built, report)?;
    }
    if report.wants("failover_") {
        failover::run(&built, if options.quick { 1 } else { 3 }, report)?;
    }
    if report.wants("upgrade_") {
        upgrade::run(&built, report)?;
    }
    Ok(())
}

fn figure(metric: &str, value: f64, unit: impl Into<String>, better: Better) -> Figure {
    Figure::new("racks", metric, Some(value), unit, better)
}

fn start(built: &Path, nodes: u8) -> Result<Flock> {
    let flock = Flock::named(built, &format!("bench-{}", std::process::id()))?;
    quelea(&flock, &format!("dev --nodes {nodes} --racks {RACKS} --detach"))?;
    Ok(flock)
}

/// Runs `quelea` with the words of a line.
fn quelea(flock: &Flock, line: &str) -> Result<String> {
    flock.quelea(&Vec::from_iter(line.split(' ')))
}

fn deploy(flock: &Flock, spec: &str) -> Result<()> {
    let file = flock.path("app.toml");
    std::fs::write(&file, spec)?;
    flock.quelea(&["run", &file, "--timeout", "300"]).map(drop)
}

/// The nodes of a rack, which counts from 1.
fn members(rack: u8, nodes: u8) -> Vec<String> {
    (rack..=nodes).step_by(RACKS.into()).map(|n| format!("n{n}")).collect()
}

/// Unlike `quelea dev kill`, this takes all nodes within a millisecond.
fn cut_power(flock: &Flock, nodes: &[String]) -> Result<()> {
    let pids = nodes.iter().map(|node| Ok(Pid::from_raw(flock.netns_pid(node)?.parse()?)));
    for pid in pids.collect::<Result<Vec<_>>>()? {
        kill(pid, Signal::SIGKILL)?;
    }
    Ok(())
}

/// The app of each ready replica as `viewer` sees it, without those whose node has no power.
fn ready(flock: &Flock, viewer: &str) -> Result<Vec<String>> {
    let list: Value = flock.json(&["--node", viewer, "ps"])?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let pods = list["pods"].as_array().into_iter().flatten().filter(|pod| {
        pod["ready"] == true && pod["node_alive"] == true && flock.has_power(&text(&pod["node"]))
    });
    // A replica that moves has two pods for a moment.
    let replicas = pods.map(|pod| (text(&pod["app"]), text(&pod["name"])));
    Ok(std::collections::BTreeSet::from_iter(replicas).into_iter().map(|(app, _)| app).collect())
}

fn until(what: &str, mut holds: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !holds() {
        ensure!(start.elapsed() < PHASE_TIMEOUT, "not so after {PHASE_TIMEOUT:?}: {what}");
        sleep(POLL_INTERVAL);
    }
    Ok(())
}
