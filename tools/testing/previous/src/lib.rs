//! Builds the programs of a release from git history, for tests that upgrade from it.
//!
//! The build shares this clone's compiled dependencies, and leaves the clone's own crates and
//! binaries alone.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// The commit of the latest release.
pub const COMMIT: &str = include_str!("../commit").trim_ascii();

/// Release 0.2, the last one that could not install a machine.
pub const BEFORE_INSTALLER: &str = "51578559d2167a36071cca87366591c56f4f43f5";

/// Which of this clone's builds the release is compiled like.
#[derive(Clone, Copy, Debug)]
pub enum Profile {
    /// Unoptimised, with the features of `cargo test --workspace`.
    Test,
    /// Optimised, and small enough for a test machine's memory.
    Fast,
}

impl Profile {
    /// Cargo's output directory, and the arguments that select the same features of the
    /// dependencies as this clone's build does. Any test target enables those of dev-dependencies.
    fn build(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::Test => ("debug", &["--workspace", "--test", "devices"]),
            Self::Fast => (
                "fast",
                &[
                    "--profile",
                    "fast",
                    "-p",
                    "quelead",
                    "-p",
                    "quelea",
                    "-p",
                    "hello",
                    "-p",
                    "qemu-tests",
                ],
            ),
        }
    }
}

/// Returns the path of the latest release's `quelead`.
///
/// # Errors
/// As [`program`].
pub fn quelead(profile: Profile) -> Result<PathBuf> {
    program(COMMIT, "quelead", profile)
}

/// Returns the path of a release's program, which is built once per clone and profile.
///
/// # Errors
/// The clone lacks the commit, or it does not build.
pub fn program(commit: &str, program: &str, profile: Profile) -> Result<PathBuf> {
    let (root, target) = directories()?;
    let dir = target.join("previous").join(commit);
    let (name, selection) = profile.build();
    let built = dir.join(format!("{program}-{name}"));
    if built.exists() {
        return Ok(built);
    }
    let tree = check_out(&root, commit, &dir)?;
    // Cargo names a crate's files by its path within the workspace, so the release's crates would
    // overwrite ours. A workspace wrapper changes those names, but not those of dependencies.
    let wrapper = dir.join("rustc-wrapper");
    fs::write(&wrapper, "#!/bin/sh\nexec \"$@\"\n")?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // From within the tree, cargo would read both `.cargo/config.toml` and double the flags.
    cargo.current_dir(&root).args(["build", "--quiet", "--locked", "--manifest-path"]);
    cargo.arg(tree.join("Cargo.toml")).args(selection).args(["--bin", program]);
    cargo.env("QUELEA_COMMIT", commit);
    cargo.env("CARGO_BUILD_BUILD_DIR", &target).env("CARGO_TARGET_DIR", dir.join("out"));
    cargo.env("RUSTC_WORKSPACE_WRAPPER", &wrapper).env("CARGO_INCREMENTAL", "0");
    // As in this clone's profile. With another setting, cargo would compile every dependency again.
    let debug = "CARGO_PROFILE_DEV_DEBUG";
    cargo.env(debug, std::env::var_os(debug).unwrap_or_else(|| "false".into()));
    forget_package(&mut cargo);
    run(&mut cargo)?;
    let triple = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let output = dir.join("out").join(triple).join(name).join(program);
    fs::rename(&output, &built).with_context(|| format!("cargo left no {}", output.display()))?;
    Ok(built)
}

/// Returns a commit's `quelead` as its own `cargo xtask build` makes it, for benchmarks.
///
/// # Errors
/// As [`program`].
pub fn shipped_quelead(commit: &str) -> Result<PathBuf> {
    let (root, target) = directories()?;
    let dir = target.join("previous").join(commit);
    let built = dir.join("quelead-release");
    if !built.exists() {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.current_dir(check_out(&root, commit, &dir)?).args(["xtask", "build"]);
        cargo.env("QUELEA_COMMIT", commit).env("CARGO_TARGET_DIR", dir.join("shipped"));
        forget_package(&mut cargo);
        run(&mut cargo)?;
        let output =
            format!("shipped/{}-unknown-linux-gnu/release/quelead", std::env::consts::ARCH);
        fs::rename(dir.join(output), &built)?;
        fs::remove_dir_all(dir.join("shipped"))?;
    }
    Ok(built)
}

/// This clone and its target directory.
fn directories() -> Result<(PathBuf, PathBuf)> {
    let root = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../..")).canonicalize()?;
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), |d| root.join(d));
    Ok((root, target))
}

/// Removes the variables that `cargo run` sets for its program. They would make a nested cargo
/// rerun build scripts.
pub fn forget_package(cargo: &mut Command) {
    let ours = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_CRATE_", "CARGO_BIN_", "CARGO_PRIMARY_"];
    for (name, _) in std::env::vars_os() {
        if ours.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
}

/// Writes the release's sources below `dir`, and returns their root.
fn check_out(root: &Path, commit: &str, dir: &Path) -> Result<PathBuf> {
    let (tree, archive) = (dir.join("tree"), dir.join("tree.tar"));
    fs::create_dir_all(&tree).with_context(|| format!("cannot create {}", tree.display()))?;
    let mut git = Command::new("git");
    git.current_dir(root).args(["archive", "--output"]).arg(&archive).arg(commit);
    run(&mut git).with_context(|| {
        format!("cannot read release {commit}; in a shallow clone, run `git fetch --unshallow`")
    })?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&tree))?;
    fs::remove_file(archive)?;
    Ok(tree)
}

fn run(command: &mut Command) -> Result<()> {
    let out = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(out.status.success(), "{command:?}: {}", String::from_utf8_lossy(&out.stderr));
    Ok(())
}
