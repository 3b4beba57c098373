//! Machines that have only their firmware, and an operator on the host. The switch has no DHCP
//! server.

use std::fmt::Write as _;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::operator::seconds;
use super::{Outcome, passed};
use crate::cluster::{address, name};
use crate::figures::Figure;
use crate::firmware::Firmware;
use crate::host::Host;
use crate::pace::eventually;
use crate::vm::{self, Plan, Vm};
use crate::{Cluster, Disk, Env, Machine};

/// Skips work that is slow under emulation.
const CMDLINE: &str = "quiet mitigations=off no_timer_check tsc=reliable";

pub(super) struct Site<'e> {
    env: &'e Env,
    host: Host,
    pub(super) cluster: Cluster,
}

/// A machine that is off until [`Site::power_on`].
pub(super) fn machine(firmware: Firmware, disks: Vec<Disk>) -> Machine {
    Machine { firmware: Some(firmware), disks, memory_mib: Some(512), ..Machine::default() }
}

/// A `rack.toml` that gives each machine its name and address.
pub(super) fn rack_toml(machines: usize, defaults: &str) -> String {
    let mut text = format!("[defaults]\njoin = ['{}']\n{defaults}\n", address(0));
    for n in 0..machines {
        let mac = vm::mac_text(vm::mac(n));
        let (name, address) = (name(n), address(n));
        let _ =
            writeln!(text, "[[machine]]\nmac = '{mac}'\nname = '{name}'\naddress = '{address}'");
    }
    text
}

impl<'e> Site<'e> {
    /// Also creates a flock, whose first node the commands connect to.
    pub(super) fn start(env: &'e Env, test: &str, machines: &[Machine]) -> Result<Self> {
        let builder = Cluster::builder(env, test).nodes(machines.len()).given_addresses();
        let builder = builder.reboots().spare_ports(1).each(|n, it| it.clone_from(&machines[n]));
        let cluster = builder.start()?;
        let host = Host::start(&cluster.dir, machines.len())?;
        std::fs::create_dir(host.dir.join("bin"))?;
        let programs = [("quelea", &env.quelea), ("quelead", &env.quelead), ("hello", &env.hello)];
        for (name, path) in programs {
            let path = absolute(path.as_ref().with_context(|| format!("no {name}"))?)?;
            std::os::unix::fs::symlink(path, host.dir.join("bin").join(name))?;
        }
        let mut site = Self { env, host, cluster };
        site.sh("quelea init flock flock --name lab")?;
        Ok(site)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.host.dir
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.dir().join(name), text)?)
    }

    pub(super) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir().join(name)).unwrap_or_default()
    }

    /// Runs a script as the operator.
    pub(super) fn sh(&mut self, script: &str) -> Result<String> {
        self.host.run(&format!(
            "export HOME=$PWD PATH=$PWD/bin:$PATH QUELEA_FLOCK=$PWD/flock QUELEA_NODE=n1@{} \
             QUELEA_PULL=never no_proxy='*'\n{script}",
            address(0)
        ))
    }

    /// Starts a command in the background, with its output in `JOB.log`.
    pub(super) fn spawn(&mut self, job: &str, command: &str) -> Result<()> {
        self.sh(&format!("{command} >{job}.log 2>&1 & echo $! >{job}.pid")).map(drop)
    }

    /// Kills what [`Self::spawn`] has started, if it still runs.
    pub(super) fn kill(&mut self, job: &str) -> Result<()> {
        self.sh(&format!("kill -9 $(cat {job}.pid) 2>/dev/null || true")).map(drop)
    }

    pub(super) fn json(&mut self, args: &str) -> Result<Value> {
        let text =
            self.sh(&format!("quelea -o json {args} 2>errors || {{ cat errors; false; }}"))?;
        serde_json::from_str(&text).with_context(|| text)
    }

    /// Checks that a command fails, and says `text`.
    pub(super) fn refuses(&mut self, args: &str, text: &str) -> Result<()> {
        let said = self.sh(&format!("if quelea {args}; then false; fi"))?;
        ensure!(said.contains(text), "`quelea {args}` did not say {text:?}: {said}");
        Ok(())
    }

    /// Builds a boot directory, outside the namespaces because it needs apt. Returns its build.
    pub(super) fn build(&self, out: &str, flags: &str, cmdline: &str) -> Result<String> {
        let mut build = Command::new(self.dir().join("bin/quelea"));
        build.args(["-o", "json", "boot", "build", "--out", out]).args(flags.split_whitespace());
        for (flag, default) in [("--set", "qemu"), ("--quelead", "bin/quelead")] {
            build.args([flag, default].iter().filter(|_| !flags.contains(flag)));
        }
        let cache: PathBuf = absolute(&self.env.cache)?;
        let cmdline = format!("{CMDLINE} {} {cmdline}", crate::accel::clock_argument());
        build.arg("--cmdline").arg(cmdline).arg("--cache").arg(cache);
        let output = build.current_dir(self.dir()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let report: Value = serde_json::from_slice(&output.stdout)?;
        Ok(report["build"].as_str().unwrap_or_default().to_owned())
    }

    /// Starts `boot serve --dhcp` as the job `serve`.
    pub(super) fn serve(&mut self, dir: &str, rack: &str) -> Result<()> {
        self.write("rack.toml", rack)?;
        let flags = "--rack rack.toml --interface lan --dhcp 10.77.0.100-10.77.0.150 --dns none";
        self.spawn("serve", &format!("quelea boot serve {dir} {flags}"))?;
        eventually(seconds(20), "boot serve listens", || {
            self.sh("grep -q ':0045 ' /proc/net/udp").with_context(|| self.read("serve.log"))
        })
        .map(drop)
    }

    pub(super) fn import_hello(&mut self) -> Result<()> {
        self.sh("test -d hello && exit; mkdir hello; cp -L bin/hello hello
                 quelea image pack hello --out hello.oci --tag hello --entrypoint /hello
                 quelea image import hello.oci")
            .map(drop)
    }

    /// Runs an app, and waits until it is ready.
    pub(super) fn apply(&mut self, app: &str, spec: &str) -> Result<()> {
        self.write(&format!("{app}.toml"), spec)?;
        self.sh(&format!("quelea run {app}.toml --timeout 600")).map(drop)
    }

    /// Starts the CPUs of a machine that has not run yet.
    pub(super) fn power_on(&self, n: usize) -> Result<()> {
        self.cluster.vms[n].freeze(false)
    }

    /// Cuts a machine's power if it is on, changes its hardware, and switches it on.
    pub(super) fn restart_with(&mut self, n: usize, change: impl FnOnce(&mut Plan)) -> Result<()> {
        self.cluster.vms[n].kill()?;
        let mut plan = self.cluster.vms[n].plan().clone();
        change(&mut plan);
        self.cluster.vms[n] = Vm::start(plan)?;
        self.power_on(n)
    }

    pub(super) fn restart(&mut self, n: usize) -> Result<()> {
        self.restart_with(n, |_| {})
    }

    pub(super) fn disk(&self, n: usize, index: usize) -> &Disk {
        &self.cluster.vms[n].plan().disks[index]
    }

    /// Waits until a node is alive and `is_right`, as the first node sees it.
    pub(super) fn await_node(
        &mut self,
        n: usize,
        is_right: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let found = eventually(seconds(240), &name(n), || {
            std::thread::sleep(seconds(1));
            let nodes = self.json("nodes")?;
            let mut all = nodes["nodes"].as_array().into_iter().flatten();
            let node = all.find(|it| it["name"] == name(n)).context("not a member")?;
            ensure!(node["state"] == "alive" && is_right(node), "{node}");
            Ok(node.clone())
        });
        found.with_context(|| format!("{}\n{}", self.cluster.vms[n].tail(), self.read("serve.log")))
    }

    /// Waits until a node runs from a slot that is its default, with its state disk.
    pub(super) fn await_installed(&mut self, n: usize) -> Result<Value> {
        self.await_node(n, |it| {
            it["slot"] != "" && it["on_trial"] == false && it["boot_state"] == "disk"
        })
    }

    /// Waits until the output of a command has `text`, or no longer has it.
    pub(super) fn await_text(&mut self, args: &str, text: &str, is_wanted: bool) -> Result<()> {
        eventually(seconds(240), args, || {
            std::thread::sleep(seconds(1));
            let said = self.sh(&format!("quelea {args} || true"))?;
            ensure!(said.contains(text) == is_wanted, "{text:?} in: {said}");
            Ok(())
        })
    }

    pub(super) fn passed(self, figures: Vec<Figure>) -> Outcome {
        drop(self.host);
        passed(self.env, self.cluster, figures)
    }
}
