//! The paths of a dev flock on this machine, and its node list in `flock.json`.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::failure::{Code, failure};
use crate::input;

/// Selects the dev flock if several run on one machine.
pub const NAME_VARIABLE: &str = "QUELEA_DEV";
const RUN_ROOT: &str = "/run/quelea-dev";

/// Returns the dev flock's name: `$QUELEA_DEV` if it is a valid name, otherwise `dev`.
pub fn name() -> String {
    let name = std::env::var(NAME_VARIABLE).unwrap_or_default();
    if identity::name_is_valid(&name) { name } else { "dev".into() }
}

/// The directory for sockets, keys and logs, which need not outlive the flock.
pub fn run_dir() -> PathBuf {
    Path::new(RUN_ROOT).join(name())
}

/// The nodes' disks: images and records.
pub fn state_dir() -> PathBuf {
    Path::new("/var/lib/quelea-dev").join(name())
}

/// The lock that the supervisor holds while it runs.
pub fn lock_path() -> PathBuf {
    Path::new("/run/lock").join(format!("quelea-{}.lock", name()))
}

/// A running dev flock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DevFlock {
    /// The supervisor's PID.
    pub supervisor: i32,
    /// The operator's bundle.
    pub bundle: PathBuf,
    /// Its nodes.
    pub nodes: Vec<DevNode>,
}

/// A node of a dev flock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DevNode {
    /// Its name.
    pub name: String,
    /// Its address on the flock's bridge.
    pub address: String,
    /// Its rack.
    pub rack: String,
    /// The name of its cgroup.
    pub cgroup: String,
    /// The run directory of its flock; `None` for the selected flock.
    #[serde(skip)]
    pub run_dir: Option<PathBuf>,
}

impl DevFlock {
    /// A node by its name.
    pub fn node(&self, name: &str) -> Option<&DevNode> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Writes `flock.json` atomically.
    pub fn write(&self) -> std::io::Result<()> {
        abi::file::replace(&run_dir().join("flock.json"), &serde_json::to_vec_pretty(self)?)
    }
}

impl DevNode {
    /// The node's directory for data that a reboot clears.
    pub fn dir(&self) -> PathBuf {
        self.run_dir.clone().unwrap_or_else(run_dir).join("nodes").join(&self.name)
    }

    /// The node's state directory.
    pub fn state(&self) -> PathBuf {
        state_dir().join(&self.name)
    }

    /// The node's API socket.
    pub fn socket(&self) -> PathBuf {
        self.dir().join("run").join("api.sock")
    }

    /// The file with the PID of the node's init while it runs.
    pub fn pid_path(&self) -> PathBuf {
        self.dir().join("pid")
    }

    /// Whether the node is running.
    pub fn is_up(&self) -> bool {
        // Without a number the path would be /proc/stat, which always exists.
        let pid = input::SETTINGS.read_text(self.pid_path()).unwrap_or_default();
        let Ok(pid) = pid.trim().parse::<u32>() else { return false };
        let stat = input::SETTINGS.read_text(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The state follows the name, which may contain parentheses (proc(5)). A zombie counts as
        // down.
        let state = stat.rsplit(')').next().unwrap_or_default().trim_start().chars().next();
        state.is_some_and(|state| state != 'Z')
    }
}

/// The dev flock of this machine, if one is registered.
pub fn read() -> Option<DevFlock> {
    read_from(&run_dir())
}

/// # Errors
/// The dev flock's directory is closed to this user.
pub fn check_access() -> anyhow::Result<()> {
    match std::fs::read_dir(run_dir()) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Err(failure(
            Code::Unreachable,
            format!(
                "no permission for the dev flock in {}: only root and the user who started it can use it; run the command with sudo",
                run_dir().display()
            ),
        )),
        _ => Ok(()),
    }
}

/// All dev flocks of this machine.
pub fn all() -> Vec<DevFlock> {
    let entries = std::fs::read_dir(RUN_ROOT).into_iter().flatten().flatten();
    entries.filter_map(|entry| read_from(&entry.path())).collect()
}

fn read_from(dir: &Path) -> Option<DevFlock> {
    let mut flock: DevFlock =
        serde_json::from_slice(&input::SETTINGS.read(dir.join("flock.json")).ok()?).ok()?;
    flock.nodes.iter_mut().for_each(|node| node.run_dir = Some(dir.to_owned()));
    Some(flock)
}
