//! Chooses the pods that a node evicts when it runs short of memory or disk space. No IO.

use std::cmp::Reverse;

use compact::Sort as _;

/// A running pod, and what its eviction would free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub claim: String,
    pub priority: i32,
    pub used_bytes: u64,
    /// The part of it for which the spec states no size.
    pub excess_bytes: u64,
}

/// The bytes to free, or `None` if there is no shortage. A shortage begins above the reserve, at
/// which writes to volumes without a size already fail. It ends well above that, so that a small
/// pod's eviction never counts as a cure.
#[must_use]
pub fn lacking_bytes(free_bytes: u64, reserve_bytes: u64) -> Option<u64> {
    (free_bytes < reserve_bytes + reserve_bytes / 4).then(|| 2 * reserve_bytes - free_bytes)
}

/// The pods that free `lacking_bytes`: lowest priority first, then largest excess, and none that is
/// not needed. If all together hold less, the cause is elsewhere and none is evicted.
#[must_use]
pub fn victims(mut pods: Vec<Candidate>, lacking_bytes: u64) -> Vec<Candidate> {
    pods.stable_sort_by_key(|it| (Reverse(it.priority), it.excess_bytes, it.used_bytes));
    let total_bytes = pods.iter().fold(0, |sum: u64, it| sum.saturating_add(it.used_bytes));
    let Some(mut spare_bytes) = total_bytes.checked_sub(lacking_bytes) else { return Vec::new() };
    // Starting with the most important, each pod stays if the remaining ones suffice.
    pods.retain(|it| {
        spare_bytes.checked_sub(it.used_bytes).map(|left| spare_bytes = left).is_none()
    });
    pods
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pods are a name, a priority, and their used and excess bytes.
    fn evicted(pods: &[(&str, i32, u64, u64)], lacking_bytes: u64) -> String {
        let pods = pods.iter().map(|&(claim, priority, used_bytes, excess_bytes)| Candidate {
            claim: claim.into(),
            priority,
            used_bytes,
            excess_bytes,
        });
        Vec::from_iter(victims(pods.collect(), lacking_bytes).into_iter().map(|it| it.claim))
            .join(" ")
    }

    #[test]
    fn the_lowest_priority_goes_first_and_then_the_largest_excess() {
        let pods =
            [("db", 9, 900, 900), ("sized", 0, 500, 10), ("web", 0, 60, 60), ("ci", -1, 40, 40)];
        let expected = ["ci", "web", "web ci", "sized", "sized web ci", "db"];
        assert_eq!([40, 41, 100, 101, 600, 601].map(|bytes| evicted(&pods, bytes)), expected);
    }

    #[test]
    fn no_pod_is_evicted_in_vain() {
        let pods = [("idle", -5, 1, 1), ("cause", 0, 300, 300), ("empty", -9, 0, 0)];
        assert_eq!([100, 301, 302].map(|bytes| evicted(&pods, bytes)), ["cause", "cause idle", ""]);
    }

    #[test]
    fn a_shortage_begins_above_the_reserve() {
        assert_eq!([125, 124, 0].map(|free| lacking_bytes(free, 100)), [None, Some(76), Some(200)]);
        assert_eq!(lacking_bytes(0, 0), None, "a file system that reports no size");
    }
}
