//! The local and named volumes on this node. [`Slots`] decides about moves and copies; this part
//! passes its decisions on to the move threads, the pods and the flock.

mod bindings;
mod copies;
mod mounted;
mod moves;
mod named;
pub(super) mod pool_changes;
mod pools;
pub(crate) mod quota;

use std::path::Path;

use compact::BTreeMap;
use crossbeam_channel::Sender;
use events::{Condition, ConditionReason, Event};
use sched::{NodeRecord, Sched};
use storage::disk::{self, UsageScan, VolumeUsage};
use storage::reserve::{self, DiskFull};
use storage::volumes::mark::Mark;
use storage::volumes::slots::{self, Action, Due, Files, Moves, Order, SlotError, Slots, View};
use storage::volumes::{self, Owner};

pub(super) use self::bindings::inherit_bindings;
pub(crate) use self::bindings::lost_volumes;
pub(super) use self::copies::hook_request;
pub(crate) use self::copies::{CopyTarget, Writers};
pub(crate) use self::mounted::UsedVolume;
pub(crate) use self::moves::MoveTarget;
use self::moves::StopWaiter;
pub(crate) use self::named::CreationResult;
pub(crate) use self::pools::{PoolError, list_pools};
pub(crate) use self::quota::Reservations;
use super::pods::LocalPod;
use super::{Cluster, Error, LocalPods, Outbox};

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
        users(owner, self.pods).map(|(_, pod)| pod.ready).max()
    }
}

/// The epoch and the size of volumes. A restore or a resize outdates their measurement.
type Shape = (u64, u64);

fn shape(files: &Files, owner: &Owner) -> Option<Shape> {
    files.get(&owner.hash()).filter(|it| !it.has_moved()).map(|it| (it.epoch, it.bytes()))
}

/// Maps are keyed by the hash of an [`Owner`].
pub(crate) struct Volumes {
    node: String,
    pub(super) files: Files,
    pub(crate) moves: Moves,
    /// By their ids, as last checked.
    pools: BTreeMap<String, client::types::Pool>,
    /// What each replica's directory had when it was last read, so that an idle node reads none.
    on_disk: BTreeMap<u64, sched::volume::Binding>,
    orders: Sender<Order>,
    /// The moves that wait for pods to stop.
    stop_waiters: BTreeMap<u64, StopWaiter>,
    /// Bytes used by volumes without a size limit.
    unlimited_bytes: BTreeMap<u64, u64>,
    /// The last measurement of each directory, with the [`Shape`] that it had.
    scanned: Vec<(Owner, String, VolumeUsage, Option<Shape>)>,
    /// Fires when this node begins or ends to read a mounted volume.
    pub(crate) mounts_changed: tasks::Trigger,
    pub(crate) retained: quota::RetainedData,
}

impl Volumes {
    /// Finds the volumes in the state directory.
    pub(super) fn open(node: &str, state: &Path, orders: Sender<Order>) -> Self {
        Self {
            node: node.to_owned(),
            files: slots::found(
                volumes::list(state).into_iter().map(|data| (data.owner, data.mark)),
            ),
            moves: Moves::resume(volumes::mounted::last_copies(state)),
            scanned: Vec::new(),
            pools: pools::known(state),
            on_disk: BTreeMap::new(),
            mounts_changed: tasks::Trigger::default(),
            orders,
            stop_waiters: BTreeMap::new(),
            unlimited_bytes: BTreeMap::new(),
            retained: quota::RetainedData::default(),
        }
    }

    pub(super) fn slots(&mut self) -> Slots<'_> {
        Slots { name: &self.node, files: &mut self.files, moves: &mut self.moves }
    }

    pub(super) fn describe(&self, cluster: &Cluster, record: &mut NodeRecord) {
        record.data = self.files.keys().copied().collect();
        record.epochs = self.files.values().map(|volume| volume.epoch).collect();
        (record.old_copies, record.moved_to) = slots::old_copies(&self.files);
        record.retained_bytes = self.retained.largest();
        record.frozen = self.moves.frozen();
        self.disks(cluster).describe(record);
    }

    pub(super) fn measured(&mut self, scan: &UsageScan) {
        let mut all = std::mem::take(&mut self.scanned);
        all.retain(|(owner, ..)| {
            shape(&self.files, owner).is_some() && scan.volumes.iter().all(|(own, ..)| own != owner)
        });
        all.extend(scan.volumes.iter().map(|(owner, name, usage)| {
            (owner.clone(), name.clone(), *usage, shape(&self.files, owner))
        }));
        self.scanned = all;
        self.unlimited_bytes.extend(scan.open.iter().copied());
        self.unlimited_bytes.retain(|hash, _| self.files.contains_key(hash));
    }

    /// A full disk is a node condition, and frees some of the ballast.
    pub(super) fn check_disk(&self, cluster: &Cluster, out: &mut Outbox) {
        let Ok(room) = disk::file_system(&cluster.config.state) else { return };
        reserve::ballast::adjust(&cluster.config.state, room, !self.files.is_empty());
        if reserve::lacks_inodes(room.inodes, out.has_condition(ConditionReason::DiskOutOfInodes)) {
            let (inodes, reserve_inodes) = (room.inodes.total, room.inodes.reserve());
            out.set_condition(&Condition::DiskOutOfInodes { inodes, reserve_inodes });
        } else {
            out.clear_condition(ConditionReason::DiskOutOfInodes);
        }
        match reserve::condition(&room, out.has_condition(ConditionReason::DiskFull)) {
            Some(DiskFull { disk_bytes: size_bytes, reserve_bytes }) => {
                out.set_condition(&Condition::DiskFull { size_bytes, reserve_bytes });
            }
            None => out.clear_condition(ConditionReason::DiskFull),
        }
    }

    /// Checks that a claim's named volumes are here, pins its slot to this node, and returns the
    /// epoch of its local volumes. That is published before the first byte is written.
    ///
    /// # Errors
    /// A named volume is not here, or a volume is locked or moving to another node, or a new one
    /// would add to a namespace that is over its disk quota.
    pub(super) fn claim(
        &mut self,
        claim: &sched::Claim,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<u64, Error> {
        let owner = Owner::of(&claim.record);
        if claim.spec.has_data() && !self.files.contains_key(&owner.hash()) {
            if !cluster.sched.may_create(&owner, &claim.spec) {
                self.disks(cluster).check_pool(&owner)?;
                return Err(Error::VolumesMissing { owner });
            }
            cluster.sched.check_retained_quota(&owner)?;
        }
        self.disks(cluster).claim_pools(claim)?;
        let epoch = self.slots().files_for(claim, &NodeView::new(cluster, pods))?;
        if claim.spec.has_data() {
            out.republish();
        }
        Ok(epoch)
    }

    /// Keeps pods, moves and copies away from volumes until [`unlock`](Self::unlock). Returns the
    /// epoch for files that replace them.
    ///
    /// # Errors
    /// A pod or another operation uses them.
    pub(super) fn lock(
        &mut self,
        owner: &Owner,
        status: &str,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<u64, Error> {
        let epoch = self.slots().lock(owner, status, &NodeView::new(cluster, pods))?;
        out.republish();
        Ok(epoch)
    }

    /// Ends a lock or an export. `new` describes the files that were put in place meanwhile.
    pub(super) fn unlock(&mut self, owner: &Owner, new: Option<(Mark, Event)>, out: &mut Outbox) {
        if let Some((mark, event)) = new {
            self.take(owner, mark, event, out);
        }
        self.slots().cancel(owner);
        out.republish();
    }

    /// Makes files on the disk current, and reports `event`. Returns false if nothing changed.
    fn take(&mut self, owner: &Owner, mark: Mark, event: Event, out: &mut Outbox) -> bool {
        let taken = self.slots().taken(owner, mark);
        if taken {
            out.event(about(owner), event);
            out.republish();
        }
        taken
    }

    /// Forgets volumes and [locks](Self::lock) them for deletion. A slot may then start empty
    /// elsewhere. Returns whether they were lost.
    ///
    /// # Errors
    /// They are in use or will be.
    pub(super) fn release(
        &mut self,
        owner: &Owner,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<bool, Error> {
        self.disks(cluster).check_pool(owner)?;
        let is_lost = bindings::has_lost(owner, cluster);
        self.slots().give_up(owner, &NodeView::new(cluster, pods))?;
        self.lock(owner, "being deleted", cluster, pods, out)?;
        self.unbind(owner, out);
        Ok(is_lost)
    }

    fn order(&mut self, owner: &Owner, what: Action) -> Result<(), Error> {
        let sent = self.orders.try_send(Order { owner: owner.clone(), what });
        sent.map_err(|_| {
            self.slots().cancel(owner);
            SlotError::QueueFull { node: self.node.clone() }.into()
        })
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
            self.withdraw(order, out);
        }
    }

    fn withdraw(&mut self, order: Order, out: &mut Outbox) {
        if !order.owner.is_named() {
            self.unbind(&order.owner, out);
        }
        out.republish();
        // If the queue is full, an operator has to choose between the two copies.
        let _ = self.orders.try_send(order);
    }

    /// By owner: the current activity or problem, and the reason why the last move failed.
    pub(crate) fn move_status(
        &self,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> (BTreeMap<u64, String>, BTreeMap<u64, String>) {
        self.moves.statuses(&cluster.config.name, &self.files, &NodeView::new(cluster, pods))
    }

    /// Starts the moves, copies, resizes and clean-ups that are due.
    pub(super) fn tick(
        &mut self,
        now_us: u64,
        draining: bool,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        self.update_bindings(cluster, pods, out);
        if !crate::features::has(crate::features::Storage) {
            return;
        }
        self.find_mounted(cluster, pods);
        self.measure_if_due(now_us, cluster, pods);
        let due = self.slots().tick(draining, &NodeView { now_us, ..NodeView::new(cluster, pods) });
        for due in due {
            match due {
                Due::Order(Order { owner, what: what @ Action::Resize { .. } }) => {
                    // If the queue is full, the next tick repeats the order.
                    let _ = self.order(&owner, what);
                }
                // If the queue is full, a later tick or the next agent repeats the order.
                Due::Order(order) => drop(self.orders.try_send(order)),
                Due::Withdrawal(order) => self.withdraw(order, out),
                Due::Move { owner, to } => {
                    if let Err(error) = self.order_move(&owner, to.as_deref(), cluster, pods) {
                        let (pod, error) = (owner.to_string(), error.to_string());
                        self.slots().defer_move(&owner, error.clone(), now_us);
                        out.event(about(&owner), Event::VolumeMoveBlocked { pod, error });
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

    pub(super) fn old_copies_found(&mut self, owners: Vec<Owner>) {
        self.slots().register_old_copies(owners);
    }
}

/// The subject of events about volumes.
fn about(owner: &Owner) -> String {
    match owner.is_named() {
        true => format!("volume/{}/{}", owner.namespace, owner.app),
        false => format!("volume/{owner}"),
    }
}

/// The pods here that mount volumes, with their claim ids.
fn users<'a>(
    owner: &'a Owner,
    pods: &'a LocalPods,
) -> impl Iterator<Item = (&'a String, &'a LocalPod)> {
    pods.iter().filter(move |(_, pod)| pod.record().uses(owner))
}

/// The error for volumes whose app or record does not exist.
fn not_found(owner: &Owner) -> Error {
    match owner.is_named() {
        true => Error::VolumeNotFound { owner: owner.clone() },
        false => Error::AppNotFound { namespace: owner.namespace.clone(), app: owner.app.clone() },
    }
}
