//! The anti-replay window: a ring of words as in RFC 6479. Each word also holds its own position,
//! so that one atomic operation changes it and workers need no lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const WORDS: usize = 256;
/// The counters in one word. Its other half is one more than their number divided by this.
const WORD_PACKETS: u64 = 32;
/// Packets behind the newest one that are still accepted once.
#[cfg(test)]
const WINDOW_PACKETS: u64 = (WORDS as u64 - 1) * WORD_PACKETS;
/// The first counter whose position does not fit a word.
const COUNTER_END: u64 = u32::MAX as u64 * WORD_PACKETS;

/// Which counters of a lane were seen; 2 KiB.
#[derive(Debug)]
pub(crate) struct ReplayWindow([AtomicU64; WORDS]);

impl Default for ReplayWindow {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; WORDS])
    }
}

impl ReplayWindow {
    /// Marks the counter of an authenticated packet; `false` if it was seen or is too old.
    pub(crate) fn commit(&self, counter: u64) -> bool {
        let (position, bit) = (counter / WORD_PACKETS + 1, 1 << (counter % WORD_PACKETS));
        let mark = |word: u64| match word >> 32 {
            older if older < position => Some(position << 32 | bit),
            same if same == position && word & bit == 0 => Some(word | bit),
            _ => None,
        };
        let word = self.0.get((counter / WORD_PACKETS) as usize % WORDS);
        counter < COUNTER_END
            && word.is_some_and(|word| word.try_update(Relaxed, Relaxed, mark).is_ok())
    }

    /// One above the highest counter seen.
    pub(crate) fn end(&self) -> u64 {
        let newest = self.0.iter().map(|word| word.load(Relaxed)).max().unwrap_or(0);
        let bits = u64::from(u32::BITS - (newest as u32).leading_zeros());
        (newest >> 32).saturating_sub(1) * WORD_PACKETS + bits
    }

    /// Marks all counters below `end`.
    pub(crate) fn commit_below(&self, end: u64) {
        let start = end.saturating_sub((WORDS as u64 + 1) * WORD_PACKETS);
        (start..end).for_each(|counter| _ = self.commit(counter));
    }
}

#[cfg(test)]
mod tests {
    use compact::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn window_edges_are_exact() {
        let w = ReplayWindow::default();
        assert!(w.commit(31) && !w.commit(31));
        assert!(w.commit(WINDOW_PACKETS));
        assert!(w.commit(0) && !w.commit(0));
        assert!(w.commit(WINDOW_PACKETS + WORD_PACKETS));
        assert!(!w.commit(1), "too old");
        assert!(w.commit(COUNTER_END - 1));
        assert!(!w.commit(COUNTER_END) && !w.commit(u64::MAX));
    }

    #[test]
    fn a_successor_accepts_nothing_that_its_predecessor_may_have_seen() {
        for end in [0, 1, 32, 33, 8_191, 100_000] {
            let (old, new) = (ReplayWindow::default(), ReplayWindow::default());
            (0..end).for_each(|counter| _ = old.commit(counter));
            assert_eq!(old.end(), end);
            new.commit_below(old.end());
            assert!((0..end).all(|counter| !new.commit(counter)));
            assert!((end..end + 10_000).all(|counter| new.commit(counter)));
        }
    }

    #[test]
    fn of_several_threads_only_one_accepts_a_counter() {
        let window = ReplayWindow::default();
        let accepted: usize = std::thread::scope(|scope| {
            let count = || (0..8_000).filter(|counter| window.commit(*counter)).count();
            let threads = [(); 4].map(|()| scope.spawn(count));
            threads.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        assert_eq!(accepted, 8_000);
    }

    proptest! {
        /// Agrees with a set that remembers everything.
        #[test]
        fn behaves_like_a_set(steps in proptest::collection::vec((0u64..4, 0u64..20_000), 1..300)) {
            let window = ReplayWindow::default();
            let mut seen = BTreeSet::new();
            let mut base = 0u64;
            for (kind, value) in steps {
                let counter = match kind {
                    0 => { base += value; base }
                    1 => base.saturating_sub(value),
                    2 => base.saturating_sub(value % 70),
                    _ => base + value % 70,
                };
                let is_recent = seen.last().is_none_or(|newest| counter + WINDOW_PACKETS >= *newest);
                match window.commit(counter) {
                    true => prop_assert!(seen.insert(counter)),
                    false => prop_assert!(seen.contains(&counter) || !is_recent),
                }
            }
        }
    }
}
