//! Why a command stops.

use sched::{Owner, VolumeError};

/// A command's own reason to stop. Nothing is signed, unless the variant says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(
        "no volume {0}; see `quelea volume ls`. For the local volumes of a replica, write \
         APP.SLOT, such as {0}.0"
    )]
    NotFound(Owner),
    #[error("cannot read the volume's settings; upgrade `quelea` to the nodes' version")]
    Unreadable(#[source] sched::Error),
    #[error(
        "volume {0} was restored, replaced or deleted in the meantime; check it with \
         `quelea volume inspect {0}`, then try again"
    )]
    Superseded(Owner),
    #[error("volume {0} is being changed by other operators at the same time; try again")]
    Contended(Owner),
    #[error("volume {0} was deleted a moment ago; run the command again to create it anew")]
    JustDeleted(Owner),
    #[error("no node can hold volume {0}")]
    NoNode(Owner),
    #[error(
        "no single node has the current data of volume {0}: it is being moved, its pool is \
         offline, or it was lost; see `quelea volume inspect {0}`"
    )]
    NoHolder(Owner),
    /// The deletion or conversion is signed.
    #[error("volume {owner} is deleted, but node {node} still has its data")]
    DataLeft { owner: Owner, node: String },
    /// The record is signed, and the nodes keep working on it.
    #[error("volume {owner} {what} yet; see `quelea volume inspect {owner}`")]
    Late { owner: Owner, what: String },
    #[error("volume {owner} is unavailable: {reason}")]
    Unavailable { owner: Owner, reason: String },
    #[error(
        "cannot convert volume {owner} while {apps} may use it; set `replicas` in its spec, and \
         run that"
    )]
    InUse { owner: Owner, apps: String },
    #[error("cannot repair volume {owner} while {apps} may use it; `quelea stop` its apps")]
    RepairInUse { owner: Owner, apps: String },
    #[error("a repair of volume {owner} could spread the damage of one copy: {finding}")]
    CopiesDiffer { owner: Owner, finding: String },
    #[error(transparent)]
    Unsupported(#[from] sched::volume::SupportError),
    #[error(transparent)]
    Invalid(Box<VolumeError>),
    #[error("volume {0} has no second copy to move to; see `quelea volume inspect {0}`")]
    NoSecondCopy(Owner),
    #[error(
        "the replicated volume {owner} can move only to its other copy, on {node}. A copy follows \
         the `[place]` rules of its apps: change those to bring one to another node"
    )]
    OtherTarget { owner: Owner, node: String },
    #[error("cannot move volume {owner}: its copy on {node} is {state}")]
    TargetBehind { owner: Owner, node: String, state: String },
    #[error("name the copy of volume {0} to continue with: --from NODE")]
    NeedsNode(Owner),
    #[error(
        "node {node} has no usable copy of volume {owner}; see `quelea volume inspect {owner}`"
    )]
    NoUsableCopy { owner: Owner, node: String },
    /// The override was signed and is undone.
    #[error(
        "volume {owner} keeps its copies: the one on {node} has become incomplete, probably because \
         it is being synchronised from the other; see `quelea volume inspect {owner}`"
    )]
    Incomplete { owner: Owner, node: String },
    #[error(
        "volume {0} is healthy; `quelea volume move {0}` switches to its other copy, and --kept NUMBER \
         restores an older one from `quelea volume ls`"
    )]
    Healthy(Owner),
    #[error(
        "a retired copy cannot replace volume {0} now; stop its apps, and if it is not replicated, \
         delete it with `quelea volume rm {0}`, which keeps its data"
    )]
    Occupied(Owner),
    #[error("{loss}, then repeat the command with --force")]
    NeedsForce { loss: String },
    /// Its deletion is signed again.
    #[error("no live node has a copy of volume {0} any more, so it stays deleted")]
    Purged(Owner),
}
