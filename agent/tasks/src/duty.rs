//! Which node does a job for the flock. No IO.
//!
//! Each node ranks the candidates from its own view of the flock, and the first one does the job.
//! That a node is alive does not show that it can: it may hang, or be cut off from a server. So the
//! job passes down the ranking while it is not done, by whatever evidence the job leaves:
//!
//! | evidence | rule |
//! |---|---|
//! | none | [`Duty::first`]: several nodes do it |
//! | it has been due for a time | [`Duty::delay_s`] |
//! | a count of failed attempts | [`Duty::after_failures`] |
//! | each node's last result | [`Duty::holder`] |
//!
//! Views differ for moments, and during a partition. A job must be safe to do twice.

use compact::Sort as _;

/// The node feature of builds that stand in for other nodes.
pub const FEATURE: &str = "duty";

/// A live node that has what the job needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Candidate<'a> {
    pub name: &'a str,
    /// The lowest comes first, and then the name. All builds must agree on it.
    pub order: u64,
    /// It is known to be in trouble, and ranks behind all others.
    pub is_impaired: bool,
    /// Its build lacks [`FEATURE`]: it does the job if its order is the lowest, and never else.
    pub is_legacy: bool,
}

/// How a node has last fared with a job, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// It has succeeded, or not tried yet.
    Good,
    /// It has failed, but has a reason to try again now.
    Retry,
    /// It has failed, or is late.
    Bad,
}

/// The ranking of the nodes for one job.
#[derive(Clone, Debug)]
pub struct Duty<'a>(Vec<&'a str>);

impl<'a> Duty<'a> {
    #[must_use]
    pub fn rank(candidates: &mut dyn Iterator<Item = Candidate<'a>>) -> Self {
        let mut all = Vec::from_iter(candidates);
        let lowest = all.iter().map(|it| (it.order, it.name)).min();
        all.retain(|it| !it.is_legacy || (!it.is_impaired && Some((it.order, it.name)) == lowest));
        all.stable_sort_by_key(|it| (it.is_impaired, it.order, it.name));
        Self(all.into_iter().map(|it| it.name).collect())
    }

    /// Leaves the job to so many nodes, so that a fault that all share does not occupy them all.
    #[must_use]
    pub fn first(mut self, count: usize) -> Self {
        self.0.truncate(count);
        self
    }

    /// Each failure sends the first node to the end.
    #[must_use]
    pub fn after_failures(mut self, failures: u32) -> Self {
        let turns = (failures as usize).checked_rem(self.0.len()).unwrap_or(0);
        self.0.rotate_left(turns);
        self
    }

    #[must_use]
    pub fn nodes(&self) -> &[&'a str] {
        &self.0
    }

    /// 0 for the first node; `None` for one that has no part in the job.
    #[must_use]
    pub fn position(&self, node: &str) -> Option<usize> {
        self.0.iter().position(|it| *it == node)
    }

    /// How long `node` leaves a job that is due to those before it, each of which gets `turn_s`.
    #[must_use]
    pub fn delay_s(&self, node: &str, turn_s: u64) -> Option<u64> {
        self.position(node).map(|position| position as u64 * turn_s)
    }

    /// The first node with the best outcome, and the nodes that were passed over. Those keep
    /// trying, and so get the job back. If no outcome is good, that is all the others.
    #[must_use]
    pub fn holder(&self, outcome: &dyn Fn(&str) -> Outcome) -> Option<(&'a str, Vec<&'a str>)> {
        let holder = *self.0.iter().min_by_key(|node| outcome(node))?;
        let tried = self.0.iter().copied().take_while(|node| outcome(node) != Outcome::Good);
        Some((holder, tried.filter(|node| *node != holder).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name with `!` is impaired, and one with `?` has an older build.
    fn rank(names: &str) -> Duty<'_> {
        Duty::rank(&mut names.split_whitespace().map(|name| Candidate {
            name: &name[..1],
            order: 0,
            is_impaired: name.contains('!'),
            is_legacy: name.contains('?'),
        }))
    }

    #[test]
    fn impaired_nodes_come_last_and_older_builds_first_or_never() {
        for (names, expected) in [
            ("c a b", "abc"),
            ("a! b c", "bca"),
            ("a? b? c", "ac"),
            ("a!? b? c", "c"),
            ("a! b?", "a"),
        ] {
            assert_eq!(rank(names).nodes().concat(), expected, "{names}");
        }
    }

    #[test]
    fn failures_and_time_pass_the_job_on() {
        let delays = |duty: Duty<'_>| ["a", "b", "c"].map(|node| duty.delay_s(node, 30));
        assert_eq!(delays(rank("a b c").first(2)), [Some(0), Some(30), None]);
        assert_eq!(delays(rank("a b c").after_failures(4)), [Some(60), Some(0), Some(30)]);
        assert_eq!(delays(rank("").after_failures(1)), [None; 3]);
    }

    #[test]
    fn the_first_node_with_the_best_outcome_holds_the_job() {
        use Outcome::{Bad, Good, Retry};
        let duty = rank("a b c");
        for (outcomes, expected) in [
            ([Good, Bad, Bad], ("a", vec![])),
            ([Retry, Good, Bad], ("b", vec!["a"])),
            ([Bad, Retry, Retry], ("b", vec!["a", "c"])),
            ([Bad, Bad, Bad], ("a", vec!["b", "c"])),
        ] {
            assert_eq!(duty.holder(&|node| outcomes[duty.position(node).unwrap()]), Some(expected));
        }
    }
}
