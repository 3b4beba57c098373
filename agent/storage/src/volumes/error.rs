//! Why an operation on volumes is refused or fails.

use std::io;
use std::path::PathBuf;

use sched::spec::units::show_size;

use super::Owner;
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
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            "; the kernel remounts a failing disk read-only: check the kernel log, and move pods \
             off the node with `quelea drain`"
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

/// A move that a power cut interrupted cannot be completed. The files stay where they are.
#[derive(Debug, thiserror::Error)]
#[error("cannot complete the interrupted move of the volumes of {owner} to this node: {source}")]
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
    #[error("the volumes of {owner} are no longer on this node")]
    Gone { owner: Owner },
    /// The volumes are being moved.
    #[error("the volumes of {owner} are being moved to another node; the pod will start there")]
    Moving { owner: Owner },
    /// A move or a copy is queued or running.
    #[error("the volumes of {owner} are already being moved or copied ({status})")]
    Busy { owner: Owner, status: String },
    /// Another node has taken the volumes over.
    #[error("the volumes of {owner} were moved to {to}; the pod runs there")]
    Moved { owner: Owner, to: String },
    /// The mark has a state that this build does not know.
    #[error("the volumes of {owner} {}", NEWER_VERSION)]
    NewerVersion { owner: Owner },
    /// The target of a copy is the node that has the volumes.
    #[error("the volumes of {owner} are already on {node}: choose another node")]
    SameNode { node: String, owner: Owner },
    /// The order was withdrawn before it began.
    #[error("the move of the volumes of {owner} was cancelled")]
    Cancelled { owner: Owner },
    /// [`MOVES_MAX`] orders are queued.
    #[error("node {node} already has {} volume moves or copies queued; retry later", MOVES_MAX)]
    QueueFull { node: String },
    /// The node receives as many transfers as it may.
    #[error("node {node} is already receiving {} volume transfers; retry later", ARRIVING_MAX)]
    TooManyIncoming { node: String },
    /// The epoch that a sender offers does not follow from the one in its node record.
    #[error(
        "node {from} offers version {offered} of the volumes of {owner}, but has version {has}"
    )]
    WrongEpoch { from: String, owner: Owner, has: u64, offered: u64 },
    /// The slot's pod runs on the node that was to receive its volumes.
    #[error("node {node} cannot receive the volumes of {owner}: the pod is running there")]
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
}
