//! Checks this build against each release's stored data and scripted interface, in
//! `tools/released/COMMIT`.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::run;

/// Each script succeeds if nothing is broken, and otherwise prints what is.
const SCRIPTS: [&str; 2] = ["open.sh", "program.sh"];

pub(crate) fn stage() -> Result<()> {
    let built = run::build_plain()?;
    let mut lost = Vec::new();
    for release in std::fs::read_dir(run::root().join("tools/released"))? {
        let release = release?.path();
        for script in SCRIPTS.map(|name| release.join(name)) {
            println!("{}", script.display());
            if !Command::new(&script).arg(&built.dir).status()?.success() {
                lost.push(script.display().to_string());
            }
        }
    }
    ensure!(lost.is_empty(), "this build is incompatible with a release: {}", lost.join(", "));
    Ok(())
}
