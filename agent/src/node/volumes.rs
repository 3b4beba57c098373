//! Local volumes. [`Slots`] decides about moves and copies; this part passes its decisions on to
//! the move threads, the pods and the flock.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crossbeam_channel::Sender;
use events::{Condition, ConditionReason, Event};
use sched::spec::Demand;
use sched::{NodeRecord, Sched};
use storage::disk::{self, UsageScan};
use storage::reserve::{self, DiskFull};
use storage::volumes::mark::{Mark, Places};
use storage::volumes::retention::LastCopy;
use storage::volumes::slots::{
    self, Action, Copy, Due, Files, Moves, Order, SlotError, Slots, View,
};
use storage::volumes::{self, Owner};
use tokio::sync::oneshot;

use super::outbox::Effect;
use super::{Cluster, Error, ExecRequest, LocalPods, Outbox, TransferError};

#[derive(Debug)]
pub(crate) struct MoveTarget {
    pub(crate) to: String,
    pub(crate) api: SocketAddr,
    /// The epoch that the volumes get on the target.
    pub(crate) epoch: u64,
    pub(crate) places: Places,
}

#[derive(Debug)]
pub(crate) struct CopyTarget {
    /// `None` unless the copy goes to another node.
    pub(crate) api: Option<SocketAddr>,
    pub(crate) epoch: u64,
    /// Whether a pod is using the volumes.
    pub(crate) runs: bool,
    /// That pod's cgroup, if the machine has cgroups.
    pub(crate) cgroup: Option<PathBuf>,
}

/// The rest of the node as [`Slots`] sees it.
struct NodeView<'a> {
    cluster: &'a Cluster,
    pods: &'a LocalPods,
    now_us: u64,
    now_ms: u64,
}

impl<'a> NodeView<'a> {
    fn new(cluster: &'a Cluster, pods: &'a LocalPods) -> Self {
        Self { cluster, pods, now_us: cluster.clock.now_us(), now_ms: cluster.clock.wall_ms() }
    }
}

impl View for NodeView<'_> {
    fn sched(&self) -> &Sched {
        &self.cluster.sched
    }

    fn now_us(&self) -> u64 {
        self.now_us
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn is_live(&self, node: &str) -> bool {
        self.cluster.is_live(node)
    }

    fn pod(&self, owner: &Owner) -> Option<bool> {
        self.pods
            .iter()
            .find(|(_, pod)| Owner::of(pod.record()) == *owner)
            .map(|(_, pod)| pod.ready)
    }
}

/// Maps are keyed by the hash of a slot's [`Owner`].
pub(crate) struct Volumes {
    node: String,
    pub(super) files: Files,
    moves: Moves,
    orders: Sender<Order>,
    /// Notified when the pod of a moving slot has stopped.
    stop_waiters: BTreeMap<u64, oneshot::Sender<()>>,
    /// Bytes used by volumes without a size limit.
    unlimited_bytes: BTreeMap<u64, u64>,
}

impl Volumes {
    /// Finds the volumes in the state directory.
    pub(super) fn open(node: &str, state: &Path, orders: Sender<Order>) -> Self {
        Self {
            node: node.to_owned(),
            files: slots::found(
                volumes::list(state).into_iter().map(|data| (data.owner, data.mark)),
            ),
            moves: Moves::default(),
            orders,
            stop_waiters: BTreeMap::new(),
            unlimited_bytes: BTreeMap::new(),
        }
    }

    fn slots(&mut self) -> Slots<'_> {
        Slots { name: &self.node, files: &mut self.files, moves: &mut self.moves }
    }

    pub(super) fn describe(&self, cluster: &Cluster, record: &mut NodeRecord) {
        record.data = self.files.keys().copied().collect();
        record.epochs = self.files.values().map(|volume| volume.epoch).collect();
        (record.old_copies, record.moved_to) = slots::old_copies(&self.files);
        record.volume_bytes = self.available_bytes(cluster);
    }

    /// Space left for new volumes: the disk minus its reserve, the sizes of limited volumes and the
    /// use of unlimited ones.
    pub(super) fn available_bytes(&self, cluster: &Cluster) -> Option<u64> {
        let disk = disk::file_system(&cluster.config.state).ok()?;
        let all = disk.bytes.saturating_sub(imagefs::Limits::reserve_of(disk.bytes));
        let open =
            self.unlimited_bytes.values().fold(0, |sum: u64, bytes| sum.saturating_add(*bytes));
        Some(all.saturating_sub(slots::promised_bytes(&self.files)).saturating_sub(open))
    }

    pub(super) fn measured(&mut self, scan: &UsageScan, pods: &LocalPods) {
        for (claim, bytes) in &scan.open {
            let Some(pod) = pods.get(claim) else { continue };
            self.unlimited_bytes.insert(Owner::of(pod.record()).hash(), *bytes);
        }
        self.unlimited_bytes.retain(|slot, _| self.files.contains_key(slot));
    }

    /// A full disk is a node condition.
    pub(super) fn check_disk(&self, cluster: &Cluster, out: &mut Outbox) {
        let Ok(room) = disk::file_system(&cluster.config.state) else { return };
        match reserve::condition(&room, out.has_condition(ConditionReason::DiskFull)) {
            Some(DiskFull { disk_bytes: size_bytes, reserve_bytes }) => {
                out.set_condition(&Condition::DiskFull { size_bytes, reserve_bytes });
            }
            None => out.clear_condition(ConditionReason::DiskFull),
        }
    }

    /// Binds a claim's slot to this node and returns the epoch of its volumes. The binding is
    /// published before the first byte is written.
    ///
    /// # Errors
    /// The volumes are moving to another node.
    pub(super) fn claim(&mut self, claim: &sched::Claim, out: &mut Outbox) -> Result<u64, Error> {
        if !claim.spec.has_data() {
            return Ok(0);
        }
        let epoch = self.slots().files_for(claim)?;
        out.republish();
        Ok(epoch)
    }

    /// Releases a slot's volumes for deletion. The slot may then start empty elsewhere.
    ///
    /// # Errors
    /// They are in use or will be.
    pub(super) fn release(
        &mut self,
        owner: &Owner,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<Places, Error> {
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        slots.give_up(owner, &view)?;
        out.republish();
        Ok(owner.places(&cluster.config.state))
    }

    /// Queues a move for an operator or a drain, and returns the target node.
    ///
    /// # Errors
    /// The volumes are not here, are moving already, or no node can take them.
    pub(super) fn order_move(
        &mut self,
        owner: &Owner,
        to: Option<&str>,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<String, Error> {
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        let to = slots.order_move(owner, to, &view)?;
        self.order(owner, Action::Move { to: to.clone() })?;
        Ok(to)
    }

    /// Queues a copy of one or all volumes to another node or to a granted host directory.
    pub(super) fn order_copy(
        &mut self,
        owner: &Owner,
        copy: Copy,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<(), Error> {
        let to = copy.to.as_str();
        if to.starts_with('/') {
            let needed = Demand::HostPath(to.to_owned());
            if !needed.met(pods.host.features()) {
                return Err(Error::NotGranted { node: self.node.clone(), needed });
            }
        } else if to != cluster.config.name {
            cluster.api_of(to)?;
        }
        self.slots().order_copy(owner, to)?;
        self.order(owner, Action::Copy(copy))
    }

    fn order(&mut self, owner: &Owner, what: Action) -> Result<(), Error> {
        let sent = self.orders.try_send(Order { owner: owner.clone(), what });
        sent.map_err(|_| {
            self.slots().cancel(owner);
            SlotError::QueueFull { node: self.node.clone() }.into()
        })
    }

    /// Called when a move thread takes up a copy.
    pub(crate) fn begin_copy(
        &self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<CopyTarget, Error> {
        let api = if to.starts_with('/') { None } else { Some(cluster.api_of(to)?) };
        self.copy_target(owner, api, pods)
    }

    pub(super) fn begin_export(
        &mut self,
        owner: &Owner,
        to: &str,
        pods: &LocalPods,
    ) -> Result<CopyTarget, Error> {
        self.slots().order_copy(owner, to)?;
        self.copy_target(owner, None, pods)
    }

    pub(super) fn end_export(&mut self, owner: &Owner) {
        self.slots().cancel(owner);
    }

    fn copy_target(
        &self,
        owner: &Owner,
        api: Option<SocketAddr>,
        pods: &LocalPods,
    ) -> Result<CopyTarget, Error> {
        let gone = || SlotError::Gone { owner: owner.clone() };
        let epoch = self.files.get(&owner.hash()).ok_or_else(gone)?.epoch;
        let claim = claim_of(owner, pods);
        let cgroup = claim.as_ref().and_then(|claim| pods.host.pod_cgroup(claim));
        Ok(CopyTarget { api, epoch, runs: claim.is_some(), cgroup })
    }

    /// Records a copy's result. A failure stays as a note on the pod until a copy succeeds.
    pub(super) fn copied(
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
        if let Some(claim) = claim_of(owner, pods) {
            let note = (!error.is_empty()).then(|| copy_failed(owner, volume, error).into());
            out.push(Effect::Note { claim, topic: format!("copy {volume}"), note });
        }
    }

    /// The slots whose scheduled copies fail or are overdue, and the reasons.
    pub(super) fn missed_copies(
        &self,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Vec<(Owner, String)> {
        slots::missed_copies(&self.files, &NodeView::new(cluster, pods))
    }

    /// Sets the volumes of an ended pod aside if another node runs its slot.
    pub(super) fn duplicate_ended(
        &mut self,
        record: &sched::ClaimRecord,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        if let Some(order) = slots.ended_as_duplicate(record, &view) {
            out.republish();
            // If the queue is full, an operator has to choose between the two copies.
            let _ = self.orders.try_send(order);
        }
    }

    /// Called when a move thread takes up a move. The target may have changed since it was queued.
    pub(super) fn begin_move(
        &mut self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<MoveTarget, Error> {
        let api = cluster.api_of(to)?;
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        let (to, epoch) = slots.begin_move(owner, to, &view)?;
        let started = Event::VolumeMoveStarted { pod: owner.to_string(), to: to.clone() };
        out.event(format!("volume/{owner}"), started);
        Ok(MoveTarget { to, api, epoch, places: owner.places(&cluster.config.state) })
    }

    pub(super) fn set_progress(&mut self, owner: &Owner, progress: String) {
        self.slots().set_status(owner, progress);
    }

    /// Stops the slot's pod for the final pass of a move. The channel fires when it has stopped.
    pub(super) fn stop_for_move(
        &mut self,
        owner: &Owner,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        match claim_of(owner, pods) {
            Some(claim) if self.slots().end_pod(owner, &claim) => {
                self.stop_waiters.insert(owner.hash(), sender);
                out.push(Effect::Leave { claim });
            }
            // The move was cancelled and the pod goes on writing: dropping the sender fails it.
            Some(_) => {}
            None => super::reply(sender, ()),
        }
        receiver
    }

    /// Returns true if the pod stopped for a move, which then decides when the slot is free.
    pub(super) fn pod_stopped_for_move(&mut self, claim: &str) -> bool {
        let Some(slot) = self.moves.pod_ended(claim) else { return false };
        if let Some(ended) = self.stop_waiters.remove(&slot) {
            let _ = ended.send(());
        }
        true
    }

    /// The mark on this node's disk now names another node as the owner.
    pub(super) fn handed_over(&mut self, owner: &Owner, to: &str, epoch: u64, out: &mut Outbox) {
        self.slots().handed_over(owner, to, epoch);
        out.republish();
    }

    /// Frees the slot after a move, whether it succeeded or not.
    pub(super) fn end_move(
        &mut self,
        owner: &Owner,
        result: Result<Event, TransferError>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let failure = result.as_ref().err().map(ToString::to_string);
        let event = result.unwrap_or_else(|error| Event::VolumeMoveFailed {
            pod: owner.to_string(),
            error: error.to_string(),
        });
        self.end_transfer(owner, failure, event, cluster, pods, out);
    }

    /// Records the result of a copy, and frees the slot for the next move or copy.
    pub(super) fn end_copy(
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
        self.end_transfer(owner, failure, event, cluster, pods, out);
    }

    fn end_transfer(
        &mut self,
        owner: &Owner,
        failure: Option<String>,
        event: Event,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        self.stop_waiters.remove(&owner.hash());
        let now_us = cluster.clock.now_us();
        let Some(ended) = self.slots().end_move(owner, failure, now_us) else { return };
        out.event(format!("volume/{owner}"), event);
        if let Some(claim) = ended.claim.filter(|claim| pods.get(claim).is_none()) {
            let observed = sched::PodObservation::Gone;
            out.observe(&claim, observed);
        }
    }

    /// By slot: the current activity or problem, and the reason why the last move failed.
    pub(crate) fn move_status(
        &self,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> (BTreeMap<u64, String>, BTreeMap<u64, String>) {
        self.moves.statuses(&cluster.config.name, &self.files, &NodeView::new(cluster, pods))
    }

    /// Prepares to receive a slot's volumes from another node.
    ///
    /// # Errors
    /// The sender does not have the newest epoch, or the slot runs here.
    pub(super) fn expect(
        &mut self,
        owner: &Owner,
        (from, epoch): (&str, u64),
        copy: bool,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<(Places, Arc<sched::Spec>), Error> {
        let (namespace, app) = (&owner.namespace, &owner.app);
        let spec = cluster.sched.spec_of(namespace, app).cloned();
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        slots.expect(owner, (from, epoch), copy, &view)?;
        let spec = spec.ok_or_else(|| app_not_found(owner))?;
        // The images are fetched while the volumes arrive.
        for container in spec.containers.iter().filter(|c| !copy && c.exec.is_none()) {
            let digest = ::pods::plan::Plan::digest_of(&container.image);
            out.push(Effect::FetchImage(digest.to_owned()));
        }
        Ok((owner.places(&cluster.config.state), Arc::new(spec)))
    }

    /// The directories and epoch of arriving volumes, if `from` is their expected sender.
    pub(crate) fn arriving_from(
        &self,
        owner: &Owner,
        from: &str,
        cluster: &Cluster,
    ) -> Option<(Places, u64)> {
        Some((owner.places(&cluster.config.state), self.moves.arriving_from(owner, from)?))
    }

    /// Takes ownership of volumes that have arrived. Returns false if nothing changed.
    pub(super) fn take(&mut self, owner: &Owner, mark: Mark, out: &mut Outbox) -> bool {
        let taken = self.slots().taken(owner, mark);
        if taken {
            let received =
                Event::VolumeReceived { pod: owner.to_string(), node: self.node.clone() };
            out.event(format!("volume/{owner}"), received);
            out.republish();
        }
        taken
    }

    /// Starts the moves, copies and clean-ups that are due.
    pub(super) fn tick(
        &mut self,
        now_us: u64,
        draining: bool,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let due = self.slots().tick(draining, &NodeView { now_us, ..NodeView::new(cluster, pods) });
        for due in due {
            match due {
                // If the queue is full, a later tick or the next agent repeats the order.
                Due::Order(order) => drop(self.orders.try_send(order)),
                Due::Move(owner) => {
                    if let Err(error) = self.order_move(&owner, None, cluster, pods) {
                        let (pod, error) = (owner.to_string(), error.to_string());
                        self.slots().defer_move(&owner, error.clone(), now_us);
                        out.event(format!("volume/{pod}"), Event::VolumeMoveBlocked { pod, error });
                    }
                }
                Due::Copy(owner, copy) => {
                    let volume = copy.volume.clone().unwrap_or_default();
                    if let Err(error) = self.order_copy(&owner, copy, cluster, pods) {
                        self.copied(&owner, &volume, Err(error), cluster, pods, out);
                    }
                }
                Due::NoCopyTarget { owner, volume, error } => {
                    self.copied(&owner, &volume, Err(error), cluster, pods, out);
                }
            }
        }
    }

    /// The target of a move reports that it does not have the volumes.
    pub(super) fn move_rejected(
        &mut self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        if let Some(order) = slots.handover_rejected(owner, to, &view) {
            out.republish();
            // If the queue is full, the next agent repeats the order.
            let _ = self.orders.try_send(order);
        }
    }

    pub(super) fn old_copies_found(&mut self, owners: Vec<Owner>) {
        self.slots().register_old_copies(owners);
    }

    /// The directories and epoch for restoring a slot from a copy on this node.
    ///
    /// # Errors
    /// The slot runs here with other volumes.
    pub(crate) fn plan_restore(
        &self,
        owner: &Owner,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<(Places, u64), Error> {
        Ok((
            owner.places(&cluster.config.state),
            self.moves.restore(owner, &NodeView::new(cluster, pods))?,
        ))
    }
}

/// An empty `volume` means all of them.
fn copy_failed(owner: &Owner, volume: &str, error: String) -> Event {
    let volume = (!volume.is_empty()).then(|| volume.to_owned());
    Event::VolumeCopyFailed { pod: owner.to_string(), volume, error }
}

fn app_not_found(owner: &Owner) -> Error {
    Error::AppNotFound { namespace: owner.namespace.clone(), app: owner.app.clone() }
}

fn claim_of(owner: &Owner, pods: &LocalPods) -> Option<String> {
    pods.iter().find(|(_, pod)| Owner::of(pod.record()) == *owner).map(|(claim, _)| claim.clone())
}

/// The exec of a volume's pre-copy hook, in the first container that mounts the volume.
pub(super) fn hook_request(
    owner: &Owner,
    volume: &str,
    argv: Vec<String>,
    stdio: [OwnedFd; 3],
    cluster: &Cluster,
) -> Result<ExecRequest, Error> {
    let spec =
        cluster.sched.spec_of(&owner.namespace, &owner.app).ok_or_else(|| app_not_found(owner))?;
    let has = |c: &&sched::spec::Container| c.mounts.iter().any(|m| m.volume == volume);
    let container = spec.containers.iter().find(has).map(|c| c.name.clone());
    let unmounted = || Error::VolumeNotMounted { owner: owner.clone(), volume: volume.into() };
    Ok(ExecRequest {
        pod: format!("{}.{}", owner.app, owner.slot),
        namespace: owner.namespace.clone(),
        container: Some(container.ok_or_else(unmounted)?),
        argv,
        env: Vec::new(),
        stdio: Some(stdio),
        size: None,
        user: String::new(),
        workdir: String::new(),
    })
}
