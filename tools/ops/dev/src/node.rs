//! One node of a dev flock: a thread that holds its namespaces and waits for its PID 1.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, bail};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::owner;
use super::sys::die_with_parent;
use ops_context::dev_flocks::DevNode;

/// A running node.
pub(super) struct NodeProcess {
    pid: Pid,
    thread: JoinHandle<()>,
}

impl NodeProcess {
    /// Simulates a power failure by killing everything in the node's PID namespace.
    pub(super) fn cut_power(&self) {
        if !self.has_ended() {
            // It may have exited just now.
            let _ = kill(self.pid, Signal::SIGKILL);
        }
    }

    /// Cuts the power, and waits until all processes are gone.
    pub(super) fn kill(self) {
        self.cut_power();
        let _ = self.thread.join();
    }

    /// Whether the node's PID 1 has exited by itself.
    pub(super) fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Starts a node: its namespaces, a veth pair to the bridge and `quelead init`.
pub(super) fn start(node: &DevNode, quelead: &Path, config: &Path) -> Result<NodeProcess> {
    let run = node.dir().join("run");
    // A power failure clears the run directory.
    fstree::remove(&run).with_context(|| format!("cannot clear {}", run.display()))?;
    // The kernel destroys network namespaces asynchronously, so the old veth may still exist.
    let _ = ip(&format!("link del {}\n", node.name));
    std::fs::create_dir_all(&run)?;
    [&run, &node.dir()].into_iter().try_for_each(|dir| owner::give(dir))?;
    std::fs::create_dir_all(node.state())?;
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(node.dir().join("agent.log"))
        .with_context(|| format!("cannot write the log of {}", node.name))?;
    let (sender, receiver) = mpsc::channel();
    let (node, quelead, config) = (node.clone(), quelead.to_owned(), config.to_owned());
    let thread = std::thread::Builder::new().name(node.name.clone()).spawn(move || {
        let spawned = spawn(&node, &quelead, &config, log);
        match spawned {
            Ok(mut child) => {
                let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or(0));
                let _ = std::fs::write(node.pid_path(), pid.to_string());
                let _ = owner::give(&node.pid_path());
                let _ = sender.send(Ok(pid));
                // The kernel kills the child when this thread exits, so the thread must outlive it.
                let _ = child.wait();
                let _ = std::fs::remove_file(node.pid_path());
            }
            Err(error) => {
                let _ = sender.send(Err(error));
            }
        }
    })?;
    let pid =
        receiver.recv().context("the thread that starts the dev node ended unexpectedly")??;
    Ok(NodeProcess { pid, thread })
}

/// Runs on the node's own thread, because namespaces are per thread.
fn spawn(
    node: &DevNode,
    quelead: &Path,
    config: &Path,
    log: std::fs::File,
) -> Result<std::process::Child> {
    unshare(CloneFlags::CLONE_NEWNET).context("cannot make a network namespace")?;
    add_veth(node)?;
    // From here on the first child is PID 1 of a new PID namespace.
    let flags = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS;
    unshare(flags).context("cannot make the node's namespaces")?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
        .context("cannot make the node's mounts private")?;
    let mut command = Command::new(quelead);
    command
        .args(["init", "--namespace", "--config"])
        .arg(config)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0);
    die_with_parent(&mut command);
    command.spawn().with_context(|| format!("cannot start {}", quelead.display()))
}

/// Creates `eth0` here, with its peer in the supervisor's namespace.
fn add_veth(node: &DevNode) -> Result<()> {
    let supervisor = std::process::id();
    let (name, address, mac) = (&node.name, &node.address, mac(node.address.parse()?));
    ip(&format!(
        "link set lo up\n\
         link add eth0 address {mac} type veth peer name {name} netns {supervisor}\n\
         addr add {address}/16 dev eth0\n\
         link set eth0 up\n"
    ))
    .with_context(|| format!("cannot connect {name} to the bridge"))
}

/// A fixed MAC address. By default a node gets a new one at each start and a bridge takes its
/// lowest port's; the neighbours' ARP caches are then wrong for up to half a minute.
pub(super) fn mac(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:71:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

/// Runs `ip -batch` in the calling thread's network namespace.
pub(super) fn ip(batch: &str) -> Result<()> {
    let mut child = Command::new("ip")
        .args(["-batch", "-"])
        .env("PATH", path_with_sbin())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run `ip`; it is in the package iproute2")?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(batch.as_bytes())?;
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("the `ip` command failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

fn path_with_sbin() -> std::ffi::OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin"), "/sbin".into()]);
    std::env::join_paths(dirs).unwrap_or(path)
}
