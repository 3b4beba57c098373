//! A real agent with 100 pods, among 999 mock nodes with as many each.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use testkit::Flock;

use super::super::Report;
use super::super::idle::field_kb;
use super::{deploy_hello, figure};
use crate::run;

const NODES: u64 = 1_000;
const PODS: usize = 100_000;
const APPS: u64 = 2_000;
const GOAL_MIB: f64 = 48.0;
/// Longer than the agent's interval of returning free pages to the kernel.
const SETTLE: Duration = Duration::from_secs(25);

/// The example `mock_flock`; killed on drop.
struct MockNodes(Child);

impl Drop for MockNodes {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(super) fn run(report: &mut Report) -> Result<()> {
    let (built, example) = (run::build_release()?.dir, build_example()?);
    let flock = Flock::start(&built, 1)?;
    deploy_hello(&flock, "replicas = 100", "")?;
    let mut command = Command::new("prlimit");
    command.args(["--nofile=4096", "nsenter", "-n", "-t", flock.supervisor()?.trim()]);
    command.arg(example).arg(flock.run_dir().join("flock"));
    command.args([
        "n1",
        "10.77.0.1:7400",
        "10.77.0.254",
        &(NODES - 1).to_string(),
        &APPS.to_string(),
    ]);
    let mut mocks = MockNodes(command.stdout(Stdio::piped()).spawn()?);
    let mut line = String::new();
    BufReader::new(mocks.0.stdout.take().context("no pipe")?).read_line(&mut line)?;
    let records: u64 = line.trim().parse().context("the mock nodes did not start")?;
    for phase in ["joined", "restarted"] {
        let took = wait_for_flock(&flock, records)?;
        std::thread::sleep(SETTLE);
        let turn_us = status(&flock)["longest_turn_us"].as_f64().context("no longest turn")?;
        report.add(figure(format!("memory_{phase}_longest_turn"), turn_us / 1e3, "ms CPU"))?;
        let agent = flock.agents()?.pop().context("the agent is gone")?;
        let status = std::fs::read_to_string(format!("/proc/{agent}/status"))?;
        let mib = |name: &str, field| {
            figure(format!("memory_{phase}{name}"), field_kb(&status, field) / 1024.0, "MiB")
        };
        report.add(mib("", "VmRSS:").goal(GOAL_MIB))?;
        report.add(mib("_heap", "RssAnon:"))?;
        report.add(mib("_peak", "VmHWM:"))?;
        report.add(figure(format!("memory_{phase}_after"), took.as_secs_f64(), "s"))?;
        let ps: Value = serde_json::from_str(&flock.quelea(&["ps", "-o", "json"])?)?;
        let pods = ps["pods"].as_array().context("no pods")?.iter();
        let ready = pods.filter(|pod| pod["ready"] == true && pod["node_alive"] == true).count();
        ensure!(ready == PODS, "the agent knows {ready} ready pods of {PODS}");
        let status = std::fs::read_to_string(format!("/proc/{agent}/status"))?;
        let listed = field_kb(&status, "VmRSS:") / 1024.0;
        report.add(figure(format!("memory_{phase}_after_ps"), listed, "MiB"))?;
        if phase == "joined" {
            run::output(Command::new("kill").args(["-KILL", &agent]))?;
        }
    }
    Ok(())
}

/// `null` while the agent does not answer.
fn status(flock: &Flock) -> Value {
    let answer = flock.quelea(&["status", "-o", "json"]).unwrap_or_default();
    serde_json::from_str(&answer).unwrap_or_default()
}

/// Waits until the agent has all records and sees all nodes alive.
fn wait_for_flock(flock: &Flock, records: u64) -> Result<Duration> {
    let began = Instant::now();
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let status = status(flock);
        if status["alive"] == NODES && status["records"].as_u64() >= Some(records) {
            return Ok(began.elapsed());
        }
        ensure!(began.elapsed().as_secs() < 600, "{records} records did not arrive: {status}");
    }
}

fn build_example() -> Result<PathBuf> {
    let built = match std::env::var_os("QUELEA_BUILT") {
        Some(dir) => dir.into(),
        None => {
            let targets = ["-p", "quelead", "--bin", "quelead", "--example", "mock_flock"];
            run::built(
                run::cargo(&["build", "--quiet", "--locked", "--profile", "fast"]).args(targets),
            )?
            .dir
        }
    };
    Ok(built.join("examples/mock_flock"))
}
