//! Local volumes. [`Slots`] decides about moves and copies; this part passes its decisions on to
//! the move threads, the pods and the flock.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crossbeam_channel::Sender;
use sched::spec::Demand;
use sched::{NodeRecord, Sched};
use storage::disk::{self, UsageScan};
use storage::reserve;
use storage::volumes::mark::{Mark, Places};
use storage::volumes::retention::LastCopy;
use storage::volumes::slots::{self, Due, Files, Moves, Slots, View};
use storage::volumes::{self, Owner};
use tokio::sync::oneshot;

use super::outbox::{Alert, Effect};
use super::{Cluster, ExecRequest, LocalPods, Outbox};
use crate::moves::{Action, Copy, MOVES_MAX, Order};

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
        match reserve::condition(&room, out.alert_text(Alert::DiskFull).is_some()) {
            Some(full) => out.alert(Alert::DiskFull, full),
            None => out.clear_alert(Alert::DiskFull),
        }
    }

    /// Binds a claim's slot to this node and returns the epoch of its volumes. The binding is
    /// published before the first byte is written.
    ///
    /// # Errors
    /// The volumes are moving to another node.
    pub(super) fn claim(&mut self, claim: &sched::Claim, out: &mut Outbox) -> Result<u64, String> {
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
    ) -> Result<Places, String> {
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
    ) -> Result<String, String> {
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
    ) -> Result<(), String> {
        let to = copy.to.as_str();
        if to.starts_with('/') {
            let needed = Demand::HostPath(to.to_owned());
            if !needed.met(pods.host.features()) {
                let name = &cluster.config.name;
                return Err(format!("{name} does not grant {needed}: {}", needed.fix()));
            }
        } else if to != cluster.config.name {
            cluster.api_of(to)?;
        }
        self.slots().order_copy(owner, to)?;
        self.order(owner, Action::Copy(copy))
    }

    fn order(&mut self, owner: &Owner, what: Action) -> Result<(), String> {
        let sent = self.orders.try_send(Order { owner: owner.clone(), what });
        sent.map_err(|_| {
            self.slots().cancel(owner);
            format!("{MOVES_MAX} orders wait on {}, no more", self.node)
        })
    }

    /// Called when a move thread takes up a copy.
    pub(crate) fn begin_copy(
        &self,
        owner: &Owner,
        to: &str,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<CopyTarget, String> {
        let api = if to.starts_with('/') { None } else { Some(cluster.api_of(to)?) };
        self.copy_target(owner, api, pods)
    }

    pub(super) fn begin_export(
        &mut self,
        owner: &Owner,
        to: &str,
        pods: &LocalPods,
    ) -> Result<CopyTarget, String> {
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
    ) -> Result<CopyTarget, String> {
        let epoch = self.files.get(&owner.hash()).ok_or("its files are gone")?.epoch;
        let claim = claim_of(owner, pods);
        let cgroup = claim.as_ref().and_then(|claim| pods.host.pod_cgroup(claim));
        Ok(CopyTarget { api, epoch, runs: claim.is_some(), cgroup })
    }

    /// Records a copy's result. A failure stays as a note on the pod until a copy succeeds.
    pub(super) fn copied(
        &mut self,
        owner: &Owner,
        volume: &str,
        result: Result<LastCopy, String>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let now_us = cluster.clock.now_us();
        let text = self.slots().copied(owner, volume, result, now_us);
        if let Some(claim) = claim_of(owner, pods) {
            out.push(Effect::Note { claim, topic: format!("copy {volume}"), text });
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
    ) -> Result<MoveTarget, String> {
        let api = cluster.api_of(to)?;
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        let (to, epoch) = slots.begin_move(owner, to, &view)?;
        out.event(format!("volume/{owner}"), format!("its files are copied to {to}"));
        Ok(MoveTarget { to, api, epoch, places: owner.places(&cluster.config.state) })
    }

    pub(super) fn set_progress(&mut self, owner: &Owner, progress: String) {
        self.slots().say(owner, progress);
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
        result: Result<String, String>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        self.stop_waiters.remove(&owner.hash());
        let now_us = cluster.clock.now_us();
        let ended = self.slots().end_move(owner, result, now_us);
        let Some((message, claim)) = ended else { return };
        out.event(format!("volume/{owner}"), message);
        if let Some(claim) = claim.filter(|claim| pods.get(claim).is_none()) {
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
        self.moves.words(&cluster.config.name, &self.files, &NodeView::new(cluster, pods))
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
    ) -> Result<(Places, Arc<sched::Spec>), String> {
        let (namespace, app) = (&owner.namespace, &owner.app);
        let spec = cluster.sched.spec_of(namespace, app).cloned();
        let (mut slots, view) = (self.slots(), NodeView::new(cluster, pods));
        slots.expect(owner, (from, epoch), copy, &view)?;
        let spec = spec.ok_or_else(|| format!("no app {namespace}/{app} is known here"))?;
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
            out.event(format!("volume/{owner}"), format!("{} has its files now", self.node));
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
                    if let Err(reason) = self.order_move(&owner, None, cluster, pods) {
                        self.slots().defer_move(&owner, reason.clone(), now_us);
                        out.event(format!("volume/{owner}"), format!("it cannot leave: {reason}"));
                    }
                }
                Due::Copy(owner, copy) => {
                    let ordered = copy.and_then(|copy| {
                        let volume = copy.volume.clone().unwrap_or_default();
                        self.order_copy(&owner, copy, cluster, pods)
                            .map_err(|reason| (volume, reason))
                    });
                    if let Err((volume, reason)) = ordered {
                        self.copied(&owner, &volume, Err(reason), cluster, pods, out);
                    }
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
    ) -> Result<(Places, u64), String> {
        Ok((
            owner.places(&cluster.config.state),
            self.moves.restore(owner, &NodeView::new(cluster, pods))?,
        ))
    }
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
) -> Result<ExecRequest, String> {
    let spec = cluster.sched.spec_of(&owner.namespace, &owner.app).ok_or("its app is gone")?;
    let has = |c: &&sched::spec::Container| c.mounts.iter().any(|m| m.volume == volume);
    let container = spec.containers.iter().find(has).map(|c| c.name.clone());
    Ok(ExecRequest {
        pod: format!("{}.{}", owner.app, owner.slot),
        namespace: owner.namespace.clone(),
        container: Some(container.ok_or("no container has the volume")?),
        argv,
        env: Vec::new(),
        stdio: Some(stdio),
        size: None,
        user: String::new(),
        workdir: String::new(),
    })
}
