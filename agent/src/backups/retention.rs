//! The backups that stay although newer ones fill the retention's rules. No IO.
//!
//! Those rules assume that a newer backup is a better one. After an accident it is not.

use client::types::BackupSnapshot;
use compact::{BTreeSet, Sort as _};
use records::backup::{BackupSettings, KEEP_UNITS};

/// The replacements, and apart from them the losses of data, whose last backup stays for good.
const ACCIDENTS_MAX: usize = 8;
/// The largest losses also keep theirs, so that routine ones cannot displace a real one.
const LARGEST_LOSSES: usize = 4;
/// The length of each of [`KEEP_UNITS`].
const UNIT_HOURS: [u64; 6] = [0, 1, 24, 7 * 24, 31 * 24, 366 * 24];

/// How far back the rules reach.
fn reach_ms(settings: &BackupSettings) -> u64 {
    let reaches = KEEP_UNITS.iter().zip(UNIT_HOURS).filter_map(|(unit, hours)| {
        let count = u64::from(*settings.keep.get(*unit)?);
        Some(settings.every_ms.max(hours * 3_600_000).saturating_mul(count))
    });
    reaches.max().unwrap_or(0)
}

/// `all` are the backups of one item, oldest first. Their own times count, and no clock.
pub(super) fn protected<'a>(
    all: &'a [BackupSnapshot],
    settings: &BackupSettings,
) -> BTreeSet<&'a str> {
    let (mut kept, mut replacements, mut losses) = (BTreeSet::new(), 0, Vec::new());
    let since_ms = all.last().map_or(0, |last| last.time_ms.saturating_sub(reach_ms(settings)));
    let (mut is_frozen, mut lacks_whole) = (false, true);
    for (at, own) in all.iter().enumerate().rev() {
        let later = all.get(at + 1).unwrap_or(own);
        let mut is_kept = false;
        if later.replaces(own) {
            replacements += 1;
            (is_frozen, lacks_whole) = (own.time_ms >= since_ms, replacements <= ACCIDENTS_MAX);
        } else if later.bytes < own.bytes / 2 {
            losses.push((own.bytes - later.bytes, at));
            is_kept = losses.len() <= ACCIDENTS_MAX;
        }
        is_kept |= !own.partial && std::mem::take(&mut lacks_whole);
        kept.extend((is_kept || is_frozen).then_some(own.id.as_str()));
    }
    losses.stable_sort();
    kept.extend(losses.iter().rev().take(LARGEST_LOSSES).map(|(_, at)| all[*at].id.as_str()));
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    /// Each is its day, the day on which its history began, its size, and whether it is partial.
    fn kept_days(backups: &[(u64, u64, u64, bool)]) -> Vec<u64> {
        let all =
            Vec::from_iter(backups.iter().map(|&(day, began, bytes, partial)| BackupSnapshot {
                id: format!("{day:04}"),
                time_ms: day * DAY_MS,
                history_ms: began * DAY_MS,
                bytes,
                partial,
                ..BackupSnapshot::default()
            }));
        let keep = [("last".into(), 3), ("weekly".into(), 2)].into();
        let settings = BackupSettings { every_ms: DAY_MS, keep, ..BackupSettings::default() };
        protected(&all, &settings).iter().map(|id| id.parse().unwrap()).collect()
    }

    #[test]
    fn a_replacement_displaces_nothing_within_the_reach_of_the_rules() {
        for began in [1, 0] {
            let until = |day| {
                [(2, began, 9, false), (3, began, 9, false), (5, 4, 9, false), (day, 4, 9, false)]
            };
            assert_eq!(kept_days(&until(17)), [2, 3, 17]);
            assert_eq!(kept_days(&until(18)), [3, 18]);
        }
        assert_eq!(kept_days(&[(2, 0, 9, false), (3, 1, 9, false)]), [3], "only upgraded");
    }

    #[test]
    fn the_last_backup_before_a_loss_and_the_last_whole_one_stay() {
        assert_eq!(
            kept_days(&[(1, 1, 9, false), (2, 1, 9, false), (3, 1, 3, false), (4, 1, 3, false)]),
            [2, 4]
        );
        assert_eq!(kept_days(&[(1, 1, 9, false), (2, 1, 9, false), (99, 1, 9, true)]), [2]);
    }

    #[test]
    fn routine_losses_do_not_displace_a_larger_one() {
        let size = |day| if day == 1 { 1000 } else { [9, 3][day as usize % 2] };
        let days = Vec::from_iter((1..=41).map(|day| (day, 1, size(day), false)));
        assert_eq!(kept_days(&days), [1, 26, 28, 30, 32, 34, 36, 38, 40, 41]);
    }

    #[test]
    fn a_volume_that_is_refreshed_every_day_keeps_a_bounded_number() {
        let year = Vec::from_iter((1..=365).map(|day| (day, day, 9, false)));
        assert_eq!(kept_days(&year), Vec::from_iter(351..=365));
    }
}
