//! Which node takes up an item that any node can do: the flock's state, the retention, and a
//! network volume that no pod mounts. No IO.
//!
//! The status records decide, so all nodes agree. An item passes to the next node in rank while a
//! node's last attempt has failed or its next one is late, and returns when that node succeeds.

use compact::BTreeMap;
use records::backup::{BackupSettings, BackupStatus, FLOCK};
use tasks::duty::{Duty, Outcome};

use crate::node::backups::Item;

/// The nodes that try an item. If they all fail, the cause is hardly with the nodes.
pub(crate) const NODES_MAX: usize = 3;
/// A backup is late after half a period, but no sooner than this.
const SLACK_MIN_MS: u64 = 120_000;

/// The item with its node. `statuses` has those of this item, by node.
pub(crate) fn assign(
    settings: &BackupSettings,
    name: String,
    ranking: &Duty<'_>,
    mut statuses: BTreeMap<String, BackupStatus>,
    now_ms: u64,
) -> Item {
    let of = |node: &str| statuses.get(node).cloned().unwrap_or_default();
    let (node, others) = ranking.holder(&|node| outcome(settings, &of(node), now_ms)).unzip();
    let passed_over = others.into_iter().flatten().map(|it| (it.to_owned(), of(it))).collect();
    let status = node.and_then(|node| statuses.remove(node)).unwrap_or_default();
    let earlier = statuses.into_values().max_by_key(|status| status.good_ms);
    Item { name, node: node.map(str::to_owned), status, earlier, passed_over, ..Item::default() }
}

fn outcome(settings: &BackupSettings, status: &BackupStatus, now_ms: u64) -> Outcome {
    let due_ms = match status.running {
        // The other items take as long as their data is large.
        true => (status.item == FLOCK).then_some(status.attempt_ms),
        false => (status.good_ms > 0).then_some(status.good_ms.saturating_add(settings.every_ms)),
    };
    let late_ms = due_ms.map_or(0, |due_ms| now_ms.saturating_sub(due_ms.max(settings.since_ms)));
    match status.error.is_empty() {
        true if late_ms < SLACK_MIN_MS.max(settings.every_ms / 2) => Outcome::Good,
        false if status.request < settings.request => Outcome::Retry,
        _ => Outcome::Bad,
    }
}

/// Puts an item on the schedule of a node that was passed over. An operator's request is left to
/// the node that has the item.
pub(crate) fn keep_trying(settings: &BackupSettings, item: &mut Item, node: &str) {
    if let Some((node, status)) = item.passed_over.iter().find(|(name, _)| name == node) {
        item.node = Some(node.clone());
        item.status = BackupStatus { request: settings.request, ..status.clone() };
    }
}

#[cfg(test)]
mod tests;
