//! A dev flock for one test, benchmark or demo, driven through `quelea` as a user would.

pub mod link;
pub mod outage;
mod power;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};
use serde::de::DeserializeOwned;

/// Runs a program and returns its standard output.
///
/// # Errors
/// The program cannot start or fails; the error includes its output.
pub fn output(command: &mut Command) -> Result<String> {
    let output =
        command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!(
            "{command:?} failed ({}):\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    String::from_utf8(output.stdout).context("the output is not UTF-8")
}

/// The processes whose file of this name in `/proc` passes a test, with blanks between its strings.
fn processes(file: &str, is_meant: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    let all = std::fs::read_dir("/proc")?.flatten().filter(|entry| {
        let text = std::fs::read(entry.path().join(file)).unwrap_or_default();
        is_meant(&String::from_utf8_lossy(&text).replace('\0', " "))
    });
    Ok(all.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// Returns the PID of a process that has this `NAME=VALUE` in its environment.
///
/// # Errors
/// There is none.
pub fn process_with(variable: &str) -> Result<String> {
    let found = processes("environ", |all| all.split(' ').any(|it| it == variable))?.pop();
    found.with_context(|| format!("no process has {variable}"))
}

/// A dev flock and a scratch directory, both removed on drop.
pub struct Flock {
    quelea: PathBuf,
    /// The value of `QUELEA_DEV`.
    pub name: String,
    /// The scratch directory.
    pub dir: PathBuf,
    is_kept: bool,
}

impl Flock {
    /// Creates the scratch directory and starts nothing. `built` holds `quelea`, `quelead` and
    /// `hello`.
    ///
    /// # Errors
    /// A binary is missing, or the directory cannot be created.
    pub fn named(built: &Path, name: &str) -> Result<Self> {
        for program in ["quelea", "quelead", "hello"].map(|program| built.join(program)) {
            if !program.exists() {
                bail!("{} is missing: run `cargo build --workspace`", program.display());
            }
        }
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Self { quelea: built.join("quelea"), name: name.into(), dir, is_kept: false })
    }

    /// Starts a flock that is named after this process, and returns when its nodes are up.
    ///
    /// # Errors
    /// `quelea dev` fails.
    pub fn start(built: &Path, nodes: u8) -> Result<Self> {
        Self::start_on_subnet(built, nodes, 0)
    }

    /// Starts one of several flocks. Its nodes are numbered from 10.77.SUBNET.1.
    ///
    /// # Errors
    /// `quelea dev` fails.
    pub fn start_on_subnet(built: &Path, nodes: u8, subnet: u8) -> Result<Self> {
        Self::start_with(built, (nodes, subnet), None)
    }

    /// The same with a variable in the environment of its agents.
    ///
    /// # Errors
    /// `quelea dev` fails.
    pub fn start_with(
        built: &Path,
        (nodes, subnet): (u8, u8),
        variable: Option<(&str, String)>,
    ) -> Result<Self> {
        let flock = Self::named(built, &format!("bench-{}-{subnet}", std::process::id()))?;
        let (nodes, subnet) = (nodes.to_string(), subnet.to_string());
        let dev = ["dev", "--nodes", &nodes, "--subnet", &subnet, "--detach"];
        output(flock.command(&dev).envs(variable))?;
        Ok(flock)
    }

    /// Leaves the flock running on drop.
    pub fn keep(&mut self) {
        self.is_kept = true;
    }

    /// Returns the path of `quelea`.
    #[must_use]
    pub fn program(&self) -> &Path {
        &self.quelea
    }

    /// Points a command at this flock. It will not contact public registries.
    pub fn of<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.env("QUELEA_DEV", &self.name).env("QUELEA_PULL", "never");
        command.env_remove("QUELEA_NODE").env_remove("QUELEA_FLOCK")
    }

    /// Returns a `quelea` command for this flock.
    #[must_use]
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.quelea);
        self.of(command.args(args));
        command
    }

    /// Runs `quelea` and returns its standard output.
    ///
    /// # Errors
    /// The command fails.
    pub fn quelea(&self, args: &[&str]) -> Result<String> {
        output(&mut self.command(args))
    }

    /// Runs `quelea` with `-o json` and parses its output.
    ///
    /// # Errors
    /// The command fails, or prints something else.
    pub fn json<T: DeserializeOwned>(&self, args: &[&str]) -> Result<T> {
        serde_json::from_str(&output(self.command(args).args(["-o", "json"]))?)
            .with_context(|| format!("`quelea {}` printed unexpected JSON", args.join(" ")))
    }

    /// Packs the example workload as an image and returns the image's path.
    ///
    /// # Errors
    /// The scratch directory cannot be written.
    pub fn pack_hello(&self, tag: &str) -> Result<String> {
        let (root, image) = (self.path("root"), self.path(&format!("{tag}.oci")));
        std::fs::create_dir_all(&root)?;
        std::fs::copy(self.quelea.with_file_name("hello"), self.dir.join("root/hello"))?;
        let pack = ["image", "pack", &root, "--out", &image, "--tag", tag];
        output(self.command(&pack).args(["--entrypoint", "/hello"]))?;
        Ok(image)
    }

    /// Imports the example workload on n1, as the image `hello`.
    ///
    /// # Errors
    /// The import fails.
    pub fn import_hello(&self) -> Result<()> {
        self.quelea(&["--node", "n1", "image", "import", &self.pack_hello("hello")?]).map(drop)
    }

    /// Returns a path in the scratch directory.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Returns the directory with the nodes' sockets and the operator's keys.
    #[must_use]
    pub fn run_dir(&self) -> PathBuf {
        Path::new("/run/quelea-dev").join(&self.name)
    }

    /// Returns the directory with the nodes' disks.
    #[must_use]
    pub fn state_dir(&self) -> PathBuf {
        Path::new("/var/lib/quelea-dev").join(&self.name)
    }

    /// Returns the PID of the supervisor, whose network namespace has the flock's bridge.
    ///
    /// # Errors
    /// The flock is not running.
    pub fn supervisor(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.run_dir().join("supervisor.pid"))?)
    }

    /// Returns the PIDs of the flock's agents.
    ///
    /// # Errors
    /// /proc cannot be read.
    pub fn agents(&self) -> Result<Vec<String>> {
        self.agents_below(&self.run_dir().join("nodes"))
    }

    /// Returns the PID of a node's agent.
    ///
    /// # Errors
    /// It is not running.
    pub fn agent_of(&self, node: &str) -> Result<String> {
        let found = self.agents_below(&self.run_dir().join("nodes").join(node).join(""))?.pop();
        found.with_context(|| format!("{node} has no agent"))
    }

    fn agents_below(&self, dir: &Path) -> Result<Vec<String>> {
        let nodes = dir.display().to_string();
        processes("cmdline", |line| line.contains(" agent ") && line.contains(&nodes))
    }

    /// Returns the PID of a node's overlay process.
    ///
    /// # Errors
    /// It is not running.
    pub fn overlay_of(&self, node: &str) -> Result<String> {
        let run = self.run_dir().join("nodes").join(node).join("run");
        let line = format!("quelea-overlay overlay {} ", run.display());
        let found = processes("cmdline", |own| own == line)?.pop();
        found.with_context(|| format!("{node} has no overlay process"))
    }

    /// Limits each node's link to this bandwidth in both directions.
    ///
    /// # Errors
    /// The flock is not running, or `tc` fails.
    pub fn slow(&self, rate: &str) -> Result<()> {
        let shape = |pid: &str, device: &str| {
            let tc = ["tc", "qdisc", "replace", "dev", device, "root", "tbf", "rate", rate];
            let mut command = Command::new("nsenter");
            command.args(["-n", "-t", pid]).args(tc).args(["burst", "128k", "latency", "50ms"]);
            output(&mut command)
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
}

impl Drop for Flock {
    fn drop(&mut self) {
        // A failure cannot be handled here, and the flock may have been stopped already.
        if !self.is_kept {
            let _ = self.quelea(&["dev", "stop"]);
            let _ = std::fs::remove_file(format!("/run/lock/quelea-{}.lock", self.name));
        }
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
