//! How late this node's timers and its peers' answers are at the moment.
//!
//! Lifeguard's health score reacts to failed probes, and forgets one with each success. That suits
//! one slow node among fast ones. When all are slow, as guests of a busy host or behind a congested
//! switch, timeouts have to follow the delay itself, and before the first probe fails.

use crate::member::Nid;

/// An observed delay counts half as much after this time.
const HALF_LIFE_US: u64 = 2_000_000;
/// One observation raises the estimate to at most twice its value plus this. A single pause of a
/// machine then has little effect.
const STEP_US: u64 = 100_000;
/// A healthy machine and network have delays up to this, and it is subtracted from the estimate.
const NORMAL_US: u64 = 20_000;

/// A maximum that decays.
#[derive(Debug, Clone, Copy, Default)]
struct Peak {
    value_us: u64,
    at_us: u64,
}

impl Peak {
    fn at(self, now_us: u64) -> u64 {
        let age_us = now_us.saturating_sub(self.at_us);
        let halved_us = self.value_us >> (age_us / HALF_LIFE_US).min(63);
        halved_us - halved_us * (age_us % HALF_LIFE_US) / (2 * HALF_LIFE_US)
    }
}

/// The estimate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Delay {
    max_us: u64,
    all: Peak,
    /// The slowest recent answer, and who gave it.
    slowest: (Nid, Peak),
}

impl Delay {
    pub(crate) fn new(max_us: u64) -> Delay {
        Delay { max_us, all: Peak::default(), slowest: (Nid(0), Peak::default()) }
    }

    /// The present delay beyond what is normal.
    pub(crate) fn excess_us(&self, now_us: u64) -> u64 {
        self.all.at(now_us).saturating_sub(NORMAL_US)
    }

    /// Notes that this node ran late, or has had unread datagrams for this long.
    pub(crate) fn observe(&mut self, now_us: u64, delay_us: u64) {
        let present_us = self.all.at(now_us);
        let value_us = delay_us.min(2 * present_us + STEP_US).min(self.max_us);
        if value_us > present_us {
            self.all = Peak { value_us, at_us: now_us };
        }
    }

    /// Notes the round trip time of a probe. It counts only as far as another member's confirms it,
    /// so one slow or hostile member cannot delay the detection of failures.
    pub(crate) fn observe_peer(&mut self, now_us: u64, nid: Nid, rtt_us: u64) {
        let (slowest, slowest_us) = (self.slowest.0, self.slowest.1.at(now_us));
        let value_us = rtt_us.min(self.max_us);
        if nid != slowest {
            self.observe(now_us, value_us.min(slowest_us));
        }
        if value_us > slowest_us {
            self.slowest = (nid, Peak { value_us, at_us: now_us });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    #[test]
    fn the_estimate_rises_with_repeated_delays_and_decays() {
        let mut delay = Delay::new(2_000 * MS);
        delay.observe(0, NORMAL_US);
        assert_eq!(delay.excess_us(0), 0);
        let steps = [(); 5].map(|()| {
            delay.observe(0, 60_000 * MS);
            (delay.excess_us(0) + NORMAL_US) / MS
        });
        assert_eq!(steps, [140, 380, 860, 1_820, 2_000]);
        let later = [1, 2, 4, 14, 1 << 40].map(|s| delay.excess_us(s * 1_000 * MS) / MS);
        assert_eq!(later, [1_480, 980, 480, 0, 0]);
    }

    #[test]
    fn one_slow_member_does_not_count_and_two_do() {
        let mut delay = Delay::new(2_000 * MS);
        for now_us in (0..10_000 * MS).step_by(300_000) {
            delay.observe_peer(now_us, Nid(1), 900 * MS);
            delay.observe_peer(now_us, Nid(2), MS);
            assert_eq!(delay.excess_us(now_us), 0);
        }
        delay.observe_peer(10_000 * MS, Nid(2), 80 * MS);
        assert_eq!(delay.excess_us(10_000 * MS), 60 * MS);
    }
}
