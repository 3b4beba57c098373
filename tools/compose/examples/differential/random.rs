//! Random choices that a seed repeats on every machine.

pub(crate) struct Random {
    seed: u64,
    draws: u64,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, draws: 0 }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.draws += 1;
        let hash = sched::hash::stable(&[&self.seed.to_le_bytes(), &self.draws.to_le_bytes()]);
        (hash >> 16) as usize % end
    }

    pub(crate) fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    pub(crate) fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }

    /// Between one and `most` results of `make`.
    pub(crate) fn several<T>(
        &mut self,
        most: usize,
        mut make: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        (0..=self.below(most)).map(|_| make(self)).collect()
    }

    /// Between one and `most` different choices.
    pub(crate) fn subset<'a>(&mut self, most: usize, choices: &[&'a str]) -> Vec<&'a str> {
        let mut known = compact::BTreeSet::new();
        let mut picked = self.several(most, |random| random.pick(choices));
        picked.retain(|choice| known.insert(*choice));
        picked
    }
}
