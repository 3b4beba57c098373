//! Replicated volumes on the kernel's DRBD. The first machine has the operator's keys and the
//! clients, and is the witness.

pub(super) mod damage;
pub(super) mod database;
pub(super) mod endurance;
mod faults;
pub(super) mod life_cycle;
pub(super) mod racks;
pub(super) mod shortage;
pub(super) mod sizes;
pub(super) mod snapshots;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use serde_json::Value;

use super::{Outcome, operator::*, passed};
use crate::cluster::{Builder, name};
use crate::ctl::Ctl;
use crate::figures::Figure;
use crate::pace::eventually;
use crate::{Cluster, Disk, Env};

const QUELEA: &str = "/usr/bin/quelea";
const COMMAND_TIMEOUT_MS: u64 = 400_000;
const IMAGE_DIR: &str = "usr/lib/box";

/// Appends a number to /data/log, and prints it once it is synced. Without `timeout`, `nc` would
/// wait for ever for an end of the connection that was lost in an outage.
const COUNTER: &str = r#"#!/busybox sh
n=$(tail -1 /data/log 2>/dev/null)
while n=$((n + 1)); do
  echo $n >> /data/log && sync /data/log /data || exit 1
  echo $n | timeout 10 nc -w 2 sink 9000
  sleep 0.3
done
"#;

/// Collects the numbers that were acknowledged.
const SINK: &str = r#"app = "sink"
place = { require = ["node == n1"] }
[[container]]
name = "c"
image = "box"
command = ["/busybox", "sh", "-c", "touch /acknowledged; exec nc -ll -p 9000 -e /busybox sh -c 'head -1 >> /acknowledged'"]
"#;

/// An app with a volume at /data, which the keys in `volume` describe.
fn app(top: &str, volume: &str, command: &str) -> String {
    format!(
        "{top}\n[[volume]]\nname = \"data\"\n{volume}\n[[container]]\nname = \"c\"\n\
         image = \"box\"\ncommand = {command}\nstop = {{ grace = \"1s\" }}\n\
         mounts = [{{ volume = \"data\", path = \"/data\" }}]\n"
    )
}

fn counter(volume: &str) -> String {
    let top =
        "app = \"counter\"\nupdate = { watch = \"1s\" }\nplace = { require = [\"node != n1\"] }";
    app(top, &format!("kind = \"named\"\n{volume}"), "[\"/counter\"]")
}

struct Rack {
    cluster: Cluster,
    ctls: Vec<Ctl>,
}

impl Rack {
    /// Gives each machine a state disk, and imports the image `box`. The first gets `files`.
    fn start(builder: Builder<'_>, files: Archive, disk_mib: u64) -> Result<Self> {
        Self::on_disks(builder, files, &[Disk::virtio(disk_mib)])
    }

    /// The machines take the disks in turn.
    fn on_disks(builder: Builder<'_>, mut files: Archive, disks: &[Disk]) -> Result<Self> {
        files.file_from(&format!("{IMAGE_DIR}/busybox"), 0o755, "/bin/busybox".as_ref())?;
        files.file(&format!("{IMAGE_DIR}/counter"), 0o755, COUNTER)?;
        let builder = builder
            .args("quelea.state=format:auto")
            .each(|n, it| it.disks.push(disks[n % disks.len()].clone()));
        let mut busybox = Archive::new();
        busybox.file_from("busybox", 0o755, "/bin/busybox".as_ref())?;
        let mut cluster = builder.extra(busybox).extra_of(0, files).start()?;
        let mut ctls = up(&mut cluster)?;
        import(&mut ctls[0], "box", &format!("/{IMAGE_DIR}"), "/busybox")?;
        Ok(Self { cluster, ctls })
    }

    /// Returns the exit code of a command, and all that it has printed.
    fn attempt(&mut self, args: &[&str]) -> Result<(i32, String)> {
        let answer = self.ctls[0].exec_for(&[&[QUELEA], args].concat(), COMMAND_TIMEOUT_MS)?;
        Ok((answer.code, answer.out + &answer.err))
    }

    fn quelea(&mut self, args: &[&str]) -> Result<String> {
        let (code, text) = self.attempt(args)?;
        ensure!(code == 0, "quelea {args:?} exited with {code}: {text}");
        Ok(text)
    }

    /// Runs a command that must fail with these words.
    fn refuses(&mut self, args: &[&str], words: &str) -> Result<()> {
        let (code, text) = self.attempt(args)?;
        ensure!(code != 0 && text.contains(words), "quelea {args:?} exited with {code}: {text}");
        eprintln!("     {}", text.trim_end());
        Ok(())
    }

    /// Deploys a spec, and waits for its pods.
    fn deploy(&mut self, spec: &str) -> Result<String> {
        self.ctls[0].write("/tmp/app.toml", spec)?;
        self.quelea(&["run", "/tmp/app.toml", "--timeout", "300"])
    }

    fn in_pod(&mut self, pod: &str, script: &str) -> Result<String> {
        self.quelea(&["exec", pod, "--", "/busybox", "sh", "-c", script])
    }

    fn on_machine(&mut self, machine: usize, script: &str) -> Result<String> {
        self.ctls[machine].run(&["/busybox", "sh", "-c", script])
    }

    fn machine(&self, node: &Value) -> Result<usize> {
        (0..self.ctls.len()).find(|n| *node == name(*n)).with_context(|| format!("no node {node}"))
    }

    /// Waits until a volume's `replication` passes a check.
    fn wait_for(
        &mut self,
        volume: &str,
        timeout: Duration,
        check: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        eventually(timeout, volume, || {
            let state =
                query(&mut self.ctls[0], &["volume", "inspect", volume])?["replication"].take();
            ensure!(check(&state), "{state}");
            Ok(state)
        })
    }

    /// Waits until a volume is healthy. Returns the machines of its primary and its secondary.
    fn healthy(&mut self, volume: &str) -> Result<(usize, usize)> {
        let state = self.wait_for(volume, seconds(240), |state| state["state"] == "healthy")?;
        Ok((
            self.machine(&state["members"][0]["node"])?,
            self.machine(&state["members"][1]["node"])?,
        ))
    }

    fn power_on(&mut self, machine: usize) -> Result<()> {
        self.cluster.power_on(machine)?;
        self.ctls[machine] = self.cluster.vms[machine].ctl()?;
        Ok(())
    }

    /// The complete lines of a file in a pod of the first machine, found by its command line.
    fn lines(&mut self, command: &str, path: &str) -> Result<Vec<String>> {
        let pid = *self.ctls[0].find(command)?.first().with_context(|| format!("no {command}"))?;
        let text = self.ctls[0].read(&format!("/proc/{pid}/root{path}"))?;
        Ok(text.split_inclusive('\n').filter_map(|l| Some(l.strip_suffix('\n')?.into())).collect())
    }

    /// Waits until the counter has acknowledged three more numbers. None may come twice: after a
    /// lost write, the counter would repeat it.
    fn counts_on(&mut self) -> Result<()> {
        let before = self.lines("nc -ll", "/acknowledged")?.len();
        let lines = eventually(seconds(120), "the counter goes on", || {
            sleep(Duration::from_millis(300));
            let lines = self.lines("nc -ll", "/acknowledged")?;
            ensure!(lines.len() >= before + 3, "{} numbers", lines.len());
            Ok(lines)
        })?;
        let mut numbers: Vec<u64> =
            lines.iter().map(|line| line.parse()).collect::<Result<_, _>>()?;
        numbers.sort_unstable();
        ensure!(numbers.is_sorted_by(|a, b| a < b), "an acknowledged write was lost: {numbers:?}");
        Ok(())
    }

    /// Adds what an operator would look at to an error, or else ends the scenario.
    fn finish(mut self, env: &Env, result: Result<Vec<Figure>>) -> Result<Outcome> {
        let figures = result.with_context(|| {
            let commands: [&[&str]; 3] = [&["ps"], &["volume", "ls"], &["events"]];
            commands.map(|args| self.quelea(args).unwrap_or_else(|e| e.to_string())).join("\n")
        })?;
        Ok(passed(env, self.cluster, figures))
    }
}

/// One line in the spec, and one power cut.
pub(super) fn failover(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 3), Archive::new(), 1024)?;
    let mut run = || {
        submit(&mut rack.ctls[0], "sink", SINK)?;
        eprintln!("{}", rack.deploy(&counter("size = \"128Mi\"\nreplicas = 2"))?);
        let (primary, secondary) = rack.healthy("data")?;
        rack.counts_on()?;
        let start = Instant::now();
        rack.cluster.vms[primary].kill()?;
        rack.counts_on()?;
        let took = start.elapsed().as_secs_f64();
        let state = rack.wait_for("data", seconds(30), |state| state["state"] == "degraded")?;
        ensure!(state["members"][0]["node"] == name(secondary), "{state}");
        let log = rack.on_machine(0, &format!("{QUELEA} volume export data | tar -xO ./log"))?;
        ensure!(log.starts_with("1\n2\n3\n"), "the export of the volume in use has: {log}");
        eprintln!("{}", rack.quelea(&["volume", "ls"])?);
        Ok(vec![Figure::lower(test, "power_cut_to_writes_s", took, "s", None)])
    };
    let result = run();
    rack.finish(env, result)
}
