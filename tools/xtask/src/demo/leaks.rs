//! Finds what the demo's flock has left behind. Other programs create processes, namespaces and
//! mounts meanwhile, so only what belongs to that flock is looked at.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// The resources of a flock that runs pods.
pub(super) struct Resources {
    /// The network namespaces of its processes, by inode. While one is open, the kernel gives its
    /// number to no other.
    namespaces: BTreeMap<u64, File>,
    /// How the names of its nodes' cgroups begin.
    cgroup_prefixes: BTreeSet<String>,
    dirs: [PathBuf; 2],
}

struct Process {
    pid: String,
    parent: String,
    is_zombie: bool,
}

impl Resources {
    pub(super) fn of(flock: &testkit::Flock) -> Result<Self> {
        let all = processes()?;
        let mut pids = vec![flock.supervisor()?.trim().to_owned()];
        let (mut namespaces, mut cgroup_prefixes) = (BTreeMap::new(), BTreeSet::new());
        while let Some(pid) = pids.pop() {
            pids.extend(all.iter().filter(|it| it.parent == pid).map(|it| it.pid.clone()));
            if let Ok(namespace) = File::open(format!("/proc/{pid}/ns/net")) {
                namespaces.insert(namespace.metadata()?.ino(), namespace);
            }
            cgroup_prefixes.extend(cgroup_prefix(&pid));
        }
        namespaces.remove(&namespace("self").context("cannot read /proc/self/ns/net")?);
        ensure!(!namespaces.is_empty() && !cgroup_prefixes.is_empty(), "the flock runs no pod");
        Ok(Self { namespaces, cgroup_prefixes, dirs: [flock.run_dir(), flock.state_dir()] })
    }

    /// Fails with those that still exist.
    pub(super) fn check_released(&self) -> Result<()> {
        let is_inside =
            |pid: &String| namespace(pid).is_some_and(|it| self.namespaces.contains_key(&it));
        let pids = processes()?.into_iter().map(|process| process.pid).filter(is_inside);
        let mut left = Vec::from_iter(pids.map(|pid| format!("process {pid}")));
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let points = mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
        let points = points.filter(|point| self.dirs.iter().any(|dir| point.starts_with(dir)));
        left.extend(points.map(|point| format!("mount {}", point.display())));
        let paths = self.dirs.iter().filter(|dir| dir.exists()).cloned();
        let paths = paths.chain(self.cgroups(Path::new("/sys/fs/cgroup"), 0));
        left.extend(paths.map(|path| path.display().to_string()));
        ensure!(left.is_empty(), "the flock has left behind: {}", left.join(", "));
        Ok(())
    }

    fn cgroups(&self, dir: &Path, depth: u32) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if self.cgroup_prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                found.push(entry.path());
            } else if depth < 3 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                found.extend(self.cgroups(&entry.path(), depth + 1));
            }
        }
        found
    }
}

/// Checks that the flock's agents have reaped their dead children.
pub(super) fn no_zombies() -> Result<()> {
    let is_agent = |pid: &str| {
        let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&words).contains("/run/quelea-dev/demo/")
    };
    let zombies = processes()?.into_iter().filter(|it| it.is_zombie && is_agent(&it.parent));
    let left = Vec::from_iter(zombies.map(|zombie| zombie.pid));
    ensure!(left.is_empty(), "agents left zombies: {left:?}");
    Ok(())
}

fn processes() -> Result<Vec<Process>> {
    let process = |entry: fs::DirEntry| {
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        // `PID (COMM) STATE PPID ...`, and COMM may hold anything.
        let (pid, mut fields) = (stat.split(' ').next()?, stat.rsplit(") ").next()?.split(' '));
        let is_zombie = fields.next()? == "Z";
        Some(Process { pid: pid.into(), parent: fields.next()?.into(), is_zombie })
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(process).collect())
}

fn namespace(pid: &str) -> Option<u64> {
    Some(fs::metadata(format!("/proc/{pid}/ns/net")).ok()?.ino())
}

/// A node's cgroup is `quelea-FLOCK-NODE`.
fn cgroup_prefix(pid: &str) -> Option<String> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let (flock, _) = cgroups.split_once("/quelea-")?.1.split_once('-')?;
    Some(format!("quelea-{flock}-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flocks_own_namespaces_count_as_leaks() {
        let dirs = ["/nonexistent"; 2].map(PathBuf::from);
        let mut flock =
            Resources { namespaces: BTreeMap::new(), cgroup_prefixes: BTreeSet::new(), dirs };
        flock.check_released().unwrap();
        flock
            .namespaces
            .insert(namespace("self").unwrap(), File::open("/proc/self/ns/net").unwrap());
        let error = flock.check_released().unwrap_err().to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
    }
}
