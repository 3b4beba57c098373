//! Why a backup, a restore or a look into the repository fails.

use std::io;

use client::ErrorCode;
use sched::Owner;

use crate::error::ApiError;
use crate::node::{self, TransferError};
use crate::volume::{self, NoSnapshot};

/// None of these has changed an earlier backup or a volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("this flock has no backup repository; see `quelea backup enable --help`")]
    NotConfigured,
    #[error(
        "secret quelea-system/{name} is missing on node {node}; set it with `quelea backup enable`"
    )]
    CredentialMissing { name: String, node: String },
    #[error(transparent)]
    Secret(#[from] client::opener::SecretError),
    #[error("node {node} does not grant the repository directory {path}: {fix}")]
    NotGranted { node: String, path: String, fix: String },
    #[error(
        "the pod that runs restic does not start on node {node}: {reason}; see `quelea why \
         quelea-system/backup`"
    )]
    PodNotStarted { node: String, reason: String },
    #[error("wrong password for the repository {repository}")]
    WrongPassword { repository: String },
    #[error("node {node} finds no restic repository at {repository}; check the address")]
    NoRepository { node: String, repository: String },
    #[error(
        "the repository at {repository} is not the one that backups were enabled for; run `quelea \
         backup enable` again to use it"
    )]
    OtherRepository { repository: String },
    #[error("the repository {repository} is locked by another restic process: {detail}")]
    Locked { repository: String, detail: String },
    /// Requests to the storage keep failing, or it does not answer.
    #[error("cannot use the repository {repository}: {detail}; {advice}")]
    Storage { repository: String, detail: String, advice: &'static str },
    #[error("restic {command} failed: {detail}")]
    Restic { command: String, detail: String },
    #[error("{item} has no backup {snapshot}; see `quelea backup ls {item}`")]
    NoSnapshot { item: String, snapshot: String },
    #[error("the backup has the volumes {}; choose one with --volume", .volumes.join(", "))]
    AmbiguousVolume { volumes: Vec<String> },
    #[error(
        "pods write to {}, and {cause}. Choose: a dump command (`copy.run` in the spec), `quelea \
         backup volume {owner} --live` to read the files as they change, or `quelea backup volume \
         {owner} --skip`",
        .owner.subject()
    )]
    Inconsistent { owner: Owner, cause: NoSnapshot },
    #[error("only {} is saved: {cause}", .saved.join(", "))]
    Partial { saved: Vec<String>, cause: Box<Self> },
    #[error(
        "the last dump command of {owner} has not succeeded, and no pod runs to repeat it. Start the \
         app, or accept the files as they are with `quelea backup volume {owner} --live`"
    )]
    UnfinishedDump { owner: Owner },
    #[error(
        "the backup lacks the volume {volume}, and its present files cannot be kept: {error}. Or \
         restore beside it with --as NEW_NAME"
    )]
    CannotKeep { volume: String, error: io::Error },
    #[error("{problem}")]
    ServerSilent { problem: String },
    #[error(transparent)]
    Volume(volume::Error),
    #[error(
        "restic reads the holes of the volume's sparse files, and has had to make way for other \
         backups again; shrink those files, or back up less often"
    )]
    Sparse,
    #[error("it was cancelled again for a restore, an import or a conversion; it is repeated")]
    Yielded,
    #[error(
        "restic has exceeded its memory limit of {} MiB on node {node}, which is half of the \
         node's; use a node with more, or keep fewer files in a volume",
        .limit_bytes >> 20
    )]
    MemoryLimit { node: String, limit_bytes: u64 },
    #[error(
        "everything else is backed up, but no live node has these images: {}; import them again, \
         or remove them with `quelea image rm`",
        .images.join(", ")
    )]
    ImagesMissing { images: Vec<String> },
    #[error("cannot read the images of the flock's apps: {0}")]
    Images(#[from] records::backup::ImagesError),
    #[error(transparent)]
    NoSpace(#[from] storage::reserve::Shortage),
    /// `op` completes "cannot …".
    #[error("cannot {op}: {error}")]
    Io { op: &'static str, error: io::Error },
    #[error(transparent)]
    Dump(#[from] TransferError),
    #[error("{message}")]
    Node { code: ErrorCode, message: String },
}

impl From<volume::Error> for BackupError {
    fn from(error: volume::Error) -> Self {
        match error {
            volume::Error::Inconsistent { owner, cause } => Self::Inconsistent { owner, cause },
            error => Self::Volume(error),
        }
    }
}

impl BackupError {
    /// Whether another attempt would only disturb the app again.
    pub(super) fn is_costly(&self) -> bool {
        match self {
            Self::Partial { cause, .. } => matches!(**cause, Self::Inconsistent { .. }),
            Self::Inconsistent { cause, .. } => {
                matches!(cause, NoSnapshot::Disk(storage::volumes::SnapshotError::TooBusy))
            }
            Self::Volume(volume::Error::SnapshotFull { .. }) | Self::MemoryLimit { .. } => true,
            _ => false,
        }
    }

    pub(super) fn io(op: &'static str) -> impl Fn(io::Error) -> Self {
        move |error| Self::Io { op, error }
    }
}

impl From<ApiError> for BackupError {
    fn from(ApiError(code, message): ApiError) -> Self {
        Self::Node { code, message }
    }
}

impl From<node::Error> for BackupError {
    fn from(error: node::Error) -> Self {
        ApiError::from(error).into()
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        let code = match &error {
            BackupError::Node { code, .. } => *code,
            BackupError::NoSnapshot { .. } | BackupError::NoRepository { .. } => {
                ErrorCode::NotFound
            }
            BackupError::AmbiguousVolume { .. } => ErrorCode::InvalidRequest,
            BackupError::NotGranted { .. } => ErrorCode::Forbidden,
            BackupError::NoSpace(_) => ErrorCode::InsufficientStorage,
            BackupError::Io { .. } => ErrorCode::Internal,
            BackupError::WrongPassword { .. }
            | BackupError::Storage { .. }
            | BackupError::Restic { .. } => ErrorCode::UpstreamFailed,
            _ => ErrorCode::Conflict,
        };
        Self::new(code, error)
    }
}
