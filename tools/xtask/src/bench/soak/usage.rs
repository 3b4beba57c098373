//! The resources that a flock's agents and overlay processes hold, and their growth.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use testkit::Flock;

use super::super::idle::field_kb;
use super::super::{Better, Figure, Report};
use super::disturbances::UPGRADED;
use crate::run;

/// Each with its unit, and its allowed growth in percent. Logs and events fill the disk up to
/// their own bounds, which takes days.
const RESOURCES: [(&str, &str, Option<f64>); 7] = [
    ("resident", "kB", Some(1.0)),
    ("heap", "kB", Some(1.0)),
    ("descriptors", "", Some(1.0)),
    ("threads", "", Some(1.0)),
    ("mounts", "", Some(1.0)),
    ("cgroups", "", Some(1.0)),
    ("disk", "kB", None),
];

/// The agent and the overlay process of each node that is not upgraded.
pub(super) fn processes(flock: &Flock) -> Result<Vec<String>> {
    let nodes = ["n1", "n2", "n3"].into_iter().filter(|node| *node != UPGRADED);
    nodes.flat_map(|node| [flock.agent_of(node), flock.overlay_of(node)]).collect()
}

/// One sample of [`RESOURCES`], summed over those processes.
pub(super) struct Usage([f64; RESOURCES.len()]);

impl Usage {
    /// Takes `period`. An agent returns freed pages every ten seconds and touches them again with
    /// each request, so its memory is the least that it had in that time.
    pub(super) fn over(period: Duration, flock: &Flock) -> Result<Self> {
        let agents = processes(flock)?;
        let [resident, heap, threads] = least_usage(period, &agents)?;
        let sum = |of: &dyn Fn(&Path) -> Option<f64>| {
            agents.iter().filter_map(|pid| of(&Path::new("/proc").join(pid))).sum()
        };
        let text = |path: PathBuf| fs::read_to_string(path).ok();
        let entries = |path: PathBuf| Some(fs::read_dir(path).ok()?.count() as f64);
        let mut cgroups = Command::new("find");
        let record = fs::read_to_string(flock.run_dir().join("flock.json"))?;
        let record: serde_json::Value = serde_json::from_str(&record)?;
        let first = record["nodes"][0]["cgroup"].as_str().context("no cgroup in flock.json")?;
        let all = format!("*/{}*", first.trim_end_matches("n1"));
        cgroups.args(["/sys/fs/cgroup", "-type", "d", "-path", &all]);
        let mut du = Command::new("du");
        du.args(["-skx"]).arg(flock.state_dir());
        // Both programs fail if a file vanishes meanwhile, and still print the rest.
        let disk = String::from_utf8(du.output()?.stdout)?;
        Ok(Self([
            resident,
            heap,
            sum(&|agent| entries(agent.join("fd"))),
            threads,
            sum(&|agent| Some(text(agent.join("mountinfo"))?.lines().count() as f64)),
            String::from_utf8(cgroups.output()?.stdout)?.lines().count() as f64,
            disk.split_whitespace().next().context("du printed nothing")?.parse()?,
        ]))
    }
}

/// The sums of each agent's least resident and anonymous memory in kB, and its fewest threads: each
/// run of a background task has one.
fn least_usage(period: Duration, agents: &[String]) -> Result<[f64; 3]> {
    let (start, mut least) = (Instant::now(), vec![[f64::MAX; 3]; agents.len()]);
    while start.elapsed() < period {
        for (pid, least) in agents.iter().zip(&mut least) {
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            for (field, least) in ["VmRSS:", "RssAnon:", "Threads:"].into_iter().zip(least) {
                *least = least.min(field_kb(&status, field));
            }
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok([0, 1, 2].map(|at| least.iter().map(|least| least[at]).sum()))
}

/// Compares the medians of the second and the last tenth of the samples.
pub(super) fn report_growth(samples: &[Usage], report: &mut Report) -> Result<()> {
    let tenth = samples.len() / 10;
    ensure!(tenth > 0, "only {} samples", samples.len());
    let mut ends = Vec::new();
    for (at, (name, unit, goal)) in RESOURCES.into_iter().enumerate() {
        let median = |samples: &[Usage]| {
            let mut values: Vec<f64> = samples.iter().map(|usage| usage.0[at]).collect();
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        };
        let course: Vec<f64> = samples.chunks_exact(tenth).map(median).collect();
        let (early, late) = (course[1], median(&samples[samples.len() - tenth..]));
        let (metric, unit) = (format!("{name}_growth"), format!("%; by tenths {course:?} {unit}"));
        let growth = Some((late / early - 1.0) * 100.0);
        let figure = Figure::new("soak", metric, growth, unit.trim_end(), Better::Lower);
        report.add(goal.into_iter().fold(figure, Figure::goal))?;
        ends.push((early, late));
    }
    // The kernel may reclaim the agents' file pages, which hides growth in their resident size.
    let ((resident, _), (early, late)) = (ends[0], ends[1]);
    let growth = Some((late - early) / resident * 100.0);
    let figure = Figure::new("soak", "heap_growth_of_resident", growth, "%", Better::Lower);
    report.add(figure.goal(1.0))
}

/// The number of image layers on the node that has the most.
pub(super) fn most_layers(flock: &Flock) -> Result<u64> {
    let count = |node: &str| {
        let mut find = Command::new("find");
        find.arg(flock.state_dir().join(node)).args(["-path", "*/layers/*", "-name", "tar"]);
        run::output(&mut find).map(|paths| paths.lines().count() as u64)
    };
    let counts = ["n1", "n2", "n3"].into_iter().map(count).collect::<Result<Vec<_>>>()?;
    counts.into_iter().max().filter(|most| *most > 0).context("found no layers")
}
