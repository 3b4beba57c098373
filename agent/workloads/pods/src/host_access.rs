//! Gives a pod the [host access](sched::spec::host_access) of its spec.

use std::path::{Path, PathBuf};

use containers::pod::{Bind, Caps, ContainerSpec, PodSpec, Seccomp};
use sched::spec::{self, host_access};

/// The built-in filters refuse the system calls of these capabilities.
const UNFILTERED: [&str; 10] = [
    "BPF",
    "CHECKPOINT_RESTORE",
    "PERFMON",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_MODULE",
    "SYS_PACCT",
    "SYS_RAWIO",
    "SYS_TIME",
];
/// A mount of `/` shows these, but nothing that is mounted below them.
const SYSTEM: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];
const FILE_SYSTEMS_MAX: usize = 100;

pub(crate) fn add_privileges(container: &mut ContainerSpec, from: &spec::Container) {
    container.privileged = from.has_host_access(host_access::PRIVILEGED);
    let further = from.host_access.iter().filter_map(|word| Caps::named(word));
    container.caps =
        if container.privileged { Caps::ALL } else { further.fold(container.caps, Caps::with) };
    let needs_calls = container.privileged || UNFILTERED.iter().any(|it| from.has_host_access(it));
    if needs_calls && from.seccomp.is_none() {
        container.seccomp = Seccomp::Unconfined;
    }
}

/// Mounts the node's file systems one by one wherever the pod mounts `/`. A recursive mount would
/// keep the images and volumes of other pods busy; those are below the directories `own`.
pub(crate) fn split_root_mounts(pod: &mut PodSpec, own: &[&Path]) {
    let table = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut points = file_systems(&table, own);
    points.retain(|point| point.is_dir());
    points.truncate(FILE_SYSTEMS_MAX);
    for container in &mut pod.containers {
        let is_root = |bind: &&Bind| bind.source == Path::new("/") && bind.subpath.is_none();
        for root in Vec::from_iter(container.binds.iter().filter(is_root).cloned()) {
            for point in &points {
                let target = format!("{}{}", root.target.trim_end_matches('/'), point.display());
                if container.binds.iter().all(|bind| bind.target != target) {
                    container.non_recursive.push(target.clone());
                    container.binds.push(Bind { source: point.clone(), target, ..root.clone() });
                }
            }
            container.non_recursive.push(root.target);
        }
    }
}

/// The mount points of local disks and of [`SYSTEM`], from the text of /proc/mounts.
fn file_systems(table: &str, own: &[&Path]) -> Vec<PathBuf> {
    let (mut shown, mut hidden) = (Vec::new(), Vec::from(SYSTEM.map(PathBuf::from)));
    hidden.extend(own.iter().map(PathBuf::from));
    for line in table.lines() {
        let [source, point, kind, ..] = Vec::from_iter(line.split(' '))[..] else { continue };
        let is_shown = source.starts_with("/dev/") || kind == "zfs" || SYSTEM.contains(&point);
        let list = if is_shown { &mut shown } else { &mut hidden };
        list.extend((point != "/").then(|| point.replace(r"\040", " ").into()));
    }
    shown.retain(|point| !hidden.iter().any(|dir| point.starts_with(dir) && point != dir));
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_has_the_disks_but_no_volume() {
        let table = "none / tmpfs\n/dev/a /state ext4\n/dev/drbd0 /state/v ext4\nproc /proc proc\n\
                     /dev/b /my\\040disk xfs\nnas:/ /nas nfs4\n/dev/c /nas/c ext4\n/dev/d /run/d erofs";
        let expected = ["/state", "/proc", "/my disk"].map(PathBuf::from);
        assert_eq!(file_systems(table, &["/state".as_ref()]), expected);
    }
}
