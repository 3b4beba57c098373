//! A flock of five with two distant nodes, whose links have delay, jitter and loss.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::Flock;

use super::{Report, lower, run_app};
use crate::packages;

const FAR_NODES: [&str; 2] = ["n4", "n5"];
/// In each direction: milliseconds with their jitter, and percent.
const FILTER: &str = "--delay 40+10 --loss 1";
const MINUTES: u64 = 30;

/// The host kernel may lack netem. The filter ends with its input, which is the node's link.
fn add_distance(flock: &Flock, node: &str) -> Result<()> {
    let socket = flock.path(&format!("{node}.vde"));
    let script = format!(
        "set -e
        bridge=$(ip -o link show {node} | sed 's/.* master \\([^ ]*\\).*/\\1/')
        ip link add {node}-far up type bridge
        for end in a b; do ip tuntap add {node}-$end mode tap; ip link set {node}-$end up; done
        ip link set {node}-a master {node}-far
        ip link set {node}-b master $bridge
        exec </dev/null >/dev/null 2>&1
        alive() {{ while ip link show {node} >/dev/null; do sleep 1; done; }}
        alive | vde_switch --hub --tap {node}-a --sock {socket} &
        sleep 1
        alive | wirefilter -v {socket}:tap://{node}-b {FILTER} &
        sleep 1
        ip link set {node} master {node}-far"
    );
    flock.sh_in("link", &script).map(drop)
}

pub(super) fn run(built: &Path, is_quick: bool, report: &mut Report) -> Result<()> {
    packages::install(&[("wirefilter", "vde-wirefilter"), ("vde_switch", "vde-switch")])?;
    let flock = Flock::start(built, 5)?;
    FAR_NODES.iter().try_for_each(|node| add_distance(&flock, node))?;
    flock.import_hello()?;
    run_app(&flock, "client", "kind = 'daemon'")?;
    run_app(&flock, "web", "replicas = 5\nservice.near = true")?;
    sleep(Duration::from_secs(60 * if is_quick { 1 } else { MINUTES }));
    let node: Value = flock.json(&["--node", "n1", "node", "inspect", FAR_NODES[0]])?;
    let rtt_ms = node["rtt_us"].as_f64().unwrap_or_default() / 1e3;
    ensure!(rtt_ms > 60.0, "the round trip is {rtt_ms} ms: the filter does not work");
    report.add(lower("far_round_trip", Some(rtt_ms), "ms"))?;
    let log = |number| flock.run_dir().join(format!("nodes/n{number}/agent.log"));
    let logs = (1..=5).map(|number| std::fs::read_to_string(log(number)));
    let deaths = logs.collect::<Result<String, _>>()?.matches(" dead about=node/").count();
    report.add(lower("far_false_deaths", Some(deaths as f64), "log lines").goal(0.0))?;
    // n1 loses its own replica; n2 and n3 are near, although only n4 has its rack label.
    flock.quelea(&["scale", "web", "4"])?;
    flock.quelea(&["node", "cordon", "n1"])?;
    flock.quelea(&["restart", "web"])?;
    let ask = ["exec", "client.n1", "--", "/hello", "get", "http://web:8080/"];
    let answers = (0..20).map(|_| flock.quelea(&ask)).collect::<Result<Vec<_>>>()?;
    let far = answers.iter().filter(|it| FAR_NODES.iter().any(|node| it.contains(node))).count();
    report.add(lower("far_replicas_chosen", Some(far as f64), "of 20 requests").goal(0.0))
}
