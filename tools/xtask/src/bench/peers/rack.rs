//! Machines for a peer: each has its own PID, mount and network namespaces, and all share a bridge
//! without a route to anywhere else.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};

use super::super::idle::children;
use super::until;
use crate::run;

pub(crate) struct Rack {
    /// The bridge's network namespace, and the prefix of the machines' namespaces and cgroups.
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    /// PID 1 of each machine.
    pub(crate) inits: Vec<u32>,
    machines: Vec<Child>,
}

pub(crate) fn address(machine: usize) -> String {
    format!("10.78.0.{}", machine + 1)
}

pub(crate) fn shell(script: &str) -> Result<String> {
    run::output(Command::new("sh").args(["-ec", script]))
}

impl Rack {
    /// Cables `count` machines.
    pub(crate) fn new(count: usize) -> Result<Self> {
        let name = format!("peers-{}", std::process::id());
        let dir = std::env::temp_dir().join(&name);
        fs::create_dir_all(&dir)?;
        let rack = Self { name, dir, inits: Vec::new(), machines: Vec::new() };
        let switch = &rack.name;
        shell(&format!(
            "ip netns add {switch}; ip -n {switch} link add br0 up address 02:00:00:00:00:fe type bridge"
        ))?;
        for n in 0..count {
            shell(&format!(
                "ip netns add {switch}-{n}; ip -n {switch}-{n} link set lo up
                ip -n {switch}-{n} link add eth0 up type veth peer name port{n} netns {switch}
                ip -n {switch}-{n} addr add {}/24 dev eth0
                ip -n {switch} link set port{n} master br0 up",
                address(n)
            ))?;
        }
        Ok(rack)
    }

    /// Starts the next machine, with a shell script as PID 1 and a new directory of its own.
    pub(crate) fn power_on(&mut self, script: &str, env: &[(&str, &str)]) -> Result<()> {
        let n = self.machines.len();
        let home = self.dir.join(n.to_string());
        fs::create_dir_all(&home)?;
        let log = File::create(self.dir.join(format!("{n}.log")))?;
        let mut machine = Command::new("nsenter");
        machine.arg(format!("--net=/run/netns/{}-{n}", self.name));
        machine.args(["unshare", "--fork", "--kill-child", "--pid", "--mount-proc", "--uts"]);
        machine.args(["--ipc", "sh", "-c", script]).current_dir(home).env_clear();
        machine.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs(env.iter().copied());
        machine.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let machine = machine.spawn().context("cannot run nsenter")?;
        let pid = machine.id();
        self.machines.push(machine);
        until("its PID 1 runs", || Ok(!children(pid).is_empty()))?;
        self.inits.extend(children(pid));
        Ok(())
    }

    pub(crate) fn cut_power(&self, n: usize) -> Result<()> {
        let (switch, init) = (&self.name, self.inits[n]);
        shell(&format!("ip -n {switch} link set port{n} down; kill -KILL {init}")).map(drop)
    }

    pub(crate) fn write(&self, name: &str, text: impl ToString) -> Result<PathBuf> {
        let path = self.dir.join(name);
        fs::write(&path, text.to_string())?;
        Ok(path)
    }
}

impl Drop for Rack {
    fn drop(&mut self) {
        // Whatever fails here was never made, or is gone already.
        for (machine, init) in self.machines.iter_mut().zip(&self.inits) {
            if matches!(machine.try_wait(), Ok(None)) {
                let _ = shell(&format!("kill -KILL {init}"));
            }
            let _ = machine.wait();
        }
        // containerd names its cgroups k8s.io. The kernel refuses to delete one that is in use.
        let name = &self.name;
        let _ = shell(&format!(
            "for netns in /run/netns/{name} /run/netns/{name}-*; do ip netns del ${{netns##*/}}; done
            find /sys/fs/cgroup -depth -type d -regex '.*/\\({name}-\\|k8s.io\\).*' -delete"
        ));
        let _ = fs::remove_dir_all(&self.dir);
    }
}

pub(crate) fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}
