//! etcd and Patroni on nine nodes, under numbered writes. Each rack is powered off for maintenance
//! and started again, and then each loses its power. Nothing is repaired by hand.
//!
//! A member counts while its readiness probe passes and its node has power. A dev node's power cut
//! spares the page cache, so this shows that failovers lose nothing, and not that disks sync.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use serde::Deserialize;
use testkit::Flock;

use super::{
    Better, POLL_INTERVAL, RACKS, Report, cut_power, deploy, figure, members, quelea, ready, start,
    until,
};
use crate::run;
use crate::run::images::build::Layer;
use crate::run::images::stand_ins::{NONE, StandIn};

const NODES: u8 = 9;
const APPS: [&str; 2] = ["etcd", "db"];
const PACKAGES: &[&str] = &["etcd-server", "patroni", "postgresql-15", "python3-etcd"];
const IMAGE: StandIn = StandIn { name: "quorum", ..NONE };
/// Longer than Patroni's leader lease, and than the flock's hold after a mass loss.
const ABSENCE: Duration = Duration::from_secs(30);
/// The writes that show that the database works in a phase.
const WRITES_MIN: usize = 20;

/// The last line of `writer.py`.
#[derive(Deserialize)]
struct Verdict {
    acknowledged: u32,
    lost: u32,
    longest_gap_s: f64,
}

pub(super) fn run(built: &Path, report: &mut Report) -> Result<()> {
    let dir = run::root().join("target/bench-racks");
    let layer = Layer::build(dir.clone(), PACKAGES, &[IMAGE])?;
    let flock = start(built, NODES)?;
    layer.import(&flock, &[&IMAGE])?;
    deploy(&flock, include_str!("etcd.toml"))?;
    deploy(&flock, include_str!("patroni.toml"))?;
    let writer = Writer::start(&flock, &dir.join("root"))?;
    let trial = Trial { flock: &flock, writer: &writer, rack: 1.into(), is_over: false.into() };
    let fewest = trial.run().inspect_err(|_| {
        for line in ["node ls", "ps", "logs etcd --tail 10", "logs db --tail 30"] {
            eprintln!("{}", quelea(&flock, line).unwrap_or_default());
        }
    })?;
    let Verdict { acknowledged, lost, longest_gap_s } = writer.finish()?;
    let unit = format!("of {acknowledged} acknowledged");
    report.add(figure("quorum_writes_lost", lost.into(), unit, Better::Lower).goal(0.0))?;
    for (app, fewest) in ["etcd", "patroni"].into_iter().zip(fewest) {
        let metric = format!("quorum_fewest_{app}_members");
        report.add(figure(&metric, fewest as f64, "of 3", Better::Higher).goal(2.0))?;
    }
    report.add(figure("quorum_longest_write_gap", longest_gap_s, "s", Better::Lower))
}

struct Trial<'a> {
    flock: &'a Flock,
    writer: &'a Writer,
    /// The rack whose turn it is.
    rack: AtomicU8,
    is_over: AtomicBool,
}

impl Trial<'_> {
    /// Returns the fewest members that each app has had.
    fn run(&self) -> Result<[usize; 2]> {
        self.writer.await_writes()?;
        thread::scope(|scope| {
            let watcher = scope.spawn(|| self.watch());
            let turns = [true, false].map(|is_planned| (1..=RACKS).map(move |it| (it, is_planned)));
            let result = turns.into_iter().flatten().try_for_each(|(rack, is_planned)| {
                self.take_away(rack, is_planned).with_context(|| format!("rack r{rack}"))
            });
            self.is_over.store(true, Ordering::Relaxed);
            result.and(watcher.join().map_err(|_| anyhow!("the watcher panicked")))
        })
    }

    fn take_away(&self, rack: u8, is_planned: bool) -> Result<()> {
        eprintln!("rack r{rack}: {}", if is_planned { "maintenance" } else { "power cut" });
        self.rack.store(rack, Ordering::Relaxed);
        let nodes = members(rack, NODES);
        if is_planned {
            quelea(self.flock, &format!("node poweroff -l rack=r{rack} --for 1h --wait"))?;
        } else {
            cut_power(self.flock, &nodes)?;
        }
        sleep(ABSENCE);
        self.writer.await_writes()?;
        for node in &nodes {
            quelea(self.flock, &format!("dev start {node}"))?;
        }
        until("all members are back", || self.count().is_some_and(|count| count == [3, 3]))?;
        self.writer.await_writes()
    }

    /// The members of each app, as a node of the next rack sees them.
    fn count(&self) -> Option<[usize; 2]> {
        let viewer = format!("n{}", self.rack.load(Ordering::Relaxed) % RACKS + 1);
        let ready = ready(self.flock, &viewer).ok()?;
        Some(APPS.map(|app| ready.iter().filter(|it| *it == app).count()))
    }

    fn watch(&self) -> [usize; 2] {
        let (mut fewest, mut last) = ([3; 2], [3; 2]);
        while !self.is_over.load(Ordering::Relaxed) {
            if let Some(now) = self.count().filter(|now| *now != last) {
                eprintln!("  members of etcd and Patroni: {now:?}");
                (fewest, last) = ([0, 1].map(|app| fewest[app].min(now[app])), now);
            }
            sleep(POLL_INTERVAL);
        }
        fewest
    }
}

/// `writer.py` on the flock's link, where no power cut reaches it.
struct Writer {
    process: Child,
    log: String,
}

impl Writer {
    fn start(flock: &Flock, root: &Path) -> Result<Self> {
        let log = flock.path("writes");
        let mut command = Command::new("nsenter");
        command.args(["-n", "-t", &flock.supervisor()?, "chroot"]).arg(root);
        command.args(["/usr/bin/python3", "-uc", include_str!("writer.py")]);
        command.args((1..=NODES).map(|n| format!("10.77.0.{n}")));
        Ok(Self {
            process: command.stdin(Stdio::piped()).stdout(File::create(&log)?).spawn()?,
            log,
        })
    }

    fn await_writes(&self) -> Result<()> {
        let count = || fs::read_to_string(&self.log).unwrap_or_default().lines().count();
        let before = count();
        until("the database takes writes", || count() >= before + WRITES_MIN)
    }

    fn finish(mut self) -> Result<Verdict> {
        drop(self.process.stdin.take());
        until("the writer has ended", || !matches!(self.process.try_wait(), Ok(None)))?;
        ensure!(self.process.wait()?.success(), "the writer has failed");
        let log = fs::read_to_string(&self.log)?;
        Ok(serde_json::from_str(log.lines().last().context("the writer has printed nothing")?)?)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
