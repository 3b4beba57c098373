//! Consistent reads: of volumes that nobody writes to, or of a snapshot.

use crate::node::volume_error::{PAUSED_BYTES_MAX, PAUSED_ENTRIES_MAX};
use std::path::PathBuf;
use std::sync::Arc;

use records::storage_class::Protocol;
use storage::reserve;
use storage::volumes::block::{self, DiskSnapshot};
use storage::volumes::{Draft, SnapshotError};

use super::guard::{Guard, Reader, Tolerance};
use super::view::{Files, View};
use super::{Error, NoSnapshot, Storage, Volume};
use crate::boxed::blocking;
use crate::node::command::{BeginExport, UnlockFiles};
use crate::node::volume_error::Conflict;
use crate::node::{self, Cluster, LocalPods, Writers};

/// Snapshots that are taken while pods keep starting and ending.
const ATTEMPTS_MAX: usize = 3;

/// The files that pods use.
enum Live {
    Directory(PathBuf),
    Mounted(Arc<Guard>),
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

    async fn live(&self, tolerated: Tolerance) -> Result<Live, Error> {
        Ok(match &self.storage {
            Storage::Directory(home) => Live::Directory(home.clone()),
            Storage::Mounted(mount) => {
                Live::Mounted(Guard::new(&self.core, mount, tolerated).await?)
            }
        })
    }

    async fn in_place(&self, tolerated: Tolerance) -> Result<View, Error> {
        let files = match self.live(tolerated).await? {
            Live::Directory(home) => Files::Directory(home),
            Live::Mounted(guard) => Files::Mounted(guard),
        };
        Ok(View { files, pause: None })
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
        if !self.has_room_for_block_snapshot().await?
            && let Live::Directory(home) = self.snapshot_source().await?
        {
            let state = self.base();
            let checked = blocking(move || Draft::check(&state, &home, None)).await?;
            checked.map_err(|error| self.inconsistent(error))?;
        }
        Ok(())
    }

    async fn snapshot_source(&self) -> Result<Live, Error> {
        self.cgroups().await?;
        let files = self.live(Tolerance::LocalWriters).await.map_err(|error| match error {
            Error::Conflict(Conflict::Pod { node }) => {
                self.inconsistent(NoSnapshot::SeveralNodes { node })
            }
            error => error,
        })?;
        if let Live::Mounted(guard) = &files {
            let usage = self.usage().await?;
            let is_small =
                usage.used_bytes <= PAUSED_BYTES_MAX && usage.entries <= PAUSED_ENTRIES_MAX;
            if !guard.mount.is_block() && !is_small {
                return Err(self.inconsistent(NoSnapshot::TooLarge));
            }
            let room = reserve::check(&self.base(), usage.used_bytes);
            room.map_err(|shortage| self.inconsistent(SnapshotError::NoRoom(shortage)))?;
        }
        Ok(files)
    }

    /// Whether it is on a device of which the kernel can take snapshots.
    pub(crate) fn has_block_snapshots(&self) -> bool {
        match &self.storage {
            Storage::Directory(home) => DiskSnapshot::covers(&self.base(), home),
            Storage::Mounted(mount) => matches!(mount.volume.class.check(), Ok(Protocol::Drbd)),
        }
    }

    async fn has_room_for_block_snapshot(&self) -> Result<bool, Error> {
        let own = self.clone();
        Ok(blocking(move || own.has_block_snapshots() && block::store_bytes(&own.base()).is_some())
            .await?)
    }

    async fn snapshot(&self, only: Option<&str>) -> Result<View, Error> {
        if self.has_room_for_block_snapshot().await? {
            match self.block_snapshot().await {
                Err(Error::Io(error)) => {
                    tracing::warn!(owner = %self.owner, %error, "the kernel takes no snapshot; copying")
                }
                view => return view,
            }
        }
        self.copy(only).await
    }

    async fn block_snapshot(&self) -> Result<View, Error> {
        let frozen = self.cgroups().await.unwrap_or_default();
        let (state, cgroups) = (self.base(), frozen.clone());
        let (files, mut pause) = match &self.storage {
            Storage::Directory(home) => {
                let (snapshot, pause) =
                    blocking(move || DiskSnapshot::take(&state, &cgroups)).await??;
                let dir = snapshot.path_of(home)?;
                (Files::DiskSnapshot(snapshot, dir), pause)
            }
            Storage::Mounted(mount) => {
                let guard = Guard::new(&self.core, mount, Tolerance::Writers).await?;
                let own = guard.clone();
                let (id, dir, pause) =
                    blocking(move || own.session()?.snapshot(&state, &cgroups)).await??;
                (Files::DeviceSnapshot(guard, id, dir), pause)
            }
        };
        pause.is_complete &= self.has_only_writers(&frozen).await.unwrap_or(false);
        Ok(View { files, pause: Some(pause) })
    }

    /// A pod that has started meanwhile was not frozen.
    async fn has_only_writers(&self, frozen: &[PathBuf]) -> Result<bool, Error> {
        Ok(self.cgroups().await?.iter().all(|cgroup| frozen.contains(cgroup)))
    }

    async fn copy(&self, only: Option<&str>) -> Result<View, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let (state, only) = (self.base(), only.map(str::to_owned));
            let files = self.snapshot_source().await?;
            let draft = blocking(move || match files {
                Live::Directory(home) => Draft::prepare(&state, &home, only.as_deref()),
                Live::Mounted(guard) => {
                    // Mounting takes no part of the pause.
                    guard.session()?;
                    Draft::of(&state, Box::new(Reader(guard.clone())), guard.mount.is_block())
                }
            });
            let draft = draft.await?.map_err(|error| self.inconsistent(error))?;
            let frozen = self.cgroups().await?;
            let (taken, frozen) = blocking(move || (draft.finish(&frozen), frozen)).await?;
            if self.has_only_writers(&frozen).await? {
                let taken = taken.map_err(|error| self.inconsistent(error))?;
                return Ok(View { pause: Some(taken.pause), files: Files::Copy(taken) });
            }
        }
        Err(self.inconsistent(NoSnapshot::WritersChanged))
    }
}
