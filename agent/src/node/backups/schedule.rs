//! Which backup is due, and which is late. No IO.

use std::ops::Range;

use records::backup::{BackupSettings, BackupStatus, RETENTION};

use crate::node::backups::Item;

/// A failed backup is tried again after this time, or after its period if that is shorter.
const RETRY_MS: u64 = 300_000;
/// The same after a failure that has cost the app a pause or a dump.
const LATE_RETRY_MS: u64 = 6 * 3_600_000;
/// The retention waits this long for a backup that another node has not begun.
const PATIENCE_MS: u64 = 60_000;

/// The position of the item that `node` takes up next. It must not be running any.
pub(crate) fn next(
    settings: &BackupSettings,
    items: &[Item],
    node: &str,
    is_live: impl Fn(&str) -> bool,
    now_ms: u64,
) -> Option<usize> {
    let waits = |item: &Item| {
        let is_wanted = settings.enabled && !settings.skip.contains(&item.name);
        is_wanted && is_due(settings, &item.status, now_ms)
    };
    let own = items.iter().enumerate().filter(|(_, item)| item.node.as_deref() == Some(node));
    // The longest wait comes first, so that items that keep failing cannot starve the others.
    let (index, item) = own
        .filter(|(_, item)| waits(item))
        .min_by_key(|(_, item)| (item.name == RETENTION, item.status.attempt_ms))?;
    if item.name != RETENTION {
        return Some(index);
    }
    // Pruning needs the repository for itself.
    let own_ms = items.iter().filter(|other| other.node == item.node && other.name != RETENTION);
    let own_ms = own_ms.map(|other| other.status.attempt_ms).max().unwrap_or(0);
    let blocks = |other: &Item| {
        let is_coming = now_ms < own_ms.saturating_add(PATIENCE_MS);
        let is_elsewhere = other.node.as_deref().is_some_and(|own| own != node && is_live(own));
        is_elsewhere && waits(other) && (other.status.running || is_coming)
    };
    (!items.iter().any(blocks)).then_some(index)
}

/// The status with which a node continues the schedule of a volume that has moved to it. Only a
/// backup from the files' time `elsewhere` counts, so no other node can put backups off for long.
pub(crate) fn inherit(
    settings: &BackupSettings,
    own: &BackupStatus,
    earlier: &BackupStatus,
    elsewhere: Range<u64>,
    now_ms: u64,
) -> Option<BackupStatus> {
    let is_good = earlier.error.is_empty() && earlier.request == settings.request;
    let is_last = elsewhere.contains(&earlier.good_ms) && earlier.good_ms > own.attempt_ms;
    (is_good && is_last && !is_due(settings, earlier, now_ms))
        .then(|| BackupStatus { attempt_ms: earlier.good_ms, ..earlier.clone() })
}

fn is_due(settings: &BackupSettings, status: &BackupStatus, now_ms: u64) -> bool {
    // A backup that still counts as running was cut off with its agent.
    if status.running || status.request < settings.request {
        return true;
    }
    let every_ms = settings.every_ms.max(1);
    // The distance counts in both directions, because the clock may have been set back.
    if !status.error.is_empty() {
        let retry_ms = if status.waits_longer { LATE_RETRY_MS } else { RETRY_MS };
        return now_ms.abs_diff(status.attempt_ms) >= retry_ms.min(every_ms);
    }
    match settings.at_minute {
        _ if status.good_ms == 0 => true,
        Some(minute) => {
            let period = |at_ms: u64| at_ms.saturating_sub(u64::from(minute) * 60_000) / every_ms;
            period(now_ms) != period(status.good_ms)
        }
        None => now_ms.abs_diff(status.good_ms) >= every_ms,
    }
}

/// See [`client::types::BackupItem::state`]. A backup is overdue when it is a whole period late.
pub(crate) fn state(
    settings: &BackupSettings,
    item: &Item,
    is_node_live: bool,
    now_ms: u64,
) -> &'static str {
    let status = &item.status;
    let good_ms = match status.good_ms {
        0 => item.earlier.as_ref().map_or(0, |earlier| earlier.good_ms),
        own_ms => own_ms,
    };
    let is_running = status.running && is_node_live;
    let first_ms = if good_ms == 0 && is_running { status.attempt_ms } else { item.created_ms };
    let since_ms = good_ms.max(first_ms).max(settings.since_ms);
    match () {
        () if !settings.enabled => "off",
        () if settings.skip.contains(&item.name) => "skipped",
        () if status.is_partial => "partial",
        // It stays so during a retry, so that its alert does not end and fire again.
        () if !status.error.is_empty() => "failed",
        () if now_ms.saturating_sub(since_ms) / 2 >= settings.every_ms => "overdue",
        () if is_running => "running",
        () if good_ms == 0 => "pending",
        () => "ok",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;
    /// Midnight.
    const START: u64 = 20_000 * DAY;

    fn daily() -> BackupSettings {
        BackupSettings { enabled: true, every_ms: DAY, since_ms: START, ..Default::default() }
    }

    fn item(name: &str, node: &str, good_ms: u64) -> Item {
        let status = BackupStatus { good_ms, attempt_ms: good_ms, ..Default::default() };
        Item { name: name.into(), node: Some(node.into()), status, ..Item::default() }
    }

    fn due<'a>(settings: &BackupSettings, items: &'a [Item], now_ms: u64) -> Option<&'a str> {
        let index = next(settings, items, "n1", |node| node != "dead", now_ms)?;
        Some(&items[index].name)
    }

    #[test]
    fn a_backup_is_due_once_a_period() {
        let items = [item("a/b", "n1", START + 5 * HOUR), item("a/c", "n2", 0)];
        assert_eq!(due(&daily(), &items, START + 28 * HOUR), None);
        assert_eq!(due(&daily(), &items, START + 29 * HOUR), Some("a/b"));
        assert_eq!(due(&daily(), &items, START - DAY), Some("a/b"), "the clock was set back");
        let at_three = BackupSettings { at_minute: Some(180), ..daily() };
        assert_eq!(due(&at_three, &items, START + 27 * HOUR - 1), None);
        assert_eq!(due(&at_three, &items, START + 27 * HOUR), Some("a/b"));
        assert_eq!(due(&at_three, &[item("a/new", "n1", 0)], START), Some("a/new"));
    }

    #[test]
    fn requests_and_interruptions_do_not_wait_and_skipped_items_never_run() {
        let mut items = [item("a/b", "n1", START)];
        let asked = BackupSettings { request: 1, ..daily() };
        assert_eq!(due(&asked, &items, START), Some("a/b"));
        let skipping = BackupSettings { skip: ["a/b".into()].into(), ..asked.clone() };
        assert_eq!(due(&skipping, &items, START), None);
        assert_eq!(due(&BackupSettings { enabled: false, ..asked.clone() }, &items, START), None);
        items[0].status.request = 1;
        assert_eq!(due(&asked, &items, START), None);
        items[0].status.running = true;
        assert_eq!(due(&asked, &items, START), Some("a/b"));
    }

    #[test]
    fn a_failure_is_retried_later_and_after_the_others() {
        let mut items = [item("a/b", "n1", 0), item("a/c", "n1", START - DAY + RETRY_MS)];
        (items[0].status.error, items[0].status.attempt_ms) = ("full".into(), START);
        assert_eq!(due(&daily(), &items, START + RETRY_MS - 1), None);
        assert_eq!(due(&daily(), &items, START + RETRY_MS), Some("a/c"));
        assert_eq!(due(&daily(), &items[..1], START + RETRY_MS), Some("a/b"));
        items[0].status.waits_longer = true;
        assert_eq!(due(&daily(), &items[..1], START + LATE_RETRY_MS - 1), None);
        assert_eq!(due(&daily(), &items[..1], START + LATE_RETRY_MS), Some("a/b"));
    }

    #[test]
    fn the_retention_waits_for_the_backups_of_live_nodes() {
        let round =
            |node| [item("flock", "n1", START), item("a/b", node, 0), item(RETENTION, "n1", 0)];
        assert_eq!(due(&daily(), &round("n1"), START), Some("a/b"));
        assert_eq!(due(&daily(), &round("dead"), START), Some(RETENTION));
        let mut items = round("n2");
        assert_eq!(due(&daily(), &items, START), None);
        assert_eq!(due(&daily(), &items, START + PATIENCE_MS), Some(RETENTION));
        items[1].status.running = true;
        assert_eq!(due(&daily(), &items, START + HOUR), None);
    }

    #[test]
    fn a_backup_is_overdue_a_period_after_it_was_due() {
        let state = |item: &Item, is_live, now_ms| state(&daily(), item, is_live, now_ms);
        let mut own = item("a/b", "n1", START + HOUR);
        assert_eq!(state(&own, true, START + 49 * HOUR - 1), "ok");
        assert_eq!(state(&own, false, START + 49 * HOUR), "overdue");
        own.status.error = "full".into();
        assert_eq!(state(&own, true, START + 2 * HOUR), "failed");
        let mut new = Item { created_ms: START + 9 * DAY, ..item("a/c", "n1", 0) };
        assert_eq!(state(&new, true, START + 10 * DAY), "pending");
        assert_eq!(state(&new, true, START + 11 * DAY), "overdue");
        (new.status.running, new.status.attempt_ms) = (true, START + 11 * DAY);
        assert_eq!(state(&new, true, START + 11 * DAY), "running");
        assert_eq!(state(&new, false, START + 11 * DAY), "overdue");
        let moved = Item { earlier: Some(item("", "", START).status), ..item("a/d", "n2", 0) };
        assert_eq!(state(&moved, true, START + HOUR), "ok");
    }

    #[test]
    fn a_move_makes_no_backup_due() {
        let earlier = item("a/b", "n2", START).status;
        let inherits = |settings: &BackupSettings, elsewhere, now_ms| {
            inherit(settings, &BackupStatus::default(), &earlier, elsewhere, now_ms).is_some()
        };
        let moved = START + HOUR;
        assert!(inherits(&daily(), 1..moved, moved));
        assert!(!inherits(&daily(), 1..moved, START + DAY));
        assert!(!inherits(&daily(), moved..moved, moved), "it was restored");
        assert!(!inherits(&daily(), 1..START, moved), "the other node no longer had it");
        assert!(!inherits(&BackupSettings { request: 1, ..daily() }, 1..moved, moved));
    }
}
