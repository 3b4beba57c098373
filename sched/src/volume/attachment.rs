//! Which node may mount a network volume that allows only one.
//!
//! A node *attaches* such a volume by the same poll that [creates](super::creation) one on a disk,
//! and announces it for as long as one of its pods uses it. So two nodes never both have it, unless
//! its server or its voters can fence: then a lost node is outbid with a higher epoch.

use std::cmp::Reverse;

use super::Owner;
use crate::spec::NetworkAccess;
use crate::view::View;

impl View {
    /// Whether another node may take a volume from this one.
    fn can_be_fenced(&self, name: &str, access: NetworkAccess) -> bool {
        let Some(node) = self.nodes.get(name) else { return false };
        let restarts = node.stays_until_us().is_some_and(|until_us| self.now_us < until_us);
        access != NetworkAccess::SingleNode && !node.live() && !restarts
    }

    /// The node that has a volume or is about to; `None` if any node may attach it.
    pub(crate) fn attached(&self, owner: &Owner, access: NetworkAccess) -> Option<&str> {
        let rivals = self.intents(owner).filter(|(node, _)| !self.can_be_fenced(node, access));
        let best = rivals.max_by_key(|(node, intent)| {
            (self.has_attached(node, owner.hash()).is_some(), intent.epoch, Reverse(*node))
        });
        best.map(|(node, _)| node)
    }

    /// The epoch with which a node has attached a volume.
    pub(crate) fn has_attached(&self, node: &str, volume: u64) -> Option<u64> {
        Some(self.nodes.get(node)?.record.as_ref()?.attached.get(&volume)?.epoch)
    }

    /// The epoch with which to attach a volume: above those of the nodes that can be fenced.
    pub(crate) fn attachment_epoch(&self, owner: &Owner, access: NetworkAccess) -> u64 {
        let lost = self.intents(owner).filter(|(node, _)| self.can_be_fenced(node, access));
        lost.map(|(_, intent)| intent.epoch).max().unwrap_or(0).saturating_add(1)
    }
}
