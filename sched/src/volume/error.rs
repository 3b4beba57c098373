//! Why a volume cannot be created, placed or moved.

use super::Owner;
use crate::DiskAccount;
use crate::spec::units::show_size;

/// Why a volume cannot be created, placed or moved. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VolumeError {
    /// The app (`ns/app`) has no running spec to place its local volumes by.
    #[error("app {app} is stopped or deleted; run the app before moving its volumes")]
    AppStopped { app: String },
    /// The target that an operator named is not on the roster.
    #[error("node {node} not found; see `quelea node ls`")]
    UnknownNode { node: String },
    /// Placement rejects every target. Each rejection names nodes and their reason.
    #[error("no other node can take {what} ({})", .rejections.join("; "))]
    NoTarget { what: String, rejections: Vec<String> },
    /// No node can hold a new volume.
    #[error("no node can hold new volume {owner} ({})", .rejections.join("; "))]
    NoNode { owner: Owner, rejections: Vec<String> },
    /// The sender does not announce a current copy.
    #[error("node {node} is not known to have a current volume of {owner}; see `quelea volume ls`")]
    NoCurrentCopy { node: String, owner: Owner },
    /// An earlier owner names another successor than the sender.
    #[error(
        "nodes disagree on whether {from} or {other} has the current volume of {owner}; choose \
         one with `quelea volume restore {owner} --from NODE`"
    )]
    Conflict { from: String, other: String, owner: Owner },
    /// The name is taken.
    #[error("volume {owner} already exists on node {node}; see `quelea volume inspect {owner}`")]
    Exists { owner: Owner, node: String },
    /// Another node announced the same volume at the same time. A retry usually finds it.
    #[error(
        "node {node} is creating volume {owner} at the same time; retry. If {node} is gone for \
         good, `quelea volume abandon {owner}` creates the volume elsewhere"
    )]
    Contended { owner: Owner, node: String },
    /// Too few nodes confirmed that the name is free.
    #[error(
        "cannot create volume {owner}: only {agreed} of {voters} nodes confirmed that the name is \
         unused, and a majority must; check `quelea node ls`, then retry"
    )]
    NoMajority { owner: Owner, agreed: usize, voters: usize },
    /// A majority agreed, but too many of its nodes have new logs to rule the volume out.
    #[error(
        "cannot create volume {owner}: node {node} does not answer and may have it, and too many \
         of the other nodes are too new to know; start {node}, then retry. Only if that machine \
         and its volumes are gone for good, run `quelea node forget {node}` instead"
    )]
    MayExist { owner: Owner, node: String },
    /// The node is creating as many volumes as it may.
    #[error("cannot create volume {owner}: node {node} is busy creating other volumes; retry")]
    Busy { owner: Owner, node: String },
    /// A namespace with a disk quota counts volumes by their sizes.
    #[error(
        "volume {owner} needs a size, because its namespace has a disk quota; create it with \
         `quelea volume create {owner} --size SIZE`"
    )]
    SizeRequired { owner: Owner },
    /// The size does not fit the namespace's disk quota.
    #[error(
        "volume {owner} needs {}, but the disk quota of its namespace has only {} left{}; see \
         `quelea flock quota ls`",
        show_size(*.size_bytes),
        show_size(*.free_bytes),
        retained(*.retained_bytes)
    )]
    OverQuota { owner: Owner, size_bytes: u64, free_bytes: u64, retained_bytes: u64 },
    /// An app's scratch volumes, layers, logs and local volumes do not fit it.
    #[error(
        "app {app} needs {} more for its volumes, writable layers and logs, but the disk quota of \
         its namespace has only {} left{}; see `quelea flock quota ls`",
        show_size(*.size_bytes),
        show_size(.account.free_bytes()),
        retained(.account.retained_bytes)
    )]
    AppOverQuota { app: String, size_bytes: u64, account: DiskAccount },
    /// A namespace with a disk quota counts scratch volumes by their sizes.
    #[error(
        "scratch volume {volume} of app {app} needs a `size` (`sizeLimit` in Kubernetes), because \
         its namespace has a disk quota"
    )]
    ScratchSizeRequired { app: String, volume: String },
    /// Retained data has taken a namespace over its disk quota.
    #[error(
        "cannot store more data for {}: the namespace holds {}, and its disk quota is {}{}; see \
         `quelea flock quota ls`",
        .owner.subject(),
        show_size(.account.used_bytes),
        show_size(.account.limit_bytes),
        retained(.account.retained_bytes)
    )]
    QuotaExhausted { owner: Owner, account: DiskAccount },
    #[error(
        "the replicated volume {owner} needs a size from 128Mi to 15Ti, because each copy is a block \
         device; set its `size`"
    )]
    ReplicatedSize { owner: Owner },
    #[error(
        "the replicated volume {owner} needs three live nodes with a state disk, and there are \
         {voters}: two for its copies, and one as the witness, which may be a small machine that \
         runs no pods. Add a node, or leave out `replicas`"
    )]
    TooFewVoters { owner: Owner, voters: usize },
    #[error(
        "the replicated volume {owner} needs two nodes for its copies:\n  {}",
        .rejections.join("\n  ")
    )]
    TooFewCopies { owner: Owner, rejections: Vec<String> },
}

/// The way to free retained data, if there is any.
fn retained(bytes: u64) -> String {
    match bytes {
        0 => String::new(),
        _ => format!(
            " (old copies and unused volumes hold {}: `quelea volume ls` lists them, `quelea \
             volume prune NAME` deletes the copies, and `quelea volume rm NAME --now` a volume)",
            show_size(bytes)
        ),
    }
}
