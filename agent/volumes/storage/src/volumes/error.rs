//! Why an operation on volumes is refused or fails.

use std::io;
use std::path::PathBuf;

use sched::Sched;
use sched::spec::units::show_size;

use super::Owner;
use super::mark::AdoptError;
use super::slots::{ARRIVING_MAX, MOVES_MAX};
use crate::reserve::Shortage;

/// A slot's volumes cannot be named or prepared on the disk.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The namespace or the app of a request is not a valid name.
    #[error("invalid app name {namespace:?}/{app:?}: use only a-z, 0-9 and -")]
    InvalidName { namespace: String, app: String },
    /// The slot's directory or its mark cannot be written.
    #[error("cannot prepare volume directory {}: {error}{}", .dir.display(), hint(.error))]
    Directory { dir: PathBuf, error: io::Error },
    /// The mark on the disk names another node as the owner.
    #[error("the pod's volumes were moved to {to}; the pod will start there")]
    Moved { to: String },
    /// The mark on the disk has a state that this build does not know.
    #[error("the pod's volumes {}", NEWER_VERSION)]
    NewerVersion,
    /// The project quota cannot be set.
    #[error("cannot set the size limit of volume {volume}: {error}")]
    Quota { volume: String, error: rustix::io::Errno },
    /// A new volume cannot be created; none exists afterwards.
    #[error("cannot create volume {volume} in {}: {error}", .dir.display())]
    Create { volume: String, dir: PathBuf, error: io::Error },
    /// The image's files at the mount path cannot be read or copied.
    #[error("cannot copy the image's files into volume {volume}: {error}")]
    Fill { volume: String, error: io::Error },
    /// The image's files at the mount path exceed the volume's size.
    #[error(
        "volume {volume}: the image has {} at the mount path, but `size` is {}; raise `size`, or \
         start with an empty volume by setting `fill = false`",
        show_size(*.image_bytes),
        show_size(*.size_bytes)
    )]
    TooSmall { volume: String, image_bytes: u64, size_bytes: u64 },
    /// The image's files would use the disk's reserve.
    #[error("cannot create volume {volume}: {shortage}")]
    NoSpace { volume: String, shortage: Shortage },
    /// The node has no live copy of the named volume.
    #[error("this node has no current copy of volume {owner}; see `quelea volume ls`")]
    NotHere { owner: Owner },
    /// The volume's files exceed its new size; nothing was changed.
    #[error(
        "cannot limit volume {owner} to {}: it already uses {}; choose a larger size, or delete \
         files first",
        show_size(*.size_bytes),
        show_size(*.used_bytes)
    )]
    BelowUse { owner: Owner, used_bytes: u64, size_bytes: u64 },
    /// A local volume (`NAME of APP.SLOT`) cannot become a named one.
    #[error("cannot turn local volume {local} into volume {volume}: {cause}")]
    Adopt { local: String, volume: String, cause: AdoptError },
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            "; the kernel remounts a failing disk read-only: check the kernel log, and move pods \
             off the node with `quelea node drain`"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; list volumes with `quelea volume ls` and free space with `quelea volume rm`"
        }
        _ => "",
    }
}

const NEWER_VERSION: &str = "were written by a newer version of Quelea: upgrade this node, use \
    them as they are with `quelea volume restore APP.SLOT --from NODE`, or start without them \
    with `quelea volume abandon APP.SLOT`";

/// A move or an adoption that a power cut interrupted cannot be completed. The files stay where
/// they are.
#[derive(Debug, thiserror::Error)]
#[error("cannot complete the interrupted move of {} to this node: {source}", .owner.subject())]
pub struct RecoveryError {
    pub owner: Owner,
    pub source: io::Error,
}

/// An order conflicts with the state of a slot's volumes. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SlotError {
    /// The slot's pod uses the volumes.
    #[error(
        "{owner} is still running on this node: run `quelea stop {}/{}` first",
        .owner.namespace,
        .owner.app
    )]
    PodRunning { owner: Owner },
    /// Pods on this node use the named volume. `apps` are `NAMESPACE/APP`.
    #[error("volume {owner} is in use by running pods; {}", stop_advice(.apps))]
    InUse { owner: Owner, apps: Vec<String> },
    /// Specs mount the named volume, whether their apps run or not.
    #[error(
        "volume {owner} is mounted by {}; delete those apps with `quelea rm`, or remove the mount \
         from their specs",
        .apps.join(", ")
    )]
    Mounted { owner: Owner, apps: Vec<String> },
    /// The app's spec still has this replica.
    #[error(
        "{owner} is still a replica of its app: delete the app with `quelea rm {}/{}`, or scale \
         it down",
        .owner.namespace,
        .owner.app
    )]
    StillWanted { owner: Owner },
    /// The node has no live volumes of the slot.
    #[error("node {node} has no current volume of {owner}; see `quelea volume ls`")]
    NoVolumes { node: String, owner: Owner },
    /// The volumes were deleted or set aside after the order was queued.
    #[error("{} no longer on this node; see `quelea volume ls`", is(.owner))]
    Gone { owner: Owner },
    /// The volumes are being moved.
    #[error("{} being moved to another node; the pod will start there", is(.owner))]
    Moving { owner: Owner },
    /// A move or a copy is queued or running.
    #[error("{} already being moved or copied ({status}); retry later", is(.owner))]
    Busy { owner: Owner, status: String },
    /// Another node has taken the volumes over.
    #[error("{} moved to {to}; the pod runs there", was(.owner))]
    Moved { owner: Owner, to: String },
    /// The mark has a state that this build does not know.
    #[error(
        "{} written by a newer version of Quelea: upgrade this node, use the data as it is with \
         `quelea volume restore {owner} --from NODE`, or start without it with `quelea volume \
         abandon {owner}`",
        was(.owner)
    )]
    NewerVersion { owner: Owner },
    /// The target of a copy is the node that has the volumes.
    #[error("{} already on {node}: choose another node", is(.owner))]
    SameNode { node: String, owner: Owner },
    /// The order was withdrawn before it began.
    #[error("the move of {} was cancelled", .owner.subject())]
    Cancelled { owner: Owner },
    /// The disruption gate has refused the move for too long. Its pods were not stopped.
    #[error("{reason}; wait for that, or add --force")]
    Budget { reason: String },
    /// The move would leave a volume behind that its apps have mounted since it began.
    #[error(
        "the move of {} was cancelled: its apps now also mount {}; run the move again",
        .owner.subject(),
        .added.subject()
    )]
    GroupGrew { owner: Owner, added: Owner },
    /// [`MOVES_MAX`] orders are queued.
    #[error("node {node} already has {} volume moves or copies queued; retry later", MOVES_MAX)]
    QueueFull { node: String },
    /// The node receives as many transfers as it may.
    #[error("node {node} is already receiving {} volume transfers; retry later", ARRIVING_MAX)]
    TooManyIncoming { node: String },
    /// The epoch that a sender offers does not follow from the one in its node record.
    #[error(
        "node {from} offers version {offered} of {}, but has version {has}", .owner.subject()
    )]
    WrongEpoch { from: String, owner: Owner, has: u64, offered: u64 },
    /// The slot's pod runs on the node that was to receive its volumes.
    #[error("node {node} cannot receive {}: the pod is running there", .owner.subject())]
    RunsOnTarget { node: String, owner: Owner },
    /// The scheduler finds no target, or does not accept the sender as the owner.
    #[error(transparent)]
    Placement(#[from] sched::VolumeError),
}

impl SlotError {
    /// The error for volumes that have moved away. `to` is empty if their mark is of a later
    /// version.
    #[must_use]
    pub fn moved(owner: &Owner, to: &str) -> Self {
        let owner = owner.clone();
        if to.is_empty() {
            return Self::NewerVersion { owner };
        }
        Self::Moved { owner, to: to.to_owned() }
    }

    /// The error for files that a pod on this node uses.
    pub(super) fn pod_running(owner: &Owner, sched: &Sched) -> Self {
        match owner.is_named() {
            true => Self::InUse { owner: owner.clone(), apps: users(owner, sched) },
            false => Self::PodRunning { owner: owner.clone() },
        }
    }

    /// The error for a named volume that specs mount.
    #[must_use]
    pub fn mounted(owner: &Owner, sched: &Sched) -> Self {
        Self::Mounted { owner: owner.clone(), apps: users(owner, sched) }
    }
}

fn users(owner: &Owner, sched: &Sched) -> Vec<String> {
    sched.volume_users(owner).map(|spec| format!("{}/{}", spec.namespace, spec.app)).collect()
}

fn stop_advice(apps: &[String]) -> String {
    let commands: Vec<String> = apps.iter().map(|app| format!("`quelea stop {app}`")).collect();
    match commands.is_empty() {
        true => "retry when they have stopped".to_owned(),
        false => format!("run {}, and retry when the pods have stopped", commands.join(", ")),
    }
}

/// The owner as the subject of a sentence, with its verb.
fn is(owner: &Owner) -> String {
    format!("{} {}", owner.subject(), if owner.is_named() { "is" } else { "are" })
}

fn was(owner: &Owner) -> String {
    format!("{} {}", owner.subject(), if owner.is_named() { "was" } else { "were" })
}
