//! An NFS server stops answering for five minutes, while pods write to it.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::{Rack, app};
use crate::Env;
use crate::cluster::name;
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*, passed};

const SILENCE: Duration = seconds(300);
const STOP_TIMEOUT: Duration = seconds(60);

const WEB: &str = r#"app = "web"
replicas = 3
place = { spread = [{ by = "rack" }] }
[[container]]
name = "c"
image = "box"
command = ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/seeded"]
ready = { tcp = ":8080" }
"#;

const CLIENT: &str = r#"app = "client"
place = { require = ["node == n1"] }
[[container]]
name = "c"
image = "box"
command = ["/busybox", "sh", "-c", "while sleep 1; do timeout 10 wget -qO- http://web:8080/file || echo lost; done"]
"#;

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 3), Archive::new(), super::NFS_SERVER)?;
    // It shares one emulated CPU with an agent, which would miss probes whenever it starts.
    let nice = "/usr/lib/box/busybox renice 19 -p $$ >/dev/null && exec \"$0\" \"$@\"";
    rack.operator = vec!["/usr/lib/box/busybox", "sh", "-c", nice, super::QUELEA];
    let result = endure(&mut rack, test);
    let figures = rack.explain(result)?;
    drop(rack.server);
    Ok(passed(env, rack.cluster, figures))
}

fn endure(rack: &mut Rack, test: &str) -> Result<Vec<Figure>> {
    rack.quelea(&["volume", "class", "add", "nas", "--nfs", "10.77.0.200:/export"])?;
    for name in ["stopped", "patient"] {
        let top =
            format!("app = \"{name}\"\nreplicas = 3\nplace = {{ spread = [{{ by = \"rack\" }}] }}");
        rack.deploy("writers.toml", &app(&top, "class = \"nas\"", "[\"/writer\"]"))?;
    }
    rack.deploy("web.toml", WEB)?;
    rack.deploy("client.toml", CLIENT)?;
    rack.wait_for_writes(&[0, 1, 2])?;
    let suspicions_before = suspicions(rack)?;
    rack.server.run("kill -STOP $(cat server.pid)")?;
    let start = Instant::now();

    rack.wait_for_why(
        "patient",
        "NFS server 10.77.0.200:/export/default/v: the server does not answer",
        seconds(40),
    )?;
    rack.refuses(&["volume", "create", "other", "--class", "nas"], "does not answer")?;
    let stop_start = Instant::now();
    rack.quelea(&["stop", "stopped"])?;
    let stop = stop_start.elapsed();
    ensure!(stop < STOP_TIMEOUT, "`stop` took {stop:?}");
    sleep(SILENCE.saturating_sub(start.elapsed()));
    let suspicions = &suspicions(rack)? - &suspicions_before;
    let suspected = suspicions.len();
    // Other pods still start and stop on all nodes. That makes emulated machines miss probes, with
    // or without a server.
    rack.quelea(&["restart", "web"])?;
    let log = rack.quelea(&["logs", "client.0"])?;
    let count = |line: &str| log.lines().filter(|own| *own == line).count();
    let (answered, lost) = (count("from the image"), count("lost"));
    ensure!(
        answered > 100 && lost == 0 && suspected == 0,
        "{answered} answered, {lost} lost, {suspected} suspected: {suspicions:#?}"
    );

    let drain_start = Instant::now();
    rack.quelea(&["drain", &name(1), "--detach"])?;
    rack.cluster.vms[2].power_button()?;
    rack.cluster.vms[2].ended(seconds(90)).context("the shutdown waits for the server")?;
    let shutdown = drain_start.elapsed();
    rack.server.run("kill -CONT $(cat server.pid)")?;
    rack.wait_for_writes(&[0])?;
    // The one node that is left has no room for all apps.
    rack.quelea(&["stop", "web"])?;
    rack.quelea(&["start", "stopped"])?;
    ready(&mut rack.ctls[0], "patient", 3, seconds(180))?;
    let figure = |metric, value, unit, goal| Figure::lower(test, metric, value, unit, goal);
    Ok(vec![
        figure("requests", answered as f64, "requests", None),
        figure("requests_lost", lost as f64, "requests", Some(0.0)),
        figure("nodes_suspected", suspected as f64, "events", Some(0.0)),
        figure("stop_s", stop.as_secs_f64(), "s", Some(STOP_TIMEOUT.as_secs_f64())),
        figure("shutdown_s", shutdown.as_secs_f64(), "s", None),
    ])
}

/// The events in which a node has suspected another, each with its machine.
fn suspicions(rack: &mut Rack) -> Result<BTreeSet<(usize, String)>> {
    let events = |ctl: &mut crate::ctl::Ctl| ctl.run(&[super::QUELEA, "events"]);
    let all = rack.ctls.iter_mut().map(events).collect::<Result<Vec<_>>>()?;
    let lines = all.iter().enumerate().flat_map(|(n, events)| events.lines().map(move |l| (n, l)));
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    Ok(lines.filter(|(_, line)| line.contains("suspect")).map(|(n, l)| (n, words(l))).collect())
}
