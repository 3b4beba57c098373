//! The directory of a copy that is on a pool. Keys and votes stay on the state disk, so to the
//! other members a missing pool is a failed disk.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::Path;

use sched::Owner;
use storage::pools::{self, COPY_LINK};

use super::{Host, file};
use crate::node::{Cluster, Volumes};

const DIR: &str = "replicas";

/// Deletes a membership's files on its pool. Those on an offline one go when that is back.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    let link = dir.join(COPY_LINK);
    let Ok(target) = link.read_link() else { return Ok(()) };
    fs::remove_file(link).and_then(|()| File::open(dir)?.sync_all())?;
    let _ = fstree::remove(target);
    Ok(())
}

/// Deletes the copy, and chooses the disk for its next files.
pub(super) fn renew(
    host: &Host,
    set: u64,
    owner: &Owner,
    stack: &mut drbd::Stack,
) -> io::Result<()> {
    let (dir, owner) = (file::dir(&host.state, set), owner.clone());
    let choose = move |volumes: &Volumes, cluster: &Cluster| {
        let class = cluster.sched.volume_record(&owner).and_then(|it| it.class.as_deref());
        volumes.disks(cluster).choose_pool(class).map_err(io::Error::other)
    };
    let pool =
        host.runtime.block_on(host.core.read(choose)).map_err(|it| io::Error::other(it.1))??;
    if drbd::can_hang_in(
        &pool.as_ref().map_or(dir.clone(), |id| pools::online_path(&host.state, id)),
    ) {
        return Err(io::Error::other(sched::volume::replicated::CAN_HANG));
    }
    remove(&dir)?;
    stack.delete().map_err(io::Error::other)?;
    let Some(id) = pool else { return Ok(()) };
    let all = pools::online_path(&host.state, &id).join(DIR);
    let target = all.join(format!("{}.{:016x}", host.node, rand::random::<u64>()));
    // It may exist already.
    let _ = fs::DirBuilder::new().mode(0o700).create(&all);
    fs::create_dir(&target)?;
    target.ancestors().skip(1).take(2).try_for_each(|above| File::open(above)?.sync_all())?;
    symlink(target, dir.join(COPY_LINK)).and_then(|()| File::open(dir)?.sync_all())
}

/// Whether an earlier release may have put the copy on a disk that [`renew`] refuses.
pub(super) fn can_hang(state: &Path, set: u64) -> bool {
    let dir = file::dir(state, set);
    drbd::can_hang_in(&dir.join(COPY_LINK).read_link().unwrap_or(dir))
}

pub(super) fn is_offline(state: &Path, set: u64) -> bool {
    pools::pool_of_copy(state, set).is_some_and(|id| !pools::is_online(state, &id))
}

/// Deletes the copies on a pool that this node has given up while the pool was offline.
pub(crate) fn remove_unused(state: &Path, root: &Path, node: &str) {
    // A node that has lost its state cannot tell.
    let Ok(memberships) = fs::read_dir(state.join(DIR)) else { return };
    let used = Vec::from_iter(
        memberships.flatten().filter_map(|it| it.path().join(COPY_LINK).read_link().ok()),
    );
    for entry in fs::read_dir(root.join(DIR)).into_iter().flatten().flatten() {
        let is_own = entry.path().file_stem().is_some_and(|stem| stem == node);
        if is_own && !used.iter().any(|target| target.ends_with(entry.file_name())) {
            let _ = fstree::remove(entry.path());
        }
    }
}
