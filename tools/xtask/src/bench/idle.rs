//! The cost of an idle node: a hundred idle pods on one dev node.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use testkit::Flock;

use super::{Better, Figure, Options, Report};
use crate::run;

const PODS: u32 = 100;
/// The CPU time of the agent and the overlay process, in percent of one CPU.
const AGENT_PERCENT: f64 = 0.5;
/// Private memory of a shim, in kB.
const SHIM_KB: f64 = 250.0;
/// The delay between the last pod becoming ready and the measurement.
const SETTLE: Duration = Duration::from_secs(10);
const MEASURED: Duration = Duration::from_secs(30);
const MEASURED_QUICK: Duration = Duration::from_secs(10);
/// The prefix of the metric names.
pub(crate) const PREFIX: &str = "idle_";

/// A dev flock of one node.
struct Node(Flock);

impl Node {
    fn start(built: &Path) -> Result<Self> {
        let node = Flock::start(built, 1)?;
        node.import_hello()?;
        Ok(Self(node))
    }

    /// Starts the pods; the shims run their probes.
    fn fill(&self) -> Result<()> {
        let spec = format!(
            "app = \"idle\"\nreplicas = {PODS}\n[[container]]\nname = \"c\"\nimage = \"hello\"\ncpu = 0.01\nmemory = \"16Mi\"\nready = {{ http = \":8080/healthz\", every = \"10s\" }}\n"
        );
        std::fs::write(self.0.dir.join("idle.toml"), spec)?;
        self.0.quelea(&["run", "--timeout", "300", &self.0.path("idle.toml")]).map(drop)
    }

    /// Returns the children of the node's PID 1: the agent and orphaned shims.
    fn children(&self) -> Result<Vec<u32>> {
        let file = self.0.run_dir().join("nodes/n1/pid");
        let init = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        Ok(children(init.trim().parse().context("the node's pid")?))
    }

    fn agent(&self) -> Result<u32> {
        let is_agent = |pid: &u32| command_line(*pid).contains(" agent ");
        self.children()?.into_iter().find(is_agent).context("the node has no agent")
    }
}

fn command_line(pid: u32) -> String {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).replace('\0', " ")
}

/// Children of all threads of a process.
pub(super) fn children(pid: u32) -> Vec<u32> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = tasks.filter_map(|t| std::fs::read_to_string(t.path().join("children")).ok());
    let all: Vec<String> = lists.collect();
    all.iter().flat_map(|l| l.split_ascii_whitespace()).filter_map(|w| w.parse().ok()).collect()
}

/// Returns the CPU time of all threads, including those that have ended, in nanoseconds.
pub(super) fn cpu_ns(pid: u32) -> u64 {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed()));
    clock.and_then(|clock| clock.now()).map_or(0, |time| Duration::from(time).as_nanos() as u64)
}

pub(super) fn field_kb(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|rest| rest.split_ascii_whitespace().next()?.parse().ok());
    number.unwrap_or(0.0)
}

/// Returns the memory that a process shares with no other.
fn private_kb(pid: u32) -> Option<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    Some(field_kb(&text, "Private_Clean:") + field_kb(&text, "Private_Dirty:"))
}

/// Builds, fills a node, waits and measures.
pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let built = run::build_quick()?;
    let node = Node::start(&built.dir)?;
    node.fill()?;
    std::thread::sleep(SETTLE);
    let agent = node.agent()?;
    let shims: Vec<u32> = children(agent)
        .into_iter()
        .filter(|pid| command_line(*pid).starts_with("quelea-shim "))
        .collect();
    if shims.len() != PODS as usize {
        bail!("{} shims for {PODS} pods", shims.len());
    }
    let all_shims = || shims.iter().map(|pid| cpu_ns(*pid)).sum::<u64>();
    let overlay = node.0.overlay_of("n1")?.parse()?;
    let with_overlay = || cpu_ns(agent) + cpu_ns(overlay);
    let (began, agent_ns, shims_ns) = (Instant::now(), with_overlay(), all_shims());
    std::thread::sleep(if options.quick { MEASURED_QUICK } else { MEASURED });
    let ns = began.elapsed().as_nanos() as f64;
    let percent = |from: u64, to: u64| Some(to.saturating_sub(from) as f64 / ns * 100.0);
    let figure = |name: &str, value, unit: &str| {
        Figure::new("container", format!("{PREFIX}{name}"), value, unit, Better::Lower)
    };
    let cpu = percent(agent_ns, with_overlay());
    report.add(figure("agent_cpu", cpu, "% of a CPU").goal(AGENT_PERCENT))?;
    report.add(figure("shims_cpu", percent(shims_ns, all_shims()), "% of a CPU"))?;
    let status = std::fs::read_to_string(format!("/proc/{agent}/status")).unwrap_or_default();
    report.add(figure("agent_rss", Some(field_kb(&status, "VmRSS:")), "kB"))?;
    let mut private: Vec<f64> = shims.iter().filter_map(|pid| private_kb(*pid)).collect();
    private.sort_by(f64::total_cmp);
    let median = private.get(private.len() / 2).copied();
    report.add(figure("shim_private", median, "kB").goal(SHIM_KB))?;
    report
        .add(figure("metrics_cpu", Some(metrics_percent(&node, agent)?), "% of a CPU").goal(0.1))?;
    let ring = node.0.state_dir();
    let bytes =
        run::output(Command::new("find").arg(ring).args(["-name", "usage.v1", "-printf", "%s"]))?;
    report.add(figure("history_file", Some(bytes.parse::<f64>()? / 1_048_576.0), "MiB").goal(8.0))
}

/// Returns the agent's CPU share for a scrape every 15 s. Scrapes are spaced out, so that caches
/// are cold.
fn metrics_percent(node: &Node, agent: u32) -> Result<f64> {
    const SCRAPES: u32 = 10;
    let mut curl = Command::new("curl");
    curl.args(["-fsS", "http://node/v1/metrics", "--unix-socket"])
        .arg(node.0.run_dir().join("nodes/n1/run/api.sock"));
    let mut ns = 0;
    for _ in 0..SCRAPES {
        std::thread::sleep(Duration::from_secs(1));
        let before = cpu_ns(agent);
        run::output(&mut curl)?;
        ns += cpu_ns(agent).saturating_sub(before);
    }
    Ok(ns as f64 / f64::from(SCRAPES) / 15e9 * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_can_be_measured() {
        let pid = std::process::id();
        let before = cpu_ns(pid);
        assert!((0..1_000_000_u64).map(std::hint::black_box).sum::<u64>() > 0);
        assert!(cpu_ns(pid) > before);
        assert!(private_kb(pid).is_some_and(|kb| kb > 0.0));
        assert_eq!(field_kb("VmRSS:\t 12 kB\n", "VmRSS:"), 12.0);
    }
}
