//! The status of the dump commands of replicated and network volumes, which any node may read next.

use records::backup::{self, BackupStatus};
use sched::Owner;

use crate::node::Cluster;

/// The key of a node's status of an item's dumps. It names no repository, so it is no backup's.
pub(crate) fn key(node: &str, item: &str) -> String {
    backup::status_key(node, &format!("dump of {item}"))
}

/// The status of the last command on any node. It is `running` unless that has succeeded.
pub(crate) fn last(cluster: &Cluster, owner: &Owner) -> Option<BackupStatus> {
    let item = backup::item_of(owner);
    let of = |node: &String| {
        BackupStatus::decode(cluster.gossip().get(&key(node, &item))?.body.as_deref()?).ok()
    };
    cluster.nodes.keys().filter_map(of).max_by_key(|status| status.attempt_ms)
}
