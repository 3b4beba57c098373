//! Which records, invitations and transfers a node accepts.

use sched::volume::VolumeRecord;
use sched::{Owner, Sched};
use storage::volumes::slots::{SlotError, Slots, View};

use super::Refusal;

/// Why a record cannot follow the one that a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    StaleEpoch {
        known: u64,
    },
    StaleRevision,
    NoMajority,
    /// It deletes a volume that an app mounts.
    Mounted,
    /// It names other data without a new epoch, or other storage.
    OtherPlace,
}

/// Checks a new version of a volume's record. `stored` is the revision that the node has.
pub fn check_record(
    sched: &Sched,
    owner: &Owner,
    (record, revision): (&VolumeRecord, u64),
    stored: Option<u64>,
) -> Result<(), Conflict> {
    let known = sched.signed_epoch(owner).max(1);
    if record.epoch < known {
        return Err(Conflict::StaleEpoch { known });
    }
    // Clients count revisions up by one, so that of two concurrent edits only the first is stored.
    if stored >= Some(revision) {
        return Err(Conflict::StaleRevision);
    }
    // An edit of an outdated record could undo a restore on the other side of a partition.
    let is_edit = record.epoch == sched.signed_epoch(owner);
    // That side may also have given a replicated volume other copies, and written to them. An
    // undeletion of the former ones would hide those writes.
    let deletes_or_undeletes = sched.volume_record(owner).is_some_and(|before| {
        let is_same_set = record.replica_set != 0 && before.replica_set == record.replica_set;
        is_same_set && before.deleted != record.deleted
    });
    if (is_edit || deletes_or_undeletes) && sched.lacks_majority() {
        return Err(Conflict::NoMajority);
    }
    if record.deleted {
        return sched.volume_users(owner).next().map_or(Ok(()), |_| Err(Conflict::Mounted));
    }
    let place = |of: &VolumeRecord| {
        (of.kind() == sched::volume::Kind::Network).then(|| (of.class.clone(), of.single_node))
    };
    let before = sched.volume_record(owner).filter(|before| !before.deleted);
    // An interrupted creation has left data without a record.
    let has_files = sched.holders(owner).any(|(_, files)| files.epoch >= known);
    // Other copies take the place of a volume's data only under a new epoch.
    let moves = |before: &VolumeRecord| {
        let is_swapped = before.replica_set != record.replica_set && before.epoch == record.epoch;
        is_swapped || place(before) != place(record)
    };
    match before.map_or(has_files && record.kind().is_mounted(), moves) {
        true => Err(Conflict::OtherPlace),
        false => Ok(()),
    }
}

/// Returns the epoch of the volume's record. A primary repeats an invitation that came too early.
pub fn check_invitation(
    sched: &Sched,
    owner: Owner,
    set: u64,
    sender: &str,
) -> Result<u64, Refusal> {
    match sched.volume_record(&owner).filter(|it| it.is_replicated() && it.replica_set == set) {
        None => Err(Refusal::UnknownSet(owner)),
        Some(record) if sched.may_invite(&owner, sender) => Ok(record.epoch),
        Some(_) => Err(Refusal::Invitation { sender: sender.to_owned(), owner }),
    }
}

/// Registers a move or copy that a node announces with this epoch.
pub fn expect_transfer(
    slots: &mut Slots<'_>,
    owner: &Owner,
    source: (&str, u64),
    is_copy: bool,
    view: &impl View,
) -> Result<(), SlotError> {
    // A restore or an import stages its files where these would arrive.
    if slots.moves.frozen().contains(&owner.hash()) {
        let status = format!("locked on node {}", slots.name);
        return Err(SlotError::Busy { owner: owner.clone(), status });
    }
    slots.expect(owner, source, is_copy, view)
}
