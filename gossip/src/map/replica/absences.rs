//! Tracks since when members may have missed deletions, for [`crate::Limits::held_tombstones`].

use compact::BTreeMap;

use super::{EXPIRE_INTERVAL_US, SETTLED_S};
use crate::member::Nid;

/// A member that was live in this many observations in a row has caught up.
const SETTLED_ROUNDS: u64 = SETTLED_S * 1_000_000 / EXPIRE_INTERVAL_US;

#[derive(Debug, Default)]
pub(super) struct Absences {
    /// Counts the observations.
    round: u64,
    /// At most one for each member.
    by_member: BTreeMap<Nid, Absence>,
}

#[derive(Debug)]
struct Absence {
    /// The wall time at which it began; 0 if that may have been before this node started.
    since_ms: u64,
    /// The last round in which the member was absent.
    last_round: u64,
}

impl Absences {
    /// Notes the members that are not live now. Call it every [`EXPIRE_INTERVAL_US`].
    pub(super) fn observe(
        &mut self,
        wall_ms: u64,
        absent: impl Iterator<Item = Nid>,
        is_member: impl Fn(Nid) -> bool,
    ) {
        self.round += 1;
        let (since_ms, round) = (if self.is_settled() { wall_ms } else { 0 }, self.round);
        for nid in absent {
            let absence = self.by_member.entry(nid).or_insert(Absence { since_ms, last_round: 0 });
            absence.last_round = round;
        }
        self.by_member
            .retain(|nid, absence| is_member(*nid) && round - absence.last_round < SETTLED_ROUNDS);
    }

    /// The wall time up to which every member has all deletions.
    pub(super) fn complete_ms(&self) -> u64 {
        let earliest = self.by_member.values().map(|absence| absence.since_ms).min();
        if self.is_settled() { earliest.unwrap_or(u64::MAX) } else { 0 }
    }

    fn is_settled(&self) -> bool {
        self.round > SETTLED_ROUNDS
    }
}
