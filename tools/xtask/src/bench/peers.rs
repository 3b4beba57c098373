//! Quelea beside Nomad and Kubernetes: the same web server on three nodes, one system after the
//! other. docs/internals/benchmarks.md has the method.

pub(crate) mod kubernetes;
mod nomad;
mod processes;
mod quelea;
pub(crate) mod rack;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::{Better, Figure, Options, Report, Spread};
use crate::run;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Longer than the slowest default: Kubernetes replaces a lost pod after about 350 s.
const TIMEOUT: Duration = Duration::from_secs(480);
/// By then every system has finished a deployment's own watch.
const SETTLE: Duration = Duration::from_secs(15);
const IDLE_SAMPLE: Duration = Duration::from_secs(30);

const METRICS: [(&str, &str); 8] = [
    ("start", "s"),
    ("deploy_6", "s"),
    ("deploy_100", "s"),
    ("failover", "s"),
    ("failover_of_leader", "s"),
    ("memory_per_node", "MiB"),
    ("idle_cpu", "% of a CPU"),
    ("load_before", "load average"),
];

type Start = fn(&Setup) -> Result<(Box<dyn Cluster>, Duration)>;

/// Each start returns when all nodes accept work, with the time since power-on.
const SYSTEMS: [(&str, Start); 5] = [
    ("quelea", quelea::start),
    ("nomad", |setup| nomad::start(setup, false)),
    ("nomad-tuned", |setup| nomad::start(setup, true)),
    ("kubernetes", |setup| kubernetes::start(setup, false)),
    ("kubernetes-tuned", |setup| kubernetes::start(setup, true)),
];

/// Three running nodes; dropping them removes them.
trait Cluster {
    /// Submits an app with the operator's own command, without waiting.
    fn submit(&self, app: &str, replicas: usize) -> Result<()>;
    fn delete(&self, app: &str) -> Result<()>;
    /// The node and `ADDRESS:PORT` of each replica that service discovery names on node `via`.
    fn replicas(&self, app: &str, via: usize) -> Result<Vec<(usize, String)>>;
    /// The node that schedules the app; `None` if that happens outside the three.
    fn leader(&self, app: &str) -> Result<Option<usize>>;
    fn cut_power(&self, node: usize) -> Result<()>;
    /// PID 1 of each node, followed by that of a separate control plane.
    fn inits(&self) -> &[u32];
}

pub(crate) struct Setup {
    /// Has `quelea`, `quelead` and `hello`.
    built: PathBuf,
    /// Keeps the peers' programs between runs.
    cache: PathBuf,
}

impl Setup {
    pub(crate) fn new(built: PathBuf) -> Self {
        Self { built, cache: run::root().join("target/peers") }
    }

    /// Installs conda-forge packages once, and returns their `bin`.
    fn conda(&self, name: &str, packages: &[&str]) -> Result<PathBuf> {
        let prefix = self.cache.join(name);
        if !prefix.join("bin").exists() {
            ensure!(run::is_there("micromamba"), "micromamba, which installs it, is not in PATH");
            let mut create = Command::new("micromamba");
            create.args(["create", "-qy", "-c", "conda-forge", "-p"]).arg(&prefix);
            run::output(create.args(packages))?;
        }
        Ok(prefix.join("bin"))
    }
}

/// Samples by metric and system.
type Samples = BTreeMap<(&'static str, &'static str), Vec<f64>>;

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    run::install(&[("curl", "curl"), ("ip", "iproute2"), ("openssl", "openssl")])?;
    let setup = Setup::new(run::build_release()?.dir);
    let wanted = std::env::var("QUELEA_PEERS").ok();
    let is_wanted =
        |name: &str| wanted.as_ref().is_none_or(|all| all.split(',').any(|s| s == name));
    let (mut samples, mut failures) = (Samples::new(), BTreeMap::new());
    for _ in 0..if options.quick { 1 } else { 3 } {
        for (system, start) in SYSTEMS.into_iter().filter(|(name, _)| is_wanted(name)) {
            let mut add = |metric, value: f64| {
                eprintln!("{system}: {metric} {value:.2}");
                samples.entry((metric, system)).or_default().push(value);
            };
            if let Err(error) = round(&setup, start, &mut add) {
                failures.insert(system, error);
            }
        }
    }
    for (system, error) in &failures {
        let failure = serde_json::json!({ "system": system, "failed": format!("{error:#}") });
        println!("{failure}");
    }
    METRICS.into_iter().try_for_each(|metric| report.add(figure(metric, &mut samples)))
}

/// Quelea's median; the goal is the best of the peers'.
fn figure((metric, unit): (&'static str, &str), samples: &mut Samples) -> Figure {
    let mut figure = Figure::new("peers", metric, None, unit, Better::Lower);
    for (system, _) in SYSTEMS {
        let Some(values) = samples.get_mut(&(metric, system)) else { continue };
        values.sort_by(f64::total_cmp);
        let (low, high) = (values[0], values[values.len() - 1]);
        figure = figure.spread(system, Some(Spread { low, high, samples: values.len() }));
        let median = Some(values[values.len() / 2]);
        match system {
            "quelea" => figure.value = median,
            peer => figure = figure.peer(peer, median),
        }
    }
    let best = figure.peer.values().flatten().copied().min_by(f64::total_cmp);
    best.filter(|_| metric != "load_before").into_iter().fold(figure, Figure::goal)
}

fn round(setup: &Setup, start: Start, add: &mut dyn FnMut(&'static str, f64)) -> Result<()> {
    let load = std::fs::read_to_string("/proc/loadavg")?;
    add("load_before", load.split(' ').next().context("no load")?.parse()?);
    let (cluster, took) = start(setup)?;
    add("start", took.as_secs_f64());
    add("deploy_6", deploy(&*cluster, "small", 6)?);
    add("deploy_100", deploy(&*cluster, "large", 100)?);
    sleep(SETTLE);
    let (began, before_s) = (Instant::now(), processes::cpu_s(cluster.inits()));
    sleep(IDLE_SAMPLE);
    let used_s = processes::cpu_s(cluster.inits()) - before_s;
    add("idle_cpu", 100.0 * used_s / began.elapsed().as_secs_f64());
    add("memory_per_node", processes::pss_mib(cluster.inits()) / NODES.len() as f64);
    cluster.delete("large")?;
    until("the replicas end", || Ok(processes::replicas(cluster.inits()) <= 6))?;
    sleep(SETTLE);
    let leader = cluster.leader("small")?;
    let follower = leader.map_or(0, |leader| (leader + 1) % NODES.len());
    add("failover", fail_over(&*cluster, follower)?);
    drop(cluster);
    if leader.is_some() {
        let (cluster, took) = start(setup)?;
        add("start", took.as_secs_f64());
        add("deploy_6", deploy(&*cluster, "small", 6)?);
        sleep(SETTLE);
        let leader = cluster.leader("small")?.context("no leader")?;
        add("failover_of_leader", fail_over(&*cluster, leader)?);
    }
    Ok(())
}

/// Seconds from the submission until all replicas answer.
fn deploy(cluster: &dyn Cluster, app: &str, replicas: usize) -> Result<f64> {
    let began = Instant::now();
    cluster.submit(app, replicas)?;
    wait_for_replicas(cluster, (app, replicas), 0, None)?;
    Ok(began.elapsed().as_secs_f64())
}

/// Seconds from a power cut until six replicas answer on the other nodes.
fn fail_over(cluster: &dyn Cluster, victim: usize) -> Result<f64> {
    let witness = (victim + 1) % NODES.len();
    let replicas = cluster.replicas("small", witness)?;
    ensure!(replicas.iter().any(|(node, _)| *node == victim), "{} runs nothing", NODES[victim]);
    let began = Instant::now();
    cluster.cut_power(victim)?;
    wait_for_replicas(cluster, ("small", 6), witness, Some(victim))?;
    Ok(began.elapsed().as_secs_f64())
}

/// A replica counts once the system names it and it has answered a request from node `via`.
fn wait_for_replicas(
    cluster: &dyn Cluster,
    (app, count): (&str, usize),
    via: usize,
    dead: Option<usize>,
) -> Result<()> {
    let mut answered = BTreeSet::new();
    until("the replicas answer", || {
        let replicas = cluster.replicas(app, via)?.into_iter();
        let live = replicas.filter(|(node, _)| Some(*node) != dead);
        let urls: BTreeSet<String> = live.map(|(_, at)| format!("http://{at}/healthz")).collect();
        if !urls.is_subset(&answered) {
            let mut curl = curl(cluster.inits()[via]);
            curl.args(["--parallel", "-w", "\\n%{http_code} %{url}\\n"]);
            // It fails if any request does.
            let output = curl.args(urls.difference(&answered)).output()?;
            let output = String::from_utf8_lossy(&output.stdout);
            answered
                .extend(output.lines().filter_map(|l| l.strip_prefix("200 ").map(String::from)));
        }
        Ok(urls.intersection(&answered).count() >= count)
    })
}

/// Polls at a fiftieth of the time so far, which keeps its own cost low. Errors are retried.
pub(crate) fn until(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    loop {
        let result = is_done();
        if matches!(result, Ok(true)) {
            return Ok(());
        }
        ensure!(began.elapsed() < TIMEOUT, "timed out until {what}: {result:?}");
        sleep((began.elapsed() / 50).clamp(Duration::from_millis(20), Duration::from_secs(1)));
    }
}

/// A program in the network namespace of a process.
pub(crate) fn beside(pid: u32, program: impl AsRef<Path>) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["-n", "-t", &pid.to_string()]).arg(program.as_ref()).env("no_proxy", "*");
    command
}

fn curl(pid: u32) -> Command {
    let mut curl = beside(pid, "curl");
    curl.args(["-fsS", "--max-time", "2"]);
    curl
}

fn json(command: &mut Command) -> Result<serde_json::Value> {
    Ok(serde_json::from_str(&run::output(command)?)?)
}

fn items(list: &serde_json::Value) -> impl Iterator<Item = &serde_json::Value> {
    list.as_array().into_iter().flatten()
}

fn node_index(name: &serde_json::Value) -> Option<usize> {
    NODES.iter().position(|node| name == node)
}
