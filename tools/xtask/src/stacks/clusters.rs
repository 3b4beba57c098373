//! Clustered databases and queues, by manifests in the manner of public charts. Each takes writes
//! all the time, while it is started, scaled, updated, rolled back and drained, and loses a node
//! and then all power. It must stay one cluster, and keep what it has acknowledged.
//!
//! A folder in `tools/xtask/stacks/clusters` has the manifest of the StatefulSet `db`, or values
//! for the example chart, and a client for `driver.py`. A dev node's power cut spares the page
//! cache, so disk syncs are not tested.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use testkit::Flock;

use super::{TIMEOUT_S, eventually};
use crate::packages::helm;
use crate::run;
use crate::run::images::build::Layer;
use crate::run::images::stand_ins::{NONE, StandIn};

pub(super) const NAMES: [&str; 6] =
    ["sentinel", "redis-cluster", "galera", "patroni", "rabbitmq", "nats"];
const PACKAGES: &[&str] = &[
    "etcd-server",
    "iproute2",
    "mariadb-server",
    "nats-server",
    "patroni",
    "postgresql-15",
    "procps",
    "python3-etcd",
    "python3-pika",
    "python3-pymysql",
    "python3-redis",
    "rabbitmq-server",
    "redis-server",
];
const IMAGE: StandIn =
    StandIn { name: "clusters", run: "id app 2>/dev/null || useradd --uid 1001 app", ..NONE };
/// The client has the first for itself, so that only the power cut of all reaches it.
const NODES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];
const CLIENT: &str = "app = 'client'\nupdate.watch = '1s'\nplace.require = ['node == n1']\n\
                      [[container]]\nname = 'c'\nimage = 'clusters'\ncommand = ['sleep', 'inf']\n";
/// So many further writes show that a cluster works.
const WRITES_MIN: usize = 10;

/// Runs one on a flock of its own, and prints the result.
pub(super) fn run(name: &str) -> Result<bool> {
    let layer = Layer::build(run::root().join("target/stacks/clusters"), PACKAGES, &[IMAGE])?;
    let flock = Flock::start(&run::build_quick()?.dir, NODES.len().try_into()?)?;
    layer.import(&flock, &[&IMAGE])?;
    let source = run::root().join("tools/xtask/stacks/clusters");
    let read = |file: &str| fs::read_to_string(source.join(file));
    let mut trial = Trial {
        flock: &flock,
        name,
        manifest: manifest(&source.join(name), name)?,
        script: read(&format!("{name}/client.py"))? + &read("driver.py")?,
        replicas: 3,
        writers: Vec::new(),
    };
    let start = Instant::now();
    let result = trial.run();
    if let Err(error) = &result {
        eprintln!("{name}: {error:#}");
        let app = format!("{name}/db");
        for args in [&["ps"][..], &["why", &app], &["logs", &app, "--tail", "15"]] {
            eprintln!("{}", flock.quelea(args).unwrap_or_default());
        }
        let errors = fs::read_to_string(flock.path("errors")).unwrap_or_default();
        errors.lines().rev().take(10).for_each(|line| eprintln!("{line}"));
    }
    let (seconds, writes) = (start.elapsed().as_secs(), trial.reported("ack ")?.len());
    let works = result.is_ok();
    println!("{}", json!({ "stack": name, "works": works, "writes": writes, "seconds": seconds }));
    Ok(works)
}

fn manifest(dir: &Path, namespace: &str) -> Result<String> {
    let values = dir.join("values.yaml");
    if !values.exists() {
        return Ok(fs::read_to_string(dir.join("manifest.yaml"))?);
    }
    let mut render = Command::new(helm::install()?);
    render.args(["template", "db", "images/examples/redis-chart", "--namespace", namespace]);
    run::output(render.arg("-f").arg(values).current_dir(run::root()))
}

struct Trial<'a> {
    flock: &'a Flock,
    /// Also its namespace.
    name: &'a str,
    manifest: String,
    script: String,
    replicas: usize,
    /// All but the last have ended with a power cut.
    writers: Vec<Child>,
}

impl Trial<'_> {
    fn run(&mut self) -> Result<()> {
        self.apply(&format!("{CLIENT}env.SCRIPT = {}", json!(self.script)), "client.toml")?;
        self.flock.quelea(&["cordon", NODES[0]])?;
        self.start_writer()?;
        self.step("first start", "1111", |it| it.apply(&it.manifest, "manifest.yaml"))?;
        self.replicas = 5;
        self.manifest = self.manifest.replace("replicas: 3\n", "replicas: 5\n");
        self.step("scale", "1111", |it| it.apply(&it.manifest, "manifest.yaml"))?;
        let updated = self.manifest.replace("1111", "2222");
        self.step("update", "2222", |it| it.apply(&updated, "manifest.yaml"))?;
        self.step("rollback", "1111", |it| it.patiently(&["rollback", &format!("{}/", it.name)]))?;
        self.step("drain", "1111", |it| {
            let node = it.leaders_node()?;
            it.patiently(&["drain", &node])?;
            it.flock.quelea(&["uncordon", &node]).map(drop)
        })?;
        self.step("a node's death", "1111", |it| {
            let node = it.leaders_node()?;
            it.flock.quelea(&["dev", "kill", &node])?;
            it.await_writes()?;
            it.flock.quelea(&["dev", "start", &node]).map(drop)
        })?;
        self.step("a power cut", "1111", |it| {
            it.flock.quelea(&["uncordon", NODES[0]])?;
            it.at_once("kill")?;
            it.at_once("start")?;
            eventually(|| it.exec("client.0", &["true"]))?;
            it.start_writer()
        })
    }

    /// Acts, and then checks everything.
    fn step(
        &mut self,
        title: &str,
        setting: &str,
        act: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let start = Instant::now();
        act(self).and_then(|()| self.check(setting)).context(title.to_owned())?;
        eprintln!("{}: {title}: {} s", self.name, start.elapsed().as_secs());
        Ok(())
    }

    fn check(&self, setting: &str) -> Result<()> {
        self.await_writes()?;
        let (acknowledged, kept) = eventually(|| {
            let acknowledged = self.reported("ack ")?;
            let mut client = self.client("read", &self.replicas.to_string());
            Ok((acknowledged, run::output(&mut client)?))
        })?;
        let kept = BTreeSet::from_iter(kept.lines());
        let lost = Vec::from_iter(acknowledged.iter().filter(|key| !kept.contains(key.as_str())));
        ensure!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
        let splits = self.reported("split ")?;
        ensure!(splits.is_empty(), "there were several leaders: {splits:?}");
        for slot in 0..self.replicas {
            let now = eventually(|| self.exec(&format!("db.{slot}"), &["printenv", "SETTING"]))?;
            ensure!(now.trim() == setting, "db.{slot} has the setting {now}");
        }
        Ok(())
    }

    fn apply(&self, text: &str, file: &str) -> Result<()> {
        let path = self.flock.path(file);
        fs::write(&path, text)?;
        self.patiently(&["run", &path, "--namespace", self.name])
    }

    fn patiently(&self, args: &[&str]) -> Result<()> {
        self.flock.quelea(&[args, &["--timeout", TIMEOUT_S]].concat()).map(drop)
    }

    fn exec(&self, pod: &str, command: &[&str]) -> Result<String> {
        self.flock.quelea(&[&["exec", &format!("{}/{pod}", self.name), "--"], command].concat())
    }

    /// Where all members take writes, that of the first.
    fn leaders_node(&self) -> Result<String> {
        let leader = run::output(&mut self.client("leader", &self.replicas.to_string()))?;
        let pod: Value =
            self.flock.json(&["pod", &format!("{}/db.{}", self.name, leader.trim())])?;
        Ok(pod["node"].as_str().context("no node")?.to_owned())
    }

    fn at_once(&self, verb: &str) -> Result<()> {
        let start = |node| self.flock.command(&["dev", verb, node]).stderr(Stdio::null()).spawn();
        for child in NODES.map(start) {
            ensure!(child?.wait()?.success(), "`dev {verb}` has failed");
        }
        Ok(())
    }

    fn client(&self, command: &str, argument: &str) -> Command {
        let pod = format!("{}/client.0", self.name);
        let start = "import os; exec(os.environ['SCRIPT'])";
        self.flock.command(&["exec", &pod, "--", "python3", "-uc", start, command, argument])
    }

    fn start_writer(&mut self) -> Result<()> {
        let log = |name| File::options().create(true).append(true).open(self.flock.path(name));
        let mut writer = self.client("write", &self.writers.len().to_string());
        writer.stdin(Stdio::null()).stdout(log("writes")?).stderr(log("errors")?);
        self.writers.push(writer.spawn()?);
        Ok(())
    }

    /// The writers' lines that begin with `kind`, without it.
    fn reported(&self, kind: &str) -> Result<Vec<String>> {
        let log = fs::read_to_string(self.flock.path("writes"))?;
        let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        Ok(lines.filter_map(|line| Some(line.strip_prefix(kind)?.to_owned())).collect())
    }

    fn await_writes(&self) -> Result<()> {
        let before = self.reported("ack ")?.len();
        eventually(|| {
            ensure!(self.reported("ack ")?.len() >= before + WRITES_MIN, "it takes no writes");
            Ok(())
        })
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        for writer in &mut self.writers {
            // It may have ended already.
            let _ = writer.kill();
            let _ = writer.wait();
        }
    }
}
