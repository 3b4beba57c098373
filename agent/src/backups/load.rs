//! What the pod with restic uses. These files exist without any cgroup controller.

use std::path::Path;
use std::time::Duration;

use setup::boot_facts::read;

/// Restic needs this much to open a repository and fill its packs.
const MEMORY_BYTES_MIN: u64 = 256 << 20;
/// The container's processes are at most this far below the pod's cgroup.
const DEPTH_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Load {
    /// The time for which it has run, or waited for a CPU.
    pub(super) busy: Duration,
    /// Private memory of the running processes.
    pub(super) memory_bytes: u64,
    /// What they have read, including holes.
    pub(super) read_bytes: u64,
}

/// A limit in the pod's spec would be reserved, and a full node would make no backups.
pub(super) fn memory_limit(node_bytes: u64) -> u64 {
    (node_bytes / 2).max(MEMORY_BYTES_MIN)
}

/// The number after the first `label` in a file; 0 if there is none.
fn number(path: &Path, label: &str) -> u64 {
    let text = read(path);
    text.split_once(label)
        .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok())
        .unwrap_or(0)
}

impl Load {
    pub(super) fn of(cgroup: Option<&Path>) -> Self {
        let Some(cgroup) = cgroup else { return Self::default() };
        let busy_us = number(&cgroup.join("cpu.stat"), "usage_usec")
            + number(&cgroup.join("cpu.pressure"), "total=");
        let mut load = Self { busy: Duration::from_micros(busy_us), ..Self::default() };
        load.add_processes(cgroup, DEPTH_MAX);
        load
    }

    fn add_processes(&mut self, cgroup: &Path, depth: usize) {
        for process in
            read(&cgroup.join("cgroup.procs")).lines().map(|pid| Path::new("/proc").join(pid))
        {
            self.memory_bytes += number(&process.join("status"), "RssAnon:") << 10;
            self.read_bytes += number(&process.join("io"), "rchar:");
        }
        for entry in cgroup.read_dir().into_iter().flatten().flatten() {
            if depth > 0 && entry.file_type().is_ok_and(|it| it.is_dir()) {
                self.add_processes(&entry.path(), depth - 1);
            }
        }
    }
}
