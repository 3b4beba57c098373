//! Checks whether machines can be nodes, and names a fix for each problem.

pub mod bug_report;
mod rack;

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use serde::Serialize;
use setup::service;
use setup::service::check::{Finding, findings, installation};
use setup::service::facts::Facts;

use super::report::Reporter;
use super::ssh::{Sockets, Ssh, now_s};

/// A finding with its machine.
#[derive(Serialize)]
pub struct Row {
    /// The host as given; empty for this machine.
    pub host: String,
    /// What a check found there.
    #[serde(flatten)]
    pub finding: Finding,
}

/// The findings of all machines.
pub struct Report {
    /// The findings, in the order of the hosts.
    pub rows: Vec<Row>,
    /// An error for each host that could not be checked.
    pub unreachable: Vec<anyhow::Error>,
}

/// Checks machines over SSH, or this machine and those that boot Quelea if `hosts` is empty.
pub fn check(
    hosts: &[String],
    target: &super::context::Target,
    reporter: &dyn Reporter,
) -> Result<Report> {
    let script = service::facts_script();
    let mut rows = Vec::new();
    let mut add = |host: &str, facts: &Facts, clock_s: i64| {
        let all = findings(facts, clock_s).into_iter().chain([installation(facts)]);
        rows.extend(all.map(|finding| Row { host: host.into(), finding }));
    };
    if hosts.is_empty() && !cfg!(target_os = "linux") {
        reporter.note("this machine is not checked, because nodes need Linux; `quelea flock doctor HOST` checks one");
    } else if hosts.is_empty() {
        let facts = Facts::parse(&run_locally(&script, reporter)?);
        add("", &facts, facts.clock_s);
    }
    let sockets = Sockets::new()?;
    let mut unreachable = Vec::new();
    for (number, host) in hosts.iter().enumerate() {
        match Ssh::open(&sockets, number, host).and_then(|ssh| ssh.script(&script)) {
            Ok(output) => add(host, &Facts::parse(&output), now_s()),
            Err(error) => unreachable.push(error.context(host.clone())),
        }
    }
    if hosts.is_empty() {
        rows.extend(rack::check(target));
    }
    Ok(Report { rows, unreachable })
}

/// Runs a script on this machine and returns its output.
fn run_locally(script: &str, reporter: &dyn Reporter) -> Result<String> {
    if !nix::unistd::geteuid().is_root() {
        reporter.note("some checks need root: `sudo quelea flock doctor`");
    }
    let mut child = Command::new("sh")
        .arg("-s")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .context("cannot run `sh`")?;
    child
        .stdin
        .take()
        .context("cannot open the standard input of `sh`")?
        .write_all(script.as_bytes())?;
    Ok(String::from_utf8_lossy(&child.wait_with_output()?.stdout).into_owned())
}
