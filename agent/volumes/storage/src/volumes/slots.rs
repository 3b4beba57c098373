//! Tracks the slots that have files on this node and their transfers: which files are live, when
//! they move or are copied, and when old copies are deleted. No IO: the agent's threads, or the
//! simulator, carry out its orders.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use compact::BTreeMap;
use sched::Sched;
use sched::record::ClaimRecord;
use sched::volume::Kind;

use super::Owner;
pub use super::error::SlotError;
use super::mark::{Mark, State};
use super::retention::{History, LastCopy};

mod copies;
mod due;
mod mounted;
mod transfer;
mod unsigned;

pub use copies::missed_copies;
pub use mounted::MountedVolume;
pub use transfer::{EndedMove, MovePlan};

/// Moves that may be queued; more are refused.
pub const MOVES_MAX: usize = 256;
const MOVE_RETRY_US: u64 = 30_000_000;
/// Concurrent incoming transfers.
pub(super) const ARRIVING_MAX: usize = 128;

/// An operation on a slot's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    pub owner: Owner,
    pub what: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Move them, and the rest of their group.
    Move { to: String },
    /// Repeat the handover to a node.
    RepeatHandover { to: String, epoch: u64 },
    /// Delete the leftovers of completed moves.
    Discard,
    /// Copy them, or one volume of them.
    Copy(Copy),
    /// Another node has the current copy; keep the local files aside.
    Supersede { reason: &'static str },
    /// Give a named volume the size and retention of its record; report by [`Slots::resized`].
    Resize { bytes: u64, retain_ms: Option<u64> },
    /// Purge deleted volumes whose retention has ended, and report the slots that have old copies.
    Sweep,
    /// Measure the retained data of namespaces with a disk quota.
    Measure,
}

/// A copy that is to be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// A node, or a directory of the host.
    pub to: String,
    /// The volume to copy; `None` for all.
    pub volume: Option<String>,
    /// A command to run in the pod first, which leaves consistent files in the volume.
    pub run: Vec<String>,
    /// The files are known to be consistent already.
    pub whole: bool,
    /// How many are kept there.
    pub keep: u32,
    /// A manual copy.
    pub by_hand: bool,
}

/// Work returned by [`Slots::tick`].
#[derive(Debug, PartialEq, Eq)]
pub enum Due {
    Order(Order),
    /// The node no longer announces these files, and the order sets them aside.
    Withdrawal(Order),
    /// The files must move: for a drain or a spread, or to the node that has the rest of their
    /// group.
    Move {
        owner: Owner,
        to: Option<String>,
    },
    /// A scheduled copy.
    Copy(Owner, Copy),
    /// A copy is due, but no node can take it.
    NoCopyTarget {
        owner: Owner,
        volume: String,
        error: SlotError,
    },
}

/// The node state that decisions depend on.
pub trait View {
    fn sched(&self) -> &Sched;
    fn now_us(&self) -> u64;
    /// Since 1970.
    fn now_ms(&self) -> u64;
    fn is_live(&self, node: &str) -> bool;
    /// Whether any pod here that [uses](ClaimRecord::uses) the files is ready; `None`: there is no
    /// such pod.
    fn pod(&self, owner: &Owner) -> Option<bool>;
}

/// A slot's files on this node.
#[derive(Debug)]
pub struct LocalVolume {
    owner: Owner,
    /// See [`sched::record::Files`].
    pub epoch: u64,
    /// The node and epoch that the files moved to. The name is empty if their mark is of a later
    /// version.
    moved: Option<(String, u64)>,
    /// See [`Mark::moved_with`].
    moved_with: Vec<(u64, u64)>,
    /// The target of their last move, if that has failed.
    failed_target: Option<String>,
    /// The claim whose pod created them, if that was since this agent started.
    created_by: Option<String>,
    /// Their reserved size.
    bytes: u64,
    retain_ms: Option<u64>,
    /// When their next copies are due.
    history: History,
    /// By volume: when its last copy failed, and why.
    copy_failures: BTreeMap<String, (u64, String)>,
}

impl LocalVolume {
    fn live(owner: Owner, mark: Mark) -> Self {
        let Mark { epoch, bytes, retain_ms, moved_with, history, .. } = mark;
        let (moved, created_by, copy_failures) = Default::default();
        Self {
            owner,
            epoch,
            moved,
            moved_with,
            failed_target: None,
            created_by,
            bytes,
            retain_ms,
            history,
            copy_failures,
        }
    }

    #[must_use]
    pub fn owner(&self) -> &Owner {
        &self.owner
    }

    /// The disk space that is reserved for them.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    #[must_use]
    pub fn has_moved(&self) -> bool {
        self.moved.is_some()
    }
}

/// An operation that needs the files for itself.
#[derive(Debug, Default)]
struct Transfer {
    /// The target node; empty until the move has begun.
    to: String,
    /// Progress, as shown to operators.
    status: String,
    /// No pod may start on the files.
    is_frozen: bool,
    /// Ends a copy early.
    is_cancelled: Arc<AtomicBool>,
    /// Only for the first owner of a move: all owners that move, and the pods that must stop or
    /// have stopped for it.
    group: Vec<Owner>,
    claims: Vec<String>,
    /// A drain has ordered the move.
    is_for_drain: bool,
    /// The move ignores disruption budgets.
    is_forced: bool,
    /// Since when the disruption gate has refused it.
    refused_us: Option<u64>,
}

/// This node's volumes, by [`Owner::hash`].
pub type Files = BTreeMap<u64, LocalVolume>;

/// Transfers in progress, and their timers.
#[derive(Debug, Default)]
pub struct Moves {
    leaving: BTreeMap<u64, Transfer>,
    /// Incoming transfers: sender and epoch.
    arriving: BTreeMap<u64, (String, u64)>,
    /// The time of the next attempt, and the last error.
    failed: BTreeMap<u64, (u64, String)>,
    /// Slots of which old copies lie here, and since when they have been ready.
    old: BTreeMap<u64, (Owner, Option<u64>)>,
    /// The volumes whose replacement no operator has signed, and since when their pods ignore it.
    unsigned: BTreeMap<u64, u64>,
    /// The node is drained with its volumes.
    drains: bool,
    /// The time of the next sweep.
    sweep_us: u64,
    mounted: BTreeMap<u64, MountedVolume>,
    /// What the previous agent knew of volumes that are not in `mounted` yet.
    stored_copies: BTreeMap<String, LastCopy>,
}

/// Mutable access to a node's volumes and transfers.
#[derive(Debug)]
pub struct Slots<'a> {
    /// The node's name.
    pub name: &'a str,
    pub files: &'a mut Files,
    pub moves: &'a mut Moves,
}

/// Rebuilds the table from the marks on disk.
pub fn found(files: impl IntoIterator<Item = (Owner, Mark)>) -> Files {
    let local = files.into_iter().filter_map(|(owner, mark)| {
        let moved = match &mark.state {
            State::Live => None,
            State::MovedOn { to, epoch } => Some((to.clone(), *epoch)),
            // Advertised as an old copy, so that no node starts the slot empty.
            State::Unknown(_) => Some((String::new(), mark.epoch)),
            _ => return None,
        };
        Some((owner.hash(), LocalVolume { moved, ..LocalVolume::live(owner, mark) }))
    });
    local.collect()
}

/// The hashes of slots whose files have moved away, and their new nodes.
#[must_use]
pub fn old_copies(files: &Files) -> (Vec<u64>, Vec<String>) {
    files.iter().filter_map(|(hash, local)| Some((*hash, local.moved.as_ref()?.0.clone()))).unzip()
}

impl Moves {
    /// Messages for operators, by slot: the transfer status or divergence, and the last error.
    #[must_use]
    pub fn statuses(
        &self,
        name: &str,
        files: &Files,
        view: &impl View,
    ) -> (BTreeMap<u64, String>, BTreeMap<u64, String>) {
        let live = files.iter().filter(|(_, local)| local.moved.is_none());
        let diverged = live.filter_map(|(hash, local)| {
            let is_given_up = view.sched().is_superseded(&local.owner, local.epoch);
            let cause = match newer_than(name, local, view) {
                Some(node) => format!("the pod now uses newer data on {node}"),
                None if is_given_up => "the volume was deleted or replaced".to_owned(),
                None => return None,
            };
            Some((*hash, format!("diverged: this copy is outdated; {cause}")))
        });
        let leaving = self.leaving.iter().map(|(hash, l)| (*hash, l.status.clone()));
        let failed = self.failed.iter().map(|(hash, (_, why))| (*hash, why.clone()));
        (diverged.chain(leaving).collect(), failed.collect())
    }

    /// The epoch of files that arrive here, if it is this node that sends them.
    #[must_use]
    pub fn arriving_from(&self, owner: &Owner, from: &str) -> Option<u64> {
        let (sender, epoch) = self.arriving.get(&owner.hash())?;
        (sender == from).then_some(*epoch)
    }

    #[must_use]
    pub fn is_arriving(&self, owner: &Owner) -> bool {
        self.arriving.contains_key(&owner.hash())
    }

    /// The files on which no pod may start, for [`sched::NodeRecord::frozen`].
    #[must_use]
    pub fn frozen(&self) -> Vec<u64> {
        self.leaving.iter().filter(|(_, l)| l.is_frozen).map(|(hash, _)| *hash).collect()
    }

    /// The flag that ends the owner's present copy. Each operation has its own.
    #[must_use]
    pub fn cancellation(&self, owner: &Owner) -> Option<Arc<AtomicBool>> {
        Some(self.leaving.get(&owner.hash())?.is_cancelled.clone())
    }

    /// Whether an operation may be changing the owner's directory.
    #[must_use]
    pub fn is_busy(&self, owner: &Owner) -> bool {
        self.leaving.contains_key(&owner.hash())
    }

    fn check_idle(&self, owner: &Owner) -> Result<(), SlotError> {
        self.leaving.get(&owner.hash()).map_or(Ok(()), |leaving| {
            Err(SlotError::Busy { owner: owner.clone(), status: leaving.status.clone() })
        })
    }
}

impl Slots<'_> {
    /// Checks that a claim's named volumes are here. Returns the epoch of its local volumes, which
    /// are registered if they are new, or 0 if it has none.
    ///
    /// # Errors
    /// A named volume is not here, or a volume is on its way to another node.
    pub fn files_for(&mut self, claim: &sched::Claim, view: &impl View) -> Result<u64, SlotError> {
        for (owner, _) in claim.spec.disk_volumes() {
            self.check_not_frozen(&owner)?;
            let (local, sched) = (self.current(&owner)?, view.sched());
            // Beside a replicated volume, a directory is the result of an unsigned conversion.
            let is_unsigned = sched.kind_of(&owner).is_mounted() || local.is_lost_conversion(view);
            if is_unsigned || local.epoch < sched.signed_epoch(&owner) {
                return Err(SlotError::NoVolumes { node: self.name.into(), owner });
            }
        }
        if !claim.spec.has_data() {
            return Ok(0);
        }
        let owner = Owner::of(&claim.record);
        let hash = owner.hash();
        self.check_not_frozen(&owner)?;
        if self.moves.leaving.get(&hash).is_some_and(|leaving| !leaving.to.is_empty()) {
            return Err(SlotError::Moving { owner });
        }
        let chosen = claim.spec.files.get(&owner.slot).map_or(0, |chosen| chosen.epoch);
        let (epoch, bytes) = (chosen.max(1), claim.spec.volume_bytes());
        match self.files.get_mut(&hash) {
            Some(LocalVolume { moved: Some((to, there)), .. }) if *there >= epoch => {
                return Err(SlotError::moved(&owner, to));
            }
            Some(own) if own.moved.is_none() && own.epoch >= chosen => {
                own.bytes = bytes;
                return Ok(own.epoch);
            }
            _ => {}
        }
        let created_by = Some(claim.id.clone());
        let mark = Mark { epoch, bytes, ..Mark::default() };
        self.files.insert(hash, LocalVolume { created_by, ..LocalVolume::live(owner, mark) });
        Ok(epoch)
    }

    /// The live files of an owner.
    fn current(&self, owner: &Owner) -> Result<&LocalVolume, SlotError> {
        match self.files.get(&owner.hash()) {
            None => Err(SlotError::NoVolumes { node: self.name.into(), owner: owner.clone() }),
            Some(LocalVolume { moved: Some((to, _)), .. }) => Err(SlotError::moved(owner, to)),
            Some(local) => Ok(local),
        }
    }

    fn check_not_frozen(&self, owner: &Owner) -> Result<(), SlotError> {
        match self.moves.leaving.get(&owner.hash()).filter(|leaving| leaving.is_frozen) {
            Some(leaving) if leaving.to.is_empty() => self.moves.check_idle(owner),
            Some(_) => Err(SlotError::Moving { owner: owner.clone() }),
            None => Ok(()),
        }
    }

    /// Takes the files for a restore, an import or an adoption: no pod starts on them and they do
    /// not move until [`cancel`](Self::cancel). Returns the epoch for files that replace them.
    ///
    /// # Errors
    /// A pod here uses them, or they are being moved or copied.
    pub fn lock(
        &mut self,
        owner: &Owner,
        status: &str,
        view: &impl View,
    ) -> Result<u64, SlotError> {
        if view.pod(owner).is_some() {
            return Err(SlotError::pod_running(owner, view.sched()));
        }
        self.moves.check_idle(owner)?;
        self.leave(owner, status.to_owned()).is_frozen = true;
        Ok(view.sched().next_epoch(owner))
    }

    /// Forgets a slot's files before they are deleted; the slot may then start empty elsewhere.
    ///
    /// # Errors
    /// Something still uses them, or will.
    pub fn give_up(&mut self, owner: &Owner, view: &impl View) -> Result<(), SlotError> {
        let Owner { namespace, app, slot } = owner;
        let sched = view.sched();
        if owner.is_named() {
            // A copy that an operator gave up may go while the apps use the current one.
            let epoch = self.files.get(&owner.hash()).filter(|local| local.moved.is_none());
            let is_current = epoch.is_some_and(|local| local.epoch >= sched.signed_epoch(owner));
            if is_current && sched.volume_users(owner).next().is_some() {
                return Err(SlotError::mounted(owner, sched));
            }
        }
        if view.pod(owner).is_some() {
            return Err(SlotError::pod_running(owner, sched));
        }
        // The local volumes that an app left behind for named ones are of no use to it.
        let wants = |spec: &sched::Spec| spec.has_data() || !spec.has_disk_volumes();
        // Only an operator's choice counts here: any node can announce a higher epoch.
        let local = self.files.get(&owner.hash());
        let is_replaced = local.is_some_and(|it| it.epoch < sched.signed_epoch(owner));
        if !is_replaced
            && sched
                .spec_of(namespace, app)
                .is_some_and(|spec| *slot < spec.replicas && wants(spec))
        {
            return Err(SlotError::StillWanted { owner: owner.clone() });
        }
        self.moves.check_idle(owner)?;
        self.files.remove(&owner.hash());
        Ok(())
    }

    fn leave(&mut self, owner: &Owner, status: String) -> &mut Transfer {
        self.moves.failed.remove(&owner.hash());
        let transfer = Transfer { status, ..Transfer::default() };
        self.moves.leaving.entry(owner.hash()).insert_entry(transfer).into_mut()
    }

    /// Queues a copy. The caller has checked that the target exists.
    ///
    /// # Errors
    /// Why there can be no copy, and what to do.
    pub fn order_copy(
        &mut self,
        owner: &Owner,
        to: &str,
        view: &impl View,
    ) -> Result<(), SlotError> {
        let name = self.name;
        let hash = owner.hash();
        if self.files.get(&hash).is_none_or(|local| local.moved.is_some()) {
            return Err(SlotError::NoVolumes { node: name.to_owned(), owner: owner.clone() });
        }
        if to == name {
            return Err(SlotError::SameNode { node: name.to_owned(), owner: owner.clone() });
        }
        self.check_signed(owner, view)?;
        self.begin_read(owner, to)
    }

    /// Keeps other operations away from volumes of any kind until [`cancel`](Self::cancel).
    ///
    /// # Errors
    /// One is under way.
    pub fn begin_read(&mut self, owner: &Owner, to: &str) -> Result<(), SlotError> {
        self.moves.check_idle(owner)?;
        self.leave(owner, format!("copying to {to}"));
        Ok(())
    }

    /// Lets no pod start on a directory until its copy ends, for a copy without a snapshot.
    pub fn freeze_for_copy(&mut self, owner: &Owner) {
        if let Some(leaving) = self.moves.leaving.get_mut(&owner.hash()) {
            leaving.is_frozen = true;
        }
    }

    /// Schedules a retry of a move that cannot start.
    pub fn defer_move(&mut self, owner: &Owner, reason: String, now_us: u64) {
        self.moves.failed.insert(owner.hash(), (now_us + MOVE_RETRY_US, reason));
    }

    /// Records the result of an [`Action::Resize`].
    pub fn resized(&mut self, owner: &Owner, result: Result<Mark, impl Display>, now_us: u64) {
        if let (Ok(mark), Some(local)) = (&result, self.files.get_mut(&owner.hash())) {
            (local.bytes, local.retain_ms) = (mark.bytes, mark.retain_ms);
        }
        self.end_move(owner, result.err().map(|error| error.to_string()), now_us);
    }

    /// Registers an incoming move or copy.
    ///
    /// # Errors
    /// The sender does not have the newest files, or the slot runs here.
    pub fn expect(
        &mut self,
        owner: &Owner,
        (from, epoch): (&str, u64),
        copy: bool,
        view: &impl View,
    ) -> Result<(), SlotError> {
        let sched = view.sched();
        let has = match sched.kind_of(owner) {
            // Their copies come from any node that can mount them.
            Kind::Network if copy => sched.signed_epoch(owner),
            Kind::Replicated
                if copy && sched.newest_report(owner).is_some_and(|it| it.has_copy_on(from)) =>
            {
                sched.signed_epoch(owner)
            }
            _ => sched.files_from(from, owner)?,
        };
        if epoch != if copy { has } else { has + 1 } {
            let (from, owner) = (from.to_owned(), owner.clone());
            return Err(SlotError::WrongEpoch { from, owner, has, offered: epoch });
        }
        if view.pod(owner).is_some() {
            return Err(SlotError::RunsOnTarget { node: self.name.into(), owner: owner.clone() });
        }
        let hash = owner.hash();
        if self.moves.arriving.len() >= ARRIVING_MAX && !self.moves.arriving.contains_key(&hash) {
            let gone = self.moves.arriving.iter().find(|(_, (from, _))| !view.is_live(from));
            let gone = gone.map(|(hash, _)| *hash);
            let gone = gone.ok_or_else(|| SlotError::TooManyIncoming { node: self.name.into() })?;
            self.moves.arriving.remove(&gone);
        }
        self.moves.arriving.insert(hash, (from.to_owned(), epoch));
        Ok(())
    }

    /// Makes received, restored or newly created files live. False if this node has newer ones.
    pub fn taken(&mut self, owner: &Owner, mark: Mark) -> bool {
        let hash = owner.hash();
        self.moves.arriving.remove(&hash);
        if self.files.get(&hash).is_some_and(|local| local.epoch >= mark.epoch) {
            return false;
        }
        if self.files.insert(hash, LocalVolume::live(owner.clone(), mark)).is_some() {
            self.moves.old.insert(hash, (owner.clone(), None));
        }
        true
    }

    /// Handles a pod that was stopped because its slot also runs on another node. Files that this
    /// pod created under the same epoch are set aside; older files stay, whatever other nodes
    /// claim.
    pub fn ended_as_duplicate(&mut self, record: &ClaimRecord, view: &impl View) -> Option<Order> {
        let owner = Owner::of(record);
        let local = self.files.get(&owner.hash())?;
        if local.created_by.as_ref() != Some(&record.id) || local.moved.is_some() {
            return None;
        }
        let same = |r: &ClaimRecord| {
            r.ready && r.node != self.name && Owner::of(r) == owner && view.is_live(&r.node)
        };
        let other = view.sched().claims_of(&owner.namespace, &owner.app, None).find(|r| same(r))?;
        let files = view.sched().files_on(&other.node, &owner)?;
        if files.epoch != local.epoch {
            return None;
        }
        self.files.remove(&owner.hash());
        let what =
            Action::Supersede { reason: "another node started the same replica at the same time" };
        Some(Order { owner, what })
    }

    /// Handles a handover that the target rejects because it has passed the files on or lost them.
    /// The local files stay as an old copy until some node has newer ones.
    pub fn handover_rejected(
        &mut self,
        owner: &Owner,
        to: &str,
        view: &impl View,
    ) -> Option<Order> {
        let sched = view.sched();
        let (there, epoch) = self.files.get(&owner.hash())?.moved.as_ref()?;
        let passed_on = there == to
            && sched.files_on(to, owner).is_none()
            && sched.newest_files(owner) > *epoch;
        if !passed_on {
            return None;
        }
        self.files.remove(&owner.hash());
        let what = Action::Supersede { reason: "the replica now uses newer data on another node" };
        Some(Order { owner: owner.clone(), what })
    }

    /// Registers slots that have old copies on disk.
    pub fn register_old_copies(&mut self, owners: impl IntoIterator<Item = Owner>) {
        for owner in owners {
            self.moves.old.entry(owner.hash()).or_insert((owner, None));
        }
    }
}

/// The node with a higher epoch than these live files, if they have diverged. Both are kept, never
/// merged.
fn newer_than(name: &str, local: &LocalVolume, view: &impl View) -> Option<String> {
    let holders = view.sched().holders(&local.owner);
    let (node, files) = holders.max_by_key(|(_, files)| files.epoch)?;
    (files.epoch > local.epoch && node != name).then(|| node.to_owned())
}
