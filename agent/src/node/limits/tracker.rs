//! Turns the readings of limits into totals for metrics, and into stable reports. No IO.

use compact::BTreeMap;
use limits::{Holder, Limit, Reading};

/// A report ends this long after its last refusal.
const HOLD_US: u64 = 60_000_000;
/// Reports are gossiped in the node's record. Further ones wait until one has ended.
const REPORTS_MAX: usize = 8;
/// A limit that is reported already gets a second report only while there are fewer than this.
const REPEATS_BELOW: usize = 4;

/// A holder in an operator's words.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Subject {
    /// Such as `pod shop/web.0`; empty if the holder is unknown.
    pub(super) text: String,
    /// The `NAMESPACE/APP` that the text names.
    pub(super) app: Option<String>,
}

#[derive(Debug)]
pub(super) struct Report {
    pub(super) limit: Limit,
    pub(super) subject: Subject,
    until_us: u64,
}

/// The metrics of a limit. Of several instances, the fullest gives `used` and `max`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) used: u64,
    pub(super) max: u64,
    pub(super) refused: u64,
}

#[derive(Debug, Default)]
pub(super) struct Tracker {
    previous: Vec<Reading>,
    pub(super) totals: BTreeMap<Limit, Totals>,
    pub(super) reports: Vec<Report>,
}

impl Tracker {
    /// Takes the readings of all sources. Returns whether the reports have changed.
    pub(super) fn update(
        &mut self,
        now_us: u64,
        readings: Vec<Reading>,
        describe: &dyn Fn(&Holder) -> Subject,
    ) -> bool {
        let mut has_changed = false;
        self.totals.values_mut().for_each(|totals| totals.used = 0);
        for reading in &readings {
            let Reading { limit, instance, used, max, refused, ref holder } = *reading;
            let previous =
                self.previous.iter().find(|it| (it.limit, it.instance) == (limit, instance));
            // A lower count is that of a source that has restarted.
            let new = refused.checked_sub(previous.map_or(0, |it| it.refused)).unwrap_or(refused);
            let totals = self.totals.entry(limit).or_default();
            totals.refused = totals.refused.saturating_add(new);
            if used >= totals.used {
                (totals.used, totals.max) = (used, max);
            }
            if new > 0 && !limit.effect().is_empty() {
                let subject = holder.as_ref().map(describe).unwrap_or_default();
                has_changed |= self.report(Report { limit, subject, until_us: now_us + HOLD_US });
            }
        }
        self.previous = readings;
        let before = self.reports.len();
        self.reports.retain(|report| now_us < report.until_us);
        has_changed || self.reports.len() < before
    }

    /// Extends an equal report, or adds this one. Returns whether it was added.
    fn report(&mut self, new: Report) -> bool {
        let mut of_limit = 0;
        for report in self.reports.iter_mut().filter(|report| report.limit == new.limit) {
            if report.subject == new.subject {
                report.until_us = new.until_us;
                return false;
            }
            of_limit += 1;
        }
        let has_room = match of_limit {
            0 => self.reports.len() < REPORTS_MAX,
            1 => self.reports.len() < REPEATS_BELOW,
            _ => false,
        };
        if has_room {
            self.reports.push(new);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000;

    fn reading(limit: Limit, refused: u64, app: &str) -> Reading {
        Reading { refused, holder: Some(Holder::App(app.into())), ..Reading::new(limit, 10) }
    }

    fn describe(holder: &Holder) -> Subject {
        Subject { text: format!("{holder:?}"), app: None }
    }

    #[test]
    fn a_report_is_stable_while_refusals_last_and_ends_a_minute_after_them() {
        let mut tracker = Tracker::default();
        let changes = (0..400).filter(|now_s: &u64| {
            let refused = (*now_s).clamp(9, 200) - 9;
            tracker.update(now_s * S, vec![reading(Limit::DnsQueries, refused, "a")], &describe)
        });
        assert_eq!(Vec::from_iter(changes), [10, 260]);
        assert!(tracker.reports.is_empty());
        assert_eq!(tracker.totals[&Limit::DnsQueries].refused, 191);
    }

    #[test]
    fn changing_holders_cause_few_reports_and_hide_no_other_limit() {
        let mut tracker = Tracker::default();
        let flood = |now_s: u64| reading(Limit::ApiHandshakes, now_s, &now_s.to_string());
        let changes =
            (1..=600).filter(|now_s| tracker.update(now_s * S, vec![flood(*now_s)], &describe));
        assert!(changes.count() <= 40);
        tracker.update(601 * S, vec![flood(601), reading(Limit::LogSpace, 1, "a")], &describe);
        assert!(tracker.reports.iter().any(|report| report.limit == Limit::LogSpace));
        let all = Limit::ALL.iter().map(|limit| reading(*limit, 999, "b"));
        tracker.update(602 * S, all.collect(), &describe);
        assert_eq!(tracker.reports.len(), REPORTS_MAX);
    }

    #[test]
    fn instances_are_counted_apart_and_a_cache_is_not_reported() {
        let mut tracker = Tracker::default();
        let relay = |instance, used, refused| Reading {
            instance,
            used,
            ..reading(Limit::RelaySessions, refused, "a")
        };
        tracker.update(0, vec![relay(1, 9, 5), relay(2, 3, 7)], &describe);
        assert_eq!(tracker.totals[&Limit::RelaySessions], Totals { used: 9, max: 10, refused: 12 });
        tracker.update(HOLD_US, vec![relay(2, 3, 7), reading(Limit::DnsCache, 4, "a")], &describe);
        assert_eq!(tracker.totals[&Limit::RelaySessions], Totals { used: 3, max: 10, refused: 12 });
        assert_eq!((tracker.totals[&Limit::DnsCache].refused, tracker.reports.len()), (4, 0));
    }
}
