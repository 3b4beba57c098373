//! What the disk usage scan measures of local pods, and what follows from its results.

use std::path::Path;

use events::Event;
use imagefs::Store;
use pods::{Failure, Input};
use sched::ClaimRecord;
use sched::spec::VolumeKind;
use storage::disk::{self, Layer, UsageScan};
use storage::volumes::prepare::{PodVolumes, scratch};

use super::{LocalPod, LocalPods};
use crate::node::{Cluster, Outbox};

impl LocalPods {
    /// The writable layers of all running containers. A pod's first one also lists its volumes.
    pub(crate) fn layers(&self, store: &Store, cluster: &Cluster) -> Vec<Layer> {
        let mut layers = Vec::new();
        for (claim, local) in self.iter().filter(|(_, local)| local.has_shim()) {
            let dir = store.upper_dir(claim);
            let (pod, cgroup) = (self.pod_dir(claim), self.host.pod_cgroup(claim));
            let mut volumes = persistent_volumes(local.record(), cluster);
            let mut scratch = scratch_volumes(local, &dir);
            layers.extend(local.checkpoint.containers.iter().map(|container| Layer {
                volumes: std::mem::take(&mut volumes),
                scratch: std::mem::take(&mut scratch),
                claim: claim.clone(),
                container: container.clone(),
                dir: dir.join(container),
                root: pod.join("containers").join(container).join("rootfs"),
                cgroup: cgroup.as_ref().map(|pod| pod.join(container)),
                asked: local.checkpoint.disk.get(container).copied(),
            }));
        }
        layers
    }

    /// Notes containers that are near a disk limit, and fails pods that exceed one.
    pub(crate) fn measured(&mut self, scan: UsageScan, out: &mut Outbox) {
        for (claim, container, usage) in scan.notes {
            let topic = format!("look {container}");
            let note =
                (!usage.is_empty()).then_some(Event::ResourceLimitReached { container, usage });
            self.note(&claim, topic, note, out);
        }
        let layers = scan.over.into_iter().map(|(claim, container, excess)| {
            (claim, format!("container {container} was stopped: {excess}"))
        });
        let scratch = scan.scratch_over.into_iter().map(|(claim, volume, excess)| {
            (claim, format!("the pod was stopped: {}", excess.of_scratch(&volume)))
        });
        for (claim, reason) in layers.chain(scratch) {
            self.fail(claim, reason, out);
        }
    }

    /// Stops a pod at once.
    pub(crate) fn fail(&mut self, claim: String, reason: String, out: &mut Outbox) {
        let Some(pod) = self.pods.get_mut(&claim).filter(|pod| pod.has_shim()) else { return };
        pod.ready = false;
        // The files are deleted with the pod; its replacement starts with a failure's backoff.
        self.step(Input::Broken { claim, failure: Failure { reason, retryable: false } }, out);
    }
}

/// Gives a new pod's layers and scratch volumes that have no size their share of a disk quota.
pub(super) fn within_quota(mut claim: sched::Claim, cluster: &Cluster) -> sched::Claim {
    let disk_bytes = || disk::file_system(&cluster.config.state).map_or(0, |room| room.bytes);
    let share = cluster.sched.unsized_layer_bytes(&claim.spec.namespace);
    if let Some(bytes) = share.filter(|bytes| *bytes < disk::allowed_bytes(None, disk_bytes())) {
        let spec = std::sync::Arc::make_mut(&mut claim.spec);
        spec.containers.iter_mut().for_each(|it| _ = it.disk_bytes.get_or_insert(bytes));
        let scratch = spec.volumes.iter_mut().filter(|it| it.kind == VolumeKind::Scratch);
        scratch.filter(|it| it.size_bytes == 0).for_each(|it| it.size_bytes = bytes);
    }
    claim
}

/// The local and named volumes of a pod, with their current size limits.
fn persistent_volumes(record: &ClaimRecord, cluster: &Cluster) -> Vec<disk::Volume> {
    let Some(spec) = cluster.sched.spec_of(&record.namespace, &record.app) else {
        return Vec::new();
    };
    let pod = PodVolumes { state: &cluster.config.state, spec, slot: record.slot };
    let volumes = spec.volumes.iter().filter_map(|volume| {
        // The pod may be of an older version of the spec.
        let (owner, dir) = pod.locate(volume).filter(|(owner, _)| record.uses(owner))?;
        let (name, bytes) = match owner.is_named() {
            true => {
                (owner.to_string(), cluster.sched.volume_record(&owner)?.volume(&owner).bound())
            }
            false => (volume.name.clone(), volume.bound()),
        };
        Some(disk::Volume { owner, name, dir, bytes })
    });
    volumes.collect()
}

fn scratch_volumes(pod: &LocalPod, layers: &Path) -> Vec<disk::Scratch> {
    let volume = |(name, asked): (&String, &Option<u64>)| disk::Scratch {
        name: name.clone(),
        dir: scratch::dir(layers, name),
        asked: *asked,
    };
    pod.checkpoint.scratch.iter().map(volume).collect()
}
