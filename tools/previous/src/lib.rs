//! Builds the previous version of Quelea, for tests that mix both versions in one flock.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// The commit of the previous build: the last one whose formats may be in use.
const COMMIT: &str = include_str!("../commit");

/// Builds the node binary of that commit, once per clone.
///
/// # Errors
/// The clone lacks the commit, or it does not build.
pub fn quelead() -> Result<PathBuf> {
    let root = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let (commit, dir) = (COMMIT.trim(), root.join("target/previous"));
    let (tree, target) = (dir.join("tree"), dir.join("target"));
    let built = dir.join(format!("quelead-{commit}"));
    if built.exists() {
        return Ok(built);
    }
    let run = |command: &mut Command| -> Result<()> {
        let out = command.output().with_context(|| format!("cannot run {command:?}"))?;
        ensure!(out.status.success(), "{command:?}: {}", String::from_utf8_lossy(&out.stderr));
        Ok(())
    };
    std::fs::create_dir_all(&tree).with_context(|| format!("cannot make {}", tree.display()))?;
    let archive = dir.join("tree.tar");
    let mut git = Command::new("git");
    git.current_dir(&root).args(["archive", "--output"]).arg(&archive).arg(commit);
    run(&mut git).context("a clone with its history is needed for the build before this one")?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&tree))?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--locked", "--profile", "fast", "-p", "agent"]);
    run(build.current_dir(&tree).env("CARGO_TARGET_DIR", &target))?;
    let triple = target.join(format!("{}-unknown-linux-gnu", std::env::consts::ARCH));
    std::fs::rename(triple.join("fast/quelead"), &built).context("cargo left no quelead")?;
    // Its build directory is as large as this clone's.
    std::fs::remove_dir_all(&target).context("remove what is not needed any more")?;
    Ok(built)
}
