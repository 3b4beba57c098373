//! Reachability between live nodes, for each port and direction (ADR 043).
//!
//! Each node probes its peers in turn (`prober`), and lists the ports that do not answer in its
//! record. From those lists every node derives the same broken paths.

mod prober;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

pub(crate) use self::prober::Prober;
use crate::view::{Node, View};
use crate::{NodeRecord, Sched};

/// The paths that a node checks at once, and that count of its record. While so many are broken, it
/// finds no further ones.
const CHECKS_MAX: usize = 16;

/// A port that every node has. Its number here is stored in records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Gossip = 0,
    Overlay = 1,
    Api = 2,
}

/// What a node has learned about the path to a peer's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// A probe was answered.
    Answered,
    /// A probe of the peer has arrived.
    Probed,
    /// Other traffic got no answer, so the path is checked at once.
    Stalled,
}

/// An entry of [`NodeRecord::probes`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedProbe {
    pub node: String,
    /// A [`Port`], or one of a later build.
    pub port: u8,
    /// That node's own probes of the same port arrive.
    pub is_heard: bool,
}

impl FailedProbe {
    fn port(&self) -> Option<Port> {
        [Port::Gossip, Port::Overlay, Port::Api].get(usize::from(self.port)).copied()
    }
}

/// What `from` sends to a port of `to` is lost, although both are alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenPath {
    pub from: String,
    pub to: String,
    pub port: Port,
    /// The fault is more likely at `from` than at `to`.
    is_senders_fault: bool,
}

impl BrokenPath {
    /// The end that has more broken paths, or else the receiver.
    #[must_use]
    pub fn faulty_node(&self) -> &str {
        if self.is_senders_fault { &self.from } else { &self.to }
    }

    /// The other end, if `node` is one.
    #[must_use]
    pub fn peer_of(&self, node: &str) -> Option<&str> {
        let ends = [(&self.from, &self.to), (&self.to, &self.from)];
        ends.into_iter().find(|(own, _)| *own == node).map(|(_, peer)| peer.as_str())
    }
}

impl NodeRecord {
    pub(crate) fn failed_probes(&self) -> &[FailedProbe] {
        let all = self.probes.as_deref().unwrap_or_default();
        all.get(..CHECKS_MAX).unwrap_or(all)
    }
}

impl Node {
    pub(crate) fn failed_probes(&self) -> &[FailedProbe] {
        self.record.as_deref().map(NodeRecord::failed_probes).unwrap_or_default()
    }
}

impl View {
    /// Derives the broken paths from the records of the live nodes.
    pub(crate) fn review_paths(&mut self) {
        let (mut paths, mut counts) = (Vec::new(), BTreeMap::<&str, usize>::new());
        for (name, node) in self.nodes.iter().filter(|(_, node)| node.live()) {
            for failed in node.failed_probes() {
                let peer = self.nodes.get(&failed.node).filter(|peer| peer.live());
                let Some((peer, port)) = peer.zip(failed.port()) else { continue };
                // If the probes arrive, only the answers are lost, which the peer reports.
                let arrives =
                    |it: &FailedProbe| it.node == *name && it.port == failed.port && it.is_heard;
                if failed.is_heard || !peer.failed_probes().iter().any(arrives) {
                    paths.push((name.as_str(), failed.node.as_str(), port));
                    *counts.entry(name).or_default() += 1;
                    *counts.entry(&failed.node).or_default() += 1;
                }
            }
        }
        let path = |(from, to, port): (&str, &str, Port)| {
            let is_senders_fault = counts.get(from) > counts.get(to);
            BrokenPath { from: from.into(), to: to.into(), port, is_senders_fault }
        };
        self.broken_paths = paths.into_iter().map(path).collect();
    }
}

impl Sched {
    /// The broken paths of the whole flock.
    #[must_use]
    pub fn broken_paths(&self) -> &[BrokenPath] {
        &self.view.broken_paths
    }

    /// Whether `from` cannot use a port of `to`. A UDP port also receives the answers, so it needs
    /// both directions.
    #[must_use]
    pub fn is_path_broken(&self, from: &str, to: &str, port: Port) -> bool {
        let mut paths = self.view.broken_paths.iter().filter(|path| path.port == port);
        paths.any(|path| path.peer_of(from) == Some(to) && (port != Port::Api || path.from == from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberState;

    /// Takes each node's unanswered peers, in upper case if their probes arrive. Returns sender,
    /// receiver and faulty node of each path. Node `d` is dead.
    fn paths(lists: [&str; 4]) -> Vec<String> {
        let mut view = View::new("me");
        for name in ["a", "b", "c"] {
            view.member(0, name, MemberState::Alive).unwrap();
        }
        for (name, list) in ["a", "b", "c", "d"].into_iter().zip(lists) {
            let failed = |peer: char| FailedProbe {
                node: peer.to_ascii_lowercase().into(),
                port: Port::Overlay as u8,
                is_heard: peer.is_uppercase(),
            };
            let probes = Some(list.chars().map(failed).collect());
            view.node_record(0, name, Some(NodeRecord { probes, ..NodeRecord::default() }));
        }
        view.broken_paths.iter().map(|it| [&it.from, &it.to, it.faulty_node()].concat()).collect()
    }

    #[test]
    fn the_lists_of_both_ends_give_the_direction_and_the_faulty_node() {
        assert_eq!(paths(["B", "a", "", ""]), ["abb"], "one direction of one link");
        assert_eq!(paths(["b", "a", "", ""]), ["abb", "baa"], "both");
        assert_eq!(paths(["C", "C", "ab", ""]), ["acc", "bcc"], "c drops what arrives");
        assert_eq!(paths(["c", "c", "AB", ""]), ["cac", "cbc"], "c drops what it sends");
        assert_eq!(paths(["", "", "ab", ""]), ["cac", "cbc"], "c accuses all others");
        assert_eq!(paths(["d", "", "", "b"]), [""; 0], "a dead node has an alert of its own");
    }
}
