//! Control groups, version 2, by plain file writes.
//!
//! ```text
//!  <root>/<node>/pods/<pod>/<container>[/exec-N]      limits on <pod> and <container>
//!         │      shims/<pod>                          the shim, outside its pod's limits
//! ```
//!
//! The shim's CPU time is added to its pod's by [`pod_cpu_us`], and `shim::pace` keeps the work on
//! a container's output within that container's limit.
//!
//! A container's processes are in its own directory, which is the root of its cgroup namespace, so
//! that a runtime which sizes itself by `/sys/fs/cgroup/memory.max` sees its limit. systemd
//! may create cgroups below that directory ([`delegate`]).

pub mod devices;
pub mod holder;
mod limits;
mod usage;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use compact::BTreeSet;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

pub use limits::limit;
pub use usage::{
    Pressure, PressureTimes, Usage, cpu_and_memory, forks_refused, pod_cpu_us, pressure, usage,
    working_set,
};
pub(crate) use usage::{cpu_us, oom_kills};

use crate::error::{Error, Result};
use crate::pod::is_name;

/// The controllers that limits of a pod need.
pub const WANTED: [&str; 4] = ["cpu", "io", "memory", "pids"];
/// Controllers that only some pods need.
const OPTIONAL: [&str; 2] = ["cpuset", "hugetlb"];

/// How long [`NodeCgroup::remove_pod`] waits for killed processes to be gone.
const KILL_WAIT: Duration = Duration::from_secs(2);
/// The child cgroup for a delegated cgroup's own processes, because a cgroup that enables
/// controllers for its children may not have any (cgroups(7)).
const HOLDER: &str = "holder";
/// The levels and the number of cgroups that a container may create. Beyond them, `mkdir` fails.
const DELEGATED_DEPTH_MAX: usize = 10;
const DELEGATED_MAX: usize = 1024;
/// Deepest directory below a node's.
const DEPTH_MAX: usize = DELEGATED_DEPTH_MAX + 4;

/// The machine's cgroup v2 mount and its controllers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cgroups {
    pub root: PathBuf,
    /// Controllers that may be used below it, as the kernel names them.
    pub controllers: Vec<String>,
}

impl Cgroups {
    /// Looks for it in `/proc/self/mountinfo`. `None`: not mounted, or not writable.
    #[must_use]
    pub fn probe() -> Option<Self> {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
        // A mount may be hidden below another one.
        let writable = |root: &PathBuf| {
            rustix::fs::access(root.join("cgroup.procs"), rustix::fs::Access::WRITE_OK).is_ok()
        };
        let root = mounts.lines().filter_map(mount_point).find(writable)?;
        let list = std::fs::read_to_string(root.join("cgroup.controllers")).ok()?;
        Some(Self { root, controllers: list.split_whitespace().map(str::to_owned).collect() })
    }

    /// Those of [`WANTED`] that are missing: for the node's conditions.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        WANTED.into_iter().filter(|w| !self.controllers.iter().any(|c| c == w)).collect()
    }

    /// The subtree at `group`, a path from the root that a service manager has delegated to this
    /// agent alone.
    ///
    /// # Errors
    /// [`Error::Sys`]: it is not there, or not delegated.
    pub fn delegated(&self, group: &str) -> Result<Self> {
        let mut root = self.root.clone();
        for part in Path::new(group).components() {
            if let std::path::Component::Normal(name) = part {
                // systemd enables the controllers that it knows, which exclude this one.
                let _ = write(&root.join("cgroup.subtree_control"), "+hugetlb");
                root.push(name);
            }
        }
        let read = |name: &str| {
            let path = root.join(name);
            std::fs::read_to_string(&path).map_err(|e| Error::io("read", path.display(), &e))
        };
        let (controllers, processes) = (read("cgroup.controllers")?, read("cgroup.procs")?);
        let holder = root.join(HOLDER);
        make(&holder)?;
        for process in processes.lines() {
            match write(&holder.join("cgroup.procs"), process) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(e) => return Err(Error::sys("move a process to cgroup", holder.display(), e)),
            }
        }
        let controllers = controllers.split_whitespace().map(str::to_owned).collect();
        Ok(Self { root, controllers })
    }

    /// Makes `<root>/<name>` with `pods` and `shims` below it, hands the controllers down to the
    /// children of `pods`, and lets those use only the devices of [`devices::ALWAYS`].
    ///
    /// # Errors
    /// [`Error::Spec`] for an invalid name, [`Error::Sys`] with the path.
    pub fn node(&self, name: &str) -> Result<NodeCgroup> {
        if !is_name(name) {
            return Err(Error::Spec { field: "cgroup".into(), why: "invalid cgroup name" });
        }
        let path = self.root.join(name);
        for dir in [&path, &path.join("pods"), &path.join("shims")] {
            make(dir)?;
        }
        for dir in [&self.root, &path, &path.join("pods")] {
            enable_controllers(dir);
        }
        // If the kernel rejects the filter, each shim reports that itself.
        let _ = devices::restrict(&path.join("pods"), &devices::ALWAYS);
        Ok(NodeCgroup { path, former: None })
    }

    /// Like [`node`](Self::node), for a node whose earlier agent kept its pods in `former`. They
    /// stay there until they end.
    ///
    /// # Errors
    /// As [`node`](Self::node).
    pub fn node_after(&self, former: &Self, name: &str) -> Result<NodeCgroup> {
        let node = self.node(name)?;
        let former = Some(former.root.join(name)).filter(|path| path.exists());
        let node = NodeCgroup { former, ..node };
        node.leave_former();
        Ok(node)
    }
}

/// What a machine lacks to enforce the limits of pods.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MissingSupport {
    /// cgroup v2 is not mounted, or not writable.
    #[error("no cgroup v2: pods run without resource limits, and are stopped by signals")]
    NoCgroupV2,
    /// Some of [`WANTED`] are not available.
    #[error(
        "cgroup v2 at {} lacks the controllers {}: these limits are not enforced",
        root.display(), controllers.join(", ")
    )]
    Controllers { root: PathBuf, controllers: Vec<&'static str> },
}

/// What is missing, given the result of [`Cgroups::probe`].
#[must_use]
pub fn missing_support(cgroups: Option<&Cgroups>) -> Option<MissingSupport> {
    let Some(cgroups) = cgroups else { return Some(MissingSupport::NoCgroupV2) };
    let (root, controllers) = (cgroups.root.clone(), cgroups.missing());
    (!controllers.is_empty()).then_some(MissingSupport::Controllers { root, controllers })
}

/// The name of a node's cgroup: nodes of several flocks may share a machine.
#[must_use]
pub fn node_name(flock_id: &str, node: &str) -> String {
    let id = flock_id.get(..8).unwrap_or(flock_id);
    format!("quelea-{id}-{node}")
}

/// The mount point of a mountinfo line, when it is one of cgroup2.
fn mount_point(line: &str) -> Option<PathBuf> {
    let (mount, file_system) = line.split_once(" - ")?;
    if file_system.split(' ').next() != Some("cgroup2") {
        return None;
    }
    // Blanks in paths are written as \040; nobody mounts cgroups at such a place.
    mount.split(' ').nth(4).filter(|p| !p.contains('\\')).map(PathBuf::from)
}

fn make(dir: &Path) -> Result<()> {
    match rustix::fs::mkdir(dir, Mode::from_raw_mode(0o755)) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(e) => Err(Error::sys("mkdir", dir.display(), e)),
    }
}

/// Enables the available controllers for the children of `dir`. Failures show up when a limit is
/// set.
fn enable_controllers(dir: &Path) {
    let Ok(there) = std::fs::read_to_string(dir.join("cgroup.controllers")) else { return };
    let has = |w: &&&str| there.split_whitespace().any(|c| c == **w);
    let mut wanted: Vec<String> = WANTED.iter().filter(has).map(|w| format!("+{w}")).collect();
    if !wanted.is_empty() {
        // On a hybrid machine, taking these controllers from cgroup v1 would only disturb its
        // users.
        wanted.extend(OPTIONAL.iter().filter(has).map(|w| format!("+{w}")));
    }
    let file = dir.join("cgroup.subtree_control");
    if !wanted.is_empty() && write(&file, &wanted.join(" ")).is_err() {
        // One write is all or nothing, so controllers are enabled one by one.
        for controller in wanted {
            let _ = write(&file, &controller);
        }
    }
}

fn write(file: &Path, text: &str) -> rustix::io::Result<()> {
    let fd = rustix::fs::open(file, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::write(&fd, text.as_bytes()).map(drop)
}

/// Creates a pod's or a container's cgroup. `deeper` enables controllers for its children too.
pub(crate) fn create(dir: &Path, deeper: bool) -> Result<()> {
    make(dir)?;
    if deeper {
        enable_controllers(dir);
    }
    Ok(())
}

/// Lets the host's user `owner` manage the cgroups below a container's. The files with its limits
/// stay root's (cgroup-v2.rst, "Model of Delegation").
pub(crate) fn delegate(dir: &Path, owner: u32) -> rustix::io::Result<()> {
    write(&dir.join("cgroup.max.depth"), &DELEGATED_DEPTH_MAX.to_string())?;
    write(&dir.join("cgroup.max.descendants"), &DELEGATED_MAX.to_string())?;
    let (uid, gid) = (rustix::fs::Uid::from_raw(owner), rustix::fs::Gid::from_raw(owner));
    ["", "cgroup.procs", "cgroup.threads", "cgroup.subtree_control"]
        .iter()
        .try_for_each(|name| rustix::fs::chown(dir.join(name), Some(uid), Some(gid)))
}

/// Kills everything in and below a cgroup, at once.
///
/// # Errors
/// [`Error::Sys`]: `ENOENT` when it is not there.
pub fn kill(dir: &Path) -> Result<()> {
    write(&dir.join("cgroup.kill"), "1").map_err(|e| Error::sys("kill cgroup", dir.display(), e))
}

/// Freezes or thaws a cgroup and its descendants. Freezing takes a moment: see [`is_frozen`].
///
/// # Errors
/// [`Error::Sys`]: `ENOENT` when it is not there.
pub fn freeze(dir: &Path, frozen: bool) -> Result<()> {
    let text = if frozen { "1" } else { "0" };
    write(&dir.join("cgroup.freeze"), text)
        .map_err(|e| Error::sys("freeze cgroup", dir.display(), e))
}

/// Whether a cgroup is completely frozen.
#[must_use]
pub fn is_frozen(dir: &Path) -> bool {
    let events = std::fs::read_to_string(dir.join("cgroup.events")).unwrap_or_default();
    events.lines().any(|line| line == "frozen 1")
}

/// Removes a cgroup and its descendants, which must have no processes (EBUSY).
pub(crate) fn remove_tree(dir: &Path) -> rustix::io::Result<()> {
    remove_below(dir, 0)
}

fn remove_below(dir: &Path, depth: usize) -> rustix::io::Result<()> {
    match rustix::fs::rmdir(dir) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::BUSY) if depth < DEPTH_MAX => {}
        Err(e) => return Err(e),
    }
    let entries =
        std::fs::read_dir(dir).map_err(|e| Errno::from_io_error(&e).unwrap_or(Errno::IO))?;
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            remove_below(&entry.path(), depth + 1)?;
        }
    }
    match rustix::fs::rmdir(dir) {
        Err(Errno::NOENT) => Ok(()),
        r => r,
    }
}

/// Kills and removes, waiting (at most 2 s) for the killed to be gone.
pub fn clear(dir: &Path) -> Result<()> {
    let deadline = Instant::now() + KILL_WAIT;
    loop {
        match kill(dir) {
            Err(e) if e.errno() == Some(libc::ENOENT) && !dir.exists() => return Ok(()),
            _ => {}
        }
        match remove_tree(dir) {
            Ok(()) => return Ok(()),
            Err(Errno::BUSY) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(1));
            }
            Err(e) => return Err(Error::sys("rmdir", dir.display(), e)),
        }
    }
}

/// The part of the tree that one node uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCgroup {
    path: PathBuf,
    /// The location of pods that an earlier build started.
    former: Option<PathBuf>,
}

impl NodeCgroup {
    /// A pod's cgroup, for [`PodSpec::cgroup`](crate::pod::PodSpec).
    #[must_use]
    pub fn pod(&self, id: &str) -> PathBuf {
        self.place("pods", id)
    }

    /// Its shim's cgroup, for [`PodSpec::shim_cgroup`](crate::pod::PodSpec).
    #[must_use]
    pub fn shim(&self, id: &str) -> PathBuf {
        self.place("shims", id)
    }

    fn place(&self, kind: &str, id: &str) -> PathBuf {
        let former = self.former.as_ref().map(|path| path.join(kind).join(id));
        former.filter(|dir| dir.exists()).unwrap_or_else(|| self.path.join(kind).join(id))
    }

    /// Removes the former place once no pod is there.
    fn leave_former(&self) {
        for dir in self.former.iter().flat_map(|path| ["pods", "shims", ""].map(|d| path.join(d))) {
            let _ = rustix::fs::rmdir(dir);
        }
    }

    /// The ids of all pods that have a pod or shim cgroup. A new agent reconciles its pod
    /// directories against them.
    ///
    /// # Errors
    /// [`Error::Sys`].
    pub fn pods(&self) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        let former = self.former.iter().flat_map(|path| [path.join("pods"), path.join("shims")]);
        let former = former.filter(|dir| dir.exists());
        for dir in [self.path.join("pods"), self.path.join("shims")].into_iter().chain(former) {
            let entries =
                std::fs::read_dir(&dir).map_err(|e| Error::io("read", dir.display(), &e))?;
            let dirs = entries.flatten().filter(|e| e.file_type().is_ok_and(|t| t.is_dir()));
            ids.extend(dirs.filter_map(|e| e.file_name().into_string().ok()));
        }
        Ok(ids)
    }

    /// Kills everything in a pod whose shim is gone (the shim too, should it live) and removes both
    /// cgroups.
    ///
    /// # Errors
    /// [`Error::Spec`] for an invalid id, [`Error::Sys`] if processes remain after two seconds.
    pub fn remove_pod(&self, id: &str) -> Result<()> {
        if !is_name(id) {
            return Err(Error::Spec { field: "id".into(), why: "invalid cgroup name" });
        }
        clear(&self.shim(id))?;
        clear(&self.pod(id))?;
        self.leave_former();
        Ok(())
    }

    /// Removes the node's whole tree, killing what is in it.
    ///
    /// # Errors
    /// As [`remove_pod`](Self::remove_pod).
    pub fn remove(self) -> Result<()> {
        self.former.iter().try_for_each(|path| clear(path))?;
        clear(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_mount_in_hybrid_and_unified_layouts() {
        let hybrid =
            "37 35 0:31 / /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw";
        assert_eq!(mount_point(hybrid), Some("/sys/fs/cgroup/unified".into()));
        let v1 = "36 35 0:30 / /sys/fs/cgroup/cpu rw,relatime shared:8 - cgroup cgroup rw,cpu";
        assert_eq!(mount_point(v1), None);
        assert_eq!(mount_point(""), None);
    }
}
