//! The creation and resizing of named volumes. See ADR 024.

use client::types::CreateVolume;
use events::Event;
use sched::spec::Demand;
use sched::volume::NewVolume;
use sched::{Input, VolumeError};
use storage::volumes::mark::Mark;
use storage::volumes::slots::SlotError;
use storage::volumes::{self, Owner};

use super::{Volumes, about};
use crate::node::cluster::storage::StorageError;
use crate::node::{Cluster, Error, LocalPods, Machine, Outbox};

/// What a creation has left on the disk.
#[derive(Debug, Default)]
pub(crate) struct CreationResult {
    /// The new volume, and the event that reports it.
    pub(crate) volume: Option<(Mark, Event)>,
    /// The replica that was to give up a local volume, with its mark afterwards.
    pub(crate) source: Option<(Owner, Option<Mark>)>,
    /// The creation failed, but the next start of the agent would complete it.
    pub(crate) is_unfinished: bool,
}

impl Volumes {
    /// Locks a new volume and the replica whose files it adopts, and starts the poll. The caller
    /// waits for [`sched::Sched::creation`], and must call [`end_creation`](Self::end_creation).
    ///
    /// # Errors
    /// The volume exists or is being created, or it does not fit this node or its quota.
    pub(in crate::node) fn begin_creation(
        &mut self,
        owner: &Owner,
        request: &CreateVolume,
        machine: &Machine,
        cluster: &mut Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<(), Error> {
        if machine.in_maintenance() || !machine.shutdown.serves() {
            return Err(Error::TakesNoVolumes { node: self.node.clone() });
        }
        self.check_creation(owner, request, cluster, pods)?;
        match &request.adopt {
            Some(local) => self
                .disks(cluster)
                .assign_beside(owner, &Owner::replica(&owner.namespace, &local.app, local.slot))?,
            None => self.disks(cluster).assign(owner, request.class.as_deref())?,
        }
        self.lock(owner, "being created", cluster, pods, out)?;
        if let Some(local) = &request.adopt {
            let source = Owner::replica(&owner.namespace, &local.app, local.slot);
            let status = format!("being adopted by volume {owner}");
            let locked = self.lock(&source, &status, cluster, pods, out);
            locked.inspect_err(|_| self.unlock(owner, None, out))?;
        }
        cluster.step_sched(Input::CreateVolume { owner, abandon: request.abandon }, out);
        Ok(())
    }

    fn check_creation(
        &self,
        owner: &Owner,
        request: &CreateVolume,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<(), Error> {
        cluster.check_volume_support(&owner.subject())?;
        let (sched, node) = (&cluster.sched, self.node.clone());
        let stays_on_network = |record: &sched::volume::VolumeRecord| {
            record.kind().is_mounted()
                && !record.deleted
                && !(request.abandon && record.is_replicated())
        };
        if sched.volume_record(owner).is_some_and(stays_on_network) {
            return Err(StorageError::OnNetwork { owner: owner.clone() }.into());
        }
        if let Some(record) = sched.volume_record(owner).filter(|r| !r.deleted && !request.abandon)
        {
            let node = sched.holder(owner).unwrap_or(&record.node).to_owned();
            return Err(VolumeError::Exists { owner: owner.clone(), node }.into());
        }
        let class = request
            .class
            .clone()
            .filter(|class| !self.disks(cluster).has_pool(class))
            .map(Demand::DiskClass);
        if let Some(needed) = class.filter(|class| !class.met(pods.host.features())) {
            return Err(Error::NotGranted { node, needed });
        }
        if let Some(local) = &request.adopt {
            // The files have their space already.
            let replica = Owner::replica(&owner.namespace, &local.app, local.slot);
            let is_here = !replica.is_named() && self.files.contains_key(&replica.hash());
            return is_here.then_some(()).ok_or(Error::NothingToAdopt { node, replica });
        }
        let (owner, size_bytes) = (owner.clone(), request.size_bytes);
        let new = NewVolume {
            owner: owner.clone(),
            size_bytes,
            class: None,
            replace: false,
            is_replicated: false,
        };
        sched.check_volume_quota(&[new])?;
        let pool = self.disks(cluster).choose_pool(request.class.as_deref())?;
        match self.disks(cluster).available_bytes().remove(&pool).filter(|free| *free < size_bytes)
        {
            Some(free_bytes) => Err(Error::NoDiskSpace { node, owner, size_bytes, free_bytes }),
            None => Ok(()),
        }
    }

    /// Announces the new volume or withdraws the intent, and releases the locks.
    pub(in crate::node) fn end_creation(
        &mut self,
        owner: &Owner,
        result: CreationResult,
        cluster: &mut Cluster,
        out: &mut Outbox,
    ) {
        if result.volume.is_none() && !result.is_unfinished {
            cluster.step_sched(Input::EndCreation { owner }, out);
        }
        self.unlock(owner, result.volume, out);
        match result.source {
            Some((source, Some(mark))) => {
                self.unlimited_bytes.remove(&source.hash());
                self.slots().resized(&source, Ok::<_, SlotError>(mark), cluster.clock.now_us());
            }
            Some((source, None)) => self.unlock(&source, None, out),
            None => {}
        }
    }

    /// Records the result of a resize. One that failed is tried again later.
    pub(in crate::node) fn end_resize(
        &mut self,
        owner: &Owner,
        result: Result<Mark, volumes::Error>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let volume = owner.to_string();
        let event = match &result {
            Ok(mark) => {
                self.unlimited_bytes.remove(&owner.hash());
                Event::VolumeResized { volume, bytes: mark.bytes }
            }
            Err(error) => Event::VolumeResizeFailed { volume, error: error.to_string() },
        };
        self.slots().resized(owner, result, cluster.clock.now_us());
        out.event(about(owner), event);
        out.republish();
    }
}
