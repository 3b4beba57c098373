//! The command line of the drill.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use drill::campaign::Campaign;
use drill::operator::{CANCELLED, Setup};
use drill::{generator, script};
use lexopt::prelude::*;
use nix::sys::signal::{SigHandler, Signal, signal};

const HELP: &str = "\
Play an operator on dev flocks, and check that no command loses data; prints JSON

Usage: cargo xtask drill [--release] [OPTIONS]

  --release           Test the latest release instead of this clone
  --binaries DIR      Test the quelea and quelead of this directory
  --backups           Also play backups, restores, recoveries and a failing repository
  --racks             Play outages and maintenance of racks instead, on six nodes
  --team              Play a team instead, which deploys by the command line, HTTP and Git
  --start SEED        The first seed [default: from the clock]
  --seeds COUNT       Number of seeds; each gets a new flock [default: 4]
  --steps COUNT       Steps of each seed [default: 40]
  --flocks COUNT      Flocks at a time [default: 2]
  --replay SCRIPT     Play a script of the drill instead of seeds (repeatable)
  --shrink REPLAYS    Replays to shrink each kind of failure [default: 12]
  --patience SECONDS  Time for the flock to settle after a step [default: 120]
  --ignore KIND,...   Play on after these violations, unless the workload reports them
  --out DIR           Directory for the scripts [default: target/drill]";

const RESTIC: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/backup-programs/bin/restic");

fn main() -> Result<ExitCode> {
    let workload = env::current_exe()?.with_file_name("drill-workload");
    let binaries = workload.with_file_name("");
    let setup = Setup {
        binaries,
        workload,
        restic: None,
        patience: Duration::from_secs(120),
        ignored: Vec::new(),
    };
    let mut campaign = Campaign { setup, flocks: 2, replays_max: 12, out: "target/drill".into() };
    let (mut start, mut seeds, mut steps) = (UNIX_EPOCH.elapsed()?.as_secs() * 1000, 4, 40);
    let (mut games, mut parser) = (Vec::new(), lexopt::Parser::from_env());
    let (mut is_on_racks, mut is_team) = (false, false);
    while let Some(argument) = parser.next()? {
        match argument {
            Long("binaries") => campaign.setup.binaries = std::path::absolute(parser.value()?)?,
            Long("backups") => {
                campaign.setup.restic = Some(
                    fs::canonicalize(RESTIC)
                        .context("restic is missing; `cargo xtask test` unpacks it")?,
                )
            }
            Long("racks") => is_on_racks = true,
            Long("team") => is_team = true,
            Long("start") => start = parser.value()?.parse()?,
            Long("seeds") => seeds = parser.value()?.parse()?,
            Long("steps") => steps = parser.value()?.parse()?,
            Long("flocks") => campaign.flocks = parser.value()?.parse()?,
            Long("shrink") => campaign.replays_max = parser.value()?.parse()?,
            Long("patience") => {
                campaign.setup.patience = Duration::from_secs(parser.value()?.parse()?);
            }
            Long("ignore") => campaign
                .setup
                .ignored
                .extend(parser.value()?.string()?.split(',').map(String::from)),
            Long("out") => campaign.out = parser.value()?.into(),
            Long("replay") => {
                let file = PathBuf::from(parser.value()?);
                let read = || script::steps(&fs::read_to_string(&file)?);
                let name = format!("replay-{}", file.file_stem().unwrap_or_default().display());
                games.push((name, read().with_context(|| format!("cannot replay {file:?}"))?));
            }
            Long("help") | Short('h') => {
                println!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            _ => return Err(argument.unexpected().into()),
        }
    }
    ensure!(campaign.flocks.min(seeds).min(steps) > 0, "a count must be at least 1");
    fs::create_dir_all(&campaign.out)?;
    cancel_on_signal()?;
    if is_team {
        let seeds = start..start.saturating_add(seeds as u64);
        let report =
            drill::team::run(&campaign.setup, seeds, (steps, campaign.flocks), &campaign.out);
        println!("{}", serde_json::to_string(&report)?);
        return Ok(if report.violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    if games.is_empty() {
        let generate = match campaign.setup.restic {
            _ if is_on_racks => generator::steps_on_racks,
            Some(_) => generator::steps_with_backups,
            None => generator::steps,
        };
        let game = |seed| (format!("seed-{seed}"), generate(seed, steps));
        games.extend((start..=u64::MAX).take(seeds).map(game));
    }
    let report = campaign.run(&games);
    println!("{}", serde_json::to_string(&report)?);
    let has_passed = report.violations == 0 && report.games == games.len();
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The flocks run detached, and would outlive a drill that just died.
// Blocking the signals would need no `unsafe`, but the commands would inherit that mask.
#[allow(unsafe_code)]
fn cancel_on_signal() -> Result<()> {
    extern "C" fn cancel(_: std::ffi::c_int) {
        CANCELLED.store(true, Ordering::Relaxed);
    }
    for number in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        // SAFETY: the handler only stores to an atomic, and the previous handler is not used.
        unsafe { signal(number, SigHandler::Handler(cancel)) }?;
    }
    Ok(())
}
