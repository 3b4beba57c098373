//! Copies and exports of volumes, and the hooks that prepare them.

use std::fmt::Display;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use events::Event;
use sched::spec::Container;
use sched::{ClaimRecord, Sched};
use storage::volumes::Owner;
use storage::volumes::retention::{History, LastCopy};
use storage::volumes::slots::{self, Action, Copy, SlotError};

use super::mounted::all_users;
use super::{NodeView, Volumes, about, not_found};
use crate::node::outbox::Effect;
use crate::node::tenancy::host_paths::HostDirectory;
use crate::node::{Cluster, Error, ExecRequest, LocalPods, Outbox, TransferError};

#[derive(Debug)]
pub(crate) struct CopyTarget {
    /// `None` unless the copy goes to another node.
    pub(crate) api: Option<SocketAddr>,
    pub(crate) epoch: u64,
    /// `None` for a directory, which has it in its mark.
    pub(crate) history: Option<History>,
    /// `None` if no pod can write to the volumes.
    pub(crate) writers: Option<Writers>,
}

/// The pods that a snapshot has to pause.
#[derive(Debug)]
pub(crate) struct Writers {
    /// `None` if the machine has no cgroups.
    pub(crate) cgroups: Option<Vec<PathBuf>>,
}

impl Writers {
    /// `None` if no pod can write to the volumes.
    pub(crate) fn of(owner: &Owner, cluster: &Cluster, pods: &LocalPods) -> Option<Self> {
        let writing = all_users(owner, cluster, pods)
            .filter(|(_, p)| !only_reads(p.record(), owner, &cluster.sched));
        let writing: Vec<_> = writing.collect();
        // A pod has no cgroup before its shim runs.
        let started = writing.iter().filter(|(_, pod)| pod.has_shim());
        let cgroups = started.map(|(claim, _)| pods.host.pod_cgroup(claim)).collect();
        (!writing.is_empty()).then_some(Self { cgroups })
    }
}

impl Volumes {
    /// Queues a copy of one or all volumes to another node or to a granted host directory.
    pub(in crate::node) fn order_copy(
        &mut self,
        owner: &Owner,
        copy: Copy,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<(), Error> {
        let to = copy.to.as_str();
        if to.starts_with('/') {
            HostDirectory::new(to, &owner.namespace, cluster, pods)?;
        } else if to != cluster.config.name {
            cluster.api_of(to)?;
        }
        self.begin_read(owner, to, cluster, pods)?;
        self.order(owner, Action::Copy(copy))
    }

    fn begin_read(
        &mut self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<(), Error> {
        if !cluster.sched.kind_of(owner).is_mounted() {
            return Ok(self.slots().order_copy(owner, to, &NodeView::new(cluster, pods))?);
        }
        self.moves.mounted_mut(owner);
        Ok(self.slots().begin_read(owner, to)?)
    }

    /// Called when a move thread takes up a copy.
    pub(in crate::node) fn begin_copy(
        &mut self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<CopyTarget, Error> {
        let api =
            if to.starts_with('/') || to == self.node { None } else { Some(cluster.api_of(to)?) };
        self.copy_target(owner, api, cluster, pods, out)
    }

    /// Keeps volumes here until they are [unlocked](Self::unlock). Their pods keep running.
    pub(in crate::node) fn begin_export(
        &mut self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<CopyTarget, Error> {
        self.begin_read(owner, to, cluster, pods)?;
        self.copy_target(owner, None, cluster, pods, out)
    }

    pub(in crate::node) fn fail_export(&mut self, owner: &Owner, cause: String, cluster: &Cluster) {
        self.slots().defer_move(owner, cause, cluster.clock.now_us());
    }

    fn copy_target(
        &mut self,
        owner: &Owner,
        api: Option<SocketAddr>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<CopyTarget, Error> {
        let writers = Writers::of(owner, cluster, pods);
        if let Some((usage, record)) =
            cluster.network_usage(owner).zip(cluster.sched.volume_record(owner))
        {
            let elsewhere =
                (!usage.writers.is_empty()).then(|| Writers { cgroups: Some(Vec::new()) });
            let history = Some(History::of_record(record));
            return Ok(CopyTarget {
                api,
                epoch: record.epoch,
                history,
                writers: writers.or(elsewhere),
            });
        }
        let gone = || SlotError::Gone { owner: owner.clone() };
        let epoch = self.files.get(&owner.hash()).ok_or_else(gone)?.epoch;
        if writers.is_none() {
            // The files are read in place, so a job that starts meanwhile must not change them.
            self.slots().freeze_for_copy(owner);
            out.republish();
        }
        Ok(CopyTarget { api, epoch, history: None, writers })
    }

    /// Records a copy's result. A failure stays as a note on the pods until a copy succeeds.
    pub(in crate::node) fn copied(
        &mut self,
        owner: &Owner,
        volume: &str,
        result: Result<LastCopy, impl Display>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let now_us = cluster.clock.now_us();
        // It is empty after a success.
        let error = self.slots().copied(owner, volume, result, now_us);
        for (claim, _) in all_users(owner, cluster, pods) {
            let note =
                (!error.is_empty()).then(|| copy_failed(owner, volume, error.clone()).into());
            let topic = format!("copy {owner} {volume}");
            out.push(Effect::Note { claim: claim.clone(), topic, note });
        }
    }

    /// The volumes whose scheduled copies fail or are overdue, and the reasons.
    pub(in crate::node) fn missed_copies(
        &self,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Vec<(Owner, String)> {
        slots::missed_copies(&self.files, &self.moves, &NodeView::new(cluster, pods))
    }

    /// Records the result of a copy, and frees the volumes for the next move or copy.
    pub(in crate::node) fn end_copy(
        &mut self,
        owner: &Owner,
        volume: &str,
        result: Result<(LastCopy, Event), TransferError>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let copied = result.as_ref().map(|(copied, _)| copied.clone());
        self.copied(owner, volume, copied, cluster, pods, out);
        let (failure, event) = match result {
            Ok((_, event)) => (None, event),
            Err(error) => (Some(error.to_string()), copy_failed(owner, volume, error.to_string())),
        };
        if self.end_transfer(owner, failure, cluster, pods, out) {
            out.event(about(owner), event);
        }
    }
}

/// Whether a pod is known to mount a named volume read-only. One of an earlier version of its app
/// may have other mounts than the spec.
fn only_reads(pod: &ClaimRecord, owner: &Owner, sched: &Sched) -> bool {
    let spec = sched.spec_of(&pod.namespace, &pod.app).filter(|_| owner.is_named());
    spec.is_some_and(|spec| {
        sched.version_of(pod) == spec.version
            && !spec.named_volumes().any(|(own, entry)| own == *owner && spec.writes(entry))
    })
}

/// An empty `volume` means all of them.
fn copy_failed(owner: &Owner, volume: &str, error: String) -> Event {
    let volume = if owner.is_named() { &owner.app } else { volume };
    let volume = (!volume.is_empty()).then(|| volume.to_owned());
    Event::VolumeCopyFailed { pod: owner.to_string(), volume, error }
}

/// The exec of a volume's pre-copy hook, in the first container that mounts the volume. The hook of
/// a named volume runs in a ready pod of the app that schedules its copies.
pub(in crate::node) fn hook_request(
    owner: &Owner,
    volume: &str,
    argv: Vec<String>,
    stdio: [OwnedFd; 3],
    cluster: &Cluster,
    pods: &LocalPods,
) -> Result<ExecRequest, Error> {
    let unmounted = || Error::VolumeNotMounted { owner: owner.clone(), volume: volume.into() };
    let (spec, entry, pod) = if owner.is_named() {
        let (spec, entry) = cluster.sched.copy_schedule(owner).ok_or_else(unmounted)?;
        let ready = pods.iter().filter(|(_, pod)| pod.ready).map(|(_, pod)| pod.record());
        let mounts = |slot| spec.network_volumes(slot).any(|(own, _)| own == *owner);
        let ready = ready.filter(|pod| mounts(pod.slot) || pod.uses(owner));
        let own = ready.filter(|pod| pod.app == spec.app && pod.namespace == spec.namespace);
        let pod = own.min_by_key(|pod| pod.slot).ok_or_else(|| Error::NoPodForHook {
            app: format!("{}/{}", spec.namespace, spec.app),
        })?;
        (spec, entry.name.as_str(), pod.pod_name())
    } else {
        let spec = cluster.sched.spec_of(&owner.namespace, &owner.app);
        (spec.ok_or_else(|| not_found(owner))?, volume, format!("{}.{}", owner.app, owner.slot))
    };
    let has = |c: &&Container| c.mounts.iter().any(|mount| mount.volume == entry);
    let container = spec.containers.iter().find(has).ok_or_else(unmounted)?;
    Ok(ExecRequest {
        pod,
        namespace: spec.namespace.clone(),
        container: Some(container.name.clone()),
        argv,
        env: Vec::new(),
        stdio: Some(stdio),
        size: None,
        user: String::new(),
        workdir: String::new(),
    })
}
