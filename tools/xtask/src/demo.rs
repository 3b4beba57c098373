//! `cargo xtask demo`: shows the main features on a flock of three nodes on this machine. Each step
//! checks its result, and the first failure ends the demo. Figures are printed, but fail nothing.

mod flock;
mod leaks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

use self::flock::Flock;
use self::leaks::{Resources, no_zombies};
use crate::run::{self, Binaries};
use crate::sudo;

/// Something that has not happened by then never will, however slow or busy the machine is.
const PATIENCE: Duration = Duration::from_secs(180);

#[derive(Deserialize)]
struct Ps {
    apps: Vec<App>,
    pods: Vec<Pod>,
}

#[derive(Deserialize)]
struct App {
    ready: u32,
    desired: u32,
}

#[derive(Deserialize, Clone)]
struct Pod {
    name: String,
    node: String,
    node_alive: bool,
    ready: bool,
    ip: String,
}

#[derive(Deserialize)]
struct Status {
    name: String,
    rss_bytes: u64,
    own_bytes: u64,
    map_root: String,
}

#[derive(Deserialize)]
struct PeerCall {
    answer: Option<Answer>,
    error: Option<String>,
    ms: f64,
}

#[derive(Deserialize)]
struct Answer {
    pod: String,
    node: String,
}

struct Steps {
    number: u32,
    began: Instant,
    times: Vec<(String, Duration)>,
    title: String,
}

impl Steps {
    fn new() -> Self {
        Self { number: 0, began: Instant::now(), times: Vec::new(), title: String::new() }
    }

    fn next(&mut self, title: &str) {
        self.done();
        self.number += 1;
        println!("\n== {}. {title}", self.number);
        self.began = Instant::now();
        self.title = title.into();
    }

    fn done(&mut self) {
        if self.number > 0 {
            let took = self.began.elapsed();
            println!("   ({:.2} s)", took.as_secs_f64());
            self.times.push((self.title.clone(), took));
        }
    }
}

/// Runs the demo.
pub(crate) fn demo(keep: bool, json: bool) -> Result<()> {
    let mut figures = Vec::new();
    ensure!(
        sudo::is_root(),
        "the demo creates namespaces and mounts, which needs root; run\n  {}",
        sudo::advice()
    );
    println!(
        "The demo builds Quelea, runs a flock of three nodes on this machine, and removes it again."
    );
    println!("It installs, if missing: iproute2. It touches no network but its own namespaces.");
    run::install(&[("ip", "iproute2")])?;

    let mut steps = Steps::new();
    steps.next("build");
    let built = run::build_plain()?;
    let mut flock = Flock::new(&built.dir)?;

    steps.next("three nodes in three racks");
    let start = Instant::now();
    flock.start(keep)?;
    figures.push(Figure::new("dev_up", start.elapsed().as_secs_f64(), "s", 2.0));
    for node in ["n1", "n2", "n3"] {
        flock.show(&["--node", node, "nodes"])?;
    }
    let roots = ["n1", "n2", "n3"]
        .map(|node| flock.json::<Status>(&["--node", node, "status"]).map(|s| s.map_root));
    println!("map roots: {}", roots.into_iter().collect::<Result<Vec<_>>>()?.join(" "));

    steps.next("an image: packed, imported on n1 only");
    flock.show(&["--node", "n1", "image", "import", &flock.pack_hello("hello")?])?;

    steps.next("six replicas, submitted to n1");
    let spec = run::root().join("images/examples/hello.toml");
    let start = Instant::now();
    flock.show(&["--node", "n1", "run", "--detach", &spec.display().to_string()])?;
    ready_pods(&flock, "n1")?;
    figures.push(Figure::new("submit_to_6_ready", start.elapsed().as_secs_f64(), "s", 2.0));
    flock.show(&["--node", "n2", "ps"])?;
    let pods = ready_pods(&flock, "n3")?;
    check_spread(&pods)?;
    flock.show(&["image", "ls"])?;

    steps.next("a pod calls a pod on another node");
    cross_request(&flock, &pods)?;
    all_to_all(&flock, &pods)?;
    flock.show(&["logs", "hello.0", "--tail", "3"])?;

    steps.next("a web app that finds its database by name, called from outside the flock");
    visits(&flock, &built)?;

    steps.next("memory of the agents");
    let relocated = relro_bytes(&built.dir.join("quelead"))?;
    for node in ["n1", "n2", "n3"] {
        let status: Status = flock.json(&["--node", node, "status"])?;
        println!(
            "{} agent: {:.1} MiB resident, {:.1} MiB of it private",
            status.name,
            mib(status.rss_bytes),
            mib(status.own_bytes)
        );
        let own = status.own_bytes.saturating_sub(relocated);
        figures.push(Figure::new("agent_own", mib(own), "MiB", 5.0));
    }

    steps.next("n3 loses power");
    let lost: Vec<&Pod> = pods.iter().filter(|pod| pod.node == "n3").collect();
    println!("lost: {}", lost.iter().map(|p| p.name.as_str()).collect::<Vec<_>>().join(" "));
    let took = kill_and_wait(&flock, pods.len())?;
    figures.push(Figure::new("kill_to_all_ready", took.as_secs_f64(), "s", 10.0));
    println!(
        "all {} replicas are ready on n1 and n2 {:.2} s after the kill",
        pods.len(),
        took.as_secs_f64()
    );
    flock.show(&["--node", "n1", "nodes"])?;
    flock.show(&["--node", "n1", "ps"])?;
    let pods = ready_pods(&flock, "n1")?;
    all_to_all(&flock, &pods)?;

    if keep {
        steps.done();
        summary(&steps.times, &figures, json);
        print_next_steps(&built);
        return Ok(());
    }
    steps.next("stop the app, stop the flock, check for leftovers");
    let resources = Resources::of(&flock)?;
    for app in ["hello", "visits", "db"] {
        flock.show(&["--node", "n2", "stop", app])?;
    }
    eventually(no_zombies)?;
    flock.stop()?;
    eventually(|| resources.check_released())?;
    println!("nothing is left behind: no process, mount, cgroup or file");
    steps.done();
    summary(&steps.times, &figures, json);
    Ok(())
}

/// Repeats an attempt until it succeeds, and otherwise returns its last error.
fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(20)),
            result => return result,
        }
    }
}

/// The size of a binary's relocated tables. They count as private memory, and the unoptimised build
/// has several times as many as the shipped one.
fn relro_bytes(binary: &Path) -> Result<u64> {
    let headers = run::output(Command::new("readelf").arg("-lW").arg(binary))?;
    let segment = headers.lines().find(|line| line.contains("GNU_RELRO"));
    let size = segment.and_then(|line| line.split_whitespace().nth(5)?.strip_prefix("0x"));
    Ok(u64::from_str_radix(size.context("readelf shows no RELRO segment")?, 16)?)
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// A figure in the format of the benchmarks; lower is better.
struct Figure {
    metric: &'static str,
    value: f64,
    unit: &'static str,
    goal: f64,
}

impl Figure {
    fn new(metric: &'static str, value: f64, unit: &'static str, goal: f64) -> Self {
        Self { metric, value: (value * 1000.0).round() / 1000.0, unit, goal }
    }

    fn line(&self) -> String {
        let Self { metric, value, unit, goal } = self;
        let pass = value <= goal;
        serde_json::json!({
            "bench": "demo", "metric": metric, "value": value, "unit": unit,
            "goal": goal, "better": "lower", "pass": pass,
        })
        .to_string()
    }
}

fn summary(times: &[(String, Duration)], figures: &[Figure], json: bool) {
    println!("\ntimes:");
    for (title, took) in times {
        println!("  {:6.2} s  {title}", took.as_secs_f64());
    }
    if json {
        figures.iter().for_each(|figure| println!("{}", figure.line()));
    }
}

fn print_next_steps(built: &Binaries) {
    let quelea = built.quelea();
    let quelea = quelea.display();
    println!(
        "\nthe flock is up; n3 has no power. Try\n  export QUELEA_DEV=demo\n  {quelea} nodes\n  {quelea} dev start n3\n  {quelea} ps\n  {quelea} logs -f hello.0\n  {quelea} exec hello.0 -- /hello get http://127.0.0.1:8080/peers\n  {quelea} why hello\n  {quelea} stop hello\nand remove it with\n  {quelea} dev stop"
    );
}

/// Waits until a node knows all replicas as ready.
fn ready_pods(flock: &Flock, node: &str) -> Result<Vec<Pod>> {
    eventually(|| {
        let ps: Ps = flock.json(&["--node", node, "ps", "hello"])?;
        let pods: Vec<Pod> = ps.pods.into_iter().filter(|p| p.node_alive && p.ready).collect();
        let wanted = ps.apps.first().map_or(0, |app| app.desired);
        let ready = u32::try_from(pods.len())?;
        ensure!(ready > 0 && ready == wanted, "{ready} of {wanted} replicas are ready");
        Ok(pods)
    })
}

fn check_spread(pods: &[Pod]) -> Result<()> {
    let mut by_node: BTreeMap<&str, u32> = BTreeMap::new();
    for pod in pods {
        *by_node.entry(&pod.node).or_default() += 1;
    }
    // Each node is in its own rack.
    println!("replicas by rack: {by_node:?}");
    ensure!(by_node.values().all(|n| *n == 2) && by_node.len() == 3, "not spread evenly");
    let addresses: BTreeSet<&str> = pods.iter().map(|pod| pod.ip.as_str()).collect();
    ensure!(addresses.len() == pods.len(), "two replicas share an address");
    Ok(())
}

fn cross_request(flock: &Flock, pods: &[Pod]) -> Result<()> {
    let from = pods.first().context("no replica")?;
    let to = pods.iter().find(|pod| pod.node != from.node).context("all on one node")?;
    let url = format!("http://{}:8080/", to.ip);
    let args = ["exec", &from.name, "--", "/hello", "get", &url];
    println!("{} runs on {}, {} on {}", from.name, from.node, to.name, to.node);
    println!("$ quelea {}", args.join(" "));
    let answer = eventually(|| flock.quelea(&args))?;
    print!("{answer}");
    let expected = format!("hello from {} on {}", to.name, to.node);
    ensure!(answer.starts_with(&expected), "expected {expected:?}");
    Ok(())
}

/// Calls the web app on port 80 of each node; it counts the visits in its database.
fn visits(flock: &Flock, built: &Binaries) -> Result<()> {
    for spec in ["db.toml", "visits.toml"] {
        let path = run::root().join("images/examples").join(spec);
        flock.show(&["--node", "n1", "run", &path.display().to_string()])?;
    }
    // The supervisor's namespace is on the nodes' network, but outside the flock.
    let pid = flock.supervisor()?;
    let mut last = 0;
    for node in 1..=3 {
        let url = format!("http://10.77.0.{node}/visits");
        println!("$ hello get {url}");
        let mut client = Command::new("nsenter");
        client.args(["-t", pid.trim(), "-n"]).arg(built.dir.join("hello")).args(["get", &url]);
        let answer = eventually(|| run::output(&mut client))?;
        print!("{answer}");
        // A request that timed out may have been counted too.
        let count = answer.trim().strip_prefix("visit ");
        let count = count.and_then(|it| it.strip_suffix(", by 10.77.0.254")?.parse::<u32>().ok());
        last =
            count.filter(|count| *count > last).context("expected a new visit by this client")?;
    }
    Ok(())
}

fn all_to_all(flock: &Flock, pods: &[Pod]) -> Result<()> {
    let start = Instant::now();
    let mut times_ms = Vec::new();
    for pod in pods {
        let others = pods.iter().filter(|other| other.name != pod.name);
        let others = BTreeSet::from_iter(others.map(|other| (&other.name, &other.node)));
        times_ms.extend(eventually(|| {
            let calls = call_peers(flock, pod)?;
            let answers = calls.iter().filter_map(|call| call.answer.as_ref());
            let reached = BTreeSet::from_iter(answers.map(|answer| (&answer.pod, &answer.node)));
            let errors = Vec::from_iter(calls.iter().filter_map(|call| call.error.as_ref()));
            ensure!(
                reached == others,
                "{} reached {reached:?} of {others:?}: {errors:?}",
                pod.name
            );
            Ok(Vec::from_iter(calls.iter().filter(|it| it.answer.is_some()).map(|it| it.ms)))
        })?);
    }
    println!(
        "every replica called every other: {} answers, the slowest in {:.1} ms ({:.2} s in all)",
        times_ms.len(),
        times_ms.iter().copied().fold(0.0, f64::max),
        start.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Makes a replica call all peers that it knows.
fn call_peers(flock: &Flock, pod: &Pod) -> Result<Vec<PeerCall>> {
    let url = "http://127.0.0.1:8080/peers";
    let text = flock.quelea(&["exec", &pod.name, "--", "/hello", "get", url])?;
    serde_json::from_str(&text).context("unexpected response from hello")
}

fn kill_and_wait(flock: &Flock, wanted: usize) -> Result<Duration> {
    flock.show(&["dev", "kill", "n3"])?;
    let start = Instant::now();
    let replaced = eventually(|| {
        let ps: Ps = flock.json(&["--node", "n1", "ps", "hello"])?;
        let ready = ps.pods.iter().filter(|p| p.node != "n3" && p.ready).count();
        let counted = usize::try_from(ps.apps.first().map_or(0, |app| app.ready))?;
        ensure!(ready == wanted && counted == wanted, "{ready} of {wanted} are ready on n1 and n2");
        Ok(start.elapsed())
    });
    replaced.or_else(|error| flock.show(&["--node", "n1", "why", "hello"]).and(Err(error)))
}
