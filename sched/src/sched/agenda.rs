//! The coordinator's timers: when each app is reconciled next.

use compact::{BTreeMap, BTreeSet};

use crate::view::AppKey;

/// One deadline an app, ordered by time: no step scans all apps.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    by_app: BTreeMap<AppKey, u64>,
    by_time: BTreeSet<(u64, AppKey)>,
}

impl Agenda {
    /// Schedules an app for `at_us`, unless it is due earlier.
    pub(super) fn schedule(&mut self, key: &AppKey, at_us: u64) {
        if self.by_app.get(key).is_some_and(|due| *due <= at_us) {
            return;
        }
        self.cancel(key);
        self.by_app.insert(key.clone(), at_us);
        self.by_time.insert((at_us, key.clone()));
    }

    pub(super) fn cancel(&mut self, key: &AppKey) {
        if let Some((key, due)) = self.by_app.remove_entry(key) {
            self.by_time.remove(&(due, key));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Takes the app that has been due the longest.
    pub(super) fn pop_due(&mut self, now_us: u64) -> Option<AppKey> {
        self.next_deadline().filter(|at| *at <= now_us)?;
        let (_, key) = self.by_time.pop_first()?;
        self.by_app.remove(&key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_deadline_of_an_app_counts_once() {
        let (a, b) = (AppKey::new("d", "a"), AppKey::new("d", "b"));
        let mut agenda = Agenda::default();
        for (key, at) in [(&a, 30), (&b, 20), (&a, 10), (&a, 40)] {
            agenda.schedule(key, at);
        }
        assert_eq!(agenda.pop_due(9), None);
        assert_eq!([agenda.pop_due(99), agenda.pop_due(99)], [Some(a), Some(b)]);
        assert_eq!(agenda.next_deadline(), None);
    }
}
