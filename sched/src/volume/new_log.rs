//! Whether this node's log may lack a vote that it once gave.
//!
//! A machine that lost its disk cannot tell what it had agreed to, nor that it had a disk before.
//! So every log begins as *new*. It stays so until gossip has had the time to refill it from enough
//! nodes that one of them was in any majority with this one. The node's own record keeps that
//! state across restarts.

use crate::api::MemberState;
use crate::view::{Node, View};

/// A peer that has been alive for this long has passed on what it knows.
const REFILL_US: u64 = 10_000_000;

#[derive(Debug)]
pub(crate) enum Log {
    /// With the time of the next check; `None` while this node knows no other.
    New {
        check_us: Option<u64>,
    },
    Complete,
}

impl Default for Log {
    fn default() -> Self {
        Self::New { check_us: None }
    }
}

impl Log {
    pub(crate) fn is_new(&self) -> bool {
        matches!(self, Self::New { .. })
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        match self {
            Self::New { check_us } => *check_us,
            Self::Complete => None,
        }
    }

    /// Completes the log if it is time. This node has been running and in touch since `joined_us`.
    pub(crate) fn advance(&mut self, view: &View, me: &str, (now_us, joined_us): (u64, u64)) {
        let Self::New { check_us } = self else { return };
        if view.voters() == 1 {
            *check_us = None;
        } else if check_us.is_none_or(|at| now_us >= at) {
            *check_us = Some(now_us + REFILL_US);
            if now_us >= joined_us + REFILL_US && has_heard_enough(view, me, now_us) {
                *self = Self::Complete;
            }
        }
    }
}

fn has_heard_enough(view: &View, me: &str, now_us: u64) -> bool {
    let is_heard = |node: &Node| {
        node.state == Some(MemberState::Alive)
            && now_us >= node.since_us.max(node.silent_us) + REFILL_US
    };
    let peers = view.nodes.iter().filter(|(name, node)| *name != me && is_heard(node));
    let (heard, complete) = peers.fold((0, 0), |(heard, complete), (_, node)| {
        let is_new = node.record.as_ref().is_none_or(|record| record.new_log);
        (heard + 1, complete + usize::from(!is_new))
    });
    covers_every_majority(heard + 1, complete, view)
}

/// Whether a volume that some majority agreed to must be known to one of these nodes: they are the
/// whole flock, or those with a complete log share a node with every majority. Members that have
/// left count, because they may have gone before they passed on what they know.
pub(crate) fn covers_every_majority(nodes: usize, complete: usize, view: &View) -> bool {
    nodes >= view.members() || complete * 2 >= view.roster() + view.recently_departed()
}
