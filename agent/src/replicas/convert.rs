//! Copies a volume's directory into the first copy of a replicated volume. The source
//! stays as it is until an operator signs the result.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use initd::machine::disk;
use rand::Rng as _;
use replication::Layout;
use rustix::mount::{MountFlags, UnmountFlags};
use sched::Owner;
use storage::volumes::archive::{self, ImportError};

use super::Memberships;
use super::file::{self, KEY_BYTES, MemberFile, OnDisk as _};

/// The mount point of the replicated side.
const MOUNT: &str = "volume";

/// Why a conversion has failed. The volume is unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConversionError {
    #[error(transparent)]
    Device(#[from] drbd::Error),
    #[error("cannot copy its files: {0}; check that they fit its size and the node's disk")]
    Copy(#[from] ImportError),
}

impl Memberships {
    /// Creates a replica set with the files of `from`, for a record of this epoch. Returns its id.
    pub(crate) fn replicate(
        self: &Arc<Self>,
        (owner, epoch): (&Owner, u64),
        from: &Path,
        size_bytes: u64,
    ) -> Result<u64, ConversionError> {
        let failed = drbd::Error::of("create its first copy");
        let (host, set) = (self.host().map_err(&failed)?, rand::random::<u64>().max(1));
        let (bytes, mut key) = (drbd::stored_bytes(size_bytes), vec![0; KEY_BYTES]);
        rand::rng().fill_bytes(&mut key);
        let created =
            self.create(set, (owner, epoch), key, |me| Layout::first(me.clone(), 1, bytes));
        let (file, dir) = (created.map_err(&failed)?, file::dir(&host.state, set));
        let fill = || {
            MemberFile { is_draft: true, ..file.clone() }.store(&dir).map_err(&failed)?;
            let stack = file.stack(&host.state, &host.run, set);
            let mut stack = stack.ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))?;
            super::place::renew(host, set, owner, &mut stack).map_err(&failed)?;
            stack.create(1, bytes, None)?;
            stack.fill(|device| {
                format_and_copy(device, from, &host.run.join(format!("convert/{set}")))
            })??;
            Ok(file.store(&dir).map_err(&failed)?)
        };
        fill().inspect_err(|_: &ConversionError| drop(file::remove(&dir)))?;
        self.spawn(set, file);
        Ok(set)
    }
}

fn format_and_copy(device: &Path, from: &Path, parent: &Path) -> Result<(), ConversionError> {
    let (failed, target) = (drbd::Error::of("make its file system"), parent.join(MOUNT));
    disk::format_new_volume(device).and_then(|()| fs::create_dir_all(&target)).map_err(&failed)?;
    let mounted = rustix::mount::mount(device, &target, "ext4", MountFlags::NODEV, c"");
    mounted.map_err(|errno| failed(errno.into()))?;
    let copy = || {
        // PostgreSQL refuses a directory with this in it.
        let prepared = fs::remove_dir(target.join("lost+found"));
        prepared.and_then(|()| disk::grow_volume(device, &target)).map_err(&failed)?;
        archive::copy(from, parent, MOUNT)?;
        let synced = fs::File::open(&target).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
        Ok(synced.map_err(&failed)?)
    };
    let copied = copy();
    rustix::mount::unmount(&target, UnmountFlags::DETACH).map_err(|errno| failed(errno.into()))?;
    let _ = fs::remove_dir(&target).and_then(|()| fs::remove_dir(parent));
    copied
}
