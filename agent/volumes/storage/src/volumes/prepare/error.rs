//! Why a pod cannot mount its volumes.

use std::io;
use std::path::PathBuf;

use crate::volumes::{Error, Owner};

/// A pod's volumes are not ready. Their data is unchanged, and a later attempt may succeed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MountError {
    /// A local volume cannot be created, or a volume cannot be filled or limited.
    #[error(transparent)]
    Volume(#[from] Error),
    /// The directory of a named volume is gone. Pods never create one.
    #[error(
        "volume {owner} is missing from this node's disk ({} does not exist); put the directory \
         back, or restore a copy with `quelea volume restore {owner}`",
        .dir.display()
    )]
    Missing { owner: Owner, dir: PathBuf },
    /// The named volume was handed over to another node.
    #[error("volume {owner} was moved to {to}; the pod will start there")]
    Moved { owner: Owner, to: String },
    /// The directory of a named volume holds something other than its live files.
    #[error(
        "this node's copy of volume {owner} is not the current one; see `quelea volume inspect \
         {owner}`"
    )]
    NotCurrent { owner: Owner },
    /// A named volume has taken over the files of this local one.
    #[error(
        "the data of local volume {volume} is now in the named volume {named}; run the app's \
         Compose or Kubernetes file again, or mount that volume with `kind = \"named\"` and \
         `source = \"{named}\"`"
    )]
    Adopted { volume: String, named: String },
    /// `fs_group` cannot be applied to all files. The next attempt starts over.
    #[error("cannot give group {group} (`fs_group`) access to volume {volume}: {error}")]
    Group { volume: String, group: u32, error: std::io::Error },
    /// The directory of a scratch volume cannot be created or limited.
    #[error("cannot create scratch volume {volume}: {error}")]
    Scratch { volume: String, error: io::Error },
}
