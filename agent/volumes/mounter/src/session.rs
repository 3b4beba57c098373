//! A volume that is mounted for one operation of the agent.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::{Mutex, PoisonError};

use blockdev::snapshot::SnapshotId;
use storage::disk::VolumeUsage;
use storage::volumes::send::PassSummary;
use storage::volumes::source::{Sink, Stream};
use storage::volumes::{Pause, block};

use crate::child::{self, Pipes};
use crate::helper::{Answer, Request};
use crate::{Error, Mounts, Restore, RestoreStep, Share, mount};

/// A helper with its own mount of a volume. Errors name the server and the cause. All methods may
/// block, but dropping it does not.
pub struct Session {
    mounts: Mounts,
    subject: String,
    pipes: Mutex<Pipes>,
    /// `None` once it is closed.
    child: Mutex<Option<Child>>,
}

impl Session {
    /// Mounts the volume `name`. `run` is the node's runtime directory.
    pub fn open(run: &Path, mut share: Share, name: &str) -> io::Result<Self> {
        if share.protocol == records::storage_class::Protocol::Smb {
            // Cached attributes count one link for every file, so a copy would lose hard links.
            let timeouts = ["actimeo=", "acregmax=", "acdirmax="];
            share.options.retain(|option| !timeouts.iter().any(|key| option.starts_with(key)));
            share.options.extend(["actimeo=0", "nolease", "nohandlecache"].map(String::from));
        }
        let (child, pipes) = child::start().map_err(io::Error::other)?;
        let (pipes, child) = (Mutex::new(pipes), Mutex::new(Some(child)));
        let session =
            Self { mounts: Mounts::temporary(run), subject: share.subject(), pipes, child };
        session.call(&Request::Open(share, name.to_owned()), &mut |_| Ok(())).map(|_| session)
    }

    fn call(&self, request: &Request, sink: &mut Sink<'_>) -> io::Result<Answer> {
        let mut pipes = self.pipes.lock().unwrap_or_else(PoisonError::into_inner);
        let reply = pipes.call(&self.mounts, request, sink);
        // A late reply must not pass for that of the next request.
        if matches!(reply, Err(_) | Ok(Err(crate::Cause::NoAnswer))) {
            self.abort();
        }
        reply?.map_err(|cause| io::Error::other(Error { subject: self.subject.clone(), cause }))
    }

    /// See [`storage::volumes::source::Source::read`].
    pub fn read(&self, stream: Stream, sink: &mut Sink<'_>) -> io::Result<PassSummary> {
        let read = self.call(&Request::Read(stream), sink)?.usage;
        Ok(PassSummary { bytes: read.used_bytes, entries: read.entries })
    }

    /// Has the kernel take a snapshot of a replicated volume while these cgroups pause, and returns
    /// its mount point. It lasts as long as the session, which is of no use after an error.
    pub fn snapshot(
        &self,
        state: &Path,
        cgroups: &[PathBuf],
    ) -> io::Result<(SnapshotId, PathBuf, Pause)> {
        let mut run =
            |step| self.call(&Request::Snapshot(step, state.into()), &mut |_| Ok(())).map(drop);
        let (id, dir) = self.mounts.snapshot();
        Ok((id, dir, block::take(cgroups, &mut run)?))
    }

    pub fn usage(&self) -> io::Result<VolumeUsage> {
        Ok(self.call(&Request::Measure { name: mount::TEMPORARY.into() }, &mut |_| Ok(()))?.usage)
    }

    /// Runs one step of the replacement of its files.
    pub fn restore(&self, files: &Restore, step: RestoreStep) -> io::Result<()> {
        self.call(&Request::Restore(files.clone(), step), &mut |_| Ok(())).map(drop)
    }

    /// Returns false if the helper was ended before.
    fn end_helper(&self) -> bool {
        let child = self.child.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(mut child) = child else { return false };
        let _ = child.kill();
        child::reap(child);
        true
    }

    /// Unmounts the volume, so that another node can have it. A later agent removes what is left.
    pub fn close(&self) {
        if self.end_helper() {
            let _ = self.mounts.release(&[]);
        }
    }

    /// Like [`Self::close`], without waiting. A call on another thread fails.
    pub fn abort(&self) {
        if self.end_helper() {
            self.mounts.release_later();
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.abort();
    }
}
