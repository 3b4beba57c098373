//! Finds or installs cargo-nextest, which runs each test in a process of its own.

use std::env;
use std::process::Command;

use anyhow::Result;

use crate::run;

const PROGRAM: &str = "cargo-nextest";

/// Returns `cargo nextest` with these arguments. A missing nextest is installed below `target`.
pub(crate) fn command(args: &[&str]) -> Result<Command> {
    let mut nextest = run::cargo(&["nextest"]);
    nextest.args(args).arg("--locked");
    if run::is_there(PROGRAM) {
        return Ok(nextest);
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
    let path = env::var_os("PATH").unwrap_or_default();
    nextest.env("PATH", env::join_paths(env::split_paths(&path).chain([bin]))?);
    Ok(nextest)
}
