//! When a node announces a floating address by BGP. Pure; see ADR 049.
//!
//! ```text
//!  Withdrawn ──a session, and no better node──▶ Announcing ──a better node──▶ Closing ─▶ Leaving
//!      ▲                                                                                    │
//!      └────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! All nodes with the lowest penalty announce it. When one stops, routers also move connections
//! between the others. So all of them drop new connections for a moment, and none is cut in half.

use sched::record::{FloatingReport, FloatingRole};

use super::{Liveness, Peer};

/// For the other nodes to learn of a withdrawal, and for requests in flight to finish.
const CLOSING_US: u64 = 900_000;
/// For the routers to follow it.
const LEAVING_US: u64 = 500_000;
/// The least time between two pauses for other nodes, so that a stolen one cannot block clients.
const PAUSE_INTERVAL_US: u64 = 5_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Withdrawn,
    Announcing,
    Closing {
        until_us: u64,
    },
    /// It is withdrawn, but packets may still arrive.
    Leaving {
        until_us: u64,
    },
}

/// One node's part in one address.
#[derive(Debug, Default)]
pub struct Anycast {
    state: State,
    /// The ranks of the peers that were withdrawing at the last tick.
    releasing: Vec<u64>,
    /// When the last pause for a peer began.
    paused_us: Option<u64>,
    report: FloatingReport,
}

impl Anycast {
    /// `has_session`: a router of the address's family listens to this node.
    pub fn tick(&mut self, now_us: u64, has_session: bool, penalty: u8, peers: &[Peer]) {
        let is_better = |peer: &Peer| {
            peer.is(FloatingRole::Holder)
                && peer.liveness == Liveness::Alive
                && peer.report.penalty < penalty
        };
        let is_wanted = !peers.iter().any(is_better);
        self.state = match self.state {
            _ if !has_session => State::Withdrawn,
            State::Withdrawn if is_wanted => State::Announcing,
            State::Announcing if !is_wanted => State::Closing { until_us: now_us + CLOSING_US },
            State::Closing { .. } if is_wanted => State::Announcing,
            State::Closing { until_us } if now_us >= until_us => {
                State::Leaving { until_us: now_us + LEAVING_US }
            }
            State::Leaving { until_us } if now_us >= until_us => State::Withdrawn,
            state => state,
        };
        let releasing = peers.iter().filter(|peer| peer.is(FloatingRole::Releasing));
        let releasing = Vec::from_iter(releasing.map(|peer| peer.rank));
        let may_pause = self.paused_us.is_none_or(|at_us| now_us >= at_us + PAUSE_INTERVAL_US);
        if may_pause && releasing.iter().any(|rank| !self.releasing.contains(rank)) {
            self.paused_us = Some(now_us);
        }
        self.releasing = releasing;
        let role = match self.state {
            State::Withdrawn if has_session => FloatingRole::Standby,
            State::Withdrawn => FloatingRole::OffLink,
            State::Announcing => FloatingRole::Holder,
            State::Closing { .. } | State::Leaving { .. } => FloatingRole::Releasing,
        };
        self.report = FloatingReport { role, mac: [0; 6], penalty };
    }

    /// Whether the routers should have a route to this node.
    #[must_use]
    pub fn announces(&self) -> bool {
        matches!(self.state, State::Announcing | State::Closing { .. })
    }

    /// Whether the machine should have the address.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.state != State::Withdrawn
    }

    /// Whether new connections are dropped. Their clients try again after a second.
    #[must_use]
    pub fn is_closed(&self, now_us: u64) -> bool {
        let is_paused = |at_us| now_us < at_us + CLOSING_US + LEAVING_US;
        self.report.role == FloatingRole::Releasing || self.paused_us.is_some_and(is_paused)
    }

    #[must_use]
    pub fn report(&self) -> FloatingReport {
        self.report
    }
}

#[cfg(test)]
mod tests {
    use super::super::DRAINING;
    use super::*;

    const MS: u64 = 1_000;

    fn peer(role: FloatingRole, penalty: u8) -> Peer {
        let report = FloatingReport { role, mac: [0; 6], penalty };
        Peer { rank: 1, report, liveness: Liveness::Alive }
    }

    #[test]
    fn a_draining_node_closes_then_withdraws_and_the_last_one_stays() {
        let (mut node, others) = (Anycast::default(), [peer(FloatingRole::Holder, 0)]);
        let mut at = |ms: u64, penalty, peers: &[Peer]| {
            node.tick(ms * MS, true, penalty, peers);
            (node.announces(), node.holds(), node.is_closed(ms * MS))
        };
        assert_eq!(at(0, 0, &others), (true, true, false));
        assert_eq!(at(100, DRAINING, &others), (true, true, true));
        assert_eq!(at(1_000, DRAINING, &others), (false, true, true));
        assert_eq!(at(1_500, DRAINING, &others), (false, false, false));
        for last in [peer(FloatingRole::Holder, DRAINING), peer(FloatingRole::OffLink, 0)] {
            assert_eq!(at(2_000, DRAINING, &[last]), (true, true, false));
        }
    }

    #[test]
    fn a_peer_that_keeps_withdrawing_blocks_clients_only_now_and_then() {
        let mut node = Anycast::default();
        let is_closed = |tick: &u64| {
            let role = [FloatingRole::Releasing, FloatingRole::Holder][*tick as usize % 2];
            node.tick(tick * 100 * MS, true, 0, &[peer(role, 0)]);
            node.is_closed(tick * 100 * MS)
        };
        assert_eq!((0..100).filter(is_closed).count(), 28);
    }
}
