//! The scheduler: failover, autoscaling, memory and idle cost on a dev flock; placement and faults
//! in the simulator.

mod memory;

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use testkit::Flock;

use super::idle::cpu_ns;
use super::{Better, Figure, Options, Report, known, meant};
use crate::run;

/// How the names of its figures begin.
pub(crate) const NAMES: [&str; 7] =
    ["placement_", "memory_", "pair_", "contention_", "failover_", "scale_", "apps_"];

/// The goals of simulated figures; lower is better for all but the first.
const GOALS: [(&str, f64); 7] = [
    ("placement_pods_per_cpu_s", 20_000.0),
    ("placement_misplaced", 0.0),
    ("pair_failover_gateway_ms", 5_000.0),
    ("pair_failover_third_node_ms", 5_000.0),
    ("pair_doubled_exclusive", 0.0),
    ("pair_surplus_after_10s", 0.0),
    ("contention_violations", 0.0),
];

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let only = options.only.as_deref().unwrap_or_default();
    known(only, &NAMES)?;
    for name in NAMES.into_iter().filter(|name| meant(only, name)) {
        match name {
            "failover_" => failover(options, report)?,
            "scale_" => scale(report)?,
            "memory_" => memory::run(report)?,
            "apps_" => apps(options, report)?,
            _ => simulated(name.trim_end_matches('_'), report)?,
        }
    }
    Ok(())
}

fn figure(name: impl Into<String>, value: f64, unit: &str) -> Figure {
    Figure::new("sched", name, Some(value), unit, Better::Lower)
}

fn simulated(part: &str, report: &mut Report) -> Result<()> {
    let args = ["run", "--profile", "sim", "--quiet", "--locked", "-p", "sim", "--example"];
    let mut command = run::cargo(&args);
    command.args(["scheduler", part]).stderr(std::process::Stdio::inherit());
    let figures: BTreeMap<String, f64> = serde_json::from_str(&run::output(&mut command)?)?;
    for (name, value) in figures {
        let better = if name == GOALS[0].0 { Better::Higher } else { Better::Lower };
        let goal = GOALS.iter().find(|(known, _)| *known == name);
        let figure = Figure::new("sched", name, Some(value), "", better);
        report.add(goal.into_iter().fold(figure, |figure, (_, goal)| figure.goal(*goal)))?;
    }
    Ok(())
}

fn deploy_hello(flock: &Flock, top: &str, tables: &str) -> Result<()> {
    flock.import_hello()?;
    let spec = format!(
        "app = \"web\"\n{top}\nupdate = {{ watch = \"200ms\" }}\n[[container]]\nname = \"c\"\n\
         image = \"hello\"\ncpu = 0.01\nready = {{ http = \":8080/healthz\" }}\n{tables}"
    );
    std::fs::write(flock.dir.join("web.toml"), spec)?;
    flock.quelea(&["run", &flock.path("web.toml")]).map(drop)
}

/// The nodes of the ready replicas, as `node` sees them.
fn ready(flock: &Flock, node: &str) -> Result<Vec<String>> {
    let ps = flock.quelea(&["--node", node, "ps", "web", "-o", "json"])?;
    let ps: Value = serde_json::from_str(&ps)?;
    let pods = ps["pods"].as_array().context("no pods")?.iter();
    let ready = pods.filter(|pod| pod["ready"] == true && pod["node_alive"] == true);
    Ok(ready.filter_map(|pod| Some(pod["node"].as_str()?.to_owned())).collect())
}

/// Seconds since `began` until a condition holds.
fn until(began: Instant, mut condition: impl FnMut() -> Result<bool>) -> Result<f64> {
    while !condition()? {
        if began.elapsed() > Duration::from_secs(60) {
            bail!("the flock did not get there within a minute");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(began.elapsed().as_secs_f64())
}

/// Power cuts in flocks of three, and of two that reach a gateway. Each node is the victim in turn.
fn failover(options: &Options, report: &mut Report) -> Result<()> {
    let built = run::build_quick()?;
    for (nodes, goal_s) in [(3, 2.0), (2, 5.0)] {
        let mut samples = Vec::new();
        for round in 0..if options.quick { nodes } else { 9 } {
            let flock = Flock::start(&built.dir, nodes)?;
            deploy_hello(&flock, "replicas = 6", "")?;
            let [victim, witness] = [round, round + 1].map(|n| format!("n{}", 1 + n % nodes));
            let pid =
                std::fs::read_to_string(flock.run_dir().join(format!("nodes/{witness}/pid")))?;
            let route = ["ip", "route", "replace", "default", "via", "10.77.0.254"];
            run::output(Command::new("nsenter").args(["-n", "-t", pid.trim()]).args(route))?;
            // Each round meets another phase of the probe interval.
            std::thread::sleep(Duration::from_millis(4_000 + u64::from(round) * 137));
            let cut = Instant::now();
            flock.quelea(&["dev", "kill", &victim])?;
            let replaced = |on: Vec<String>| on.iter().filter(|node| **node != victim).count() == 6;
            samples.push(until(cut, || ready(&flock, &witness).map(replaced))?);
        }
        samples.sort_by(f64::total_cmp);
        let name = format!("failover_{nodes}_nodes");
        report.add(figure(&name, samples[samples.len() / 2], "s").goal(goal_s))?;
        report.add(figure(name + "_slowest", samples[samples.len() - 1], "s"))?;
    }
    Ok(())
}

/// Requests at the ingress double: the time until twice the replicas are ready.
fn scale(report: &mut Report) -> Result<()> {
    run::install(&[("curl", "curl")])?;
    let flock = Flock::start(&run::build_quick()?.dir, 3)?;
    let tables = "[[publish]]\nhost = \"web.test\"\nto = 8080\ntls = \"none\"\n\
                  [scale]\nmax = 12\nrequests = 10\n";
    deploy_hello(&flock, "replicas = 3", tables)?;
    let supervisor = std::fs::read_to_string(flock.run_dir().join("supervisor.pid"))?;
    let load = |seconds: u32| {
        let mut curl = Command::new("nsenter");
        curl.args([
            "-n",
            "-t",
            supervisor.trim(),
            "curl",
            "-s",
            "--rate",
            "29/s",
            "-o",
            "/dev/null",
        ]);
        curl.args([
            "--connect-to",
            "::10.77.0.1:",
            &format!("http://web.test/?[1-{}]", seconds * 29),
        ]);
        curl.stdout(std::process::Stdio::null()).spawn()
    };
    let first = load(75)?;
    std::thread::sleep(Duration::from_secs(12));
    let (before, doubled, second) = (ready(&flock, "n1")?.len(), Instant::now(), load(60)?);
    let took = until(doubled, || Ok(ready(&flock, "n1")?.len() >= 6));
    for mut client in [first, second] {
        client.kill().and_then(|()| client.wait())?;
    }
    report.add(figure("scale_replicas_before", before as f64, "").goal(3.0))?;
    report.add(figure("scale_load_doubled_to_ready", took?, "s").goal(15.0))
}

/// CPU of three agents with more and more apps without replicas: idle, and for one submission.
fn apps(options: &Options, report: &mut Report) -> Result<()> {
    const SAMPLES: u32 = 10;
    let flock = Flock::start(&run::build_release()?.dir, 3)?;
    flock.import_hello()?;
    let agents: Vec<u32> = flock.agents()?.iter().filter_map(|pid| pid.parse().ok()).collect();
    let cpu_ms = || agents.iter().map(|pid| cpu_ns(*pid)).sum::<u64>() as f64 / 1e6;
    // One operator may have 8,192 records, so two take turns.
    let bundles = ["even", "odd"].map(|name| (name, flock.path(name)));
    for (name, dir) in &bundles {
        flock.quelea(&["operator", "add", name, "--out", dir])?;
    }
    let node = format!("unix:{}", flock.run_dir().join("nodes/n1/run/api.sock").display());
    let mut submitted = 0;
    let mut submit = || {
        submitted += 1;
        let name = format!("a{submitted}");
        let via = ["--flock", &bundles[submitted % 2].1, "--node", &node];
        let run = ["run", "hello", "--name", &name, "--replicas", "0", "--detach"];
        flock.quelea(&[&via[..], &run].concat()).map(|_| submitted)
    };
    let mut first_ms = None;
    for (count, goal) in [(100, 0.5), (1_000, 0.5), (10_000, 1.0)] {
        if options.quick && count > 1_000 {
            break;
        }
        while submit()? < count {}
        std::thread::sleep(Duration::from_secs(15));
        let (began, before) = (Instant::now(), cpu_ms());
        std::thread::sleep(Duration::from_secs(30));
        let idle = (cpu_ms() - before) / (began.elapsed().as_secs_f64() * 1e3);
        report.add(figure(format!("apps_{count}_idle"), idle * 100.0, "% of a CPU").goal(goal))?;
        // Apart, so that no work is shared between two of them.
        let (began, before) = (Instant::now(), cpu_ms());
        for _ in 0..SAMPLES {
            submit()?;
            std::thread::sleep(Duration::from_secs(1));
        }
        let busy_ms = cpu_ms() - before - idle * began.elapsed().as_secs_f64() * 1e3;
        let each_ms = busy_ms / f64::from(SAMPLES);
        let goal = 2.0 * *first_ms.get_or_insert(each_ms);
        report.add(figure(format!("apps_{count}_submission"), each_ms, "ms CPU").goal(goal))?;
    }
    Ok(())
}
