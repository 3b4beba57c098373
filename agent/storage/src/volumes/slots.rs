//! Tracks the slots that have files on this node and their transfers: which files are live, when
//! they move or are copied, and when old copies are deleted. No IO: the agent's threads, or the
//! simulator, carry out its orders.

use std::collections::BTreeMap;
use std::fmt::Display;

use sched::Sched;
use sched::record::ClaimRecord;
use sched::spec::schedule;

use super::Owner;
pub use super::error::SlotError;
use super::mark::{Mark, State};
use super::retention::{History, LastCopy};

/// Moves that may be queued; more are refused.
pub const MOVES_MAX: usize = 256;
/// Old copies are deleted once the slot has been ready for this long.
const OLD_COPY_RETENTION_US: u64 = 600_000_000;
const MOVE_RETRY_US: u64 = 30_000_000;
/// The handover is repeated at this interval until the target confirms it.
const HANDOVER_RETRY_US: u64 = 5_000_000;
/// A failed copy is tried again after this time, or after its period if that is shorter.
const COPY_RETRY_US: u64 = 300_000_000;
const SWEEP_INTERVAL_US: u64 = 3_600_000_000;
/// Concurrent incoming transfers.
pub(super) const ARRIVING_MAX: usize = 16;

/// An operation on a slot's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    pub owner: Owner,
    pub what: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Move {
        to: String,
    },
    /// Repeat the handover to a node.
    RepeatHandover {
        to: String,
        epoch: u64,
    },
    /// Delete the leftovers of completed moves.
    Discard,
    /// Copy them, or one volume of them.
    Copy(Copy),
    /// Another node has the current copy; keep the local files aside.
    Supersede {
        reason: &'static str,
    },
    /// Purge deleted volumes whose retention has ended, and report the slots that have old copies.
    Sweep,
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
    /// A drain requires the files to move.
    Move(Owner),
    /// A scheduled copy.
    Copy(Owner, Copy),
    /// A copy is due, but no node can take it.
    NoCopyTarget {
        owner: Owner,
        volume: String,
        error: SlotError,
    },
}

/// A move or copy that has ended.
#[derive(Debug, PartialEq, Eq)]
pub struct EndedMove {
    /// The pod that was stopped for it and has kept the slot occupied.
    pub claim: Option<String>,
}

/// The node state that decisions depend on.
pub trait View {
    fn sched(&self) -> &Sched;
    fn now_us(&self) -> u64;
    /// Since 1970.
    fn now_ms(&self) -> u64;
    fn is_live(&self, node: &str) -> bool;
    /// Whether the pod of a slot here is ready; `None`: there is none.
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
    /// The claim whose pod created them, if that was since this agent started.
    created_by: Option<String>,
    /// Their reserved size.
    bytes: u64,
    /// When their next copies are due.
    history: History,
    /// By volume: when its last copy failed, and why.
    copy_failures: BTreeMap<String, (u64, String)>,
}

impl LocalVolume {
    fn live(owner: Owner, mark: Mark) -> Self {
        let Mark { epoch, bytes, history, .. } = mark;
        let (moved, created_by, copy_failures) = Default::default();
        Self { owner, epoch, moved, created_by, bytes, history, copy_failures }
    }
}

#[derive(Debug, Default)]
struct Transfer {
    /// The target node; empty until the move has begun.
    to: String,
    /// Progress, as shown to operators.
    status: String,
    /// The pod that must stop, or has stopped, for the move.
    claim: Option<String>,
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
    /// The time of the next sweep.
    sweep_us: u64,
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

/// Disk space reserved for volumes.
#[must_use]
pub fn promised_bytes(files: &Files) -> u64 {
    files.values().map(|local| local.bytes).fold(0, u64::saturating_add)
}

/// The slots here with a scheduled copy that has failed or is a whole period late, and the reasons.
#[must_use]
pub fn missed_copies(files: &Files, view: &impl View) -> Vec<(Owner, String)> {
    let missed = |local: &LocalVolume| {
        let spec = view.sched().spec_of(&local.owner.namespace, &local.owner.app)?;
        let reasons = spec.volumes.iter().filter_map(|volume| {
            let (name, every_ms, now_ms) =
                (&volume.name, volume.copy.as_ref()?.every_ms, view.now_ms());
            let reason = match local.copy_failures.get(name) {
                Some((_, reason)) if local.history.is_due(name, every_ms, now_ms) => reason,
                _ if !local.history.is_overdue(name, every_ms, now_ms) => return None,
                _ if view.pod(&local.owner)? => "the scheduled backup copy is overdue",
                _ => "the scheduled backup copy is overdue because the pod is not ready",
            };
            Some(format!("volume {name}: {reason}"))
        });
        let reasons = Vec::from_iter(reasons);
        (!reasons.is_empty()).then(|| (local.owner.clone(), reasons.join("\n")))
    };
    files.values().filter(|local| local.moved.is_none()).filter_map(missed).collect()
}

impl Moves {
    /// The slot that is being moved, if this pod stopped for a move. The slot stays occupied until
    /// the move ends.
    #[must_use]
    pub fn pod_ended(&self, claim: &str) -> Option<u64> {
        let for_it = |(_, l): &(&u64, &Transfer)| l.claim.as_deref() == Some(claim);
        self.leaving.iter().find(for_it).map(|(hash, _)| *hash)
    }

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
            let node = newer_than(name, local, view)?;
            Some((*hash, format!("diverged: the pod now uses newer data on {node}")))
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

    /// The epoch under which to restore files that this node has kept.
    ///
    /// # Errors
    /// The slot's pod runs here, or its files are being moved.
    pub fn restore(&self, owner: &Owner, view: &impl View) -> Result<u64, SlotError> {
        if view.pod(owner).is_some() {
            return Err(SlotError::PodRunning { owner: owner.clone() });
        }
        self.check_idle(owner)?;
        let (namespace, app) = place(owner);
        Ok(view.sched().newest_files(namespace, app, owner.slot).saturating_add(1))
    }

    fn check_idle(&self, owner: &Owner) -> Result<(), SlotError> {
        self.leaving.get(&owner.hash()).map_or(Ok(()), |leaving| {
            Err(SlotError::Busy { owner: owner.clone(), status: leaving.status.clone() })
        })
    }
}

impl Slots<'_> {
    /// The epoch of the files that a claim will use; registers new files if needed.
    ///
    /// # Errors
    /// They are on their way to another node.
    pub fn files_for(&mut self, claim: &sched::Claim) -> Result<u64, SlotError> {
        let owner = Owner::of(&claim.record);
        let hash = owner.hash();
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

    /// Forgets a slot's files before they are deleted; the slot may then start empty elsewhere.
    ///
    /// # Errors
    /// Something still uses them, or will.
    pub fn give_up(&mut self, owner: &Owner, view: &impl View) -> Result<(), SlotError> {
        let Owner { namespace, app, slot } = owner;
        if view.pod(owner).is_some() {
            return Err(SlotError::PodRunning { owner: owner.clone() });
        }
        if view.sched().spec_of(namespace, app).is_some_and(|spec| *slot < spec.replicas) {
            return Err(SlotError::StillWanted { owner: owner.clone() });
        }
        self.files.remove(&owner.hash());
        Ok(())
    }

    /// Queues a move for an operator or a drain, and returns the target node.
    ///
    /// # Errors
    /// There are none here, they are being moved already, or no node can take them.
    pub fn order_move(
        &mut self,
        owner: &Owner,
        to: Option<&str>,
        view: &impl View,
    ) -> Result<String, SlotError> {
        let Some(local) = self.files.get(&owner.hash()) else {
            return Err(SlotError::NoVolumes { node: self.name.into(), owner: owner.clone() });
        };
        if let Some((there, _)) = &local.moved {
            return Err(SlotError::moved(owner, there));
        }
        self.moves.check_idle(owner)?;
        if self.moves.leaving.len() >= MOVES_MAX {
            return Err(SlotError::QueueFull { node: self.name.into() });
        }
        let to = view.sched().new_home(place(owner), owner.slot, to)?;
        self.leave(owner, "queued for a move".into());
        Ok(to)
    }

    fn leave(&mut self, owner: &Owner, status: String) {
        self.moves.failed.remove(&owner.hash());
        self.moves.leaving.insert(owner.hash(), Transfer { status, ..Transfer::default() });
    }

    /// Queues a copy. The caller has checked that the target exists.
    ///
    /// # Errors
    /// Why there can be no copy, and what to do.
    pub fn order_copy(&mut self, owner: &Owner, to: &str) -> Result<(), SlotError> {
        let name = self.name;
        let hash = owner.hash();
        if self.files.get(&hash).is_none_or(|local| local.moved.is_some()) {
            return Err(SlotError::NoVolumes { node: name.to_owned(), owner: owner.clone() });
        }
        if to == name {
            return Err(SlotError::SameNode { node: name.to_owned(), owner: owner.clone() });
        }
        self.moves.check_idle(owner)?;
        self.leave(owner, format!("copying to {to}"));
        Ok(())
    }

    /// Withdraws an order that could not be queued.
    pub fn cancel(&mut self, owner: &Owner) {
        self.moves.leaving.remove(&owner.hash());
    }

    /// Starts a queued move. Validates the target again, and returns it with the new epoch.
    ///
    /// # Errors
    /// No node can take them any more, or they are gone.
    pub fn begin_move(
        &mut self,
        owner: &Owner,
        to: &str,
        view: &impl View,
    ) -> Result<(String, u64), SlotError> {
        let to = view.sched().new_home(place(owner), owner.slot, Some(to))?;
        // Count from the local epoch: a higher one claimed by another node is not trusted.
        let local = self.files.get(&owner.hash());
        let local = local.ok_or_else(|| SlotError::Gone { owner: owner.clone() })?;
        let epoch = local.epoch.saturating_add(1);
        let leaving = self.moves.leaving.get_mut(&owner.hash());
        let leaving = leaving.ok_or_else(|| SlotError::Cancelled { owner: owner.clone() })?;
        leaving.to.clone_from(&to);
        Ok((to, epoch))
    }

    /// Schedules a retry of a move that cannot start.
    pub fn defer_move(&mut self, owner: &Owner, reason: String, now_us: u64) {
        self.moves.failed.insert(owner.hash(), (now_us + MOVE_RETRY_US, reason));
    }

    /// Sets the progress message of a transfer.
    pub fn set_status(&mut self, owner: &Owner, status: String) {
        if let Some(leaving) = self.moves.leaving.get_mut(&owner.hash()) {
            leaving.status = status;
        }
    }

    /// Records the pod that must stop for a move. False if the slot is not moving.
    pub fn end_pod(&mut self, owner: &Owner, claim: &str) -> bool {
        let leaving = self.moves.leaving.get_mut(&owner.hash());
        leaving.map(|leaving| leaving.claim = Some(claim.to_owned())).is_some()
    }

    /// Records that the handover is written to the local mark.
    pub fn handed_over(&mut self, owner: &Owner, to: &str, epoch: u64) {
        if let Some(local) = self.files.get_mut(&owner.hash()) {
            local.moved = Some((to.to_owned(), epoch));
            self.moves.old.remove(&owner.hash());
        }
    }

    /// Ends a move or copy; `None` if there was none. A `failure` delays the next attempt, and is
    /// shown until then.
    pub fn end_move(
        &mut self,
        owner: &Owner,
        failure: Option<String>,
        now_us: u64,
    ) -> Option<EndedMove> {
        let leaving = self.moves.leaving.remove(&owner.hash())?;
        if let Some(reason) = failure {
            self.defer_move(owner, reason, now_us);
        }
        Some(EndedMove { claim: leaving.claim })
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
        let has = view.sched().files_from(from, place(owner), owner.slot)?;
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

    /// Makes received files live. False if this node has newer ones.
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

    /// Records a copy's result. Returns the cause of a failure with the time of the last good copy;
    /// empty on success.
    pub fn copied(
        &mut self,
        owner: &Owner,
        volume: &str,
        result: Result<LastCopy, impl Display>,
        now_us: u64,
    ) -> String {
        let Some(local) = self.files.get_mut(&owner.hash()) else { return String::new() };
        match result {
            Ok(copied) => {
                local.history.copied.insert(volume.to_owned(), copied);
                local.copy_failures.remove(volume);
                String::new()
            }
            Err(reason) => {
                local.copy_failures.insert(volume.to_owned(), (now_us, reason.to_string()));
                let last = local.history.copied.get(volume).map_or(String::new(), |last| {
                    let at = schedule::text(schedule::minute(last.at_ms));
                    format!("; the last successful copy was made at {at} to {}", last.to)
                });
                format!("{reason}{last}")
            }
        }
    }

    /// The next copy that a spec wants and that is due.
    fn copy_due(&self, view: &impl View) -> Option<Due> {
        let free =
            |hash| !self.moves.leaving.contains_key(hash) && !self.moves.failed.contains_key(hash);
        for (_, local) in self.files.iter().filter(|(hash, _)| free(*hash)) {
            let Owner { namespace, app, slot } = &local.owner;
            let ready = view.pod(&local.owner) == Some(true);
            if local.moved.is_some() || !ready {
                continue;
            }
            let Some(spec) = view.sched().spec_of(namespace, app) else { continue };
            for volume in &spec.volumes {
                let Some(wanted) = &volume.copy else { continue };
                let retry_us = COPY_RETRY_US.min(wanted.every_ms.saturating_mul(1000));
                let failure = local.copy_failures.get(&volume.name);
                if failure.is_some_and(|(at_us, _)| view.now_us() < at_us + retry_us)
                    || !local.history.is_due(&volume.name, wanted.every_ms, view.now_ms())
                {
                    continue;
                }
                // A copy beside its files would be lost with them.
                let elsewhere = |to: &&String| **to != *self.name;
                let last = local.history.copied.get(&volume.name).map(|last| &last.to);
                let last = last.filter(|to| !to.starts_with('/') && view.is_live(to));
                let to = wanted.to.as_ref().filter(elsewhere).or(last.filter(elsewhere));
                let to = to.map_or_else(
                    || view.sched().new_home((namespace, app), *slot, None),
                    |to| Ok(to.clone()),
                );
                let copy = |to| Copy {
                    to,
                    volume: Some(volume.name.clone()),
                    run: wanted.run.clone(),
                    whole: false,
                    keep: wanted.keep,
                    by_hand: false,
                };
                let (owner, volume) = (local.owner.clone(), volume.name.clone());
                return Some(match to {
                    Ok(to) => Due::Copy(owner, copy(to)),
                    Err(error) => Due::NoCopyTarget { owner, volume, error: error.into() },
                });
            }
        }
        None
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
        let files = view.sched().files_on(&other.node, place(&owner), owner.slot)?;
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
        let (sched, place) = (view.sched(), place(owner));
        let (there, epoch) = self.files.get(&owner.hash())?.moved.as_ref()?;
        let passed_on = there == to
            && sched.files_on(to, place, owner.slot).is_none()
            && sched.newest_files(place.0, place.1, owner.slot) > *epoch;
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

    /// Returns the work that is due: drain moves, repeated handovers, scheduled copies and
    /// deletions.
    pub fn tick(&mut self, drains: bool, view: &impl View) -> Vec<Due> {
        let now_us = view.now_us();
        let mut due = Vec::new();
        self.moves.failed.retain(|_, (at, _)| *at > now_us);
        if now_us >= self.moves.sweep_us {
            self.moves.sweep_us = now_us + SWEEP_INTERVAL_US;
            let owner = Owner { namespace: String::new(), app: String::new(), slot: 0 };
            due.push(Due::Order(Order { owner, what: Action::Sweep }));
        }
        for (hash, local) in self.files.iter() {
            if self.moves.leaving.contains_key(hash) || self.moves.failed.contains_key(hash) {
                continue;
            }
            let Owner { namespace, app, slot } = &local.owner;
            match &local.moved {
                None if drains => {
                    let wanted = view.sched().spec_of(namespace, app);
                    if wanted.is_some_and(|spec| *slot < spec.replicas) {
                        due.push(Due::Move(local.owner.clone()));
                    }
                }
                None => {}
                Some((to, _)) if to.is_empty() => {}
                Some((to, epoch)) => {
                    let there = view.sched().files_on(to, (namespace, app), *slot);
                    if there.is_none_or(|there| there.epoch < *epoch) {
                        let what = Action::RepeatHandover { to: to.clone(), epoch: *epoch };
                        due.push(Due::Order(Order { owner: local.owner.clone(), what }));
                        self.moves
                            .failed
                            .insert(*hash, (now_us + HANDOVER_RETRY_US, String::new()));
                    }
                }
            }
        }
        let old = self.expired_old_copies(view).into_iter();
        due.extend(old.map(|owner| Due::Order(Order { owner, what: Action::Discard })));
        if !drains {
            due.extend(self.copy_due(view));
        }
        due
    }

    /// The slots whose old copies can be deleted, having been ready with newer files for long
    /// enough.
    fn expired_old_copies(&mut self, view: &impl View) -> Vec<Owner> {
        let now_us = view.now_us();
        for local in self.files.values().filter(|local| local.moved.is_some()) {
            let owner = local.owner.clone();
            self.moves.old.entry(owner.hash()).or_insert((owner, None));
        }
        let mut gone = Vec::new();
        for (hash, (owner, ready_us)) in &mut self.moves.old {
            let local = self.files.get(hash);
            let lives_here = local.is_some_and(|local| local.moved.is_none());
            let serves = |r: &ClaimRecord| {
                r.ready && Owner::of(r) == *owner && (r.node != self.name || lives_here)
            };
            let under_way =
                self.moves.leaving.contains_key(hash) || self.moves.failed.contains_key(hash);
            let mut claims = view.sched().claims_of(&owner.namespace, &owner.app, None);
            if under_way || !claims.any(|r| serves(&r)) {
                *ready_us = None;
            } else if now_us >= *ready_us.get_or_insert(now_us) + OLD_COPY_RETENTION_US {
                gone.push((*hash, owner.clone()));
            }
        }
        for (hash, _) in &gone {
            self.moves.old.remove(hash);
            if self.files.get(hash).is_some_and(|local| local.moved.is_some()) {
                self.files.remove(hash);
            }
        }
        gone.into_iter().map(|(_, owner)| owner).collect()
    }
}

fn place(owner: &Owner) -> (&str, &str) {
    (&owner.namespace, &owner.app)
}

/// The node with a higher epoch than these live files, if they have diverged. Both are kept, never
/// merged.
fn newer_than(name: &str, local: &LocalVolume, view: &impl View) -> Option<String> {
    let holders = view.sched().holders(place(&local.owner), local.owner.slot);
    let (node, files) = holders.max_by_key(|(_, files)| files.epoch)?;
    (files.epoch > local.epoch && node != name).then(|| node.to_owned())
}
