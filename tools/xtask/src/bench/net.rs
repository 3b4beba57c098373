//! The effect of replica changes on a service's clients, on a dev flock with a new connection per
//! request; the cost of packets and DNS queries; and the effect of floods on neighbours.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;
use testkit::Flock;

use super::{Better, Figure, Options, Report};
use crate::run;

mod lab;
mod neighbours;
mod nodes;
mod overlay;
mod programs;
mod traffic;

/// The prefixes of the metric names.
pub(crate) const NAMES: [&str; 22] = [
    "update",
    "scale",
    "drain",
    "agent",
    "restart",
    "name",
    "power",
    "upgrade",
    "nginx",
    "postgres",
    "packet",
    "answer",
    "nodes",
    "cost_",
    "upload_",
    "neighbour_",
    "handshakes_",
    "table_",
    "workers_",
    "jumbo_",
    "memory_",
    "outage_",
];
/// CPU time ratios, as (the example's name, our name, upper bound).
const COSTS: [(&str, &str, f64); 4] = [
    ("gb_service_of_floor", "packet_gb_vs_floor", 1.2),
    ("gb_service_of_wireguard-go", "packet_gb_vs_wireguard", 0.3),
    ("gb_service_of_pod", "packet_gb_vs_pod", 1.05),
    ("packet_service_of_pod", "packet_small_vs_pod", 1.05),
];
/// Connections during each change.
const CONNECTIONS: u32 = 10_000;
const CONNECTIONS_QUICK: u32 = 2_000;
/// The number of concurrent requests of `hello load`.
const AT_ONCE: u32 = 4;

/// The output of `hello load` and `hello hold`.
#[derive(Deserialize)]
struct Load {
    answered: u32,
    failed: u32,
    /// The failures that never connected, and those that hung without a response or error.
    unconnected: u32,
    hung: u32,
    longest_ms: f64,
    error: String,
    from: BTreeMap<String, u32>,
}

#[derive(Deserialize)]
struct Ps {
    pods: Vec<Pod>,
}

#[derive(Deserialize)]
struct Pod {
    name: String,
    node: String,
    ready: bool,
}

struct Net {
    flock: Flock,
    count: u32,
}

/// Returns the spec of the web app; a different `mark` changes its pod template.
fn web(replicas: u32, mark: &str) -> String {
    format!(
        "app = \"web\"\nreplicas = {replicas}\n[[container]]\nname = \"c\"\nimage = \"hello\"\ncpu = 0.02\nmemory = \"16Mi\"\nenv = {{ MARK = \"{mark}\" }}\nready = {{ http = \":8080/healthz\", every = \"200ms\" }}\n"
    )
}

impl Net {
    fn start(built: &Path, count: u32) -> Result<Self> {
        let flock = Flock::start(built, 3)?;
        flock.import_hello()?;
        let net = Self { flock, count };
        net.submit(&web(6, "1"), false)?;
        // A client on every node, so that one is always on a node that is left alone.
        net.submit(
            &web(0, "").replace("web", "client").replace("replicas = 0", "kind = \"daemon\""),
            false,
        )?;
        Ok(net)
    }

    fn submit(&self, spec: &str, detach: bool) -> Result<()> {
        std::fs::write(self.flock.dir.join("app.toml"), spec)?;
        let path = self.flock.path("app.toml");
        let more: &[&str] = if detach { &["--detach"] } else { &[] };
        self.flock.quelea(&[&["--node", "n1", "run", &path], more].concat()).map(drop)
    }

    fn pods(&self) -> Result<Vec<Pod>> {
        let text = self.flock.quelea(&["--node", "n1", "ps", "web", "-o", "json"])?;
        Ok(serde_json::from_str::<Ps>(&text)?.pods)
    }

    /// Runs `hello WHAT` in the client on n1.
    fn client(&self, what: &[&str]) -> Result<Child> {
        let args = [&["--node", "n1", "exec", "client.n1", "--", "/hello"], what].concat();
        let mut command = self.flock.command(&args);
        command.stdout(Stdio::piped()).spawn().context("cannot start the client")
    }

    fn load(&self) -> Result<Child> {
        self.client(&["load", "http://web:8080/", &self.count.to_string()])
    }
}

fn result(child: Child) -> Result<Load> {
    let output = child.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(&text)
        .with_context(|| format!("unexpected output from the client: {text:?}"))
}

/// Repeats a change until the client is done, so that all its connections are exposed to it.
fn during(mut load: Child, mut change: impl FnMut(u32) -> Result<()>) -> Result<Load> {
    for round in 0.. {
        if load.try_wait()?.is_some() {
            break;
        }
        change(round)?;
    }
    result(load)
}

/// Runs the selected benchmarks.
pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    if let Some(only) = &options.only {
        super::known(only, &NAMES)?;
    }
    let wanted = |name: &str| options.only.as_deref().is_none_or(|only| super::meant(only, name));
    if wanted("packet") {
        packets(options, report)?;
    }
    if wanted("answer") {
        answers(report)?;
    }
    if wanted("nginx") || wanted("postgres") {
        programs::run(report)?;
    }
    if wanted("upgrade") {
        upgrade(report)?;
    }
    if wanted("nodes") {
        nodes::run(options, report)?;
    }
    if NAMES[13..].iter().any(|name| wanted(name)) {
        neighbours::run(options, report)?;
    }
    if NAMES[..7].iter().any(|name| wanted(name)) { changes(options, report) } else { Ok(()) }
}

/// An output line of the examples.
#[derive(Deserialize)]
struct Line {
    metric: String,
    value: f64,
}

/// Builds an example of `netshim` for measuring, runs it and returns its output.
fn example(name: &str, args: &[&str]) -> Result<Vec<Line>> {
    let build = ["run", "--release", "--quiet", "--locked", "-p", "netshim", "--example"];
    let text = run::output(run::cargo(&build).args([name, "--"]).args(args))?;
    let lines = text.lines().filter(|line| line.starts_with('{'));
    lines.map(|line| serde_json::from_str(line).with_context(|| line.to_owned())).collect()
}

/// The CPU time of encrypted packets to a service address, relative to a pod's own address and to
/// peers in the same run.
fn packets(options: &Options, report: &mut Report) -> Result<()> {
    let peers = [("iperf3", "iperf3"), ("wg", "wireguard-tools"), ("wireguard-go", "wireguard-go")];
    run::install(&peers)?;
    let lines = example("overlay_bench", &[if options.quick { "3" } else { "9" }, "2", "cost"])?;
    let of = |name: &str| lines.iter().find(|line| line.metric == name).map(|line| line.value);
    let figure = Figure::new("net", "packet_gb", of("gb_service_cpu"), "s/GB", Better::Lower);
    let peers = ["pod", "floor", "wireguard-go"].map(|who| (who, of(&format!("gb_{who}_cpu"))));
    // The floor is measured only if `$OVERLAY_FLOOR` names it.
    let there = peers.into_iter().filter(|(_, value)| value.is_some());
    report.add(there.fold(figure, |figure, (who, value)| figure.peer(who, value)))?;
    for (theirs, metric, goal) in COSTS {
        if let Some(ratio) = of(theirs) {
            let figure = Figure::new("net", metric, Some(ratio), "ratio", Better::Lower);
            report.add(figure.goal(goal))?;
        }
    }
    Ok(())
}

/// The CPU time of a DNS answer, relative to Debian's dnsmasq.
fn answers(report: &mut Report) -> Result<()> {
    run::install(&[("dnsmasq", "dnsmasq-base")])?;
    let lines = example("names_bench", &[])?;
    let ratio = lines.first().map(|line| line.value);
    report.add(Figure::new("net", "answer_vs_dnsmasq", ratio, "ratio", Better::Lower).goal(1.5))
}

/// Measures connections through a service address while the agents are upgraded from the latest
/// release to this build.
fn upgrade(report: &mut Report) -> Result<()> {
    let before = previous::quelead(previous::Profile::Fast)?;
    let built = run::build_quick()?.dir;
    let dir = std::env::temp_dir().join(format!("bench-upgrade-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    // Replace by rename, as a package manager does, so that running programs keep their file.
    let place = |from: &Path, name: &str| {
        let new = dir.join("new");
        std::fs::copy(from, &new).with_context(|| from.display().to_string())?;
        std::fs::rename(&new, dir.join(name)).context("cannot put a program in its place")
    };
    let load = place(&built.join("quelea"), "quelea")
        .and_then(|()| place(&built.join("hello"), "hello"))
        .and_then(|()| place(&before, "quelead"))
        .and_then(|()| {
            let net = Net::start(&dir, 0)?;
            let load = held(&net, "kill", || place(&built.join("quelead"), "quelead"))?;
            for pid in net.flock.agents()? {
                let program = std::fs::read_link(format!("/proc/{pid}/exe"))?;
                if program != dir.join("quelead") {
                    bail!("an agent still runs {}", program.display());
                }
            }
            Ok(load)
        });
    std::fs::remove_dir_all(&dir)?;
    report.add(failed("upgrade", &load?))
}

/// Returns the number of failed requests as a figure.
fn failed(name: &str, load: &Load) -> Figure {
    if load.failed > 0 {
        eprintln!("{name}: {} failed, {} answered: {}", load.failed, load.answered, load.error);
    }
    let value = Some(f64::from(load.failed));
    Figure::new("net", format!("{name}_failed"), value, "requests", Better::Lower).goal(0.0)
}

/// Starts a flock, and changes it under load.
fn changes(options: &Options, report: &mut Report) -> Result<()> {
    let built = run::build_quick()?.dir;
    let count = if options.quick { CONNECTIONS_QUICK } else { CONNECTIONS };
    let net = Net::start(&built, count)?;
    let wanted = |name: &str| options.only.as_deref().is_none_or(|only| super::meant(only, name));
    if wanted("update") {
        let load = during(net.load()?, |round| net.submit(&web(6, &format!("u{round}")), false))?;
        report.add(failed("update", &load))?;
    }
    if wanted("scale") {
        let load = during(net.load()?, |round| {
            net.submit(&web(if round % 2 == 0 { 3 } else { 6 }, "s"), false)?;
            std::thread::sleep(Duration::from_secs(1));
            Ok(())
        })?;
        report.add(failed("scale", &load))?;
        net.submit(&web(6, "s"), false)?;
    }
    if wanted("drain") {
        let load = during(net.load()?, |round| {
            let node = if round % 2 == 0 { "n2" } else { "n3" };
            net.flock.quelea(&["--node", "n1", "drain", node])?;
            net.flock.quelea(&["--node", "n1", "uncordon", node]).map(drop)
        })?;
        report.add(failed("drain", &load))?;
    }
    if wanted("agent") {
        report.add(failed("agent", &held(&net, "kill", || Ok(()))?))?;
    }
    if wanted("restart") {
        report.add(failed("restart", &held(&net, "term", || Ok(()))?))?;
    }
    if wanted("name") {
        let value = known_after(&net)?;
        let figure = Figure::new("net", "name_known", Some(value), "s", Better::Lower);
        report.add(figure.goal(1.0))?;
    }
    if wanted("power") {
        let node = net.pods()?.into_iter().find(|pod| pod.ready && pod.node != "n1");
        let node = node.context("no replica beside n1")?.node;
        let load = net.load()?;
        std::thread::sleep(Duration::from_millis(500));
        net.flock.quelea(&["dev", "kill", &node])?;
        let load = result(load)?;
        let beyond = f64::from(load.failed.saturating_sub(AT_ONCE));
        if load.failed > 0 {
            eprintln!("power: {} of {} failed: {}", load.failed, load.answered, load.error);
        }
        let figure = Figure::new("net", "power_failed", Some(beyond), "requests", Better::Lower);
        report.add(figure.goal(0.0))?;
        // A request in flight may already have had its effect, so it cannot be retried elsewhere.
        let unconnected = Some(f64::from(load.unconnected));
        let figure =
            Figure::new("net", "power_unconnected", unconnected, "requests", Better::Lower);
        report.add(figure.goal(0.0))?;
        let longest = Some(load.longest_ms / 1e3);
        let figure = Figure::new("net", "power_longest", longest, "s", Better::Lower);
        report.add(figure.goal(1.5))?;
        if load.from.len() < 2 {
            bail!("only one replica answered: {:?}", load.from);
        }
    }
    Ok(())
}

/// Sends requests on open connections while `first` runs and then all agents get a signal in turn.
/// The client is an app, because `exec` ends with its agent.
fn held(net: &Net, signal: &str, first: impl FnOnce() -> Result<()>) -> Result<Load> {
    let client = r#"args = ["hold", "http://web:8080/", "15"]
restart = "never"
[place]
require = ["rack == r1"]
"#;
    let spec = "[[container]]\nname = \"c\"\nimage = \"hello\"\ncpu = 0.02\nmemory = \"16Mi\"\n";
    std::thread::sleep(Duration::from_secs(8));
    net.submit(&format!("app = \"{signal}\"\n{spec}{client}"), true)?;
    std::thread::sleep(Duration::from_secs(3));
    first()?;
    // The client's node is last, because an agent resets no connection in its first ten seconds.
    for node in ["n3", "n2", "n1"] {
        signal_agent(&net.flock, node, signal)?;
        std::thread::sleep(Duration::from_secs(3));
    }
    let patience = Instant::now() + Duration::from_secs(20);
    loop {
        let text = net.flock.quelea(&["--node", "n3", "logs", signal]).unwrap_or_default();
        if let Some(load) = text.lines().find_map(|line| serde_json::from_str(line).ok()) {
            return Ok(load);
        }
        if Instant::now() > patience {
            bail!("unexpected output from the client that holds connections: {text:?}");
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// Ends a node's agent; its PID 1 starts another.
fn signal_agent(flock: &Flock, node: &str, signal: &str) -> Result<()> {
    let config = flock.run_dir().join("nodes").join(node).join("node.toml");
    let config = config.display().to_string();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        if line.contains(" agent ") && line.contains(&config) {
            let pid = entry.file_name().to_string_lossy().into_owned();
            return run::check(Command::new("kill").args(["-s", signal, &pid]));
        }
    }
    bail!("{node} has no agent")
}

/// Returns the time from a replica becoming ready on one node until its name resolves on another.
fn known_after(net: &Net) -> Result<f64> {
    net.submit(&web(7, "s"), true)?;
    let patience = Instant::now() + Duration::from_secs(20);
    let new = |pods: Vec<Pod>| pods.into_iter().find(|pod| pod.name == "web.6" && pod.ready);
    while new(net.pods()?).is_none() {
        if Instant::now() > patience {
            bail!("web.6 is not ready");
        }
    }
    let ready = Instant::now();
    loop {
        let node = if new(net.pods()?).is_some_and(|pod| pod.node == "n3") { "n2" } else { "n3" };
        let client = format!("client.{node}");
        let args = ["--node", node, "exec", &client, "--", "/hello", "get", "http://6.web:8080/"];
        if net.flock.quelea(&args).is_ok() {
            return Ok(ready.elapsed().as_secs_f64());
        }
        if Instant::now() > patience {
            bail!("6.web does not resolve");
        }
    }
}

/// Floods a node's TCP port with SYNs from forged addresses, and then the next UDP port, from the
/// namespace of the flock's link. Returns the number of packets.
pub(super) fn flood(flock: &Flock, to: SocketAddrV4, time: Duration) -> Result<u64> {
    flock.sh_in("link", lab::DISCARD_FORGED)?;
    let route = lab::Route {
        client: flock.netns_pid("link")?,
        server: String::new(),
        to,
        is_outside: true,
    };
    Ok(traffic::syn_flood(&route, u32::MAX, time / 2)? + traffic::udp_flood(&route, time / 2)?)
}
