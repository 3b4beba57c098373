//! Helm, which Debian lacks, in `target/helm`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::run;

/// Returns the program.
pub(crate) fn install() -> Result<PathBuf> {
    let prefix = run::root().join("target/helm");
    let program = prefix.join("bin/helm");
    if !program.exists() {
        ensure!(run::is_there("micromamba"), "install micromamba: it fetches Helm");
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "-c", "conda-forge", "kubernetes-helm"]);
        run::check(install.arg("-p").arg(prefix))?;
    }
    Ok(program)
}
