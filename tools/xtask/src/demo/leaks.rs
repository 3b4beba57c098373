//! Finds what the demo's flock has left behind.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::run;

/// A snapshot of the resources that a flock could leak.
pub(super) struct Resources {
    processes: BTreeSet<String>,
    namespaces: BTreeSet<String>,
    mounts: BTreeSet<String>,
    links: BTreeSet<String>,
    cgroups: BTreeSet<String>,
    files: BTreeSet<String>,
}

impl Resources {
    pub(super) fn snapshot() -> Result<Self> {
        let links = run::output(
            Command::new("ip").args(["-o", "link"]).env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin"),
        )?;
        let link_name = |line: &str| line.split(": ").nth(1).map(str::to_owned);
        Ok(Self {
            processes: processes()?,
            namespaces: namespaces()?,
            mounts: std::fs::read_to_string("/proc/self/mounts")?
                .lines()
                .map(str::to_owned)
                .collect(),
            links: links.lines().filter_map(link_name).collect(),
            cgroups: find_cgroups(Path::new("/sys/fs/cgroup"), 0),
            files: ["/run/quelea-dev/demo", "/var/lib/quelea-dev/demo"]
                .into_iter()
                .filter(|path| Path::new(path).exists())
                .map(str::to_owned)
                .collect(),
        })
    }

    pub(super) fn compare(&self, after: &Self) -> Result<()> {
        let pairs = [
            ("processes", &self.processes, &after.processes),
            ("network namespaces", &self.namespaces, &after.namespaces),
            ("mounts", &self.mounts, &after.mounts),
            ("links", &self.links, &after.links),
            ("cgroups", &self.cgroups, &after.cgroups),
            ("files", &self.files, &after.files),
        ];
        for (what, before, after) in pairs {
            let left: Vec<&String> = after.difference(before).collect();
            ensure!(left.is_empty(), "{what} left behind: {left:?}");
        }
        Ok(())
    }
}

/// Checks that the agents reap their dead children within one turn's time.
pub(super) fn no_zombies() -> Result<()> {
    let start = Instant::now();
    loop {
        let left = zombies()?;
        if left.is_empty() {
            return Ok(());
        }
        ensure!(start.elapsed() < Duration::from_secs(5), "agents left zombies: {left:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the PIDs of zombie children of this flock's agents.
fn zombies() -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        // `PID (COMM) STATE PPID ...`, and COMM may hold anything.
        let mut fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        let (Some("Z"), Some(parent)) = (fields.next(), fields.next()) else { continue };
        let words = std::fs::read(format!("/proc/{parent}/cmdline")).unwrap_or_default();
        if String::from_utf8_lossy(&words).contains("/run/quelea-dev/demo/") {
            found.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(found)
}

/// PIDs and names of our processes.
fn processes() -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let name = std::fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        if ["quelead", "quelea-shim", "hello"].contains(&name.trim()) {
            found.insert(format!("{} {}", entry.file_name().to_string_lossy(), name.trim()));
        }
    }
    Ok(found)
}

/// Network namespaces that a process is in.
fn namespaces() -> Result<BTreeSet<String>> {
    let entries = std::fs::read_dir("/proc")?.flatten();
    let links = entries.filter_map(|e| std::fs::read_link(e.path().join("ns/net")).ok());
    Ok(links.map(|link| link.display().to_string()).collect())
}

fn find_cgroups(dir: &Path, depth: u32) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with("quelea-") {
            found.insert(path.display().to_string());
        } else if depth < 3 {
            found.extend(find_cgroups(&path, depth + 1));
        }
    }
    found
}
