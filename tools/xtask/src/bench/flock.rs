//! A large flock of real agents on this machine: it forms, deploys, endures busy neighbours and
//! loses a rack. Each figure is the median of three flocks; run it on idle cores.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use testkit::Flock;

use super::idle::{cpu_ns, field_kb};
use super::{Better, Figure, Options, Report};
use crate::run;

/// The prefixes of the metric names.
pub(crate) const NAMES: &[&str] = &["agents_", "dev_", "events_"];
pub(super) const NODES: u8 = 128;
const DEV_NODES: u8 = 64;
const RACKS: u8 = 10;
const BUSY_LOOPS: usize = 16;
const BUSY_TIME: Duration = Duration::from_secs(20);
/// The pause between two phases.
const REST: Duration = Duration::from_secs(5);
const IDLE_TIME: Duration = Duration::from_secs(10);
const PHASE_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Each metric with its unit, and its goal for 128 nodes.
const METRICS: &[(&str, &str, Option<f64>)] = &[
    ("agents_join", "s", None),
    ("agents_join_cpu", "CPU-s per node", None),
    ("agents_idle_cpu", "% of a CPU per node", None),
    ("agents_deploy", "s", Some(15.0)),
    ("agents_deploy_cpu", "CPU-ms per pod and node", Some(0.7)),
    ("agents_false_deaths", "log lines", Some(0.0)),
    ("agents_busy_false_deaths", "log lines", None),
    ("agents_busy_recovery", "s", Some(15.0)),
    ("agents_busy_pods_replaced", "pods", Some(0.0)),
    ("agents_rack_failover", "s", Some(8.0)),
    ("agents_rack_failover_cpu", "CPU-ms per node", None),
    ("agents_private_memory", "MiB per node", None),
    ("dev_busy_start", "s", None),
    ("dev_busy_stop", "s", Some(30.0)),
    ("events_merged", "s", Some(2.0)),
];

/// The figures of one run. Those after a phase that did not end are missing.
pub(super) type Samples = BTreeMap<&'static str, f64>;

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let built = run::build_release()?.dir;
    let nodes = options.nodes.unwrap_or(NODES);
    let is_wanted = |prefix| options.only.as_ref().is_none_or(|only| super::meant(only, prefix));
    let mut runs = vec![Samples::new(); if options.quick { 1 } else { 3 }];
    for samples in &mut runs {
        let agents = is_wanted("agents_").then(|| measure_agents(&built, nodes, samples));
        let dev = is_wanted("dev_").then(|| measure_dev(&built, samples));
        let events = is_wanted("events_").then(|| measure_events(&built, samples));
        for error in [agents, dev, events].into_iter().flatten().filter_map(Result::err) {
            eprintln!("{error:#}");
        }
        eprintln!("{samples:.2?}");
    }
    for &(metric, unit, goal) in METRICS {
        let sample = |run: &Samples| run.get(metric).copied().unwrap_or(f64::INFINITY);
        let mut values = Vec::from_iter(runs.iter().map(sample));
        values.sort_by(f64::total_cmp);
        let median = values.get(values.len() / 2).copied();
        let figure = Figure::new("flock", metric, median, unit, Better::Lower);
        report.add(
            match goal.filter(|_| nodes <= NODES || median.is_some_and(f64::is_infinite)) {
                Some(goal) => figure.goal(goal),
                None => figure,
            },
        )?;
    }
    Ok(())
}

/// A process that is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn busy_loops() -> Result<Vec<Process>> {
    let start = |_| Ok(Process(Command::new("sh").args(["-c", "while :; do :; done"]).spawn()?));
    (0..BUSY_LOOPS).map(start).collect()
}

/// Returns the seconds from `start` until the condition holds.
fn wait(what: &str, start: Instant, mut holds: impl FnMut() -> bool) -> Result<f64> {
    while !holds() {
        ensure!(start.elapsed() < PHASE_TIMEOUT, "{what}: not within {PHASE_TIMEOUT:?}");
        sleep(POLL_INTERVAL);
    }
    Ok(start.elapsed().as_secs_f64())
}

/// A dev flock in the foreground. In a session of its own, the kernel would give it half of the
/// processors, whatever the number of busy loops.
pub(super) struct Agents {
    flock: Flock,
    supervisor: Process,
    nodes: u8,
}

impl Agents {
    /// Returns the flock, and the seconds until it was up.
    fn start(built: &Path, nodes: u8) -> Result<(Self, f64)> {
        let (flock, start) =
            (Flock::named(built, &format!("bench-{}", std::process::id()))?, Instant::now());
        let (count, racks) = (nodes.to_string(), RACKS.min(nodes).to_string());
        let mut dev = flock.command(&["dev", "--nodes", &count, "--racks", &racks]);
        let supervisor = Process(dev.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?);
        let mut agents = Self { flock, supervisor, nodes };
        let socket = agents.flock.run_dir().join("control.sock");
        let mut has_ended = || agents.supervisor.0.try_wait().is_ok_and(|end| end.is_some());
        let took = wait("the flock is up", start, || socket.exists() || has_ended())?;
        ensure!(socket.exists(), "the flock did not come up");
        Ok((agents, took))
    }

    fn node_file(&self, node: u8, name: &str) -> String {
        let path = self.flock.run_dir().join(format!("nodes/n{node}/{name}"));
        std::fs::read_to_string(path).unwrap_or_default()
    }

    fn pids(&self) -> Result<Vec<u32>> {
        Ok(self.flock.agents()?.iter().filter_map(|pid| pid.parse().ok()).collect())
    }

    /// The CPU time of an agent so far, on average.
    fn cpu_s(&self) -> Result<f64> {
        Ok(self.pids()?.into_iter().map(cpu_ns).sum::<u64>() as f64 / 1e9 / f64::from(self.nodes))
    }

    /// How often a node has reported another one as dead, apart from the `lost` ones.
    fn deaths(&self, lost: &BTreeSet<String>) -> f64 {
        let count = |node| {
            let log = self.node_file(node, "agent.log");
            let names =
                log.split(" dead about=node/").skip(1).filter_map(|it| it.split(' ').next());
            names.filter(|name| !lost.contains(*name)).count()
        };
        (1..=self.nodes).map(count).sum::<usize>() as f64
    }

    fn list(&self, node: u8, command: &str, field: &str) -> Vec<Value> {
        let answer = self.flock.json::<Value>(&["--node", &format!("n{node}"), command]);
        answer.ok().and_then(|answer| answer[field].as_array().cloned()).unwrap_or_default()
    }

    /// Whether three of the nodes see all as alive.
    fn have_one_view(&self) -> bool {
        [1, self.nodes / 2 + 1, self.nodes.max(2) - 1].into_iter().all(|node| {
            let nodes = self.list(node, "nodes", "nodes");
            nodes.iter().filter(|node| node["state"] == "alive").count() == usize::from(self.nodes)
        })
    }

    /// The ready pods, each as its node and its claim.
    fn ready(&self) -> BTreeSet<(String, String)> {
        let pods = self.list(1, "ps", "pods").into_iter().filter(|pod| pod["ready"] == true);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        pods.map(|pod| (text(&pod["node"]), text(&pod["claim"]))).collect()
    }

    /// Imports the image and writes web.toml, with two replicas a node. Returns their number.
    fn prepare_app(&self) -> Result<usize> {
        self.flock.import_hello()?;
        let replicas = 2 * usize::from(self.nodes);
        // Dev nodes divide the machine's memory, and each needs room for the pods of a lost rack.
        let spec = format!(
            "app = 'web'\nreplicas = {replicas}\n[[container]]\nname = 'web'\nimage = 'hello'\n\
             cpu = 0.01\nmemory = '16Mi'\nready_after = '200ms'\n"
        );
        std::fs::write(self.flock.path("web.toml"), spec)?;
        Ok(replicas)
    }

    /// Cuts the power of every tenth node, and returns their names.
    fn cut_rack(&self) -> Result<BTreeSet<String>> {
        let cut = |node| {
            let pid = self.node_file(node, "pid").trim().parse().context("a node's pid")?;
            kill(Pid::from_raw(pid), Signal::SIGKILL)?;
            Ok(format!("n{node}"))
        };
        let first = RACKS.min(self.nodes);
        (first..=self.nodes).step_by(RACKS.into()).map(cut).collect()
    }
}

/// Forms a flock, and deploys two pods a node.
pub(super) fn deploy(built: &Path, nodes: u8, samples: &mut Samples) -> Result<Agents> {
    let (agents, join_s) = Agents::start(built, nodes)?;
    samples.extend([("agents_join", join_s), ("agents_join_cpu", agents.cpu_s()?)]);
    sleep(REST);
    let before_s = agents.cpu_s()?;
    sleep(IDLE_TIME);
    samples
        .insert("agents_idle_cpu", (agents.cpu_s()? - before_s) / IDLE_TIME.as_secs_f64() * 100.0);

    let replicas = agents.prepare_app()?;
    let (before_s, start) = (agents.cpu_s()?, Instant::now());
    agents.flock.quelea(&["run", "--detach", &agents.flock.path("web.toml")])?;
    let is_deployed = || agents.ready().len() >= replicas;
    samples.insert("agents_deploy", wait("the deployment", start, is_deployed)?);
    // This includes the node's own two pods, and the fetch of their image.
    samples.insert("agents_deploy_cpu", (agents.cpu_s()? - before_s) * 1e3 / replicas as f64);
    sleep(REST);
    // No work escapes this figure by being put off.
    samples.insert("agents_settled_cpu", (agents.cpu_s()? - before_s) * 1e3 / replicas as f64);
    samples.insert("agents_false_deaths", agents.deaths(&BTreeSet::new()));
    Ok(agents)
}

/// Cuts the power of a tenth of the nodes, and waits for their pods elsewhere.
pub(super) fn lose_rack(agents: &Agents, samples: &mut Samples) -> Result<()> {
    let before = Vec::from_iter(agents.pids()?.into_iter().map(|pid| (pid, cpu_ns(pid))));
    let (start, lost) = (Instant::now(), agents.cut_rack()?);
    let survivors = || agents.ready().iter().filter(|(node, _)| !lost.contains(node)).count();
    let is_whole = || survivors() >= 2 * usize::from(agents.nodes);
    samples.insert("agents_rack_failover", wait("the failover", start, is_whole)?);
    let used_ns: u64 = before.into_iter().map(|(pid, ns)| cpu_ns(pid).saturating_sub(ns)).sum();
    let left = usize::from(agents.nodes) - lost.len();
    samples.insert("agents_rack_failover_cpu", used_ns as f64 / 1e6 / left as f64);
    samples.insert("agents_rack_false_deaths", agents.deaths(&lost));
    Ok(())
}

fn measure_agents(built: &Path, nodes: u8, samples: &mut Samples) -> Result<()> {
    let agents = deploy(built, nodes, samples)?;
    let (pods, deaths, replicas) =
        (agents.ready(), agents.deaths(&BTreeSet::new()), 2 * usize::from(nodes));

    // Nothing has failed, so nothing may move.
    let loops = busy_loops()?;
    sleep(BUSY_TIME);
    drop(loops);
    let is_whole = || agents.have_one_view() && agents.ready().len() >= replicas;
    samples.insert("agents_busy_recovery", wait("the recovery", Instant::now(), is_whole)?);
    sleep(REST);
    samples.insert("agents_busy_false_deaths", agents.deaths(&BTreeSet::new()) - deaths);
    samples.insert("agents_busy_pods_replaced", pods.difference(&agents.ready()).count() as f64);

    lose_rack(&agents, samples)?;
    let status = |pid| std::fs::read_to_string(format!("/proc/{pid}/status")).ok();
    let private = agents.pids()?.into_iter().filter_map(status);
    let private = Vec::from_iter(private.map(|text| field_kb(&text, "RssAnon:") / 1024.0));
    samples.insert("agents_private_memory", private.iter().sum::<f64>() / private.len() as f64);
    Ok(())
}

fn measure_dev(built: &Path, samples: &mut Samples) -> Result<()> {
    let _loops = busy_loops()?;
    let (agents, start_s) = Agents::start(built, DEV_NODES)?;
    samples.insert("dev_busy_start", start_s);
    let start = Instant::now();
    agents.flock.quelea(&["dev", "stop"])?;
    samples.insert("dev_busy_stop", start.elapsed().as_secs_f64());
    Ok(())
}

/// The time of `quelea events` after a deployment and the death of a node.
fn measure_events(built: &Path, samples: &mut Samples) -> Result<()> {
    let (agents, _) = Agents::start(built, DEV_NODES)?;
    agents.prepare_app()?;
    agents.flock.quelea(&["run", &agents.flock.path("web.toml")])?;
    agents.flock.quelea(&["dev", "kill", "n7"])?;
    let is_dead = || agents.list(1, "nodes", "nodes").iter().any(|node| node["state"] == "dead");
    wait("the death", Instant::now(), is_dead)?;
    let start = Instant::now();
    let output = agents.flock.command(&["events", "--since", "1h"]).output()?;
    let took_s = start.elapsed().as_secs_f64();
    let [events, notes] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(notes.lines().count() == 1 && notes.contains("n7 did not answer"), "{notes}");
    let nodes =
        BTreeSet::from_iter(events.lines().skip(1).filter_map(|it| it.split_whitespace().nth(3)));
    ensure!(nodes.len() == usize::from(DEV_NODES), "there are events of {nodes:?}");
    samples.insert("events_merged", took_s);
    Ok(())
}
