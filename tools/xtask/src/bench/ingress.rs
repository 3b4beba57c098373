//! The ingress: its cost compared with nginx, Caddy and Traefik, and the effect of changes on
//! clients.

mod changes;
mod cost;
mod floating;
mod proxies;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use testkit::Flock;

pub(super) use self::cost::cpu_us_per_request;
use super::{Better, Figure, Options, Report};
use crate::run;

/// The prefixes of the metric names.
pub(crate) const NAMES: [&str; 7] = ["first", "lost", "floating", "cpu", "p99", "memory", "orders"];
const HOST: &str = "shop.example.com";

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    if let Some(only) = &options.only {
        super::known(only, &NAMES)?;
    }
    let wanted = |name: &str| options.only.as_deref().is_none_or(|only| super::meant(only, name));
    run::install(&[
        ("pebble", "pebble"),
        ("h2load", "nghttp2-client"),
        ("nginx", "nginx-light"),
        ("openssl", "openssl"),
        ("curl", "curl"),
    ])?;
    let built = run::build_release()?.dir;
    if wanted("first") || wanted("lost") {
        changes::run(&built, wanted("lost"), report)?;
    }
    if wanted("floating") {
        floating::run(&built, report)?;
    }
    if wanted("cpu") || wanted("p99") {
        cost::compare(&built, if options.quick { 1 } else { 9 }, report)?;
    }
    if wanted("memory") {
        cost::memory(&built, report)?;
    }
    if wanted("orders") {
        let test = ["test", "--locked", "-p", "acme", "--lib", "a_year_of", "--", "--nocapture"];
        let text = run::output(&mut run::cargo(&test))?;
        let line = text.lines().find_map(|line| line.get(line.find('{')?..));
        let figure: serde_json::Value = serde_json::from_str(line.context("no figure")?)?;
        let orders = figure["value"].as_f64().context("no value")?;
        report.add(lower("orders_per_year", orders, "orders").goal(7.0))?;
    }
    Ok(())
}

/// Copies a program by rename, as a package manager does, so that running ones keep their file.
/// Returns the directory of the copy.
fn install(built: &Path, name: &str) -> Result<PathBuf> {
    let dir = run::root().join("target/bench-ingress");
    std::fs::create_dir_all(&dir)?;
    std::fs::copy(built.join(name), dir.join("new"))?;
    std::fs::rename(dir.join("new"), dir.join(name))?;
    Ok(dir)
}

/// A flock of three nodes with the image `hello`, whose `quelead` can be installed again.
fn upgradable_flock(built: &Path) -> Result<Flock> {
    install(built, "quelea").and(install(built, "hello"))?;
    let flock = Flock::start(&install(built, "quelead")?, 3)?;
    flock.import_hello().map(|()| flock)
}

fn lower(metric: &str, value: f64, unit: &str) -> Figure {
    Figure::new("ingress", metric, Some(value), unit, Better::Lower)
}

fn until(what: &str, mut done: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !done() {
        ensure!(start.elapsed() < Duration::from_secs(60), "timed out until {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
