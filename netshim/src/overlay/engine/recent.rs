//! A set that forgets: a Bloom filter of two generations, with all bits of a value in one word. It
//! takes memory only while it is in use.

pub(super) struct RecentSet {
    /// The current generation and the one before. An unused one is empty.
    generations: [Vec<u64>; 2],
    words: usize,
    period_us: u64,
    since_us: u64,
}

impl RecentSet {
    /// A value is kept for one to two periods.
    pub(super) fn new(bytes: usize, period_us: u64) -> Self {
        Self { generations: Default::default(), words: bytes / 16, period_us, since_us: 0 }
    }

    /// The word of a hash, and its four bits.
    fn place(&self, hash: u64) -> (usize, u64) {
        let bits = (0..4).fold(0, |bits, n| bits | 1 << (hash >> (6 * n) & 63));
        ((hash >> 32) as usize % self.words, bits)
    }

    /// It may be wrong about a few values that were not inserted.
    pub(super) fn contains(&self, hash: u64) -> bool {
        let (at, bits) = self.place(hash);
        self.generations.iter().any(|words| words.get(at).is_some_and(|word| word & bits == bits))
    }

    pub(super) fn insert(&mut self, now_us: u64, hash: u64) {
        if self.next_deadline().is_none() {
            self.since_us = now_us;
        }
        let ((at, bits), [current, _]) = (self.place(hash), &mut self.generations);
        current.resize(self.words, 0);
        if let Some(word) = current.get_mut(at) {
            *word |= bits;
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        let is_in_use = self.generations.iter().any(|words| !words.is_empty());
        is_in_use.then_some(self.since_us + self.period_us)
    }

    pub(super) fn expire(&mut self, now_us: u64) {
        if self.next_deadline().is_some_and(|at_us| at_us <= now_us) {
            self.generations = [Vec::new(), std::mem::take(&mut self.generations[0])];
            self.since_us = now_us;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::weight;

    #[test]
    fn it_keeps_a_flood_for_one_period_with_few_mistakes_and_then_frees_its_memory() {
        let hash = |n: u32| weight(n.into(), 0.into());
        let mut set = RecentSet::new(64 << 10, 10);
        (0..20_000).for_each(|n| set.insert(5, hash(n)));
        set.expire(15);
        assert!((0..20_000).all(|n| set.contains(hash(n))));
        assert!((20_000..40_000).filter(|n| set.contains(hash(*n))).count() < 400);
        set.expire(25);
        assert!(!set.contains(hash(0)) && set.next_deadline().is_none());
    }
}
