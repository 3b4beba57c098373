//! When the runs of a cron app are due.
//!
//! A run is identified by its due minute, counted since 1970, so all coordinators agree on it.

use std::cmp::Ordering;

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::time::{CivilDate, CivilDateTime, CivilTime, CronDateTime, Resolution, Weekday};
use jiff_core::Timestamp;
use jiff_core::civil::DateTime;
use jiff_core::tz::posix::TimeZone;
use jiff_core::tz::{AmbiguousOffset, Offset};
use serde::{Deserialize, Serialize};

use super::ValueError;

/// The POSIX TZ rule of UTC.
pub const UTC: &str = "UTC0";

/// The minute of a time in milliseconds, counted since 1970.
#[must_use]
pub fn minute(wall_ms: u64) -> u32 {
    u32::try_from(wall_ms / 60_000).unwrap_or(u32::MAX)
}

/// Whether a slot is a cron run; other apps' slots are smaller.
#[must_use]
pub fn is_run(slot: u32) -> bool {
    slot > super::REPLICAS_MAX
}

/// Formats a run: `2026-12-19 03:00 UTC`.
#[must_use]
pub fn text(minute: u32) -> String {
    let at = Timestamp::from_second(i64::from(minute) * 60).unwrap_or(Timestamp::MIN);
    let at = at.to_datetime(Offset::UTC);
    let (date, time) = (at.date(), at.time());
    format!(
        "{:04}-{:02}-{:02} {:02}:{:02} UTC",
        date.year(),
        date.month(),
        date.day(),
        time.hour(),
        time.minute()
    )
}

/// When a cron app runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Minute, hour, day of the month, month, day of the week, as crontab has them.
    pub pattern: String,
    /// The time zone's name: `UTC`, `Europe/Berlin`.
    pub zone: String,
    /// The zone's POSIX TZ rule: `CET-1CEST,M3.5.0,M10.5.0/3`. Nodes have no zone database, so the
    /// client signs the rule with the spec. Empty until then.
    pub rule: String,
    /// The policy for a run that is due while the previous one still runs.
    pub overlap: Overlap,
    /// How late a run may start before it is skipped.
    pub catch_up_ms: u64,
    /// The largest delay of a run.
    #[serde(default)]
    pub splay_ms: u64,
    /// A manually requested run, or 0. Set by the submission, not by a spec key.
    #[serde(default)]
    pub extra: u32,
}

/// The policy for a run that is due while the previous one still runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    Skip,
    /// The new run starts after the previous one; of several, only the last.
    Queue,
    /// The previous run is stopped.
    Replace,
}

impl Schedule {
    /// Reads pattern and rule.
    ///
    /// # Errors
    /// The text is not valid.
    pub fn times(&self) -> Result<Times, ValueError> {
        let cron = pattern(&self.pattern)?;
        let zone = time_zone(&self.zone, &self.rule)?;
        Ok(Times { cron, zone })
    }
}

/// How long a run that has begun may still be restarted on another node.
const RESTART_WINDOW_MINUTES: u32 = 1440;
/// 2026-01-01.
const REFERENCE_MINUTE: u32 = 29_453_760;
/// The tolerated difference between nodes' clocks.
const CLOCK_SKEW_MINUTES: u32 = 10;

impl Schedule {
    /// Whether a node may accept an offer for this run: it is in the schedule, and about now.
    #[must_use]
    pub fn allows(&self, run: u32, wall_ms: u64) -> bool {
        let now = minute(wall_ms);
        let late = u32::try_from(self.catch_up_ms / 60_000).unwrap_or(u32::MAX);
        let in_time = run <= now.saturating_add(CLOCK_SKEW_MINUTES)
            && run.saturating_add(late).saturating_add(RESTART_WINDOW_MINUTES) >= now;
        let is_scheduled =
            || run == self.extra || self.times().is_ok_and(|t| t.last(run) == Some(run));
        in_time && is_scheduled()
    }
}

impl Schedule {
    /// Whether a later run is due that takes the place of this one.
    #[must_use]
    pub fn replaces(&self, run: u32, wall_ms: u64) -> bool {
        let later = |times: Times| times.last(minute(wall_ms)).is_some_and(|last| last > run);
        self.overlap == Overlap::Replace && self.times().is_ok_and(later)
    }
}

fn time_zone(zone: &str, rule: &str) -> Result<TimeZone, ValueError> {
    TimeZone::parse(rule).map_err(|error| ValueError::ZoneRule {
        zone: zone.to_owned(),
        rule: rule.to_owned(),
        cause: error.to_string(),
    })
}

/// Reads a pattern of five fields.
pub(super) fn pattern(text: &str) -> Result<Cron, ValueError> {
    let cron = parse(text).map_err(|error| ValueError::Schedule {
        text: text.to_owned(),
        cause: error.to_string(),
    })?;
    // Within the 28 years after which the calendar repeats.
    let zone = time_zone("UTC", UTC)?;
    if (Times { cron: cron.clone(), zone }).next(REFERENCE_MINUTE).is_none() {
        return Err(ValueError::ScheduleNeverDue(text.to_owned()));
    }
    Ok(cron)
}

fn parse(text: &str) -> Result<Cron, CronError> {
    // As in crontab(5): a day matches if either of its two fields does, and a run with a fixed hour
    // and minute happens once on a day when clocks change.
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    parser.parse(text)
}

/// A parsed schedule.
#[derive(Clone, Debug)]
pub struct Times {
    cron: Cron,
    zone: TimeZone,
}

impl Times {
    /// The last run due at this minute or before it.
    #[must_use]
    pub fn last(&self, minute: u32) -> Option<u32> {
        self.cron.find_previous_occurrence(&self.moment(minute), true).ok()?.minute()
    }

    /// The next run due after this minute.
    #[must_use]
    pub fn next(&self, minute: u32) -> Option<u32> {
        self.cron.find_next_occurrence(&self.moment(minute), false).ok()?.minute()
    }

    fn moment(&self, minute: u32) -> Moment<'_> {
        Moment { second: i64::from(minute) * 60, zone: &self.zone }
    }
}

/// An instant in a time zone.
#[derive(Clone)]
struct Moment<'a> {
    second: i64,
    zone: &'a TimeZone,
}

impl Moment<'_> {
    fn minute(&self) -> Option<u32> {
        u32::try_from(self.second / 60).ok()
    }

    fn local(&self) -> DateTime {
        // No 32-bit count of minutes, nor a search around one, is out of range.
        let at = Timestamp::from_second(self.second).unwrap_or(Timestamp::MIN);
        at.to_datetime(self.zone.to_offset(at))
    }

    fn with(&self, local: DateTime, offset: Offset) -> Result<Self, CronError> {
        let at = local.to_timestamp(offset).map_err(|_| CronError::InvalidDate)?;
        Ok(Self { second: at.as_second(), zone: self.zone })
    }
}

impl CronDateTime for Moment<'_> {
    fn to_civil(&self) -> CivilDateTime {
        let local = self.local();
        let (date, time) = (local.date(), local.time());
        let of = |n: i8| u32::from(n.unsigned_abs());
        CivilDateTime::new(
            CivilDate::from_parts_unchecked(date.year().into(), of(date.month()), of(date.day())),
            CivilTime::from_parts_unchecked(of(time.hour()), of(time.minute()), of(time.second())),
        )
    }

    fn civil_weekday(&self) -> Weekday {
        let day = self.local().date().weekday().to_sunday_zero_offset();
        Weekday::from_days_from_sunday(u32::from(day.unsigned_abs()))
    }

    fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let year = i16::try_from(civil.year()).map_err(|_| CronError::InvalidDate)?;
        let of = |n: u32| i8::try_from(n).map_err(|_| CronError::InvalidDate);
        let (month, day) = (of(civil.month())?, of(civil.day())?);
        let (hour, minute, second) = (of(civil.hour())?, of(civil.minute())?, of(civil.second())?);
        let local = DateTime::new(year, month, day, hour, minute, second, 0)
            .map_err(|_| CronError::InvalidDate)?;
        Ok(match self.zone.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => {
                Resolution::Single(self.with(local, offset)?)
            }
            AmbiguousOffset::Gap { .. } => Resolution::Gap,
            AmbiguousOffset::Fold { before, after } => {
                Resolution::Ambiguous(self.with(local, before)?, self.with(local, after)?)
            }
        })
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        let second = self.second.checked_add(seconds)?;
        Timestamp::from_second(second).ok()?;
        Some(Self { second, zone: self.zone })
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.second.cmp(&other.second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(pattern: &str, rule: &str) -> Times {
        let (pattern, rule, zone) = (pattern.into(), rule.into(), "X".into());
        let schedule = Schedule {
            pattern,
            zone,
            rule,
            overlap: Overlap::Skip,
            catch_up_ms: 3_600_000,
            splay_ms: 0,
            extra: 0,
        };
        schedule.times().unwrap()
    }

    /// Minutes since 1970 of a time of 2026 in UTC.
    fn utc(month: i8, day: i8, hour: i8, minute: i8) -> u32 {
        let at = DateTime::new(2026, month, day, hour, minute, 0, 0).unwrap();
        let at = at.to_timestamp(Offset::from_seconds(0).unwrap()).unwrap();
        u32::try_from(at.as_second() / 60).unwrap()
    }

    const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

    #[test]
    fn a_run_at_a_local_hour_happens_once_on_the_days_when_clocks_change() {
        let nightly = times("30 2 * * *", BERLIN);
        // 2:30 does not exist on 29 March: it runs at 3:00, the next valid minute.
        assert_eq!(nightly.next(utc(3, 28, 12, 0)), Some(utc(3, 29, 1, 0)));
        assert_eq!(nightly.next(utc(3, 29, 1, 0)), Some(utc(3, 30, 0, 30)));
        // 2:30 happens twice on 25 October: it runs at the first.
        assert_eq!(nightly.next(utc(10, 24, 12, 0)), Some(utc(10, 25, 0, 30)));
        assert_eq!(nightly.next(utc(10, 25, 0, 30)), Some(utc(10, 26, 1, 30)));
        // A repeating pattern runs in both hours.
        let often = times("*/30 * * * *", BERLIN);
        assert_eq!(often.next(utc(10, 25, 0, 30)), Some(utc(10, 25, 1, 0)));
    }

    /// Debian's cron takes `*/2` for no restriction, and would run on Mondays with an odd date.
    #[test]
    fn either_day_field_may_match() {
        let either = times("0 0 */2 * 1", UTC);
        let days = [2, 3, 5, 7, 9].map(|day| utc(3, day, 0, 0));
        assert_eq!(either.next(utc(3, 1, 0, 0)), Some(days[0]));
        assert!(days.windows(2).all(|pair| either.next(pair[0]) == Some(pair[1])));
    }

    /// Searching backwards finds the same runs as searching forwards, so nodes agree on a run's id
    /// whenever they look.
    #[test]
    fn both_directions_name_the_same_runs() {
        let rules = [
            "UTC0",
            BERLIN,
            "GMT0BST,M3.5.0/1,M10.5.0",
            "EET-2EEST,M3.5.0/3,M10.5.0/4",
            "WET0WEST,M3.5.0/1,M10.5.0",
            "EST5EDT,M3.2.0,M11.1.0",
            "CST6CDT,M3.2.0,M11.1.0",
            "MST7MDT,M3.2.0,M11.1.0",
            "PST8PDT,M3.2.0,M11.1.0",
            "AKST9AKDT,M3.2.0,M11.1.0",
            "HST10",
            "NST3:30NDT,M3.2.0,M11.1.0",
            "AST4ADT,M3.2.0,M11.1.0",
            "<-03>3",
            "<-04>4<-03>,M9.1.6/24,M4.1.6/24",
            "<-02>2<-01>,M3.5.0/-1,M10.5.0/0",
            "<-01>1<+00>,M3.5.0/0,M10.5.0/1",
            "IST-5:30",
            "<+0545>-5:45",
            "JST-9",
            "CST-8",
            "AEST-10AEDT,M10.1.0,M4.1.0/3",
            "ACST-9:30ACDT,M10.1.0,M4.1.0/3",
            "AWST-8",
            "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0",
            "NZST-12NZDT,M9.5.0,M4.1.0/3",
            "<+1245>-12:45<+1345>,M9.5.0/2:45,M4.1.0/3:45",
            "IST-2IDT,M3.4.4/26,M10.5.0",
            "EET-2EEST,M3.5.0/0,M10.5.0/0",
            "EET-2EEST,M4.5.5/0,M10.5.4/24",
        ];
        let patterns = [
            "30 2 * * *",
            "0 0 * * *",
            "15 1-4 * * *",
            "0 3 * * sun",
            "*/20 * * * *",
            "5 0 29 * *",
        ];
        for rule in rules {
            for pattern in patterns {
                let times = times(pattern, rule);
                let (mut at, end, mut count) = (utc(1, 1, 0, 7), utc(12, 31, 0, 0), 0);
                while let Some(next) = times.next(at).filter(|next| *next < end) {
                    assert!(next > at, "{rule} {pattern}");
                    assert_eq!(times.last(next), Some(next), "{rule} {pattern} at {next}");
                    assert_eq!(
                        times.last(next - 1).filter(|last| *last >= at),
                        (count > 0).then_some(at),
                        "{rule} {pattern} before {next}"
                    );
                    (at, count) = (next, count + 1);
                }
                let days = match pattern {
                    "30 2 * * *" | "0 0 * * *" => 363..=364,
                    "0 3 * * sun" => 51..=52,
                    "5 0 29 * *" => 11..=12,
                    _ => 1_400..=27_000,
                };
                assert!(days.contains(&count), "{rule} {pattern}: {count} runs");
            }
        }
    }

    #[test]
    fn invalid_patterns_are_refused() {
        for wrong in ["", "* * * *", "0 0 * * * *", "61 * * * *", "every day", "0 0 30 2 *"] {
            assert!(pattern(wrong).is_err(), "{wrong}");
        }
        assert!(pattern("0 0 29 2 *").is_ok(), "comes in 2028");
        assert_eq!(text(utc(2, 3, 4, 5)), "2026-02-03 04:05 UTC");
    }
}
