//! The overlay's counters and limits, as the agent reads them from the shared memory.

use std::sync::atomic::Ordering::Relaxed;

use limits::{Limit, Reading};

use super::Overlay;
use crate::conntrack;
use crate::counters::Stats;
use crate::gauges::LIMITS;
use crate::lock::lock;
use crate::names;
use crate::status::{CountersRef, Writer};

/// The host's conntrack table is read for one in so many readings of the limits.
const CONNTRACK_EVERY: u64 = 10;

impl Overlay {
    fn counters(&self) -> Vec<CountersRef> {
        let workers = usize::from(self.workers);
        let shards = (0..workers.next_power_of_two()).map(Writer::Shard);
        let writers = (0..workers).map(Writer::Worker).chain(shards);
        writers.map(|writer| self.shared.status.counters(writer)).collect()
    }

    /// The counters so far. Cheap; from any thread.
    pub fn stats(&self) -> Stats {
        let (status, counters) = (&self.shared.status, self.counters());
        Stats {
            sessions: lock(&self.shared.news).up.len() as u64,
            gso: self.has_gso && status.gso_failed.load(Relaxed) == 0,
            threads: status.threads.load(Relaxed),
            ..Stats::sum(&Vec::from_iter(counters.iter().map(|it| &**it)))
        }
    }

    pub fn dns_stats(&self) -> names::Stats {
        let own = &self.shared.status.names;
        let [questions, outside, failed] =
            [&own.questions, &own.outside, &own.failed].map(|count| count.load(Relaxed));
        names::Stats { questions, outside, failed }
    }

    /// How full each limit is, and who has last run into it. Each worker and each shard of the
    /// connection table has limits of its own.
    pub fn limits(&self) -> Vec<Reading> {
        if self.readings.fetch_add(1, Relaxed).is_multiple_of(CONNTRACK_EVERY) {
            self.read_conntrack();
        }
        let (used, max) = *lock(&self.conntrack);
        let mut conntrack = Reading::new(Limit::Conntrack, max as usize);
        conntrack.used = used.into();
        let (mut readings, mut most_refused) = (Vec::new(), 0);
        for (instance, counters) in (0..).zip(self.counters()) {
            let all = LIMITS.into_iter().map(|limit| counters.limit(limit).reading(limit));
            for reading in all {
                if reading.limit != Limit::Conntrack {
                    readings.extend((reading.max > 0).then_some(Reading { instance, ..reading }));
                    continue;
                }
                conntrack.refused = conntrack.refused.wrapping_add(reading.refused);
                if reading.refused > most_refused {
                    (most_refused, conntrack.holder) = (reading.refused, reading.holder);
                }
            }
        }
        let names = names::LIMITS.into_iter().zip(&self.shared.status.names.limits);
        let names = names.map(|(limit, gauge)| gauge.reading(limit)).filter(|it| it.max > 0);
        readings.into_iter().chain([conntrack]).chain(names).collect()
    }

    /// It also tells the process of a new size.
    pub(super) fn read_conntrack(&self) {
        let Some((used, max)) = conntrack::usage() else { return };
        if std::mem::replace(&mut *lock(&self.conntrack), (used, max)).1 != max {
            self.shared.change(|desired| desired.set_conntrack_max(max));
        }
    }
}
