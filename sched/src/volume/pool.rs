//! Pools as the scheduler sees them: a node has its own room for each class.

use super::Owner;
use crate::{NodeRecord, Sched, Spec};

/// A pool of this class also takes the volumes that have none.
pub const DEFAULT_POOL: &str = "default";

impl NodeRecord {
    /// The class of the pools that take a volume; `None` if the state disk does.
    pub(crate) fn pool_for<'a>(&self, class: Option<&'a str>) -> Option<&'a str> {
        class.or(Some(DEFAULT_POOL)).filter(|class| self.pool_bytes.contains_key(*class))
    }

    /// The bytes that it has for a new volume of a class; `None` from older builds.
    #[must_use]
    pub fn room_for(&self, class: Option<&str>) -> Option<u64> {
        self.pool_bytes.get(class.unwrap_or(DEFAULT_POOL)).copied().or(self.volume_bytes)
    }
}

impl Spec {
    /// The class of its local volumes, which share one disk.
    #[must_use]
    pub fn local_class(&self) -> Option<&str> {
        self.volumes.iter().filter(|it| it.is_local()).find_map(|it| it.class.as_deref())
    }
}

impl Sched {
    /// Explains the wait, if a live node has these volumes on a pool that is offline.
    #[must_use]
    pub fn offline_pool(&self, owner: &Owner) -> Option<String> {
        let hash = owner.hash();
        let (node, _) = self.view.nodes.iter().find(|(_, node)| {
            node.live() && node.record.as_ref().is_some_and(|it| it.offline_volumes.contains(&hash))
        })?;
        Some(format!(
            "the pool with {} is offline on {node}; `quelea node pool ls` says why. Put its disk \
             back, or into another node with `quelea node pool import`. If the disk is lost, \
             `quelea backup restore {owner} --list` shows the backups and copies",
            owner.subject()
        ))
    }
}
