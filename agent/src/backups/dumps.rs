//! Whether the last dump command of a replicated or network volume has succeeded. Such a volume has
//! no mark, and any node may read it next, so the node that runs the command tells the flock.

use crate::node::backups::dumps::{key, last};
use records::backup::{self, BackupStatus};
use sched::Owner;

use crate::calls::Core;
use crate::error::ApiError;
use crate::node::command::WriteBackupStatus;
use crate::node::{Cluster, backups};

/// Records that the command begins, or that it has succeeded.
pub(crate) async fn note(core: &Core, owner: &Owner, running: bool) -> Result<(), ApiError> {
    let owner = owner.clone();
    let write = core.read(move |cluster: &Cluster| {
        (cluster.sched.kind_of(&owner).is_mounted()
            && !backups::settings(cluster).repository.is_empty())
        .then(|| {
            let after_ms = last(cluster, &owner).map_or(0, |it| it.attempt_ms.saturating_add(1));
            let attempt_ms = cluster.clock.wall_ms().max(after_ms);
            let status = Some(BackupStatus { running, attempt_ms, ..BackupStatus::default() });
            WriteBackupStatus { key: key(cluster.name(), &backup::item_of(&owner)), status }
        })
    });
    match write.await? {
        Some(write) => core.command(write).await,
        None => Ok(()),
    }
}
