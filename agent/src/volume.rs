//! The one interface to volumes of all kinds (ADR 033).
//!
//! | operation | on a directory | on a mounted file system |
//! |---|---|---|
//! | [`Volume::read`] | in place, or from a snapshot | the same, through `quelead netfs` |
//! | [`Volume::replace`] | by one rename | staged inside it, while pods are kept away |
//! | [`usage`] | by the disk scan | by `quelead netfs` |
//!
//! Copies, exports, imports, backups, restores and conversions use these, and not the storage.

mod guard;
mod read;
mod replace;
pub(crate) mod usage;
mod view;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use client::opener::Opener;
use mounter::{Session, Share};
use pods::network_volumes::NetworkVolume;
use records::storage_class::Protocol;
use sched::Owner;
use storage::volumes::mark::{Disk as _, Places, Real};

pub(crate) use self::replace::{OldFiles, staging};
pub(crate) use self::view::{Place, View};
use crate::calls::Core;
use crate::error::ApiError;
pub(crate) use crate::node::volume_error::{Error, NoSnapshot};
use crate::node::{self, Cluster};

/// A named volume of any kind, or the local volumes of a replica, as this node reaches it.
#[derive(Clone)]
pub(crate) struct Volume {
    pub(crate) owner: Owner,
    core: Core,
    /// The node's state directory.
    state: PathBuf,
    storage: Storage,
}

#[derive(Clone)]
enum Storage {
    /// The directory that has the volumes.
    Directory(PathBuf),
    Mounted(Arc<Mount>),
}

/// What it takes to mount a replicated or network volume.
struct Mount {
    volume: NetworkVolume,
    opener: Arc<Opener>,
    /// The node's runtime directory.
    run: PathBuf,
}

impl Mount {
    /// Whether it is a block device: one node has it at a time, and its mounts share one cache.
    fn is_block(&self) -> bool {
        self.volume.class.check().is_ok_and(Protocol::is_block)
    }

    /// May block.
    fn share(&self) -> io::Result<Share> {
        self.volume.share(&self.opener).map_err(io::Error::other)
    }

    /// May block.
    fn session(&self) -> io::Result<Session> {
        Session::open(&self.run, self.share()?, &self.volume.owner.app)
    }
}

impl Volume {
    pub(crate) async fn open(
        core: &Core,
        opener: &Arc<Opener>,
        owner: &Owner,
    ) -> Result<Self, Error> {
        let (own, opener, owner) = (core.patient(), opener.clone(), owner.clone());
        let read = move |cluster: &Cluster| -> Result<Self, ApiError> {
            let (state, run) = (cluster.config.state.clone(), cluster.config.run.clone());
            let storage = match cluster.network_usage(&owner) {
                None => Storage::Directory(Places::of(&state, &owner).home()),
                Some(usage) => {
                    let volume = cluster.network_volume(&owner, &usage.class);
                    let volume = volume.map_err(node::Error::from)?;
                    Storage::Mounted(Arc::new(Mount { volume, opener, run }))
                }
            };
            Ok(Self { owner, core: own, state, storage })
        };
        Ok(core.read(read).await??)
    }

    /// The root of the disk that has its directory, its copies and its snapshots.
    fn base(&self) -> PathBuf {
        storage::pools::base_of(&self.state, &self.owner)
    }

    pub(crate) fn is_mounted(&self) -> bool {
        matches!(self.storage, Storage::Mounted(_))
    }

    /// A named volume's name, or those of a replica's volumes.
    pub(crate) fn names(&self) -> Vec<String> {
        match &self.storage {
            Storage::Directory(home) => {
                Real.names(home).into_iter().filter(|name| !name.starts_with('.')).collect()
            }
            Storage::Mounted(_) => vec![self.owner.app.clone()],
        }
    }
}
