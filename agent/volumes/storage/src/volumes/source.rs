//! Reads volumes of any kind as a stream. Snapshots, copies and exports are written against this.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use super::archive;
use super::directory::pipe;
use super::mounted::StoredIds;
use super::receive::receive;
use super::send::{PassSummary, Sender};

/// Takes the pieces of a stream.
pub type Sink<'a> = dyn FnMut(Vec<u8>) -> io::Result<()> + 'a;

/// What a [`Source`] is to produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stream {
    /// What has changed since the previous pass, while programs may write.
    EarlyPass,
    /// The same while none does. No pass follows.
    LastPass,
    /// A tar of the source's one volume.
    Tar,
}

/// The files of one or more volumes, with the owners that containers see.
pub trait Source: Send {
    /// # Errors
    /// Reading fails, or `sink` does. The stream then lacks its end.
    fn read(&mut self, stream: Stream, sink: &mut Sink<'_>) -> io::Result<PassSummary>;

    /// Applies one pass to a directory of volumes, and returns the bytes of file data.
    ///
    /// # Errors
    /// Reading or writing fails.
    fn copy_into(&mut self, pass: Stream, dir: &Path) -> io::Result<u64> {
        pipe(&mut |sink| self.read(pass, sink), &|stream| receive(dir, stream))
    }
}

/// A source whose stream breaks off once the flag is set.
pub struct Cancellable(pub Box<dyn Source>, pub Arc<AtomicBool>);

impl Source for Cancellable {
    fn read(&mut self, stream: Stream, sink: &mut Sink<'_>) -> io::Result<PassSummary> {
        self.0.read(stream, &mut |piece| match self.1.load(Ordering::Relaxed) {
            true => Err(io::Error::other("the copy was cancelled, because its command has ended")),
            false => sink(piece),
        })
    }
}

/// Files that this process reads by itself.
#[derive(Debug)]
pub struct Directory {
    dir: PathBuf,
    /// The root of a tar.
    volume: Option<PathBuf>,
    ids: Option<StoredIds>,
    sender: Sender,
}

impl Directory {
    /// One or all of the volumes in `dir`.
    #[must_use]
    pub fn new(dir: &Path, only: Option<&str>) -> Self {
        let (volume, sender) = (only.map(|name| dir.join(name)), Sender::of(only.map(Into::into)));
        Self { dir: dir.to_owned(), volume, ids: None, sender }
    }

    /// The volume `name`, which is mounted at `dir`.
    #[must_use]
    pub fn mounted(dir: &Path, name: &str, ids: StoredIds) -> Self {
        let sender = Sender::of_mount(name, ids);
        Self { dir: dir.to_owned(), volume: Some(dir.to_owned()), ids: Some(ids), sender }
    }

    /// Has each pass read only the blocks that were written. `beside` is on the same disk.
    pub(super) fn follow_writes(&mut self, beside: &Path) -> io::Result<()> {
        self.sender.writes = Some(blockdev::writes::WriteLog::start(beside)?);
        Ok(())
    }

    /// Reads a mounted volume from another mount point.
    pub fn relocate(&mut self, dir: &Path) {
        (self.dir, self.volume) = (dir.to_owned(), Some(dir.to_owned()));
    }
}

impl Source for Directory {
    fn read(&mut self, stream: Stream, sink: &mut Sink<'_>) -> io::Result<PassSummary> {
        match stream {
            Stream::EarlyPass => self.sender.pass(&self.dir, false, sink),
            Stream::LastPass => {
                self.sender.prepare_last_pass(crate::disk::file_system(&self.dir)?.in_memory);
                self.sender.pass(&self.dir, true, sink)
            }
            Stream::Tar => {
                let root = self.volume.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
                archive::export(root, self.ids, &mut SinkWriter(sink))?;
                Ok(PassSummary::default())
            }
        }
    }
}

struct SinkWriter<'a, 'b>(&'a mut Sink<'b>);

impl Write for SinkWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.0)(bytes.to_vec()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
