//! Lifeguard's local health multiplier (Dadgar, Phillips, Currey 2017, section IV.A), called
//! awareness in memberlist. A node that misses replies lengthens its timeouts before it accuses
//! others.

/// Local timeouts are multiplied by `score + 1`; 0 is healthy.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Awareness {
    score: u32,
}

const SCORE_MAX: u32 = 8;

impl Awareness {
    pub(crate) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    pub(crate) fn degrade(&mut self, by: u32) {
        self.score = (self.score + by).min(SCORE_MAX);
    }

    pub(crate) fn scale(self, time_us: u64) -> u64 {
        time_us * u64::from(self.score + 1)
    }

    pub(crate) fn score(self) -> u32 {
        self.score
    }
}
