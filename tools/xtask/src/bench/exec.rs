//! `cargo xtask bench exec`: output lost from short commands on a terminal, and from a log that is
//! written at full speed while it is followed. The goal is no loss, or at least none unreported.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use testkit::Flock;

use super::{Better, Figure, Options, Report};
use crate::run;

/// The prefixes of the metric names.
pub(super) const NAMES: [&str; 2] = ["exec_", "log_"];

/// The number of commands run, in total and concurrently.
const EXECS: u64 = 10_000;
const AT_ONCE: usize = 8;
/// The size of the log and of one line.
const LOG_BYTES: u64 = 1_000_000_000;
const LINE_BYTES: u64 = 100;
/// The size of each line's prefix in the log files: time, stream and tag.
const PREFIX_BYTES: u64 = 40;

pub(super) fn run(options: &Options, report: &mut Report) -> Result<()> {
    if let Some(only) = &options.only {
        super::known(only, &NAMES)?;
    }
    let part = if options.quick { 50 } else { 1 };
    let built = run::build_quick()?;
    let flock = Flock::start(&built.dir, 1)?;
    std::fs::create_dir_all(flock.path("root"))?;
    std::fs::copy(built.dir.join("hello"), flock.path("root/hello"))?;
    std::fs::copy("/usr/bin/busybox", flock.path("root/busybox"))
        .context("busybox-static is needed")?;
    let image = flock.path("image");
    flock.quelea(&[
        "image",
        "pack",
        &flock.path("root"),
        "--out",
        &image,
        "--tag",
        "flood",
        "--entrypoint",
        "/hello",
    ])?;
    flock.quelea(&["image", "import", &image])?;
    let wanted = |name: &str| options.only.as_ref().is_none_or(|only| super::meant(only, name));
    if wanted("exec_") {
        execs(&flock, EXECS / part, report)?;
    }
    if wanted("log_") {
        log(&flock, LOG_BYTES / part, report)?;
    }
    Ok(())
}

fn app(flock: &Flock, name: &str, args: &str) -> Result<()> {
    let spec = flock.path(&format!("{name}.toml"));
    let text = format!(
        "app = \"{name}\"\n[[container]]\nname = \"main\"\nimage = \"flood\"\nargs = {args}\nready_after = \"0s\"\n"
    );
    std::fs::write(&spec, text)?;
    flock.quelea(&["run", &spec]).map(drop)
}

fn execs(flock: &Flock, count: u64, report: &mut Report) -> Result<()> {
    app(flock, "seat", "[\"serve\"]")?;
    let (next, lost) = (AtomicU64::new(0), AtomicU64::new(0));
    let start = Instant::now();
    std::thread::scope(|scope| {
        let work = || -> Result<()> {
            loop {
                let n = next.fetch_add(1, Ordering::Relaxed);
                if n >= count {
                    return Ok(());
                }
                // `script` gives it a terminal.
                let line = format!(
                    "{} exec -it seat.0 -- /busybox echo said-{n}-",
                    flock.program().display()
                );
                let mut command = Command::new("script");
                command.args(["-qec", &line, "/dev/null"]).stdin(Stdio::null());
                let out = flock.of(&mut command).output()?;
                if !String::from_utf8_lossy(&out.stdout).contains(&format!("said-{n}-")) {
                    lost.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        let workers: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_for_each(|w| w.join().map_err(|_| anyhow::anyhow!("a worker panicked"))?)
    })?;
    let seconds = start.elapsed().as_secs_f64();
    let lost = lost.into_inner();
    report.add(
        Figure::new(
            "exec",
            format!("exec_terminal_lost_of_{count}"),
            Some(lost as f64),
            "",
            Better::Lower,
        )
        .goal(0.0),
    )?;
    report.add(Figure::new(
        "exec",
        "exec_terminal_per_second",
        Some(count as f64 / seconds),
        "/s",
        Better::Higher,
    ))
}

fn log(flock: &Flock, bytes: u64, report: &mut Report) -> Result<()> {
    app(flock, "flood", &format!("[\"flood\", \"{bytes}\"]"))?;
    let mut command = Command::new(flock.program());
    command.args(["logs", "-f", "flood.0"]).stdout(Stdio::piped());
    let start = Instant::now();
    let mut follower = flock.of(&mut command).spawn()?;
    let out = follower.stdout.take().context("no output")?;
    let lines = bytes / LINE_BYTES;
    let (mut expected, mut told, mut read, mut silent) = (0_u64, 0_u64, 0_u64, 0_u64);
    for line in BufReader::with_capacity(1 << 20, out).split(b'\n') {
        let line = line?;
        let text = String::from_utf8_lossy(&line);
        let first = text.split(' ').next().unwrap_or_default();
        if let Some(gap) = first.strip_prefix('[') {
            told += gap.parse::<u64>().with_context(|| text.to_string())?;
            continue;
        }
        let Ok(n) = first.parse::<u64>() else { bail!("unexpected line: {text}") };
        if n != expected {
            let missing = n.saturating_sub(expected) * (LINE_BYTES + PREFIX_BYTES);
            silent += missing.saturating_sub(told);
        }
        (told, read, expected) = (0, read + 1, n + 1);
        if expected == lines {
            break;
        }
    }
    follower.kill()?;
    follower.wait()?;
    let silent = silent + (lines - expected) * LINE_BYTES;
    let seconds = start.elapsed().as_secs_f64();
    let name = format!("log_lost_silently_of_{bytes}");
    report.add(Figure::new("exec", name, Some(silent as f64), "B", Better::Lower).goal(0.0))?;
    report.add(Figure::new(
        "exec",
        "log_followed_share",
        Some(read as f64 / lines as f64),
        "",
        Better::Higher,
    ))?;
    report.add(Figure::new(
        "exec",
        "log_written_per_second",
        Some(bytes as f64 / seconds / 1e6),
        "MB/s",
        Better::Higher,
    ))
}
