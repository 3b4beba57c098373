//! Registry clients against `quelea image registry serve`. Those that are not installed are named.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use testkit::Flock;

use super::super::Report;
use super::figure;

pub(super) fn run(built: &Path, report: &mut Report) -> Result<()> {
    let flock = Flock::start(built, 1)?;
    flock.import_hello()?;
    let mut script = Command::new("unshare");
    script.args(["--net", "--mount", "bash", "-c", include_str!("clients.sh"), "clients.sh"]);
    script.arg(flock.program()).arg(&flock.dir).stderr(Stdio::inherit());
    for line in crate::run::output(flock.of(&mut script))?.lines() {
        let (client, result) = line.split_once(' ').context("clients.sh printed no result")?;
        let name = format!("clients_{client}_failed");
        report.add(match result {
            "missing" => figure(&name, None, "not installed"),
            _ => figure(&name, Some(f64::from(result != "ok")), "").goal(0.0),
        })?;
    }
    Ok(())
}
