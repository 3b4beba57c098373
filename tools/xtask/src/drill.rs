//! `cargo xtask drill`: provides the binaries for `tools/testing/drill`, and runs it.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use previous::Profile;

use crate::test::{Run, Tier};
use crate::{run, sim};

/// This seed renames the database, starts the project, fails a release and moves the volume.
const SHORT: &str = "--start 742 --seeds 1 --steps 10 --shrink 0";
const LONG: &str = "--seeds 6 --flocks 3 --shrink 0";
const TEAM: &str = "--team --seeds 3 --steps 30 --flocks 3";
const RACKS: &str = "--racks --seeds 3 --steps 16 --flocks 3 --shrink 0";

pub(crate) fn stage(run: &mut Run) -> Result<()> {
    let built = &run::build_tests()?.dir;
    let play = |binaries: &Path, set: &str| {
        println!("cargo xtask drill {set}");
        run::check(
            command(built.join("drill")).arg("--binaries").arg(binaries).args(set.split(' ')),
        )
    };
    run.check("fixed", || play(built, SHORT))?;
    if run.tier == Tier::Default {
        return Ok(());
    }
    let start = sim::first_new_seed()?;
    [("new", LONG), ("new-racks", RACKS), ("new-team", TEAM)].iter().try_for_each(|(name, set)| {
        run.check(name, || play(&run::build_release()?.dir, &format!("--start {start} {set}")))
    })
}

/// Passes all arguments on, except for `--release`.
pub(crate) fn drill(args: &[String]) -> Result<()> {
    let has = |flag: &str| args.iter().any(|arg| arg.split('=').next() == Some(flag));
    let mut drill = program()?;
    if !["--binaries", "--help", "-h"].into_iter().any(has) {
        let dir = if has("--release") { release()? } else { run::build_quick()?.dir };
        drill.arg("--binaries").arg(dir);
    }
    Err(drill.args(args.iter().filter(|arg| *arg != "--release")).exec().into())
}

fn program() -> Result<Command> {
    let built =
        run::executables(&mut run::cargo(&["build", "--quiet", "--locked", "-p", "drill"]))?;
    let program = built.into_iter().find(|path| path.ends_with("drill"));
    Ok(command(program.context("cargo did not build the drill")?))
}

fn command(program: PathBuf) -> Command {
    let mut drill = Command::new(program);
    drill.arg("--out").arg(run::root().join("target/drill"));
    drill
}

/// Returns a directory with the latest release's programs. `quelea dev` needs them side by side.
pub(crate) fn release() -> Result<PathBuf> {
    let mut dir = PathBuf::new();
    for name in ["quelead", "quelea"] {
        let built = previous::program(previous::COMMIT, name, Profile::Fast)?;
        dir = built.with_file_name("bin");
        fs::create_dir_all(&dir)?;
        if !dir.join(name).exists() {
            fs::hard_link(built, dir.join(name))?;
        }
    }
    Ok(dir)
}
