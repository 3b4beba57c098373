//! Containers' own layers and cgroups: looked at every few seconds. A pod that holds more than it may is ended, one that is at a
//! bound is told of.

use std::collections::BTreeMap;

use pods::{Failure, Input};
use sched::spec::VolumeKind;
use storage::disk::{self, Layer, UsageScan};
use storage::volumes::{self, Owner, slots};

use super::Node;
use crate::events::About;

/// When the next look is.
#[derive(Debug, Default)]
pub(super) struct Looks {
    /// In the node's clock.
    due_us: u64,
    /// One is under way.
    busy: bool,
    /// What volumes without a size hold, by their slot.
    open: BTreeMap<u64, u64>,
}

impl Node {
    /// Starts the periodic look when its interval has passed.
    pub(super) fn layers_tick(&mut self, now_us: u64) {
        if self.looks.busy || now_us < self.looks.due_us {
            return;
        }
        let mut layers = Vec::new();
        for (claim, local) in self.local.iter().filter(|(_, local)| local.shim.is_some()) {
            let dir = self.store.upper_dir(claim);
            let (pod, cgroup) = (self.pod_dir(claim), self.cgroup.as_ref().map(|c| c.pod(claim)));
            let mut volumes = self.volumes_of(local.record());
            layers.extend(local.checkpoint.containers.iter().map(|container| Layer {
                volumes: std::mem::take(&mut volumes),
                claim: claim.clone(),
                container: container.clone(),
                dir: dir.join(container),
                root: pod.join("containers").join(container).join("rootfs"),
                cgroup: cgroup.as_ref().map(|pod| pod.join(container)),
                asked: local.checkpoint.disk.get(container).copied(),
            }));
        }
        if layers.is_empty() {
            self.looks.due_us = now_us.saturating_add(UsageScan::default().rest_us());
            return;
        }
        self.looks.busy = true;
        // One at a time: there is always room for it.
        if self.channels.layers.try_send(layers).is_err() {
            self.condition("nobody measures what containers write: restart the agent".into());
        }
    }

    /// Where the volumes of a pod are that outlive it, and what they may hold.
    fn volumes_of(&self, record: &sched::ClaimRecord) -> Vec<disk::Volume> {
        let (namespace, app) = (&record.namespace, &record.app);
        let spec = self.sched.spec_of(namespace, app).filter(|spec| spec.has_data());
        let dir = volumes::slot_dir(&self.config.state, namespace, app, record.slot);
        let volumes = spec.into_iter().flat_map(|spec| &spec.volumes);
        let local = volumes.filter(|volume| volume.kind == VolumeKind::Local);
        let volume = |volume: &sched::spec::Volume| disk::Volume {
            name: volume.name.clone(),
            dir: dir.join(&volume.name),
            bytes: volume.bound(),
        };
        local.map(volume).collect()
    }

    /// What new volumes may still be promised on this node's disk: what it has beside its reserve, the sizes of others, and what those
    /// without a size hold.
    pub(super) fn volume_bytes(&self) -> Option<u64> {
        let disk = disk::file_system(&self.config.state).ok()?;
        let all = disk.bytes.saturating_sub(imagefs::Limits::reserve_of(disk.bytes));
        let open = self.looks.open.values().fold(0, |sum: u64, bytes| sum.saturating_add(*bytes));
        Some(all.saturating_sub(slots::promised_bytes(&self.files)).saturating_sub(open))
    }

    /// What a look found.
    pub(super) fn layers_seen(&mut self, seen: UsageScan) {
        self.looks.due_us = self.clock.now_us().saturating_add(seen.rest_us());
        self.looks.busy = false;
        for (claim, bytes) in seen.open {
            let Some(local) = self.local.get(&claim) else { continue };
            self.looks.open.insert(Owner::of(local.record()).hash(), bytes);
        }
        self.looks.open.retain(|slot, _| self.files.contains_key(slot));
        for (claim, container, text) in seen.notes {
            self.note(&claim, format!("look {container}"), text);
        }
        for (claim, container, over) in seen.over {
            if self.local.get(&claim).is_none_or(|local| local.shim.is_none()) {
                continue;
            }
            let reason = format!("container {container} was ended: {over}");
            self.set_ready(&claim, false);
            // Its layer goes with its pod; whoever wants it again starts a new one, with the waits of a failed one.
            self.pods_step(Input::Broken { claim, failure: Failure { reason, retryable: false } });
        }
    }

    /// What an operator should know of a pod that runs, by what it is about; empty takes it back.
    pub(super) fn note(&mut self, claim: &str, about: String, text: String) {
        let Some(local) = self.local.get_mut(claim) else { return };
        let told = local.notes.get(&about).map_or("", String::as_str);
        if told == text {
            return;
        }
        let pod = About::pod(local.record());
        if text.is_empty() {
            local.notes.remove(&about);
        } else {
            local.notes.insert(about, text.clone());
        }
        let all: Vec<&str> = local.notes.values().map(String::as_str).collect();
        let note = all.join("; ");
        if !text.is_empty() {
            self.event(pod, text);
        }
        self.sched_step(sched::Input::Pod {
            claim,
            observed: sched::PodObservation::Noted { note },
        });
    }
}
