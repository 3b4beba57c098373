//! A dev flock for one benchmark, removed on drop.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::run;

/// A flock and its scratch directory.
pub(crate) struct Flock {
    quelea: PathBuf,
    name: String,
    pub(crate) dir: PathBuf,
}

impl Flock {
    /// Starts nodes from binaries in `built` and returns when they are up.
    pub(crate) fn start(built: &Path, nodes: u8) -> Result<Self> {
        Self::start_on_subnet(built, nodes, 0)
    }

    /// The same for one of several flocks, whose nodes are numbered from 10.77.SUBNET.1.
    pub(crate) fn start_on_subnet(built: &Path, nodes: u8, subnet: u8) -> Result<Self> {
        let name = format!("bench-{}-{subnet}", std::process::id());
        let dir = std::env::temp_dir().join(&name);
        std::fs::create_dir_all(&dir)?;
        let flock = Self { quelea: built.join("quelea"), name, dir };
        let (nodes, subnet) = (nodes.to_string(), subnet.to_string());
        flock.quelea(&["dev", "--nodes", &nodes, "--subnet", &subnet, "--detach"])?;
        Ok(flock)
    }

    /// Returns the PID of the supervisor, whose network namespace has the flock's bridge.
    pub(crate) fn supervisor(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.run_dir().join("supervisor.pid"))?)
    }

    /// Imports the example workload as the image `hello`.
    pub(crate) fn import_hello(&self) -> Result<()> {
        let (root, layout) = (self.path("root"), self.path("hello.oci"));
        std::fs::create_dir_all(&root)?;
        std::fs::copy(self.quelea.with_file_name("hello"), self.dir.join("root/hello"))?;
        self.quelea(&[
            "image",
            "pack",
            &root,
            "--out",
            &layout,
            "--tag",
            "hello",
            "--entrypoint",
            "/hello",
        ])?;
        self.quelea(&["--node", "n1", "image", "import", &layout]).map(drop)
    }

    /// Returns a path in the scratch directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Returns the directory with the nodes' files and the operator's keys.
    pub(crate) fn run_dir(&self) -> PathBuf {
        Path::new("/run/quelea-dev").join(&self.name)
    }

    /// Returns the directory with the nodes' disks.
    pub(crate) fn state_dir(&self) -> PathBuf {
        Path::new("/var/lib/quelea-dev").join(&self.name)
    }

    /// Runs `quelea` on this flock and returns what it prints.
    pub(crate) fn quelea(&self, args: &[&str]) -> Result<String> {
        run::output(&mut self.command(args))
    }

    /// Limits each node's link to this bandwidth in both directions.
    pub(crate) fn slow(&self, rate: &str) -> Result<()> {
        let shape = |pid: &str, device: &str| {
            let tc = ["tc", "qdisc", "replace", "dev", device, "root", "tbf", "rate", rate];
            let mut command = Command::new("nsenter");
            command.args(["-n", "-t", pid]).args(tc).args(["burst", "128k", "latency", "50ms"]);
            run::output(&mut command)
        };
        let flock = std::fs::read_to_string(self.run_dir().join("flock.json"))?;
        let flock: serde_json::Value = serde_json::from_str(&flock)?;
        let supervisor = flock["supervisor"].to_string();
        for node in flock["nodes"].as_array().into_iter().flatten() {
            let name = node["name"].as_str().unwrap_or_default();
            let pid = std::fs::read_to_string(self.run_dir().join("nodes").join(name).join("pid"))?;
            shape(pid.trim(), "eth0")?;
            shape(&supervisor, name)?;
        }
        Ok(())
    }

    /// Returns the PIDs of the flock's agents.
    pub(crate) fn agents(&self) -> Result<Vec<String>> {
        let nodes = self.run_dir().join("nodes").display().to_string();
        let mut pids = Vec::new();
        for entry in std::fs::read_dir("/proc")?.flatten() {
            let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line).replace('\0', " ");
            if line.contains(" agent ") && line.contains(&nodes) {
                pids.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(pids)
    }

    /// Returns a `quelea` command for this flock.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.quelea);
        self.of(command.args(args));
        command
    }

    /// Returns the path of `quelea`.
    pub(crate) fn program(&self) -> &Path {
        &self.quelea
    }

    /// Points a command at this flock.
    pub(crate) fn of<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.env("QUELEA_DEV", &self.name).env_remove("QUELEA_NODE").env_remove("QUELEA_FLOCK")
    }
}

impl Drop for Flock {
    fn drop(&mut self) {
        // A failure to stop cannot be handled here.
        let _ = self.quelea(&["dev", "stop"]);
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
