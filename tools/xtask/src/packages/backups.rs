//! restic and an S3 server, in `target/backup-programs`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::run;

fn prefix() -> PathBuf {
    run::root().join("target/backup-programs")
}

pub(super) fn bin() -> PathBuf {
    prefix().join("bin")
}

pub(crate) fn has_restic() -> bool {
    bin().join("restic").exists()
}

pub(crate) fn has_s3_server() -> bool {
    bin().join("weed").exists()
}

/// Takes Debian 13's restic, because those of Debian 12 and Ubuntu 24.04 are older than 0.18.
pub(crate) fn install_restic() -> Result<()> {
    if !has_restic() {
        let files = super::debian::unpack("trixie", "restic")?;
        fs::create_dir_all(bin())?;
        fs::rename(files.join("usr/bin/restic"), bin().join("restic"))?;
    }
    Ok(())
}

/// Takes SeaweedFS, which Debian lacks, and a static restic from conda-forge.
pub(crate) fn install_with_s3_server() -> Result<()> {
    if has_restic() && has_s3_server() {
        return Ok(());
    }
    ensure!(run::is_there("micromamba"), "install micromamba: it fetches SeaweedFS");
    println!("installing restic and SeaweedFS in {}", prefix().display());
    // micromamba refuses a directory that it has not made.
    let _ = fs::remove_dir_all(prefix());
    let mut install = Command::new("micromamba");
    install.args(["create", "--yes", "--quiet", "-c", "conda-forge", "restic=0.18", "seaweedfs=4"]);
    run::check(install.arg("-p").arg(prefix()))
}
