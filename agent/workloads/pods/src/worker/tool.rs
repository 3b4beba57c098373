//! The root file systems of debug sessions.

use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use imagefs::{Image, Upper};

use super::Worker;
use crate::Failure;

/// A tool writes to memory, so that it also works on a full disk.
const WRITABLE_BYTES: u64 = 256 << 20;

impl Worker {
    /// Mounts an image below `dir`, for the root of a user namespace or of the node.
    pub fn mount_tool(
        &mut self,
        digest: &str,
        dir: &Path,
        userns: Option<BorrowedFd<'_>>,
    ) -> Result<(Image, PathBuf), Failure> {
        let (image, upper) = (self.image(digest)?, Upper::Tmpfs { size_bytes: WRITABLE_BYTES });
        // Otherwise the image is merely collected earlier.
        let _ = self.store.mark_used(&image.record.manifest_digest);
        let root = self.mounts.assemble(&self.store, &image, dir, upper, userns);
        Ok((image, root.map_err(Failure::retryable)?.path))
    }

    /// Kills what is left of a session, and unmounts its image.
    pub fn remove_tool(&mut self, dir: &Path, cgroup: Option<&Path>) {
        if let Some(Err(error)) = cgroup.map(containers::cgroup::clear) {
            tracing::warn!(%error, "cannot end the processes of a debug session");
        }
        match self.mounts.release(dir) {
            Ok(()) => drop(std::fs::remove_dir(dir)),
            Err(error) => tracing::warn!(%error, "cannot unmount the image of a debug session"),
        }
    }
}
