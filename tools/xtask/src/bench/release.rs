//! This build's `quelead` beside the latest release's. They take turns under the same `quelea`, and
//! a figure is the median of the rounds' ratios.

mod chain;
mod far;
mod links;

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use testkit::Flock;

use super::flock::{self, Samples};
use super::idle::{children, cpu_ns};
use super::{Better, Figure, Options, Report};
use crate::run;

/// The prefixes of the metric names.
pub(crate) const NAMES: &[&str] = &[
    "agents_",
    "rack_",
    "mixed_",
    "idle_",
    "start_",
    "overlay_",
    "ingress_",
    "failover_",
    "links_",
    "chain_",
    "far_",
];
/// Each metric with its unit, and the goal for its ratio.
const METRICS: &[(&str, &str, Option<f64>)] = &[
    ("agents_join", "s", None),
    ("agents_idle_cpu", "% of a CPU per node", Some(1.05)),
    ("agents_deploy", "s", Some(1.1)),
    ("agents_deploy_cpu", "CPU-ms per pod and node", Some(1.05)),
    ("agents_settled_cpu", "CPU-ms per pod and node", None),
    ("rack_join", "s", Some(1.05)),
    ("rack_deploy", "s", None),
    ("rack_failover", "s", Some(1.1)),
    ("rack_failover_cpu", "CPU-ms per node", None),
    ("idle_cpu", "% of a CPU per node", Some(1.05)),
    ("start_wall", "s", Some(1.05)),
    ("start_cpu", "CPU-ms per pod", Some(1.05)),
    ("overlay_cpu", "CPU-s per GB", Some(1.05)),
    ("ingress_cpu", "CPU-µs per request", Some(1.05)),
    ("failover_wall", "s", Some(1.1)),
    ("failover_idle_traffic", "bytes/s per node", Some(1.05)),
    ("chain_first", "s", Some(1.1)),
    ("chain_update", "s", Some(1.1)),
];
const PODS: u32 = 100;
const RACK_NODES: u8 = 250;
const IDLE_TIME: Duration = Duration::from_secs(20);
const MEGABYTES: usize = 1_000;
/// A `quelead` that gives every second node the release. Its last argument is the node's file.
const MIXED: &str = r#"#!/bin/sh
case "$*" in *[02468]/node.toml) build=release ;; *) build=this ;; esac
exec "${0%/*}/../$build/quelead" "$@"
"#;

type Measure<'a> = &'a dyn Fn(&Path, &mut Samples) -> Result<()>;

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let built = run::build_release()?.dir;
    let is_wanted = |prefix| options.only.as_ref().is_none_or(|only| super::meant(only, prefix));
    // It takes half an hour, so it runs only by name.
    if options.only.is_some() && is_wanted("far_") {
        return far::run(&built, options.quick, report);
    }
    if is_wanted("links_") {
        links::faults(&built, report)?;
        // These figures need no second build.
        if options.only.is_some() {
            return Ok(());
        }
    }
    let commit = options.against.as_deref().unwrap_or(&previous::COMMIT[..7]);
    let dirs = [
        install("this", &built, &fs::read(built.join("quelead"))?)?,
        install("release", &built, &fs::read(previous::shipped_quelead(commit)?)?)?,
    ];
    let nodes = options.nodes.unwrap_or(flock::NODES);
    let deploy: Measure<'_> = &|built, samples| flock::deploy(built, nodes, samples).map(drop);
    let rack_nodes = options.nodes.unwrap_or(RACK_NODES);
    let rack: Measure<'_> = &|built, samples| lose_rack(built, rack_nodes, samples);
    let parts = [
        ("agents_", 3, deploy),
        ("rack_", 3, rack),
        ("idle_", 3, &idle),
        ("start_", 9, &start),
        ("overlay_", 9, &overlay),
        ("ingress_", 7, &ingress),
        ("failover_", 7, &links::failover),
    ];
    for (_, count, measure) in parts.into_iter().filter(|(prefix, ..)| is_wanted(prefix)) {
        let mut rounds = vec![<[Samples; 2]>::default(); if options.quick { 1 } else { count }];
        for (number, round) in rounds.iter_mut().enumerate() {
            for turn in [number % 2, 1 - number % 2] {
                measure(&dirs[turn], &mut round[turn])?;
            }
            eprintln!("{round:.2?}");
        }
        compare(&rounds, commit, report)?;
        for metric in ["agents_false_deaths", "rack_false_deaths"] {
            let deaths = rounds.iter().filter_map(|[this, _]| this.get(metric)).copied();
            if let Some(deaths) = deaths.reduce(|sum, more| sum + more) {
                report.add(lower(metric, Some(deaths), "log lines").goal(0.0))?;
            }
        }
    }
    if is_wanted("chain_") {
        let rounds = chain::rounds([&dirs[0], &crate::drill::release()?])?;
        compare(&rounds, &previous::COMMIT[..7], report)?;
    }
    if is_wanted("mixed_") {
        let mut samples = Samples::new();
        lose_rack(&install("mixed", &built, MIXED.as_bytes())?, nodes, &mut samples)?;
        report.add(lower("mixed_deploy", samples.get("rack_deploy").copied(), "s"))?;
        report.add(lower("mixed_failover", samples.get("rack_failover").copied(), "s"))?;
        let deaths = samples.get("rack_false_deaths").copied();
        report.add(lower("mixed_false_deaths", deaths, "log lines").goal(0.0))?;
    }
    Ok(())
}

fn lower(metric: &str, value: Option<f64>, unit: &str) -> Figure {
    Figure::new("release", metric, value, unit, Better::Lower)
}

fn compare(rounds: &[[Samples; 2]], commit: &str, report: &mut Report) -> Result<()> {
    for &(metric, unit, goal) in METRICS {
        let median = |of: fn(f64, f64) -> f64| {
            let value = |[this, release]: &[Samples; 2]| {
                Some(of(*this.get(metric)?, *release.get(metric)?))
            };
            let mut values = Vec::from_iter(rounds.iter().filter_map(value));
            values.sort_by(f64::total_cmp);
            values.get(values.len() / 2).copied()
        };
        let Some(ratio) = median(|this, release| this / release) else { continue };
        let own = lower(metric, median(|this, _| this), unit);
        report.add(own.peer(commit, median(|_, release| release)))?;
        let ratio = lower(&format!("{metric}_vs_release"), Some(ratio), "ratio");
        report.add(goal.into_iter().fold(ratio, Figure::goal))?;
    }
    Ok(())
}

/// Returns a directory with this `quelead` and the other programs of this build.
pub(super) fn install(name: &str, built: &Path, quelead: &[u8]) -> Result<PathBuf> {
    let dir = run::root().join("target/bench-release").join(name);
    fs::create_dir_all(&dir)?;
    for program in ["quelea", "hello"] {
        fs::copy(built.join(program), dir.join(program))?;
    }
    fs::write(dir.join("quelead"), quelead)?;
    fs::set_permissions(dir.join("quelead"), fs::Permissions::from_mode(0o755))?;
    Ok(dir)
}

/// Runs an app and waits until it is ready.
fn run_app(flock: &Flock, app: &str, keys: &str) -> Result<()> {
    let spec = format!(
        "app = '{app}'\nupdate.watch = '10ms'\n{keys}\n[[container]]\nname = 'web'\nimage = 'hello'\ncpu = 0.01\n\
         memory = '16Mi'\nready_after = '10ms'\n"
    );
    fs::write(flock.path("app.toml"), spec)?;
    flock.quelea(&["run", &flock.path("app.toml")]).map(drop)
}

/// All processes of a node.
fn processes(flock: &Flock, node: &str) -> Result<Vec<u32>> {
    fn below(pid: u32) -> Vec<u32> {
        [pid].into_iter().chain(children(pid).into_iter().flat_map(below)).collect()
    }
    let init = fs::read_to_string(flock.run_dir().join(format!("nodes/{node}/pid")))?;
    Ok(below(init.trim().parse()?))
}

fn cpu_s(flock: &Flock, node: &str) -> Result<f64> {
    Ok(processes(flock, node)?.into_iter().map(cpu_ns).sum::<u64>() as f64 / 1e9)
}

/// Deploys two pods a node, and cuts the power of a tenth of the nodes.
fn lose_rack(built: &Path, nodes: u8, samples: &mut Samples) -> Result<()> {
    let mut all = Samples::new();
    flock::lose_rack(&flock::deploy(built, nodes, &mut all)?, &mut all)?;
    let names = [
        ("rack_join", "agents_join"),
        ("rack_deploy", "agents_deploy"),
        ("rack_failover", "agents_rack_failover"),
        ("rack_failover_cpu", "agents_rack_failover_cpu"),
        ("rack_false_deaths", "agents_rack_false_deaths"),
    ];
    samples.extend(names.into_iter().filter_map(|(name, from)| Some((name, *all.get(from)?))));
    Ok(())
}

/// The CPU time of three nodes with a pod each, at rest.
fn idle(built: &Path, samples: &mut Samples) -> Result<()> {
    let flock = Flock::start(built, 3)?;
    flock.import_hello()?;
    run_app(&flock, "web", "kind = 'daemon'")?;
    thread::sleep(IDLE_TIME / 4);
    let all =
        || ["n1", "n2", "n3"].into_iter().map(|node| cpu_s(&flock, node)).sum::<Result<f64>>();
    let before_s = all()?;
    thread::sleep(IDLE_TIME);
    samples.insert("idle_cpu", (all()? - before_s) / 3.0 / IDLE_TIME.as_secs_f64() * 100.0);
    Ok(())
}

fn ingress(built: &Path, samples: &mut Samples) -> Result<()> {
    samples.insert("ingress_cpu", super::ingress::cpu_us_per_request(built)?);
    Ok(())
}

/// Starts many pods on one node, whose image is in use already.
fn start(built: &Path, samples: &mut Samples) -> Result<()> {
    let flock = Flock::start(built, 1)?;
    flock.import_hello()?;
    run_app(&flock, "first", "")?;
    let (before_s, began) = (cpu_s(&flock, "n1")?, Instant::now());
    run_app(&flock, "web", &format!("replicas = {PODS}"))?;
    samples.insert("start_wall", began.elapsed().as_secs_f64());
    samples.insert("start_cpu", (cpu_s(&flock, "n1")? - before_s) * 1e3 / f64::from(PODS));
    Ok(())
}

/// Opens a socket in the network of a node's only pod.
fn in_pod<T: Send>(
    flock: &Flock,
    node: &str,
    open: impl FnOnce() -> std::io::Result<T> + Send,
) -> Result<T> {
    let is_pod = |pid: &u32| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|it| it == b"hello\n");
    let pid = processes(flock, node)?.into_iter().find(is_pod).context("the node has no pod")?;
    let enter = || {
        setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
        Ok(open()?)
    };
    thread::scope(|scope| scope.spawn(enter).join()).map_err(|_| anyhow!("a thread panicked"))?
}

/// The CPU time of two agents for a TCP stream between their pods.
fn overlay(built: &Path, samples: &mut Samples) -> Result<()> {
    let flock = Flock::start(built, 2)?;
    flock.import_hello()?;
    run_app(&flock, "web", "kind = 'daemon'")?;
    let pods: Value = flock.json(&["ps"])?;
    let pod = pods["pods"].as_array().into_iter().flatten().find(|pod| pod["node"] == "n1");
    let address = (pod.and_then(|pod| pod["ip"].as_str()).context("n1 has no pod")?, 9000);
    let listener = in_pod(&flock, "n1", || TcpListener::bind(address))?;
    let mut sender = in_pod(&flock, "n2", || TcpStream::connect(address))?;
    let (mut receiver, _) = listener.accept()?;
    let both = || anyhow::Ok(cpu_s(&flock, "n1")? + cpu_s(&flock, "n2")?);
    let (before_s, mut buffer) = (both()?, vec![0; 1_000_000]);
    let megabyte = buffer.clone();
    let sending =
        thread::spawn(move || (0..MEGABYTES).try_for_each(|_| sender.write_all(&megabyte)));
    (0..MEGABYTES).try_for_each(|_| receiver.read_exact(&mut buffer))?;
    ensure!(matches!(sending.join(), Ok(Ok(()))), "the sender failed");
    samples.insert("overlay_cpu", (both()? - before_s) * 1e3 / MEGABYTES as f64);
    Ok(())
}
