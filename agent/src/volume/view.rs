//! Volumes in a state that can be read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blockdev::snapshot::SnapshotId;
use pods::network_volumes::NetworkVolume;
use storage::volumes::block::DiskSnapshot;
use storage::volumes::send::PassSummary;
use storage::volumes::source::{Directory, Sink, Source, Stream};
use storage::volumes::{Pause, Snapshot};

use super::guard::{Guard, Reader};
use crate::node::volume_error::Error;

/// Dropping it may block for a moment.
pub(crate) struct View {
    pub(super) files: Files,
    /// `None` unless it is a snapshot.
    pub(crate) pause: Option<Pause>,
}

pub(super) enum Files {
    Directory(PathBuf),
    Mounted(Arc<Guard>),
    Copy(Snapshot),
    /// With the directory in it that has the volumes.
    DiskSnapshot(DiskSnapshot, PathBuf),
    /// The guard's session has it mounted at this path, and reads from it.
    DeviceSnapshot(Arc<Guard>, SnapshotId, PathBuf),
}

/// Where another program finds the files of a [`View`].
pub(crate) enum Place<'a> {
    /// The directory that has the volumes.
    Directory(&'a Path),
    Mount(&'a NetworkVolume),
    /// The one volume. Any access to it can block.
    MountPoint(&'a Path),
}

impl View {
    /// One or all of the volumes. It is valid as long as the view, and is read once.
    pub(crate) fn source(&self, only: Option<&str>) -> Box<dyn Source> {
        let source: Box<dyn Source> = match &self.files {
            Files::Directory(dir) | Files::DiskSnapshot(_, dir) => {
                Box::new(Directory::new(dir, only))
            }
            Files::Copy(copy) => Box::new(Directory::new(copy.dir(), only)),
            Files::Mounted(guard) | Files::DeviceSnapshot(guard, ..) => {
                Box::new(Reader(guard.clone()))
            }
        };
        match self.block_snapshot() {
            Some(id) => Box::new(SnapshotReader(source, id.clone())),
            None => source,
        }
    }

    /// What is read there counts only if [`Self::check`] succeeds afterwards.
    pub(crate) fn place(&self) -> Place<'_> {
        match &self.files {
            Files::Directory(dir) | Files::DiskSnapshot(_, dir) => Place::Directory(dir),
            Files::Copy(copy) => Place::Directory(copy.dir()),
            Files::Mounted(guard) => Place::Mount(&guard.mount.volume),
            Files::DeviceSnapshot(.., dir) => Place::MountPoint(dir),
        }
    }

    fn block_snapshot(&self) -> Option<&SnapshotId> {
        match &self.files {
            Files::DiskSnapshot(DiskSnapshot { id, .. }, _) | Files::DeviceSnapshot(_, id, _) => {
                Some(id)
            }
            _ => None,
        }
    }

    /// Fails once pods have spoilt the view, or need the volume on another node.
    pub(crate) async fn check(&self) -> Result<(), Error> {
        if let Files::Mounted(guard) | Files::DeviceSnapshot(guard, ..) = &self.files {
            guard.check().await?;
        }
        self.block_snapshot().map_or(Ok(()), check_store)
    }
}

fn check_store(id: &SnapshotId) -> Result<(), Error> {
    id.overflow_bytes().map_or(Ok(()), |bytes| Err(Error::SnapshotFull { bytes }))
}

/// A stream gets its end only if the snapshot has lasted.
struct SnapshotReader(Box<dyn Source>, SnapshotId);

impl Source for SnapshotReader {
    fn read(&mut self, stream: Stream, sink: &mut Sink<'_>) -> io::Result<PassSummary> {
        super::guard::read_checked(sink, &mut |sink| self.0.read(stream, sink), &|| {
            check_store(&self.1)
        })
    }
}
