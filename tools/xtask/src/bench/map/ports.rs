//! Thousands of published ports on each node of a dev flock: single ports for many apps, and a
//! range for one.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;
use testkit::Flock;

use crate::bench::{Better, Figure, Options, Report};
use crate::run;

const NODES: u8 = 3;
/// Each app has the maximum number of entries.
const APPS: u16 = 63;
const ENTRIES: u16 = 16;
const RANGE: &str = "{ port = 30000, end_port = 30999 }";
/// How long the nodes may take to open the ports.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Status {
    longest_turn_us: u64,
    published: Vec<serde_json::Value>,
}

/// A service without backends: nothing runs, but its ports are opened.
fn spec(app: &str, ports: &str) -> String {
    format!("app = \"{app}\"\npublish = [{ports}]\n[service]\napps = [\"app == nobody\"]\n")
}

pub(super) fn run(_: &Options, report: &mut Report) -> Result<()> {
    let built = run::build_quick()?;
    let flock = Flock::start(&built.dir, NODES)?;
    let submit = |app: &str, ports: &str| {
        std::fs::write(flock.dir.join("app.toml"), spec(app, ports))?;
        flock.quelea(&["--node", "n1", "run", &flock.path("app.toml"), "--detach"]).map(drop)
    };
    for app in 0..APPS {
        let mut ports = String::new();
        for at in 0..ENTRIES {
            write!(ports, "{{ port = {} }}, ", 10_000 + app * ENTRIES + at)?;
        }
        submit(&format!("p{app}"), &ports)?;
    }
    submit("range", RANGE)?;
    let began = Instant::now();
    let mut longest_us = 0;
    for node in 1..=NODES {
        let node = format!("n{node}");
        loop {
            let text = flock.quelea(&["--node", &node, "status", "-o", "json"])?;
            let status: Status = serde_json::from_str(&text).context("quelea status")?;
            if status.published.len() == usize::from(APPS * ENTRIES) + 1 {
                longest_us = longest_us.max(status.longest_turn_us);
                break;
            }
            if began.elapsed() > OPEN_TIMEOUT {
                bail!("{node} has opened {} entries", status.published.len());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    let last = Some(began.elapsed().as_secs_f64());
    report.add(Figure::new("map", "ports_last_open", last, "s", Better::Lower).goal(5.0))?;
    let turn = Some(longest_us as f64 / 1e3);
    report.add(Figure::new("map", "ports_longest_turn", turn, "ms CPU", Better::Lower).goal(20.0))
}
