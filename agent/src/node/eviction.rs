//! Watches the node's free memory and disk space, and evicts the pods that [`pods::eviction`]
//! chooses.

use std::path::PathBuf;

use containers::cgroup;
use imagefs::{Limits, Store};
use pods::eviction::{Candidate, lacking_bytes, victims};
use pods::worker::{Job, JobResult, Worker};
use setup::host;
use storage::disk;

use super::{Cluster, Images, LocalPods, Outbox, usage};

/// The longest wait for the teardown of evicted pods, before further ones are chosen.
const TEARDOWN_WAIT_US: u64 = 30_000_000;
/// The pause after a measurement that has found the cause elsewhere.
const REST_US: u64 = 5_000_000;
/// The pause after a walk of the pods' files is at least this many times its duration.
const IDLE_FACTOR: u64 = 5;

#[derive(Default)]
pub(super) struct Evictions {
    /// The claims of the last victims, and until when their teardown is awaited.
    victims: Vec<String>,
    wait_until_us: u64,
    memory_due_us: u64,
    disk_due_us: u64,
    /// When the worker was asked to measure the pods' files, until it has answered.
    walk_began_us: Option<u64>,
    last_free_bytes: u64,
    disk: DiskState,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum DiskState {
    #[default]
    Ample,
    Short,
    /// Unused images have been removed during this shortage.
    Collected,
    /// The pods' files are too few to end the shortage.
    CauseElsewhere,
}

impl Evictions {
    /// Whether space is about to be freed. Volumes without a size keep their quotas meanwhile.
    pub(super) fn is_freeing_disk(&self) -> bool {
        matches!(self.disk, DiskState::Short | DiskState::Collected)
    }

    /// Call it every second.
    pub(super) fn tick(
        &mut self,
        now_us: u64,
        store: &Store,
        pods: &mut LocalPods,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        self.victims.retain(|claim| pods.get(claim).is_some() && now_us < self.wait_until_us);
        if !self.victims.is_empty() || pods.iter().next().is_none() {
            return;
        }
        if now_us >= self.memory_due_us
            && usage::unlimited_containers(pods, cluster).next().is_some()
            && let (free_bytes, reserve_bytes) = host::available_and_reserve_bytes()
            // The reserve is also for the node's own processes.
            && let Some(lacking_bytes) = lacking_bytes(free_bytes, reserve_bytes / 2)
        {
            let all = usage::unlimited_containers(pods, cluster).map(|(claim, dirs)| {
                let used_bytes = dirs.iter().filter_map(|(_, dir)| cgroup::working_set(dir)).sum();
                Candidate {
                    used_bytes,
                    excess_bytes: used_bytes,
                    ..candidate(claim, pods, cluster)
                }
            });
            let victims = victims(all.collect(), lacking_bytes);
            self.memory_due_us = now_us + if victims.is_empty() { REST_US } else { 0 };
            self.evict(now_us, victims, "memory", pods, out);
        }
        let Some((free_bytes, _)) = self.disk_shortage(cluster) else { return };
        // While space is being freed, as by the trash thread, that may be enough.
        let is_rising = free_bytes > std::mem::replace(&mut self.last_free_bytes, free_bytes);
        if !is_rising && self.walk_began_us.is_none() && now_us >= self.disk_due_us {
            let walk = walk_job(store, pods, cluster);
            self.walk_began_us = out.submit_job(walk).ok().map(|()| now_us);
        }
    }

    /// Handles the result of [`walk_job`].
    pub(super) fn files_measured(
        &mut self,
        all: Vec<Candidate>,
        images: &mut Images,
        pods: &mut LocalPods,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let now_us = cluster.clock.now_us();
        let took_us = now_us.saturating_sub(self.walk_began_us.take().unwrap_or(now_us));
        let Some((_, lacking_bytes)) = self.disk_shortage(cluster) else { return };
        let victims = victims(all, lacking_bytes);
        if victims.is_empty() {
            self.disk = DiskState::CauseElsewhere;
            self.disk_due_us = now_us + REST_US.max(took_us * IDLE_FACTOR);
        } else if std::mem::replace(&mut self.disk, DiskState::Collected) != DiskState::Collected {
            images.make_room(lacking_bytes, cluster, out);
        } else if !images.is_collecting() {
            self.evict(now_us, victims, "disk space", pods, out);
        }
    }

    /// The free and the lacking bytes, if the state disk is short of space.
    fn disk_shortage(&mut self, cluster: &Cluster) -> Option<(u64, u64)> {
        // Files in memory count as the memory of their pods.
        let room = disk::file_system(&cluster.config.state).ok().filter(|room| !room.in_memory)?;
        let lacking_bytes = lacking_bytes(room.free_bytes, Limits::reserve_of(room.bytes));
        if lacking_bytes.is_none() {
            (self.disk, self.last_free_bytes) = (DiskState::Ample, u64::MAX);
        } else if self.disk == DiskState::Ample {
            self.disk = DiskState::Short;
        }
        Some((room.free_bytes, lacking_bytes?))
    }

    fn evict(
        &mut self,
        now_us: u64,
        victims: Vec<Candidate>,
        resource: &'static str,
        pods: &mut LocalPods,
        out: &mut Outbox,
    ) {
        for Candidate { claim, used_bytes, .. } in victims {
            let Some(pod) = pods.get(&claim).filter(|pod| pod.has_shim()) else { continue };
            let event = events::Event::PodEvicted { resource, used_bytes };
            let reason = event.to_string();
            out.event(crate::events::About::pod(pod.record()), event);
            pods.fail(claim.clone(), reason, out);
            self.victims.push(claim);
            self.wait_until_us = now_us + TEARDOWN_WAIT_US;
        }
    }
}

fn candidate(claim: String, pods: &LocalPods, cluster: &Cluster) -> Candidate {
    let priority = pods.get(&claim).map_or(0, |pod| cluster.sched.priority_of(pod.record()));
    Candidate { claim, priority, used_bytes: 0, excess_bytes: 0 }
}

/// Measures writable layers and scratch volumes. The periodic scan would not do: it also walks the
/// volumes, which can take minutes. On the worker, it sees what earlier jobs have deleted.
fn walk_job(store: &Store, pods: &LocalPods, cluster: &Cluster) -> Job {
    let mut all: Vec<Candidate> = Vec::new();
    // The index of the pod, a directory, and the size that the spec gives it.
    let mut dirs: Vec<(usize, PathBuf, Option<u64>)> = Vec::new();
    // For each pod: its cgroup, one of its layers, and its scratch volumes.
    let mut holders: Vec<(Option<PathBuf>, PathBuf, Vec<PathBuf>)> = Vec::new();
    for layer in pods.layers(store, cluster) {
        if all.last().is_none_or(|pod| pod.claim != layer.claim) {
            let scratch = layer.scratch.iter().map(|it| it.dir.clone()).collect();
            holders.push((pods.host.pod_cgroup(&layer.claim), layer.dir.clone(), scratch));
            all.push(candidate(layer.claim, pods, cluster));
        }
        dirs.push((all.len() - 1, layer.dir, layer.asked));
        dirs.extend(layer.scratch.into_iter().map(|it| (all.len() - 1, it.dir, it.asked)));
    }
    Job::Resume(Box::new(move |_: &mut Worker| {
        for (at, dir, asked) in dirs {
            let bytes = disk::ephemeral_bytes(&dir);
            all[at].used_bytes += bytes;
            all[at].excess_bytes += bytes.saturating_sub(asked.unwrap_or(0));
        }
        for (pod, (cgroup, layer, scratch)) in all.iter_mut().zip(holders) {
            let is_on_disk = disk::file_system(&layer).is_ok_and(|room| !room.in_memory);
            if let Some(cgroup) = cgroup.filter(|_| is_on_disk) {
                let bytes = disk::unlinked_bytes(&cgroup, &scratch);
                pod.used_bytes += bytes;
                pod.excess_bytes += bytes;
            }
        }
        Some(JobResult::FilesMeasured(all))
    }))
}
