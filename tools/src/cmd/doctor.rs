//! `quelea doctor`: checks whether machines can be nodes, and prints a fix for each problem.

use std::io::Write as _;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use serde::Serialize;
use setup::service;
use setup::service::check::{Finding, Level, findings, installation};
use setup::service::facts::Facts;

use super::up::now_s;
use super::up::ssh::{Sockets, Ssh};
use crate::cli::Format;
use crate::output;

/// `quelea doctor`.
#[derive(Args, Debug)]
pub struct Doctor {
    /// Machines, as `quelea up` takes them [default: this machine]
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
}

/// A finding in the JSON output.
#[derive(Serialize)]
struct Row {
    /// The host as given; empty for this machine.
    host: String,
    #[serde(flatten)]
    finding: Finding,
}

/// Checks machines and prints the findings. Exits with 1 if one of them cannot be a node.
///
/// # Errors
/// A machine is unreachable.
pub fn run(args: &Doctor, format: Format) -> Result<ExitCode> {
    let script = service::facts_script();
    let mut rows = Vec::new();
    let mut add = |host: &str, facts: &Facts, clock_s: i64| {
        let all = findings(facts, clock_s).into_iter().chain([installation(facts)]);
        rows.extend(all.map(|finding| Row { host: host.into(), finding }));
    };
    if args.hosts.is_empty() {
        let facts = Facts::parse(&run_locally(&script)?);
        add("", &facts, facts.clock_s);
    }
    let sockets = Sockets::new()?;
    let mut unreachable = Vec::new();
    for (number, host) in args.hosts.iter().enumerate() {
        match Ssh::open(&sockets, number, host).and_then(|ssh| ssh.script(&script)) {
            Ok(output) => add(host, &Facts::parse(&output), now_s()),
            Err(error) => unreachable.push(format!("{host}: {error:#}")),
        }
    }
    match format {
        Format::Json => output::json(&rows)?,
        Format::Name => {
            rows.iter()
                .filter(|row| row.finding.level > Level::Ok)
                .for_each(|row| println!("{}", row.finding.check));
        }
        Format::Table | Format::Wide => output::print(format_args!("{}", table(&rows))),
    }
    if !unreachable.is_empty() {
        bail!("{}", unreachable.join("\n"));
    }
    let fault = rows.iter().any(|row| row.finding.level == Level::Fault);
    Ok(ExitCode::from(u8::from(fault)))
}

/// Runs a script on this machine and returns its output.
fn run_locally(script: &str) -> Result<String> {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("some checks need root: `sudo quelea doctor`");
    }
    let mut child = Command::new("sh")
        .arg("-s")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .context("cannot run `sh`")?;
    child.stdin.take().context("`sh` has no input")?.write_all(script.as_bytes())?;
    Ok(String::from_utf8_lossy(&child.wait_with_output()?.stdout).into_owned())
}

/// One line per finding, with the fix below it.
fn table(rows: &[Row]) -> String {
    let (mut text, mut last) = (String::new(), "");
    for Row { host, finding: Finding { check, level, found, mend } } in rows {
        if host != last {
            text += &format!("{host}\n");
            last = host;
        }
        let level = match level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Fault => "FAULT",
        };
        text += &format!("{level:<8} {check:<11} {found}\n");
        if !mend.is_empty() {
            text += &format!("{:<20} {mend}\n", "");
        }
    }
    text
}
