//! Why a volume cannot be read or replaced.

use std::io;

use client::ErrorCode;
use sched::Owner;
use sched::spec::units::show_size;
use storage::reserve::Shortage;
use storage::volumes::SnapshotError;

use crate::error::ApiError;

/// What a file server can be expected to send within the longest pause. Its files' times may lag
/// behind their contents, so nothing can be copied ahead.
pub(crate) const PAUSED_BYTES_MAX: u64 = 128 << 20;
pub(crate) const PAUSED_ENTRIES_MAX: u64 = 1000;

/// Only [`Blocked`](Self::Blocked) has changed the volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Conflict(#[from] Conflict),
    #[error(
        "cannot make a consistent copy of {} while pods write to it: {cause}. Stop the apps that \
         `quelea volume inspect {owner}` lists, or have them write a dump first, with `copy.run` in \
         the spec or `quelea volume copy {owner} --to NODE -- COMMAND`",
        .owner.subject()
    )]
    Inconsistent { owner: Owner, cause: NoSnapshot },
    #[error(
        "the snapshot was lost while it was read, because more than {} was written to its disk, or \
         that has failed. Free space on the node, or choose a quieter time",
        show_size(*.bytes)
    )]
    SnapshotFull { bytes: u64 },
    #[error("the volume is not empty; use --replace, which keeps its files as an old copy")]
    NotEmpty,
    #[error("its present files cannot be kept as an old copy: {0}. Or delete them first")]
    CannotKeep(Shortage),
    #[error(
        "the files need {}, but the volume has room for {}; enlarge it",
        show_size(*.needed_bytes),
        show_size(*.room_bytes)
    )]
    TooLarge { needed_bytes: u64, room_bytes: u64 },
    #[error(
        "{0}. Its files are incomplete, so no pod starts on it: repeat the command, or restore a \
         copy from `quelea volume ls`"
    )]
    Blocked(io::Error),
}

/// Who else uses a mounted volume.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Conflict {
    #[error(
        "a pod on node {node} uses it; stop its apps, or `quelea node forget` a node that is gone"
    )]
    Pod { node: String },
    #[error("node {node} is replacing its files; retry later")]
    Replacement { node: String },
    #[error("it was deleted or converted meanwhile")]
    Gone,
}

/// Why a volume in use has no snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoSnapshot {
    #[error("the machine has no cgroups to pause them with")]
    NoCgroups,
    #[error("pods started or ended during each attempt at a snapshot")]
    WritersChanged,
    #[error("only those of one node can be paused, but one is on {node}")]
    SeveralNodes { node: String },
    #[error(
        "on NFS and SMB they would have to pause while all files are read, which is done only for \
         up to {} in {PAUSED_ENTRIES_MAX} files",
        show_size(PAUSED_BYTES_MAX)
    )]
    TooLarge,
    #[error(transparent)]
    Disk(#[from] SnapshotError),
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(error) => error,
            Error::CannotKeep(_) | Error::TooLarge { .. } => {
                Self::new(ErrorCode::InsufficientStorage, error)
            }
            _ => Self::new(ErrorCode::Conflict, error),
        }
    }
}
