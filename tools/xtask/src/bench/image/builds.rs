//! Weeks of CI builds: 2,000 images are imported on one node, and each starts on both others.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;
use testkit::Flock;

use super::super::Report;
use super::figure;
use crate::run;

const IMAGES: usize = 2_000;
/// Each container of a pod has another image.
const CONTAINERS: usize = 16;
const CLIENTS: usize = 4;

pub(super) fn run(built: &Path, report: &mut Report) -> Result<()> {
    let flock = Flock::start(built, 3)?;
    flock.import_hello()?;
    let builds: Vec<usize> = (0..IMAGES).collect();
    let failed = failures(&builds, |build| import(&flock, *build))?;
    ensure!(failed == 0, "{failed} imports failed");
    let pods: Vec<&[usize]> = builds.chunks(CONTAINERS).collect();
    let failed = failures(&pods, |builds| start_elsewhere(&flock, builds))?;
    let unit = format!("of {} apps with {IMAGES} images", pods.len());
    report.add(figure("builds_not_started", Some(failed as f64), &unit).goal(0.0))
}

/// Runs a job for each item, a few at a time, and counts those that fail.
fn failures<T: Sync>(items: &[T], job: impl Fn(&T) -> Result<()> + Sync) -> Result<usize> {
    let fails = |item: &&T| job(item).inspect_err(|error| eprintln!("{error:#}")).is_err();
    std::thread::scope(|scope| {
        let shares = items.chunks(items.len().div_ceil(CLIENTS));
        let clients: Vec<_> =
            shares.map(|share| scope.spawn(|| share.iter().filter(&fails).count())).collect();
        clients.into_iter().map(|c| c.join().map_err(|_| anyhow!("a client panicked"))).sum()
    })
}

/// A build is `hello` with a layer of its own.
fn import(flock: &Flock, build: usize) -> Result<()> {
    let (layout, file) = (flock.path(&format!("{build}.oci")), flock.path(&build.to_string()));
    std::fs::write(&file, build.to_string())?;
    run::output(Command::new("cp").args(["-r", &flock.path("hello.oci"), &layout]))?;
    let image = format!("{layout}:hello:latest");
    run::output(Command::new("umoci").args(["insert", "--image", &image, &file, "/build"]))?;
    flock.quelea(&["--node", "n1", "image", "import", &layout, "--tag", &format!("ci:{build}")])?;
    Ok(std::fs::remove_dir_all(layout)?)
}

fn start_elsewhere(flock: &Flock, builds: &[usize]) -> Result<()> {
    let app = format!("from-{}", builds[0]);
    let container = |build: &usize| {
        format!(
            "[[container]]\nname = \"c{build}\"\nimage = \"ci:{build}\"\nargs = [\"flood\", \"0\"]\n\
             cpu = 0.01\nmemory = \"16Mi\"\nready_after = \"100ms\"\nstop = {{ grace = \"100ms\" }}\n"
        )
    };
    let spec = format!(
        "app = \"{app}\"\nkind = \"daemon\"\n[place]\nrequire = [\"node != n1\"]\n{}",
        String::from_iter(builds.iter().map(container))
    );
    let path = flock.path(&format!("{app}.toml"));
    std::fs::write(&path, spec)?;
    flock.quelea(&["run", &path])?;
    let ps: Value = serde_json::from_str(&flock.quelea(&["ps", &app, "-o", "json"])?)?;
    let pods = ps["pods"].as_array().into_iter().flatten();
    let ready = pods.filter(|pod| pod["ready"] == true && pod["node"] != "n1").count();
    flock.quelea(&["rm", &app])?;
    ensure!(ready == 2, "{app} is ready on {ready} other nodes: {ps}");
    Ok(())
}
