//! A node's further addresses, and what NAT hides it from (ADR 048).

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::NodeRecord;

/// The names in [`Reach::neighbours`].
pub const NEIGHBOURS_MAX: usize = 32;

/// How other nodes reach a node, if not simply at its one address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// Further addresses on its interfaces.
    pub local: Vec<IpAddr>,
    /// Addresses that NAT forwards to it.
    pub translated: Vec<IpAddr>,
    /// If NAT separates it from some nodes: the others, with which it shares a network.
    pub neighbours: Option<Vec<String>>,
}

impl NodeRecord {
    /// Whether NAT lies between it and that node, by its own word.
    #[must_use]
    pub fn is_behind_nat_for(&self, node: &str) -> bool {
        self.reach.neighbours.as_ref().is_some_and(|all| !all.iter().any(|it| it == node))
    }

    /// Whether only the nodes that it contacts, and its neighbours, can reach it.
    #[must_use]
    pub fn is_outbound_only(&self) -> bool {
        self.reach.neighbours.is_some() && self.reach.translated.is_empty()
    }
}

/// Whether two nodes reach each other at their own addresses, as synchronous copies must.
pub(crate) fn are_direct(one: (&str, &NodeRecord), other: (&str, &NodeRecord)) -> bool {
    let is_ipv4 = |node: &NodeRecord| node.api.parse().ok().map(|at: SocketAddr| at.is_ipv4());
    is_ipv4(one.1).zip(is_ipv4(other.1)).is_none_or(|(a, b)| a == b)
        && !one.1.is_behind_nat_for(other.0)
        && !other.1.is_behind_nat_for(one.0)
}
