//! Consistent reads: of volumes that nobody writes to, or of a snapshot.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pods::network_volumes::NetworkVolume;
use storage::reserve;
use storage::volumes::source::{Directory, Source};
use storage::volumes::{Draft, Snapshot, SnapshotError};

use super::error::Conflict;
use super::guard::{Guard, Reader, Tolerance};
use super::{Error, NoSnapshot, Storage, Volume, blocking};
use crate::node::command::{BeginExport, UnlockFiles};
use crate::node::{self, Cluster, LocalPods, Writers};

/// Snapshots that are taken while pods keep starting and ending.
const ATTEMPTS_MAX: usize = 3;
/// What a file server can be expected to send within the longest pause. Its files' times may lag
/// behind their contents, so nothing can be copied ahead.
pub(super) const PAUSED_BYTES_MAX: u64 = 128 << 20;
pub(super) const PAUSED_ENTRIES_MAX: u64 = 1000;

/// Volumes in a state that can be read. Dropping a snapshot may block for a moment.
pub(crate) struct View {
    files: Files,
    /// Set if it holds the files.
    snapshot: Option<Snapshot>,
}

enum Files {
    Directory(PathBuf),
    Mounted(Arc<Guard>),
}

/// Where another program finds the files of a [`View`].
pub(crate) enum Place<'a> {
    /// The directory that has the volumes.
    Directory(&'a Path),
    Mount(&'a NetworkVolume),
}

impl View {
    /// One or all of the volumes. It is valid as long as the view, and is read once.
    pub(crate) fn source(&self, only: Option<&str>) -> Box<dyn Source> {
        match &self.files {
            Files::Directory(dir) => Box::new(Directory::new(dir, only)),
            Files::Mounted(guard) => Box::new(Reader(guard.clone())),
        }
    }

    /// What is read there counts only if [`Self::check`] succeeds afterwards.
    pub(crate) fn place(&self) -> Place<'_> {
        match &self.files {
            Files::Directory(dir) => Place::Directory(dir),
            Files::Mounted(guard) => Place::Mount(&guard.mount.volume),
        }
    }

    /// Fails once a pod has spoilt the view, or needs the volume on another node.
    pub(crate) async fn check(&self) -> Result<(), Error> {
        match &self.files {
            Files::Mounted(guard) => guard.check().await,
            Files::Directory(_) => Ok(()),
        }
    }

    /// How long the pods were paused; `None` unless it is a snapshot.
    pub(crate) fn pause(&self) -> Option<Duration> {
        self.snapshot.as_ref().map(|snapshot| snapshot.pause)
    }
}

impl Volume {
    /// Keeps other operations away until [`Self::unlock`]. Returns whether pods write to it.
    pub(crate) async fn lock_for_read(&self, to: &str) -> Result<Result<bool, node::Error>, Error> {
        let begun = self.core.command(BeginExport { owner: self.owner.clone(), to: to.into() });
        Ok(begun.await?.map(|target| target.writers.is_some()))
    }

    pub(crate) async fn unlock(&self) {
        // Locks end with the agent.
        let _ = self.core.command(UnlockFiles { owner: self.owner.clone(), new: None }).await;
    }

    /// A consistent view of one or all of the locked volumes.
    pub(crate) async fn read(&self, only: Option<&str>, has_writers: bool) -> Result<View, Error> {
        match has_writers {
            true => Box::pin(self.snapshot(only)).await,
            false => self.in_place(Tolerance::Readers).await,
        }
    }

    /// The files as they are, while pods may write: after a dump, or by the operator's choice.
    pub(crate) async fn read_live(&self) -> Result<View, Error> {
        self.in_place(Tolerance::Writers).await
    }

    async fn in_place(&self, tolerated: Tolerance) -> Result<View, Error> {
        let files = match &self.storage {
            Storage::Directory(home) => Files::Directory(home.clone()),
            Storage::Mounted(mount) => {
                Files::Mounted(Guard::new(&self.core, mount, tolerated).await?)
            }
        };
        Ok(View { files, snapshot: None })
    }

    fn inconsistent(&self, cause: impl Into<NoSnapshot>) -> Error {
        Error::Inconsistent { owner: self.owner.clone(), cause: cause.into() }
    }

    /// The cgroups of the pods here that write to it.
    async fn cgroups(&self) -> Result<Vec<PathBuf>, Error> {
        let owner = self.owner.clone();
        let read = move |cluster: &Cluster, pods: &LocalPods| Writers::of(&owner, cluster, pods);
        let cgroups = self.core.read(read).await?.map_or(Some(Vec::new()), |it| it.cgroups);
        cgroups.ok_or_else(|| self.inconsistent(NoSnapshot::NoCgroups))
    }

    /// Fails if a snapshot is known to be impossible. It pauses nothing.
    pub(crate) async fn check_snapshot(&self) -> Result<(), Error> {
        if let Files::Directory(home) = self.snapshot_source().await? {
            let state = self.state.clone();
            let checked = blocking(move || Draft::check(&state, &home, None)).await?;
            checked.map_err(|error| self.inconsistent(error))?;
        }
        Ok(())
    }

    async fn snapshot_source(&self) -> Result<Files, Error> {
        self.cgroups().await?;
        let View { files, .. } =
            self.in_place(Tolerance::LocalWriters).await.map_err(|error| match error {
                Error::Conflict(Conflict::Pod { node }) => {
                    self.inconsistent(NoSnapshot::SeveralNodes { node })
                }
                error => error,
            })?;
        if let Files::Mounted(guard) = &files {
            let usage = self.usage().await?;
            let is_small =
                usage.used_bytes <= PAUSED_BYTES_MAX && usage.entries <= PAUSED_ENTRIES_MAX;
            if !guard.mount.is_block() && !is_small {
                return Err(self.inconsistent(NoSnapshot::TooLarge));
            }
            let room = reserve::check(&self.state, usage.used_bytes);
            room.map_err(|shortage| self.inconsistent(SnapshotError::NoRoom(shortage)))?;
        }
        Ok(files)
    }

    async fn snapshot(&self, only: Option<&str>) -> Result<View, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let (state, only) = (self.state.clone(), only.map(str::to_owned));
            let files = self.snapshot_source().await?;
            let draft = blocking(move || match files {
                Files::Directory(home) => Draft::prepare(&state, &home, only.as_deref()),
                Files::Mounted(guard) => {
                    // Mounting takes no part of the pause.
                    guard.session()?;
                    Draft::of(&state, Box::new(Reader(guard.clone())), guard.mount.is_block())
                }
            });
            let draft = draft.await?.map_err(|error| self.inconsistent(error))?;
            let frozen = self.cgroups().await?;
            let (taken, frozen) = blocking(move || (draft.finish(&frozen), frozen)).await?;
            // A pod that started meanwhile was not frozen.
            if self.cgroups().await?.iter().all(|cgroup| frozen.contains(cgroup)) {
                let taken = taken.map_err(|error| self.inconsistent(error))?;
                return Ok(View {
                    files: Files::Directory(taken.dir().into()),
                    snapshot: Some(taken),
                });
            }
        }
        Err(self.inconsistent(NoSnapshot::WritersChanged))
    }
}
