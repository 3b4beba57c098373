//! Checks whether machines can be nodes, and names a fix for each problem.

pub mod bug_report;
pub(super) mod firewall;
mod rack;

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use serde::Serialize;
use setup::service;
use setup::service::check::{Finding, findings, installation};
use setup::service::facts::Facts;

use ops_context::report::Reporter;
use ops_context::ssh::{Sockets, Ssh};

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
    target: &ops_context::context::Target,
    reporter: &dyn Reporter,
) -> Result<Report> {
    let sockets = Sockets::new()?;
    let (mut machines, mut unreachable) = (Vec::new(), Vec::new());
    if hosts.is_empty() && !cfg!(target_os = "linux") {
        reporter.note("this machine is not checked, because nodes need Linux; `quelea flock doctor HOST` checks one");
    } else if hosts.is_empty() {
        machines.push((None, Facts::parse(&run_locally(&service::facts_script(), reporter)?)));
    }
    for (number, host) in hosts.iter().enumerate() {
        match Ssh::open(&sockets, number, host).and_then(|ssh| Ok((ssh.facts()?, ssh))) {
            Ok((facts, ssh)) => machines.push((Some(ssh), facts)),
            Err(error) => unreachable.push(error.context(host.clone())),
        }
    }
    let all = machines.iter().map(|(ssh, facts)| firewall::Machine { ssh: ssh.as_ref(), facts });
    let mut rows = Vec::new();
    for ((ssh, facts), firewall) in machines.iter().zip(firewall::check(&Vec::from_iter(all))) {
        let host = ssh.as_ref().map_or("", |ssh| &ssh.host);
        let all = findings(facts).into_iter().chain(firewall).chain([installation(facts)]);
        rows.extend(all.map(|finding| Row { host: host.into(), finding }));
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
