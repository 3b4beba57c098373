//! What a backup needs of the volumes on this node.

use storage::volumes::Owner;

use super::{Volumes, Writers, users};
use crate::node::{Cluster, Error, LocalPods, Outbox};

impl Volumes {
    /// Keeps volumes here until they are [unlocked](Self::unlock). Returns `None` if no pod writes
    /// to them; then none starts on them either.
    pub(in crate::node) fn begin_backup(
        &mut self,
        owner: &Owner,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) -> Result<Option<Writers>, Error> {
        let writers =
            self.begin_export(owner, "the backup repository", cluster, pods, out)?.writers;
        if users(owner, pods).next().is_none() {
            // An export keeps pods away from named volumes only.
            self.slots().cancel(owner);
            self.lock(owner, "being backed up", cluster, pods, out)?;
        }
        Ok(writers)
    }
}
