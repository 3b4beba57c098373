//! PostgreSQL, a web app and a backup service share named volumes under load, through an update, a
//! drain and power cuts. After each step, every acknowledged write must be there.

mod ledger;
mod quota;

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use self::ledger::Writes;
use super::data::{IMAGE, postgres};
use super::{Outcome, operator::*, passed};
use crate::cluster::name;
use crate::ctl::Ctl;
use crate::figures::Figure;
use crate::pace::{self, eventually};
use crate::{Cluster, Disk, Env};

const COMPOSE: &str = include_str!("shared_volumes/compose.yaml");
const PROGRAMS: &str = include_str!("shared_volumes/image.sh");

const WRITER: &str = r#"app = "shop/writer"
place = { require = ["node == n1"] }
[[container]]
name = "writer"
image = "pg"
command = ["/bin/writer"]
"#;

const QUELEA: &str = "/usr/bin/quelea";
const VOLUMES_DIR: &str = "/var/lib/quelea/volumes";
const VOLUMES: [&str; 4] = ["backups", "pgdata", "socket", "uploads"];
const REPLICAS: [(&str, usize); 3] = [("db", 1), ("web", 2), ("backup", 1)];
/// The machines that may have the volumes. The first machine never fails: it has the clients.
const SERVERS: [usize; 2] = [1, 2];
/// The rows and uploads that must be acknowledged between two steps.
const PROGRESS: (usize, usize) = (100, 5);
const COMMAND_TIMEOUT_MS: u64 = 300_000;

/// The machine of a move that loses power.
#[derive(Clone, Copy)]
enum Side {
    Source,
    Target,
}

/// When in a move the power fails.
#[derive(Clone, Copy)]
enum Moment {
    /// The first files of the database have reached the target.
    Copying,
    /// The source is giving up the second volume of the group, so the first is given up on disk.
    Handover,
}

type Step = fn(&mut Stack) -> Result<()>;

const STEPS: [(&str, Step); 4] = [
    ("update", Stack::update),
    ("power_cut", Stack::cut_power),
    ("source_cut_at_handover", |stack| stack.cut_move(Side::Source, Moment::Handover)),
    ("quota", quota::check),
];

/// Each moves the volumes, which takes emulated machines minutes.
const MOVES: [(&str, Step); 4] = [
    ("drain", Stack::drain),
    ("target_cut_at_handover", |stack| stack.cut_move(Side::Target, Moment::Handover)),
    ("source_cut_while_copying", |stack| stack.cut_move(Side::Source, Moment::Copying)),
    ("target_cut_while_copying", |stack| stack.cut_move(Side::Target, Moment::Copying)),
];

struct Stack {
    cluster: Cluster,
    ctls: Vec<Ctl>,
    /// The machine that had the volumes after the last step.
    home: usize,
    acknowledged: Writes,
}

pub(super) fn faults(env: &Env, test: &str) -> Result<Outcome> {
    run(env, test, STEPS)
}

pub(super) fn moves(env: &Env, test: &str) -> Result<Outcome> {
    run(env, test, MOVES)
}

fn run(env: &Env, test: &str, steps: [(&str, Step); 4]) -> Result<Outcome> {
    let (only, names) = (&env.options.only, steps.map(|(name, _)| name));
    ensure!(only.iter().all(|name| names.contains(&name.as_str())), "the steps are {names:?}");
    let builder = flock!(env, test, 3).args("quelea.state=format:auto");
    let builder = builder.extra_of(0, postgres(env, test, PROGRAMS)?).each(|_, machine| {
        machine.disks.push(Disk::virtio(4096));
        machine.memory_mib = Some(1024);
    });
    let mut cluster = builder.start()?;
    let ctls = up(&mut cluster)?;
    let mut stack = Stack { cluster, ctls, home: 0, acknowledged: Writes::default() };
    stack.quelea(&["image", "import", &format!("/{IMAGE}")])?;
    stack.step("deploy", Stack::deploy)?;
    let mut figures = Vec::new();
    let mut add = |metric: &str, value, unit, goal| {
        figures.push(Figure::lower("qemu_shared_volumes", metric, value, unit, goal));
    };
    for (name, step) in steps {
        if only.is_empty() || only.iter().any(|wanted| wanted == name) {
            add(&format!("{name}_s"), stack.step(name, step)?, "s", None);
        }
    }
    stack.exec("backup.0", &["/bin/backup"])?;
    let Writes { rows, uploads } = &stack.acknowledged;
    add("acknowledged_rows", rows.len() as f64, "rows", None);
    add("acknowledged_uploads", uploads.len() as f64, "files", None);
    // A step that loses one fails the scenario.
    add("acknowledged_writes_lost", 0.0, "writes", Some(0.0));
    Ok(passed(env, stack.cluster, figures))
}

impl Stack {
    /// Runs a step and checks the data. Returns the seconds until writes were flowing again.
    fn step(&mut self, step: &str, act: Step) -> Result<f64> {
        let began = Instant::now();
        let checked = act(self).and_then(|()| self.recover()).and_then(|()| {
            let took = began.elapsed().as_secs_f64();
            self.verify().map(|()| took)
        });
        let took = checked.with_context(|| format!("{step}\n{}", self.describe_state()))?;
        let (rows, uploads) = (self.acknowledged.rows.len(), self.acknowledged.uploads.len());
        let node = name(self.home);
        eprintln!("     {step}: {took:.0} s; {rows} rows and {uploads} uploads are on {node}");
        Ok(took)
    }

    fn deploy(&mut self) -> Result<()> {
        self.apply(COMPOSE)?;
        submit(&mut self.ctls[0], "writer", WRITER)
    }

    fn update(&mut self) -> Result<()> {
        self.apply(&COMPOSE.replace("RELEASE: \"1\"", "RELEASE: \"2\""))?;
        for pod in ["db.0", "web.0", "web.1"] {
            let release = self.exec(pod, &["/bin/sh", "-c", "echo $RELEASE"])?;
            ensure!(release.trim() == "2", "{pod} runs release {release}");
        }
        Ok(())
    }

    fn drain(&mut self) -> Result<()> {
        let node = name(self.home);
        self.quelea(&["drain", &node])?;
        ensure!(self.wait_for_replicas()? != self.home, "the stack is still on {node}");
        self.quelea(&["uncordon", &node]).map(drop)
    }

    fn cut_power(&mut self) -> Result<()> {
        self.cluster.vms[self.home].kill()?;
        self.wait_for_death()?;
        sleep(seconds(10));
        let elsewhere = self.placement()?.0.into_iter().find(|node| *node != name(self.home));
        ensure!(elsewhere.is_none(), "a pod started on {elsewhere:?}, without its volumes");
        self.power_on(self.home)
    }

    fn cut_move(&mut self, side: Side, moment: Moment) -> Result<()> {
        let source = self.home;
        let target = SERVERS.into_iter().find(|n| *n != source).context("no second server")?;
        let incoming = format!("{VOLUMES_DIR}/.arriving/shop/pgdata/named");
        let incoming_state = format!("{incoming}/.files.json");
        // An interrupted move may leave its files on the target.
        let leftover = self.ctls[target].read(&incoming_state).ok();
        ensure!(self.live_volumes(source) == VOLUMES.len(), "a volume is not on {}", name(source));
        let argv = [QUELEA, "volume", "move", "shop/pgdata", "--to", &name(target)];
        self.ctls[0].spawn(&argv, "/tmp/move.log")?;
        let deadline = Instant::now() + seconds(120).mul_f64(pace::stretch());
        // Polling takes the source's one CPU, so it begins only when the pods stop.
        while matches!(moment, Moment::Handover)
            && !self.ctls[source].find("postgres: walwriter")?.is_empty()
        {
            let log = self.ctls[0].read("/tmp/move.log")?;
            ensure!(!log.contains("cannot move") && Instant::now() < deadline, "the move: {log}");
            sleep(seconds(1) / 2);
        }
        // No pause between the polls: a handover takes milliseconds.
        while !match moment {
            Moment::Handover => self.live_volumes(source) <= VOLUMES.len() - 2,
            Moment::Copying => {
                let ctl = &mut self.ctls[target];
                ctl.read(&incoming_state).ok() != leftover
                    && ctl.list(&format!("{incoming}/pgdata/db")).is_ok_and(|all| !all.is_empty())
            }
        } {
            if Instant::now() > deadline {
                anyhow::bail!("the move is stuck: {}", self.ctls[0].read("/tmp/move.log")?);
            }
        }
        let (victim, survivor) = match side {
            Side::Source => (source, target),
            Side::Target => (target, source),
        };
        self.cluster.vms[victim].kill()?;
        self.wait_for_death()?;
        let (live, node) = (self.live_volumes(survivor), name(survivor));
        eprintln!("     {node} has {live} of the volumes while {} is off", name(victim));
        self.power_on(victim)
    }

    /// How many of the volumes a machine has the current copy of, according to its disk.
    fn live_volumes(&mut self, machine: usize) -> usize {
        let is_live = |volume: &&str| {
            let path = format!("{VOLUMES_DIR}/shop/{volume}/named/.files.json");
            let text = self.ctls[machine].read(&path).unwrap_or_default();
            serde_json::from_str(&text).is_ok_and(|mark: serde_json::Value| mark["state"] == "live")
        };
        VOLUMES.into_iter().filter(is_live).count()
    }

    fn wait_for_death(&mut self) -> Result<()> {
        one_view(&mut [&mut self.ctls[0]], 2, seconds(60))
    }

    fn power_on(&mut self, machine: usize) -> Result<()> {
        self.cluster.power_on(machine)?;
        self.ctls[machine] = self.cluster.vms[machine].ctl()?;
        one_view(&mut [&mut self.ctls[0]], 3, seconds(60))
    }

    /// Waits until the stack is ready on one machine and acknowledges new writes.
    fn recover(&mut self) -> Result<()> {
        self.wait_for_replicas()?;
        eventually(seconds(120), "the writer runs", || self.read_acknowledged())?;
        let Writes { rows, uploads } = &self.acknowledged;
        let wanted = (rows.len() + PROGRESS.0, uploads.len() + PROGRESS.1);
        eventually(seconds(180), "new writes are acknowledged", || {
            sleep(seconds(2));
            self.read_acknowledged()?;
            let count = (self.acknowledged.rows.len(), self.acknowledged.uploads.len());
            ensure!(count.0 >= wanted.0 && count.1 >= wanted.1, "{count:?} of {wanted:?}");
            Ok(())
        })?;
        self.home = self.wait_for_replicas()?;
        Ok(())
    }

    fn read_acknowledged(&mut self) -> Result<()> {
        let rows = self.exec("writer.0", &["/bin/cat", "/tmp/rows"])?;
        let uploads = self.exec("writer.0", &["/bin/cat", "/tmp/uploads"])?;
        let now = Writes::acknowledged(&rows, &uploads);
        self.acknowledged.ensure_in(&now).context("the writer has restarted")?;
        self.acknowledged = now;
        Ok(())
    }

    /// Every pod that mounts the uploads sees all writes, and each volume is live on one machine.
    fn verify(&mut self) -> Result<()> {
        let select = ["/pg/psql", "-h/socket", "-Upostgres", "-XAtc", "select id from orders"];
        let rows = self.exec("backup.0", &select)?;
        for pod in ["backup.0", "web.0", "web.1"] {
            let files = self.exec(pod, &["/bin/busybox", "grep", "-r", "", "/uploads"])?;
            self.acknowledged.ensure_in(&Writes::stored(&rows, &files)).context(pod)?;
        }
        for machine in 0..self.ctls.len() {
            let (live, wanted) =
                (self.live_volumes(machine), if machine == self.home { VOLUMES.len() } else { 0 });
            ensure!(live == wanted, "{} has {live} live volumes, not {wanted}", name(machine));
        }
        Ok(())
    }

    /// The nodes of the stack's pods, and whether all replicas are ready.
    fn placement(&mut self) -> Result<(BTreeSet<String>, bool)> {
        let view = query(&mut self.ctls[0], &["ps"])?;
        let pods = view["pods"].as_array().context("no pods")?;
        let (mut nodes, mut is_ready) = (BTreeSet::new(), true);
        for (app, count) in REPLICAS {
            let own = pods.iter().filter(|pod| pod["app"] == app);
            let placed = own.clone().filter_map(|pod| pod["node"].as_str());
            nodes.extend(placed.filter(|node| !node.is_empty()).map(str::to_owned));
            let ready = own.filter(|pod| pod["ready"] == true && pod["node_alive"] != false);
            is_ready &= ready.count() == count;
        }
        Ok((nodes, is_ready))
    }

    /// Returns the one machine on which all replicas are ready.
    fn wait_for_replicas(&mut self) -> Result<usize> {
        eventually(seconds(180), "the stack is ready", || {
            let (nodes, is_ready) = self.placement()?;
            ensure!(is_ready && nodes.len() == 1, "pods on {nodes:?}, ready: {is_ready}");
            let server = SERVERS.into_iter().find(|n| nodes.contains(&name(*n)));
            server.context("the stack runs on the clients' machine")
        })
    }

    fn apply(&mut self, compose: &str) -> Result<()> {
        self.ctls[0].write("/tmp/compose.yaml", compose)?;
        self.quelea(&["run", "/tmp/compose.yaml", "--timeout", "900"]).map(drop)
    }

    fn exec(&mut self, pod: &str, argv: &[&str]) -> Result<String> {
        self.quelea(&[&["exec", &format!("shop/{pod}"), "--"], argv].concat())
    }

    fn quelea(&mut self, args: &[&str]) -> Result<String> {
        let answer = self.ctls[0].exec_for(&[&[QUELEA], args].concat(), COMMAND_TIMEOUT_MS)?;
        let (code, out, err) = (answer.code, answer.out, answer.err);
        ensure!(code == 0, "quelea {args:?} exited with {code}: {out}{err}");
        Ok(out)
    }

    /// What an operator would look at after a failure.
    fn describe_state(&mut self) -> String {
        let commands: [&[&str]; 6] = [
            &["ps"],
            &["volume", "ls"],
            &["why", "shop/db"],
            &["events"],
            &["logs", "shop/db", "--tail", "20"],
            &["logs", "shop/writer", "--tail", "10"],
        ];
        commands.map(|args| self.quelea(args).unwrap_or_else(|error| error.to_string())).join("\n")
    }
}
