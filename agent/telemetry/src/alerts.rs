//! When alerts fire and resolve. No IO.
//!
//! Every node tracks the flock's alerts and one sends them, so that a successor can take over.

use std::collections::{BTreeMap, VecDeque};

const DAY_S: u64 = 86_400;
/// Minimum and maximum number of samples for the disk trend, one every ten minutes.
const TREND_SAMPLES: (usize, usize) = (7, 37);
const TREND_STEP_S: u64 = 600;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub name: &'static str,
    pub subject: String,
    /// Only this node can observe it.
    pub is_local: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Notification {
    pub id: Id,
    pub is_firing: bool,
    pub summary: String,
}

struct State {
    since_s: u64,
    is_sent: bool,
    summary: String,
}

#[derive(Default)]
pub struct Alerts(BTreeMap<Id, State>);

impl Alerts {
    /// Notifications that are due. Each is repeated until it is [`delivered`](Self::delivered).
    pub fn step(
        &mut self,
        now_s: u64,
        hold_s: u64,
        problems: &BTreeMap<Id, String>,
    ) -> Vec<Notification> {
        self.0.retain(|id, state| state.is_sent || problems.contains_key(id));
        for (id, summary) in problems {
            let state = self.0.entry(id.clone()).or_insert(State {
                since_s: now_s,
                is_sent: false,
                summary: String::new(),
            });
            state.summary.clone_from(summary);
        }
        let due = self.0.iter().filter(|(id, state)| {
            state.is_sent != problems.contains_key(id)
                && (state.is_sent || now_s - state.since_s >= hold_s)
        });
        due.map(|(id, state)| Notification {
            id: id.clone(),
            is_firing: !state.is_sent,
            summary: state.summary.clone(),
        })
        .collect()
    }

    pub fn delivered(&mut self, notification: &Notification) {
        match self.0.get_mut(&notification.id) {
            Some(state) if notification.is_firing => state.is_sent = true,
            _ => drop(self.0.remove(&notification.id)),
        }
    }
}

/// Free bytes over the last six hours.
#[derive(Default)]
pub struct DiskTrend(VecDeque<(u64, u64)>);

impl DiskTrend {
    /// Hours until the disk is full, if that is within a day.
    pub fn hours_left(&mut self, now_s: u64, free_bytes: u64) -> Option<u64> {
        if self.0.back().is_none_or(|(at_s, _)| now_s >= at_s + TREND_STEP_S) {
            self.0.push_back((now_s, free_bytes));
            self.0.drain(..self.0.len().saturating_sub(TREND_SAMPLES.1));
        }
        if free_bytes == 0 || self.0.len() < TREND_SAMPLES.0 {
            return (free_bytes == 0).then_some(0);
        }
        // Use the slower half, so that pulling one large image is no trend.
        let [first, middle, last] = [0, self.0.len() / 2, self.0.len() - 1].map(|n| self.0[n]);
        let rate = |from: (u64, u64), to: (u64, u64)| from.1.saturating_sub(to.1) / (to.0 - from.0);
        let left_s = free_bytes.checked_div(rate(first, middle).min(rate(middle, last)))?;
        (left_s < DAY_S).then_some(left_s / 3600)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_fires_after_its_hold_is_retried_and_resolves_once() {
        let mut alerts = Alerts::default();
        let id = Id { name: "A", subject: "a".into(), is_local: false };
        for (now_s, is_broken, webhook_works, expected) in [
            (0, true, true, None),
            (200, false, true, None),
            (300, true, true, None),
            (600, true, false, Some(true)),
            (610, true, true, Some(true)),
            (620, true, true, None),
            (630, false, true, Some(false)),
            (640, true, true, None),
        ] {
            let due = alerts.step(
                now_s,
                300,
                &BTreeMap::from_iter(is_broken.then(|| (id.clone(), String::new()))),
            );
            assert_eq!(due.first().map(|due| due.is_firing), expected, "{now_s}");
            due.iter().filter(|_| webhook_works).for_each(|due| alerts.delivered(due));
        }
    }

    #[test]
    fn steady_growth_is_a_trend_and_one_step_is_not() {
        let (mut steady, mut step) = (DiskTrend::default(), DiskTrend::default());
        for at_s in (0..=7200).step_by(600) {
            assert_eq!(
                steady.hours_left(at_s, (36_000 - at_s) << 20),
                (at_s >= 3600).then_some((36_000 - at_s) / 3600)
            );
            assert_eq!(step.hours_left(at_s, if at_s < 3000 { 9 << 30 } else { 1 << 30 }), None);
        }
    }
}
