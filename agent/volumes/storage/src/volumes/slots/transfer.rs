//! The steps of a move on the sending node. A move takes a whole group of volumes; calls name it by
//! its first owner, the one of its [`Order`](super::Order).
//!
//! ```text
//!  order_move ─▶ begin_move ─▶ permit ─▶ freeze ─▶ end_pod, handed_over for each ─▶ end_move
//! ```

use sched::Permit;

use super::{MOVES_MAX, Moves, SlotError, Slots, Transfer, View};
use crate::volumes::Owner;

/// A move gives up when the disruption gate has refused it for this long.
const GATE_WAIT_US: u64 = 300_000_000;

/// A move that has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovePlan {
    pub to: String,
    /// The group, each owner with the epoch that its files get on the target.
    pub owners: Vec<(Owner, u64)>,
}

impl MovePlan {
    /// The [`moved_with`](crate::volumes::mark::Mark::moved_with) of one owner's handover.
    #[must_use]
    pub fn moved_with(&self, owner: &Owner) -> Vec<(u64, u64)> {
        let others = self.owners.iter().filter(|(other, _)| other != owner);
        others.map(|(other, epoch)| (other.hash(), epoch - 1)).collect()
    }
}

/// A move or copy that has ended.
#[derive(Debug, PartialEq, Eq)]
pub struct EndedMove {
    /// The pods that were stopped for it and have kept their slots occupied.
    pub claims: Vec<String>,
}

impl Moves {
    /// The hash of the move that this pod stopped for. Its slot stays occupied until the move ends.
    #[must_use]
    pub fn pod_ended(&self, claim: &str) -> Option<u64> {
        let for_it = |(_, l): &(&u64, &Transfer)| l.claims.iter().any(|own| own == claim);
        self.leaving.iter().find(for_it).map(|(hash, _)| *hash)
    }

    /// The owners of a move, or else the owner alone.
    #[must_use]
    pub fn group_of(&self, owner: &Owner) -> Vec<Owner> {
        let group = self.leaving.get(&owner.hash()).map(|leaving| leaving.group.clone());
        group.filter(|group| !group.is_empty()).unwrap_or_else(|| vec![owner.clone()])
    }
}

impl Slots<'_> {
    /// The live files here that move together with `owner`, which comes first.
    pub fn group(&self, owner: &Owner, view: &impl View) -> Vec<Owner> {
        let sched = view.sched();
        let is_here = |other: &Owner| {
            self.current(other).is_ok_and(|local| local.epoch >= sched.signed_epoch(other))
        };
        sched.volume_group(owner, &is_here)
    }

    /// Queues a move of the owner's group for an operator or a drain, and returns the target node.
    ///
    /// # Errors
    /// The files are not here, some are being moved or copied, or no node can take them.
    pub fn order_move(
        &mut self,
        owner: &Owner,
        to: Option<&str>,
        view: &impl View,
    ) -> Result<String, SlotError> {
        let failed = self.current(owner)?.failed_target.as_deref().filter(|_| to.is_none());
        self.check_signed(owner, view)?;
        let group = self.group(owner, view);
        group.iter().try_for_each(|member| self.moves.check_idle(member))?;
        if self.moves.leaving.len() >= MOVES_MAX {
            return Err(SlotError::QueueFull { node: self.name.into() });
        }
        // A target may lack what placement does not know of, such as enough inodes.
        let other = failed.and_then(|node| view.sched().next_home(&group, node));
        let is_for_drain = self.moves.drains && to.is_none();
        let to = view.sched().new_home(&group, to.or(other.as_deref()))?;
        for member in &group {
            let members = if member == owner { group.clone() } else { Vec::new() };
            let transfer = self.leave(member, "queued for a move".into());
            (transfer.group, transfer.is_for_drain) = (members, is_for_drain);
        }
        Ok(to)
    }

    /// Has a queued move ignore disruption budgets.
    pub fn force_move(&mut self, owner: &Owner) {
        if let Some(transfer) = self.moves.leaving.get_mut(&owner.hash()) {
            transfer.is_forced = true;
        }
    }

    /// Whether the group's pods may stop, after [`sched::Input::AskToMove`]: `None` if so, and
    /// else why not, which is empty while answers are awaited.
    ///
    /// # Errors
    /// The wait has lasted too long, its drain has ended, or the target now breaks a hard spread.
    pub fn permit(&mut self, owner: &Owner, view: &impl View) -> Result<Option<String>, SlotError> {
        let cancelled = || SlotError::Cancelled { owner: owner.clone() };
        let transfer = self.moves.leaving.get_mut(&owner.hash()).ok_or_else(cancelled)?;
        view.sched().check_spread(owner, &transfer.to)?;
        if transfer.is_for_drain && !self.moves.drains && transfer.refused_us.is_some() {
            return Err(cancelled());
        }
        let reason = match view.sched().move_permit(owner) {
            _ if transfer.is_forced => return Ok(None),
            Permit::Granted => return Ok(None),
            Permit::Pending => "",
            Permit::Refused(reason) => reason,
        };
        if !reason.is_empty()
            && view.now_us() > *transfer.refused_us.get_or_insert(view.now_us()) + GATE_WAIT_US
        {
            return Err(SlotError::Budget { reason: reason.into() });
        }
        Ok(Some(reason.into()))
    }

    /// Withdraws an order that could not be queued, or releases a [`lock`](Self::lock).
    pub fn cancel(&mut self, owner: &Owner) {
        self.end_move(owner, None, 0);
    }

    /// Starts a queued move, after checking its target again.
    ///
    /// # Errors
    /// No node can take the files any more, or some are gone.
    pub fn begin_move(
        &mut self,
        owner: &Owner,
        to: &str,
        view: &impl View,
    ) -> Result<MovePlan, SlotError> {
        let group = self.moves.group_of(owner);
        let to = view.sched().new_home(&group, Some(to))?;
        let mut owners = Vec::new();
        for member in group {
            let gone = || SlotError::Gone { owner: member.clone() };
            // Count from the local epoch: a higher one claimed by another node is not trusted.
            let epoch = self.files.get(&member.hash()).ok_or_else(gone)?.epoch.saturating_add(1);
            let leaving = self.moves.leaving.get_mut(&member.hash());
            let leaving = leaving.ok_or_else(|| SlotError::Cancelled { owner: member.clone() })?;
            leaving.to.clone_from(&to);
            owners.push((member, epoch));
        }
        Ok(MovePlan { to, owners })
    }

    /// Sets the progress message of a transfer.
    pub fn set_status(&mut self, owner: &Owner, status: &str) {
        for member in self.moves.group_of(owner) {
            if let Some(leaving) = self.moves.leaving.get_mut(&member.hash()) {
                status.clone_into(&mut leaving.status);
            }
        }
    }

    /// Lets no more pods start on a moving group, and returns it: every pod that uses one of its
    /// owners must now stop.
    ///
    /// # Errors
    /// The move was cancelled, or a deployment has added a volume to the group since it began.
    pub fn freeze(&mut self, owner: &Owner, view: &impl View) -> Result<Vec<Owner>, SlotError> {
        let group = self.moves.group_of(owner);
        if let Some(added) = self.group(owner, view).into_iter().find(|new| !group.contains(new)) {
            return Err(SlotError::GroupGrew { owner: owner.clone(), added });
        }
        for member in &group {
            let cancelled = || SlotError::Cancelled { owner: member.clone() };
            self.moves.leaving.get_mut(&member.hash()).ok_or_else(cancelled)?.is_frozen = true;
        }
        Ok(group)
    }

    /// Records a pod that must stop for a move.
    pub fn end_pod(&mut self, owner: &Owner, claim: &str) {
        if let Some(leaving) = self.moves.leaving.get_mut(&owner.hash()) {
            leaving.claims.push(claim.to_owned());
        }
    }

    /// Records that the handover of one owner of the plan is written to its mark.
    pub fn handed_over(&mut self, owner: &Owner, plan: &MovePlan) {
        let epoch = plan.owners.iter().find(|(own, _)| own == owner).map(|(_, epoch)| *epoch);
        if let (Some(local), Some(epoch)) = (self.files.get_mut(&owner.hash()), epoch) {
            local.moved = Some((plan.to.clone(), epoch));
            local.moved_with = plan.moved_with(owner);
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
        let group = self.moves.group_of(owner);
        let Transfer { claims, to, .. } = self.moves.leaving.remove(&owner.hash())?;
        if let Some(local) = self.files.get_mut(&owner.hash()).filter(|_| !to.is_empty()) {
            local.failed_target = failure.is_some().then_some(to);
        }
        for member in &group {
            self.moves.leaving.remove(&member.hash());
            if let Some(reason) = &failure {
                self.defer_move(member, reason.clone(), now_us);
            }
        }
        Some(EndedMove { claims })
    }
}
