//! Resource usage of this node and its pods, as cumulative counters. They are read from the kernel
//! on request only.

pub(crate) use crate::host_usage::{machine, traffic};
use std::path::Path;
use std::time::Instant;

use axum::Extension;
use axum::extract::State;
use axum::response::Json;
use client::types::{PodUsage, Stall, Traffic, Usage};
use containers::cgroup::{self, Pressure};
use records::Grants;
use tokio::sync::oneshot;

use crate::error::{Answer, ApiError};
use crate::node::{Cluster, LocalPods, views};
use crate::state::ServerState;

/// The most pids tried in one cgroup to find a pod's network namespace.
const PIDS_MAX: usize = 64;
/// The most cgroups searched below a pod's.
const CGROUPS_MAX: usize = 64;

pub(super) async fn usage(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<Usage> {
    let (name, mut pods, at_us) = shared
        .core
        .read(|cluster: &Cluster, pods: &LocalPods| {
            (
                cluster.config.name.clone(),
                views::usage_sources(cluster, pods),
                cluster.clock.now_us(),
            )
        })
        .await?;
    pods.retain(|(pod, _)| grants.reads(Some(&pod.namespace)));
    let (sender, receiver) = oneshot::channel();
    // A hundred pods mean a thousand small files, so this gets its own thread.
    std::thread::spawn(move || {
        let began = Instant::now();
        let mut usage =
            Usage { node: name, at_us, machine: machine(shared.disk_space()), pods: Vec::new() };
        usage.pods = pods.into_iter().map(|(known, dir)| pod(known, dir.as_deref())).collect();
        // The midpoint of the reading halves the timing error of a rate.
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(0);
        usage.at_us = usage.at_us.saturating_add(took_us / 2);
        let _ = sender.send(usage);
    });
    receiver.await.map(Json).map_err(ApiError::interrupted)
}

fn pod(known: PodUsage, dir: Option<&Path>) -> PodUsage {
    let Some(dir) = dir else { return known };
    let used = cgroup::usage(dir);
    let stall = |p: Option<Pressure>| p.map(|p| p.some.avg10_permyriad);
    PodUsage {
        cpu_us: cgroup::pod_cpu_us(dir),
        memory_bytes: used.memory_bytes,
        pids: used.pids,
        pressure: Stall {
            cpu_permyriad: stall(used.cpu_pressure),
            memory_permyriad: stall(used.memory_pressure),
            io_permyriad: stall(used.io_pressure),
        },
        read_bytes: used.read_bytes,
        written_bytes: used.written_bytes,
        net: traffic_of(dir),
        ..known
    }
}

fn traffic_of(dir: &Path) -> Option<Traffic> {
    any_process(dir, |pid| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?;
        traffic(&text, |name| name == netshim::podnet::POD_INTERFACE)
    })
}

/// Applies `look` to the processes of a pod's cgroup until it succeeds for one.
pub(super) fn any_process<T>(dir: &Path, look: impl Fn(&str) -> Option<T>) -> Option<T> {
    let mut dirs = vec![dir.to_owned()];
    let mut looked = 0;
    while let Some(dir) = dirs.pop().filter(|_| looked < CGROUPS_MAX) {
        looked += 1;
        let pids = std::fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        let found = pids.lines().take(PIDS_MAX).find_map(&look);
        if found.is_some() {
            return found;
        }
        let below = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        dirs.extend(below.map(|entry| entry.path()).filter(|path| path.is_dir()));
    }
    None
}
