//! Programs from PyPI, in virtual environments below `target`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::run;

const REDFISH_DIR: &str = "redfish-emulator";

fn bin(dir: &str) -> PathBuf {
    run::root().join("target").join(dir).join("bin")
}

/// Returns the directory with the programs of these packages.
pub(crate) fn install(dir: &str, packages: &[&str]) -> Result<PathBuf> {
    let (venv, versions) = (run::root().join("target").join(dir), packages.join("\n"));
    let stamp = venv.join("versions");
    if !std::fs::read_to_string(&stamp).is_ok_and(|installed| installed == versions) {
        println!("installing with pip: {}", packages.join(" "));
        run::install(&[("/usr/share/doc/python3-venv", "python3-venv")])?;
        run::check(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;
        run::check(Command::new(bin(dir).join("pip")).args(["install", "--quiet"]).args(packages))?;
        std::fs::write(stamp, versions)?;
    }
    Ok(bin(dir))
}

/// Gets `sushy-emulator`, which Debian 12 lacks.
pub(crate) fn install_redfish_emulator() -> Result<()> {
    install(REDFISH_DIR, &["sushy-tools==2.2.*"]).map(drop)
}

pub(super) fn redfish_emulator_bin() -> PathBuf {
    bin(REDFISH_DIR)
}
