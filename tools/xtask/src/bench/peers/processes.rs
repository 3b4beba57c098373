//! What a system's own processes use: all below the nodes' PID 1 but the workload.

use std::fs;

use super::super::idle::{children, field_kb};

/// `USER_HZ`, the unit of times in /proc/PID/stat.
const TICKS_PER_S: f64 = 100.0;

fn tree(inits: &[u32]) -> Vec<u32> {
    let mut pids = inits.to_vec();
    let mut next = 0;
    while let Some(pid) = pids.get(next) {
        pids.extend(children(*pid));
        next += 1;
    }
    pids
}

fn read(pid: u32, file: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// Kubernetes' pause containers run `hello` too, with an argument, and count as the system's.
fn is_replica(pid: u32) -> bool {
    read(pid, "cmdline").ends_with("/hello\0") && read(pid, "comm") == "hello\n"
}

fn system(inits: &[u32]) -> impl Iterator<Item = u32> {
    tree(inits).into_iter().filter(|pid| !is_replica(*pid))
}

pub(super) fn replicas(inits: &[u32]) -> usize {
    tree(inits).into_iter().filter(|pid| is_replica(*pid)).count()
}

/// The proportional set size, which counts a shared page once.
pub(super) fn pss_mib(inits: &[u32]) -> f64 {
    system(inits).map(|pid| field_kb(&read(pid, "smaps_rollup"), "Pss:")).sum::<f64>() / 1024.0
}

/// User and system time so far, with that of children that have exited (proc_pid_stat(5)).
pub(super) fn cpu_s(inits: &[u32]) -> f64 {
    let ticks = |pid| {
        let stat = read(pid, "stat");
        let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields).split(' ');
        fields.skip(11).take(4).filter_map(|field| field.parse::<f64>().ok()).sum::<f64>()
    };
    system(inits).map(ticks).sum::<f64>() / TICKS_PER_S
}
