//! Finds or installs cargo-nextest, which runs each test in a process of its own.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::{packages, run};

const PROGRAM: &str = "cargo-nextest";

/// Returns `cargo nextest` with these arguments. A missing nextest is installed below `target`.
pub(crate) fn command(args: &[&str]) -> Result<Command> {
    let mut nextest = Command::new(program()?);
    nextest.arg("nextest").args(args).arg("--locked").current_dir(run::root());
    previous::forget_package(packages::expose(&mut nextest));
    Ok(nextest)
}

fn program() -> Result<PathBuf> {
    if run::is_there(PROGRAM) {
        return Ok(PROGRAM.into());
    }
    let prefix = run::root().join("target/nextest");
    let bin = prefix.join("bin");
    if !bin.join(PROGRAM).exists() {
        println!("installing {PROGRAM} in {}", prefix.display());
        let mut prebuilt = Command::new("micromamba");
        prebuilt.args(["create", "--yes", "--quiet", "-c", "conda-forge", PROGRAM, "-p"]);
        if run::output(prebuilt.arg(&prefix)).is_err() {
            // It only starts processes; optimising it would take several minutes.
            let mut build = run::cargo(&["install", PROGRAM, "--locked", "--quiet", "--debug"]);
            build.args(["--no-default-features", "--features", "default-no-update", "--root"]);
            run::check(build.arg(&prefix).env("CARGO_PROFILE_DEV_DEBUG", "false"))?;
        }
    }
    Ok(bin.join(PROGRAM))
}
