//! The partition guard: holds starts after losses. A mass failure looks like a partition, and
//! duplicates started during a partition are costly when it heals.

use std::collections::VecDeque;

use compact::BTreeSet;

use crate::api::{Config, MemberState};
use crate::hash;

/// Losses and rejoins remembered. Beyond it the oldest are dropped; a mass loss is declared long
/// before.
const EVENTS_MAX: usize = 4096;
/// A mass loss is more than this many nodes ...
const MASS_MIN: usize = 3;
/// ... and more than this percentage of the roster.
const MASS_PERCENT: usize = 10;

/// Why no pods are started. Its text is stored in rollout records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// At most half of the known roster lives: this may be the minority.
    Minority { live: usize, roster: usize },
    /// Exactly half lives and reaches the tiebreaker: it starts what may run twice.
    EvenSplit { live: usize, roster: usize },
    /// Many were lost at once.
    MassLoss { lost: usize, roster: usize },
    /// The same, but all were in one rack: what may run twice is replaced.
    RackLoss { lost: usize, roster: usize },
    /// No other node was met since the start.
    Alone,
    /// One was lost just now; more may follow.
    RecentLoss,
    /// Nodes came back just now; their claims may not have arrived.
    Rejoin,
}

impl Hold {
    /// Whether replicas that may run twice start all the same.
    pub(crate) fn permits_duplicates(self) -> bool {
        matches!(self, Hold::EvenSplit { .. } | Hold::RackLoss { .. })
    }

    /// A name for scripts that does not change between releases.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Hold::Minority { .. } => "Minority",
            Hold::EvenSplit { .. } => "EvenSplit",
            Hold::MassLoss { .. } | Hold::RackLoss { .. } => "MassLoss",
            Hold::Alone => "Alone",
            Hold::RecentLoss => "RecentLoss",
            Hold::Rejoin => "Rejoin",
        }
    }
}

impl std::fmt::Display for Hold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Hold::Minority { live, roster } => write!(
                f,
                "only {live} of {roster} known nodes are alive, which may be the smaller side of a \
                 partition; `quelea node forget` removes nodes that will not come back"
            ),
            Hold::EvenSplit { live, roster } => write!(
                f,
                "only {live} of {roster} known nodes are alive; they reach the tiebreaker, so \
                 replicas without volumes are replaced, while updates, jobs and apps with \
                 `unique` or `duplicates = false` wait; `quelea node forget` removes nodes that \
                 will not come back"
            ),
            Hold::MassLoss { lost, roster } => {
                write!(
                    f,
                    "{lost} of {roster} nodes were lost within seconds; waiting in case more fail"
                )
            }
            Hold::RackLoss { lost, roster } => write!(
                f,
                "{lost} of {roster} nodes were lost within seconds, all in one rack; replicas \
                 without volumes are replaced, while the rest waits in case more fail"
            ),
            Hold::Alone => write!(f, "this node has not reached any other node since it started"),
            Hold::RecentLoss => write!(f, "a node was just lost; waiting in case more fail"),
            Hold::Rejoin => write!(f, "nodes have just rejoined; waiting for their pod lists"),
        }
    }
}

/// Watches losses and rejoins.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    /// When, and the name's hash. They lack those that came within [`Config::hold_again_ms`].
    losses: VecDeque<(u64, u64)>,
    rejoins: VecDeque<(u64, u64)>,
    mass: Option<(u64, usize)>,
    /// When a change last left this node without a majority.
    minority_us: u64,
    /// Every live node has answered since the last loss, so no further one is about to show.
    pub(crate) survivors_answered: bool,
    /// The flock is split evenly and this half reaches the tiebreaker.
    pub(crate) tie_broken: bool,
    /// All recent losses were in one rack.
    pub(crate) is_one_rack: bool,
}

impl Guard {
    /// Notes a member's change of state. `roster` counts this node and all members not left or
    /// forgotten; `live` are those of them that are alive or suspect now.
    pub(crate) fn member(
        &mut self,
        config: &Config,
        now_us: u64,
        name: &str,
        (old, new): (Option<MemberState>, MemberState),
        (live, roster): (usize, usize),
    ) {
        let node = hash::stable(&[name.as_bytes()]);
        let was_live = matches!(old, Some(MemberState::Alive | MemberState::Suspect));
        if live * 2 <= roster {
            self.minority_us = now_us;
        }
        // A node must not renew a hold for ever. After a partition, each counts anew.
        let from_us = now_us.saturating_sub(config.hold_again_ms * 1000).max(self.minority_us);
        let is_first = |events: &VecDeque<(u64, u64)>| {
            let mut recent = events.iter().rev().take_while(|(at, _)| *at > from_us);
            !recent.any(|(_, other)| *other == node)
        };
        if was_live && new == MemberState::Dead && is_first(&self.losses) {
            push(&mut self.losses, now_us, node);
            self.survivors_answered = false;
            let lost = within(&self.losses, now_us, config.mass_window_ms);
            if lost > MASS_MIN && lost * 100 > roster * MASS_PERCENT {
                self.mass = Some((now_us + config.mass_hold_ms * 1000, lost));
            }
        }
        if old == Some(MemberState::Dead) && new == MemberState::Alive && is_first(&self.rejoins) {
            push(&mut self.rejoins, now_us, node);
        }
    }

    /// The current hold, and when it expires.
    pub(crate) fn hold(
        &self,
        config: &Config,
        now_us: u64,
        live: usize,
        roster: usize,
    ) -> Option<(Hold, Option<u64>)> {
        let split = live * 2 == roster && self.tie_broken;
        if live * 2 <= roster && !split {
            return Some((Hold::Minority { live, roster }, None));
        }
        // Once all have returned, only their claims are waited for: see below.
        let mass = self.mass.filter(|(until, _)| now_us < *until && live < roster);
        if let Some((until, lost)) = mass.filter(|_| !self.is_one_rack) {
            return Some((Hold::MassLoss { lost, roster }, Some(until)));
        }
        if let Some((last, _)) = self.rejoins.back() {
            let until = last + config.rejoin_quiet_ms * 1000;
            let recent = || within(&self.rejoins, now_us, config.rejoin_quiet_ms);
            // More than 1 % of the roster; in a small flock that is any node.
            if now_us < until && recent() * 100 > roster {
                return Some((Hold::Rejoin, Some(until)));
            }
        }
        if let Some((last, _)) = self.losses.back().filter(|_| !self.survivors_answered) {
            let until = last + config.loss_hold_ms * 1000;
            if now_us < until {
                return Some((Hold::RecentLoss, Some(until)));
            }
        }
        let rack = mass.map(|(until, lost)| (Hold::RackLoss { lost, roster }, Some(until)));
        split.then_some((Hold::EvenSplit { live, roster }, None)).or(rack)
    }
}

fn push(events: &mut VecDeque<(u64, u64)>, now_us: u64, node: u64) {
    if events.len() == EVENTS_MAX {
        events.pop_front();
    }
    events.push_back((now_us, node));
}

/// Different nodes within a window.
fn within(events: &VecDeque<(u64, u64)>, now_us: u64, window_ms: u64) -> usize {
    let from = now_us.saturating_sub(window_ms * 1000);
    let recent = events.iter().rev().take_while(|(at, _)| *at > from || from == 0);
    recent.map(|(_, node)| node).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000;

    fn lose(guard: &mut Guard, now: u64, n: usize, roster: usize) {
        for i in 0..n {
            let change = (Some(MemberState::Alive), MemberState::Dead);
            guard.member(
                &Config::new("a"),
                now,
                &format!("n{i}"),
                change,
                (roster - i - 1, roster),
            );
        }
    }

    fn hold(guard: &Guard, now: u64, live: usize, roster: usize) -> Option<Hold> {
        guard.hold(&Config::new("a"), now, live, roster).map(|(h, _)| h)
    }

    #[test]
    fn a_three_node_flock_goes_on_with_two() {
        let mut g = Guard::default();
        lose(&mut g, 100 * S, 1, 3);
        assert_eq!(hold(&g, 100 * S, 2, 3), Some(Hold::RecentLoss));
        assert_eq!(hold(&g, 101 * S + S / 2, 2, 3), None, "free after 1.5 s");
        lose(&mut g, 200 * S, 1, 3);
        assert!(
            matches!(hold(&g, 300 * S, 1, 3), Some(Hold::Minority { .. })),
            "one of three waits"
        );
    }

    #[test]
    fn half_is_a_minority_on_both_sides() {
        let g = Guard::default();
        assert!(matches!(hold(&g, 0, 2, 4), Some(Hold::Minority { .. })));
        assert_eq!(hold(&g, 0, 3, 4), None);
        assert_eq!(hold(&g, 0, 1, 1), None, "a flock of one is whole");
    }

    #[test]
    fn a_mass_loss_waits_twenty_seconds() {
        let mut g = Guard::default();
        lose(&mut g, 100 * S, 4, 20);
        assert!(matches!(hold(&g, 119 * S, 16, 20), Some(Hold::MassLoss { lost: 4, .. })));
        assert_eq!(hold(&g, 120 * S, 16, 20), None);
        assert!(!matches!(hold(&g, 110 * S, 20, 20), Some(Hold::MassLoss { .. })), "all are back");
        // A rack of three out of nine is no mass loss; nor is 2.5 % of a large flock.
        let mut g = Guard::default();
        lose(&mut g, 100 * S, 3, 9);
        assert_eq!(hold(&g, 102 * S, 6, 9), None);
        let mut g = Guard::default();
        lose(&mut g, 100 * S, 25, 1000);
        assert_eq!(hold(&g, 102 * S, 975, 1000), None);
    }

    #[test]
    fn the_loss_of_a_rack_holds_only_what_must_not_run_twice() {
        let mut g = Guard { is_one_rack: true, ..Guard::default() };
        lose(&mut g, 100 * S, 8, 24);
        assert_eq!(hold(&g, 101 * S, 16, 24), Some(Hold::RecentLoss));
        assert!(hold(&g, 102 * S, 16, 24).is_some_and(Hold::permits_duplicates));
        assert_eq!(hold(&g, 120 * S, 16, 24), None);
        assert!(matches!(hold(&g, 102 * S, 11, 24), Some(Hold::Minority { .. })));
    }

    #[test]
    fn rejoining_nodes_get_three_quiet_seconds() {
        let c = Config::new("a");
        let mut g = Guard::default();
        let back = (Some(MemberState::Dead), MemberState::Alive);
        g.member(&c, 100 * S, "b", back, (2, 3));
        g.member(&c, 102 * S, "c", back, (3, 3));
        assert_eq!(hold(&g, 104 * S, 3, 3), Some(Hold::Rejoin));
        assert_eq!(hold(&g, 105 * S, 3, 3), None);
        g.member(&c, 200 * S, "d", (None, MemberState::Alive), (3, 3));
        assert_eq!(hold(&g, 200 * S, 3, 3), None, "a first join holds nobody");
    }

    #[test]
    fn nodes_that_come_and_go_hold_starts_once_a_minute() {
        for (flapping, held_s) in [(1, 4), (4, 20)] {
            let (mut guard, mut held) = (Guard::default(), 0);
            for second in 100..160 {
                if second % 2 == 0 {
                    lose(&mut guard, second * S, flapping, 20);
                }
                for n in (0..flapping).filter(|_| second % 2 == 1) {
                    let back = (Some(MemberState::Dead), MemberState::Alive);
                    guard.member(&Config::new("a"), second * S, &format!("n{n}"), back, (19, 20));
                }
                held += u32::from(hold(&guard, second * S, 15, 20).is_some());
            }
            assert_eq!(held, held_s);
        }
    }
}
