//! The tiebreaker of an even split: addresses outside of the flock, by default the gateway.
//!
//! A half that reaches one is at least not cut off from the world, and may start replicas that can
//! safely run twice. It is no arbiter: both halves may reach it.

use crate::api::Output;

/// Probe interval during an even split, microseconds.
const SPLIT_INTERVAL_US: u64 = 300_000;
/// Probe interval while the flock could split evenly, for the failover forecast, microseconds.
const IDLE_INTERVAL_US: u64 = 30_000_000;
/// During a split a reply counts for this long, microseconds.
const FRESH_US: u64 = 1_000_000;
/// Unanswered probes in a row after which the node reports the tiebreaker as unreachable.
const MISSES_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Tiebreaker {
    probed_us: Option<u64>,
    next_probe_us: Option<u64>,
    /// Only a reply from after this time says anything about the split.
    split_since_us: Option<u64>,
    replied_us: Option<u64>,
    misses: u32,
}

impl Tiebreaker {
    /// Sends the probe that is due. A flock of an odd size sends none.
    pub(crate) fn poll(&mut self, now_us: u64, live: usize, voters: usize, out: &mut Vec<Output>) {
        let split = live * 2 == voters;
        self.split_since_us = split.then(|| self.split_since_us.unwrap_or(now_us));
        if !voters.is_multiple_of(2) {
            self.next_probe_us = None;
            return;
        }
        let interval_us = if split { SPLIT_INTERVAL_US } else { IDLE_INTERVAL_US };
        if self.probed_us.is_none_or(|at| now_us >= at + interval_us) {
            self.probed_us = Some(now_us);
            self.misses = self.misses.saturating_add(1);
            out.push(Output::ProbeTiebreaker);
        }
        self.next_probe_us = self.probed_us.map(|at| at + interval_us);
    }

    pub(crate) fn replied(&mut self, now_us: u64) {
        (self.replied_us, self.misses) = (Some(now_us), 0);
    }

    /// Whether the flock is split evenly and this half has just reached the tiebreaker.
    pub(crate) fn breaks_tie(&self, now_us: u64) -> bool {
        let replied = self.split_since_us.zip(self.replied_us);
        replied.is_some_and(|(since, at)| at >= since && now_us < at + FRESH_US)
    }

    /// Whether it usually answers.
    pub(crate) fn is_reachable(&self) -> bool {
        self.replied_us.is_some() && self.misses <= MISSES_MAX
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.next_probe_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fresh_reply_from_after_the_split_breaks_the_tie() {
        let (mut tiebreaker, mut out) = (Tiebreaker::default(), Vec::new());
        tiebreaker.poll(0, 2, 2, &mut out);
        tiebreaker.replied(1_000);
        tiebreaker.poll(400_000, 1, 2, &mut out);
        assert!(tiebreaker.is_reachable() && !tiebreaker.breaks_tie(400_000));
        assert_eq!(out.len(), 2);
        tiebreaker.replied(401_000);
        assert!(tiebreaker.breaks_tie(401_000) && !tiebreaker.breaks_tie(401_000 + FRESH_US));
    }

    #[test]
    fn a_flock_of_an_odd_size_never_probes() {
        let (mut tiebreaker, mut out) = (Tiebreaker::default(), Vec::new());
        tiebreaker.poll(0, 1, 3, &mut out);
        assert!(out.is_empty() && tiebreaker.next_deadline().is_none());
    }
}
