//! Periodic measurements of local pods, taken on other threads: the disk use of writable layers and
//! volumes, and the memory of containers without a limit, which counts for placement.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use compact::BTreeMap;
use containers::cgroup;
use crossbeam_channel::Sender;
use events::Condition;
use imagefs::Store;
use storage::disk::{Layer, UsageScan};

use super::eviction::Evictions;
use super::{Cluster, LocalPods, Outbox};

const MEMORY_INTERVAL_US: u64 = 10_000_000;

/// For each claim, the bytes used by each container.
type MemoryUse = Vec<(String, BTreeMap<String, u64>)>;

pub(super) struct Usage {
    store: Arc<Store>,
    scanner: Sender<Vec<Layer>>,
    disk_due_us: u64,
    disk_busy: bool,
    memory_due_us: u64,
    memory_scan: Option<Receiver<MemoryUse>>,
    pub(super) evictions: Evictions,
}

impl Usage {
    pub(super) fn new(store: Arc<Store>, scanner: Sender<Vec<Layer>>) -> Self {
        Self {
            store,
            scanner,
            disk_due_us: 0,
            disk_busy: false,
            memory_due_us: 0,
            memory_scan: None,
            evictions: Evictions::default(),
        }
    }

    pub(super) fn tick(
        &mut self,
        now_us: u64,
        pods: &mut LocalPods,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        self.evictions.tick(now_us, &self.store, pods, cluster, out);
        self.scan_disk(now_us, pods, cluster, out);
        self.scan_memory(now_us, pods, cluster, out);
    }

    pub(super) fn scan_done(&mut self, scan: &UsageScan, cluster: &Cluster) {
        self.disk_due_us = cluster.clock.now_us().saturating_add(scan.rest_us());
        self.disk_busy = false;
    }

    fn scan_disk(&mut self, now_us: u64, pods: &LocalPods, cluster: &Cluster, out: &mut Outbox) {
        if self.disk_busy || now_us < self.disk_due_us || self.evictions.is_freeing_disk() {
            return;
        }
        let layers = pods.layers(&self.store, cluster);
        if layers.is_empty() {
            self.disk_due_us = now_us.saturating_add(UsageScan::default().rest_us());
            return;
        }
        self.disk_busy = true;
        // Only one scan runs at a time, so the channel is never full.
        if self.scanner.try_send(layers).is_err() {
            out.add_condition(Condition::DiskMonitorStopped {});
        }
    }

    /// Reports the result of the last scan, and starts the next when it is due.
    fn scan_memory(&mut self, now_us: u64, pods: &LocalPods, cluster: &Cluster, out: &mut Outbox) {
        match self.memory_scan.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return,
            Some(Ok(uses)) => report_memory(uses, pods, out),
            Some(Err(TryRecvError::Disconnected)) | None => {}
        }
        self.memory_scan = None;
        let dirs = if now_us < self.memory_due_us {
            Vec::new()
        } else {
            unlimited_containers(pods, cluster).collect()
        };
        if dirs.is_empty() {
            return;
        }
        self.memory_due_us = now_us.saturating_add(MEMORY_INTERVAL_US);
        let (sender, receiver) = channel();
        // The kernel sums these counters on each read, which is slow on a large machine.
        let scan = move || {
            let used = |(name, dir): (String, PathBuf)| Some((name, cgroup::working_set(&dir)?));
            let uses = dirs.into_iter().map(|(claim, containers)| {
                (claim, containers.into_iter().filter_map(used).collect())
            });
            let _ = sender.send(uses.collect());
        };
        if std::thread::Builder::new().name("memory".into()).spawn(scan).is_ok() {
            self.memory_scan = Some(receiver);
        }
    }
}

/// By claim, the cgroups of running containers without a memory limit.
pub(super) fn unlimited_containers(
    pods: &LocalPods,
    cluster: &Cluster,
) -> impl Iterator<Item = (String, Vec<(String, PathBuf)>)> {
    let running = pods.iter().filter(|(_, local)| local.has_shim());
    running.filter_map(|(claim, local)| {
        let record = local.record();
        let spec = cluster.sched.spec_of(&record.namespace, &record.app);
        let free = spec.into_iter().flat_map(|spec| &spec.containers);
        let mut free = free.filter(|container| container.memory_bytes.is_none()).peekable();
        free.peek()?;
        let dir = pods.host.pod_cgroup(claim)?;
        Some((claim.clone(), free.map(|c| (c.name.clone(), dir.join(&c.name))).collect()))
    })
}

/// A pod without measurements keeps counting with its initial estimate.
pub(super) fn report_memory(uses: MemoryUse, pods: &LocalPods, out: &mut Outbox) {
    for (claim, used) in uses.into_iter().filter(|(_, used)| !used.is_empty()) {
        if pods.get(&claim).is_some() {
            let observed = sched::PodObservation::Memory { used };
            out.observe(&claim, observed);
        }
    }
}
